//! Test fixture: three voters on simulated disks, which can be crashed and restarted.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use crate::clock::Clock;
use crate::engine::storage::SimDisk;
use crate::engine::transport::sim::SimNet;
use crate::node::{Network, NetworkBuilder};

const NAMES: [&str; 3] = ["a", "b", "c"];

/// The wall-clock time at which a cluster starts: 2024-01-01T00:00:00Z.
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
    /// Starts three voters on empty disks and waits until they accept writes.
    pub(super) async fn start(seed: u64) -> Self {
        let started_at = Instant::now();
        let disks = (0..3).map(|n| SimDisk::new(seed * 16 + n));
        let mut cluster = Self {
            net: SimNet::new(seed),
            disks: disks.collect(),
            nodes: Default::default(),
            // All wall clocks follow the simulated time.
            clock: Clock::new(move || START_MS + started_at.elapsed().as_millis() as u64),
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
        let live_nodes = self.nodes.iter().flatten();
        let newest = live_nodes
            .map(Network::status)
            .max_by_key(|status| status.term);
        let leader = newest.and_then(|status| status.leader);
        let is_leader = |node: &Option<Network>| {
            let id = node.as_ref().map(Network::node_id);
            id.is_some() && id == leader
        };
        self.nodes
            .iter()
            .position(is_leader)
            .expect("the cluster has a leader")
    }

    /// Waits until all live voters accept writes and are connected to each other.
    pub(super) async fn ready(&self) {
        let live_count = self.nodes.iter().flatten().count();
        let wait = async {
            for node in self.nodes.iter().flatten() {
                assert!(node.ready().await);
                let linked_count = || node.status().voters.iter().filter(|v| v.linked).count();
                while linked_count() < live_count {
                    sleep(Duration::from_millis(1)).await;
                }
            }
        };
        let result = timeout(Duration::from_secs(60), wait).await;
        assert!(result.is_ok(), "no majority within a simulated minute");
    }

    /// Simulates a power failure: the process dies, and pages that were not fsynced may be lost.
    pub(super) fn cut_power(&mut self, n: usize) {
        self.stop_node(n, self.disks[n].cut_power());
    }

    /// Simulates a process crash, which loses no writes.
    pub(super) fn kill(&mut self, n: usize) {
        self.stop_node(n, self.disks[n].kill());
    }

    fn stop_node(&mut self, n: usize, disk: SimDisk) {
        self.disks[n] = disk;
        self.net.kill(addr(n));
        self.nodes[n] = None;
    }

    pub(super) async fn power_up(&mut self, n: usize) {
        let node = self.builder(NAMES[n]).on_disk(&self.disks[n]);
        let node = node.clock(self.clock.clone()).start();
        self.nodes[n] = Some(node.await.unwrap());
    }

    /// Starts an observer whose wall clock lags by `behind_ms`.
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
