//! Voters on simulated disks that lose power and come back, for tests.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::clock::Clock;
use crate::engine::storage::SimDisk;
use crate::engine::transport::sim::SimNet;
use crate::node::{Network, NetworkBuilder};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// What the wall clock says when a cluster is made.
pub(super) const START_MS: u64 = 1_704_067_200_000;

pub(super) fn addr(n: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], 100 + n as u16))
}

pub(super) struct JobCluster {
    pub(super) net: SimNet,
    pub(super) disks: Vec<SimDisk>,
    nodes: [Option<Network>; 3],
    clock: Clock,
}

impl JobCluster {
    /// Three voters, started on empty disks, once they can write.
    pub(super) async fn start(seed: u64) -> Self {
        let began = Instant::now();
        let disks = (0..3).map(|n| SimDisk::new(seed * 16 + n));
        let mut cluster = Self {
            net: SimNet::new(seed),
            disks: disks.collect(),
            nodes: Default::default(),
            // The simulated time is that of all wall clocks.
            clock: Clock::new(move || START_MS + began.elapsed().as_millis() as u64),
        };
        for n in 0..3 {
            cluster.power_up(n).await;
        }
        cluster.ready().await;
        cluster
    }

    pub(super) fn is_up(&self, n: usize) -> bool {
        self.nodes[n].is_some()
    }

    pub(super) fn node(&self, n: usize) -> &Network {
        self.nodes[n].as_ref().expect("the node is up")
    }

    pub(super) fn leader(&self) -> usize {
        let up = self.nodes.iter().flatten();
        let newest = up.map(Network::status).max_by_key(|status| status.term);
        let leader = newest.and_then(|status| status.leader);
        let leads = |node: &Option<Network>| {
            let id = node.as_ref().map(Network::node_id);
            id.is_some() && id == leader
        };
        self.nodes.iter().position(leads).expect("somebody leads")
    }

    /// Waits until all voters that are up can write, and are linked to each other.
    pub(super) async fn ready(&self) {
        let up = self.nodes.iter().flatten().count();
        let wait = async {
            for node in self.nodes.iter().flatten() {
                assert!(node.ready().await);
                let linked = || node.status().voters.iter().filter(|v| v.linked).count();
                while linked() < up {
                    sleep(Duration::from_millis(1)).await;
                }
            }
        };
        let waited = timeout(Duration::from_secs(60), wait).await;
        assert!(waited.is_ok(), "no majority within a simulated minute");
    }

    /// The process dies and the power fails with it: un-synced pages are lost or not.
    pub(super) fn cut_power(&mut self, n: usize) {
        self.end(n, self.disks[n].cut_power());
    }

    /// The process dies, and all that it wrote is there.
    pub(super) fn kill(&mut self, n: usize) {
        self.end(n, self.disks[n].kill());
    }

    fn end(&mut self, n: usize, disk: SimDisk) {
        self.disks[n] = disk;
        self.net.kill(addr(n));
        self.nodes[n] = None;
    }

    pub(super) async fn power_up(&mut self, n: usize) {
        let node = self.builder(NAMES[n]).on_disk(&self.disks[n]);
        let node = node.clock(self.clock.clone()).start();
        self.nodes[n] = Some(node.await.unwrap());
    }

    /// An observer whose wall clock is behind.
    pub(super) async fn observer(&self, behind_ms: u64) -> Network {
        let clock = self.clock.clone();
        let clock = Clock::new(move || clock.now_ms() - behind_ms);
        self.builder("d").clock(clock).start().await.unwrap()
    }

    fn builder(&self, name: &str) -> NetworkBuilder {
        let voters = (0..3).map(|n| (NAMES[n], addr(n).to_string()));
        Network::builder("test")
            .voters(voters)
            .name(name)
            .secret("a secret of the tests")
            .simulated(&self.net)
    }
}
