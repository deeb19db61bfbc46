//! What the tests of this crate add to [`SimCluster`]: default settings, faults and waits.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::super::{AdminError, Network, NetworkBuilder, NetworkError};
use crate::clock::Clock;
use crate::engine::peer::EmptyDisk;
use crate::engine::raft::{Members, Raft};
use crate::engine::storage::{Log, SimDisk};
use crate::engine::transport::sim::SimNet;
use crate::once::Once;
pub(crate) use crate::testing::sim_cluster::SimCluster;

pub(crate) fn addr_of(name: char) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], name as u16))
}

/// Returns the settings that all nodes share. Each letter of `listed` is a voter.
pub(crate) fn settings(listed: &str) -> NetworkBuilder {
    let voters = listed.chars().map(|name| (name, addr_of(name).to_string()));
    Network::builder("test")
        .voters(voters)
        .secret("a secret of the tests")
}

impl SimCluster {
    pub(crate) fn new(seed: u64) -> Self {
        Self::on(SimNet::new(seed), Clock::default(), seed)
    }

    /// Bootstraps a cluster of these voters, and waits until all can write.
    pub(crate) async fn voters(seed: u64, names: &str) -> Self {
        let mut cluster = Self::new(seed);
        for name in names.chars() {
            cluster.start(name, names).await;
        }
        for name in names.chars() {
            cluster.ready(name).await;
        }
        cluster
    }

    /// Starts a voter on its previous disk, or on a new one. `listed` is its voter list.
    pub(crate) async fn start(&mut self, name: char, listed: &str) -> Network {
        self.try_start(name, listed).await.unwrap()
    }

    /// Works like [`start`](Self::start), with this setting for an empty disk.
    pub(super) async fn start_as(
        &mut self,
        name: char,
        listed: &str,
        setting: EmptyDisk,
    ) -> Network {
        let settings = settings(listed).clock(self.clock.clone());
        let started = self.start_with(name, settings.empty_disk(setting)).await;
        started.unwrap()
    }

    pub(super) async fn try_start(
        &mut self,
        name: char,
        listed: &str,
    ) -> Result<Network, NetworkError> {
        let settings = settings(listed).clock(self.clock.clone());
        self.start_with(name, settings).await
    }

    pub(crate) fn node(&self, name: char) -> &Network {
        &self.nodes[&name]
    }

    pub(crate) async fn ready(&self, name: char) {
        let ready = timeout(Duration::from_secs(30), self.nodes[&name].ready()).await;
        assert_eq!(ready, Ok(true), "{:#?}", self.nodes[&name].status());
    }

    /// Crashes a voter's machine, which may lose the pages that were not fsynced.
    pub(crate) fn cut_power(&mut self, name: char) {
        self.crash(name, SimDisk::cut_power);
    }

    /// Kills a voter, and takes its disk away.
    pub(super) fn lose_disk(&mut self, name: char) -> SimDisk {
        self.kill(name);
        self.disks.remove(&name).unwrap()
    }

    /// Waits until exactly one running voter considers itself the leader, and returns it.
    pub(crate) async fn leader(&self) -> char {
        let started_at = Instant::now();
        loop {
            let is_leader = |(_, node): &(&char, &Network)| raft(node).is_some_and(Raft::is_leader);
            let mut leaders = self.nodes.iter().filter(is_leader);
            if let (Some((name, _)), None) = (leaders.next(), leaders.next()) {
                return *name;
            }
            assert!(started_at.elapsed() < Duration::from_secs(30), "no leader");
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns the leader's membership.
    pub(super) async fn members(&self) -> Arc<Members> {
        let leader = raft(self.node(self.leader().await)).unwrap();
        leader.status().borrow().members.clone()
    }

    /// Changes the voters through the leader, as an operator would.
    pub(crate) async fn set_voters(&self, names: &str) -> Result<(), AdminError> {
        let list = names.chars();
        let list = list.map(|name| (name, addr_of(name).to_string()));
        let leader = &self.nodes[&self.leader().await];
        // Without a timeout, a new voter that never catches up would hang the test.
        let result = timeout(Duration::from_secs(60), leader.set_voters(list)).await;
        result.expect("the change completes").map(drop)
    }

    /// Writes `value` through `voter`, and returns the value that the cell ends up with.
    pub(crate) async fn write(&self, voter: char, cell: &str, value: u64) -> u64 {
        let cell = Once::<u64>::writer(&self.nodes[&voter], cell);
        let result = timeout(Duration::from_secs(30), cell.write(value)).await;
        result.unwrap().unwrap();
        cell.read().unwrap()
    }
}

pub(crate) fn raft(node: &Network) -> Option<&Raft> {
    node.node.server.as_ref()?.raft().map(|raft| &**raft)
}

impl Network {
    pub(crate) fn voter_log(&self) -> Log {
        self.node.store.as_ref().expect("a voter").log.clone()
    }
}
