//! Voters on a simulated network, whose simulated disks outlive their processes.
//!
//! This is the only fixture for a simulated cluster. [`Cluster`](super::Cluster) is its public
//! interface, and `node/tests/machines.rs` adds the faults and waits that only this crate's tests
//! need.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::clock::Clock;
use crate::engine::node_state::{Event, StopCause};
use crate::engine::storage::SimDisk;
use crate::engine::transport::sim::SimNet;
use crate::node::{Network, NetworkBuilder, NetworkError};

/// Simulated voters, each named by a letter.
#[derive(Debug)]
pub(crate) struct SimCluster {
    pub(crate) net: SimNet,
    /// The wall clock for nodes that are not given another.
    pub(crate) clock: Clock,
    pub(crate) disks: BTreeMap<char, SimDisk>,
    /// The voters that are running.
    pub(crate) nodes: BTreeMap<char, Network>,
    disk_seed: u64,
}

/// Returns a wall clock that starts at `ms` and follows tokio's clock, which may be paused.
pub(crate) fn clock_from(ms: u64) -> Clock {
    let started_at = Instant::now();
    Clock::new(move || ms + started_at.elapsed().as_millis() as u64)
}

impl SimCluster {
    /// Creates a cluster without voters.
    pub(crate) fn on(net: SimNet, clock: Clock, disk_seed: u64) -> Self {
        Self {
            net,
            clock,
            disks: BTreeMap::new(),
            nodes: BTreeMap::new(),
            disk_seed,
        }
    }

    /// Starts a voter with these settings, on its previous disk or on a new one.
    pub(crate) async fn start_with(
        &mut self,
        name: char,
        settings: NetworkBuilder,
    ) -> Result<Network, NetworkError> {
        self.disk_seed += 1;
        let disk = self.disks.entry(name);
        let disk = disk.or_insert_with(|| SimDisk::new(self.disk_seed));

        let builder = settings.name(name).on_disk(disk).simulated(&self.net);
        let node = builder.start().await?;
        self.nodes.insert(name, node.clone());
        Ok(node)
    }

    /// Crashes a voter's process, which loses no write.
    pub(crate) fn kill(&mut self, name: char) {
        self.crash(name, SimDisk::kill);
    }

    /// Stops a voter without notifying its peers. `recover` returns what its disk holds afterward.
    pub(crate) fn crash(&mut self, name: char, recover: fn(&SimDisk) -> SimDisk) {
        if let Some(node) = self.nodes.remove(&name) {
            self.net.kill(node.local_addr());
            node.state_cell().report(Event::Stop(StopCause::Dropped));
        }

        let disk = recover(&self.disks[&name]);
        self.disks.insert(name, disk);
    }
}
