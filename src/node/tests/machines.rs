//! Machines of a simulated network, whose disks outlive their processes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::super::{MembersError, Network, NetworkError};
use crate::engine::raft::Raft;
use crate::engine::storage::SimDisk;
use crate::engine::transport::sim::SimNet;
use crate::once::Once;

/// Voters are called by a letter.
pub(crate) struct Machines {
    pub(crate) net: SimNet,
    seed: u64,
    pub(crate) disks: BTreeMap<char, SimDisk>,
    pub(crate) nodes: BTreeMap<char, Network>,
}

pub(crate) fn addr_of(name: char) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], name as u16))
}

impl Machines {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            net: SimNet::new(seed),
            seed,
            disks: BTreeMap::new(),
            nodes: BTreeMap::new(),
        }
    }

    /// Voters with each other in their lists, ready to write.
    pub(crate) async fn voters(seed: u64, names: &str) -> Self {
        let mut machines = Self::new(seed);
        for name in names.chars() {
            machines.start(name, names).await;
        }
        for name in names.chars() {
            machines.ready(name).await;
        }
        machines
    }

    /// Starts a voter with the disk that it had, or a new one.
    pub(crate) async fn start(&mut self, name: char, listed: &str) -> Network {
        self.try_start(name, listed).await.unwrap()
    }

    pub(super) async fn try_start(
        &mut self,
        name: char,
        listed: &str,
    ) -> Result<Network, NetworkError> {
        self.seed += 1;
        let new = SimDisk::new(self.seed);
        let disk = self.disks.entry(name).or_insert(new);
        let listed = listed.chars();
        let listed = listed.map(|name| (name.to_string(), addr_of(name).to_string()));
        let node = Network::builder("test")
            .voters(listed)
            .name(name)
            .secret("a secret of the tests")
            .on_disk(disk)
            .simulated(&self.net);
        let node = node.start().await?;
        self.nodes.insert(name, node.clone());
        Ok(node)
    }

    pub(crate) async fn ready(&self, name: char) {
        let ready = timeout(Duration::from_secs(30), self.nodes[&name].ready()).await;
        assert_eq!(ready, Ok(true), "{:#?}", self.nodes[&name].status());
    }

    fn end(&mut self, name: char) {
        self.net.kill(addr_of(name));
        if let Some(node) = self.nodes.remove(&name) {
            node.down().cancel();
        }
    }

    pub(crate) fn kill(&mut self, name: char) {
        self.end(name);
        let disk = self.disks[&name].kill();
        self.disks.insert(name, disk);
    }

    pub(super) fn cut_power(&mut self, name: char) {
        self.end(name);
        let disk = self.disks[&name].cut_power();
        self.disks.insert(name, disk);
    }

    pub(super) fn lose_disk(&mut self, name: char) {
        self.kill(name);
        self.disks.remove(&name);
    }

    /// The voter that leads, as most of those that run say.
    pub(crate) async fn leader(&self) -> char {
        let began = Instant::now();
        loop {
            let leads = |(_, node): &(&char, &Network)| raft(node).is_some_and(Raft::leads);
            let mut leaders = self.nodes.iter().filter(leads);
            if let (Some((name, _)), None) = (leaders.next(), leaders.next()) {
                return *name;
            }
            assert!(began.elapsed() < Duration::from_secs(30), "no leader");
            sleep(Duration::from_millis(10)).await;
        }
    }

    /// Makes these the voters, as an operator would at the leader.
    pub(crate) async fn change(&self, names: &str) -> Result<(), MembersError> {
        let list = names.chars();
        let list = list.map(|name| (name, addr_of(name).to_string()));
        let leader = &self.nodes[&self.leader().await];
        // New voters that never catch up would be waited for without end.
        let changed = timeout(Duration::from_secs(60), leader.set_voters(list)).await;
        changed.expect("the change ends").map(drop)
    }

    pub(crate) async fn write(&self, at: char, cell: &str, value: u64) -> u64 {
        let cell = Once::<u64>::writer(&self.nodes[&at], cell);
        let written = timeout(Duration::from_secs(30), cell.write(value)).await;
        written.unwrap().unwrap();
        cell.read().unwrap()
    }
}

pub(crate) fn raft(node: &Network) -> Option<&Raft> {
    node.node.server.as_ref()?.raft().map(|raft| &**raft)
}
