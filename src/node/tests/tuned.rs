//! A [`SimCluster`] with custom settings, for tests that call its servers directly.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::{Network, NetworkBuilder};
use super::machines::{SimCluster, addr_of, settings};
use crate::engine::protocol::{RequestBody, Response};
use crate::engine::server::Server;
use crate::engine::state_machine::Command;
use crate::engine::storage::SimDisk;
use crate::engine::transport::sim::SimNet;
pub(crate) use crate::testing::sim_cluster::clock_from;

/// The wall-clock time at which the voters start.
pub(crate) const START_MS: u64 = 1_704_067_200_000;

impl Network {
    /// Returns this node's server, if it is a voter.
    pub(crate) fn server(&self) -> Option<&Arc<Server>> {
        self.node.server.as_ref()
    }
}

pub(crate) struct TunedCluster(SimCluster);

impl TunedCluster {
    pub(crate) async fn voters(names: &str) -> Self {
        Self::with(names, |_, node| node).await
    }

    pub(crate) async fn with(
        names: &str,
        tune: impl Fn(char, NetworkBuilder) -> NetworkBuilder,
    ) -> Self {
        let mut cluster = Self(SimCluster::new(1));
        for name in names.chars() {
            cluster.0.disks.insert(name, SimDisk::new(name.into()));
            cluster.start(name, names, |node| tune(name, node)).await;
        }
        cluster.settle().await;
        cluster
    }

    /// Restarts the only voter, `a`, with default settings.
    pub(crate) async fn restart_sole_voter(&mut self) {
        self.0.cut_power('a');
        self.start('a', "a", |node| node).await;
        self.settle().await;
    }

    async fn start(
        &mut self,
        name: char,
        listed: &str,
        tune: impl FnOnce(NetworkBuilder) -> NetworkBuilder,
    ) {
        let settings = tune(settings(listed).clock(clock_from(START_MS)));
        self.0.start_with(name, settings).await.unwrap();
    }

    /// Waits for the clock comparison and the feature level raise that follow a start.
    async fn settle(&self) {
        for name in self.0.nodes.keys() {
            self.0.ready(*name).await;
        }
        sleep(Duration::from_secs(1)).await;
    }

    pub(crate) fn node(&self, name: char) -> &Network {
        self.0.node(name)
    }

    pub(crate) fn server(&self, name: char) -> &Arc<Server> {
        self.node(name).server().unwrap()
    }

    pub(crate) fn disk(&self, name: char) -> &SimDisk {
        &self.0.disks[&name]
    }

    /// Returns the leader and the followers.
    pub(crate) async fn roles(&self) -> (char, Vec<char>) {
        let leader = self.0.leader().await;
        let others = self.0.nodes.keys().copied().filter(|name| *name != leader);
        (leader, others.collect())
    }

    pub(crate) fn net(&self) -> &SimNet {
        &self.0.net
    }

    pub(crate) fn isolate(&self, name: char) {
        self.0.net.isolate(addr_of(name));
    }

    /// Sets the one-way delay of every message.
    pub(crate) fn set_delay(&self, delay: Duration) {
        self.0.net.set_delay(delay, delay);
    }

    /// Sends one request directly to this voter's server, without retries.
    pub(crate) async fn request(&self, name: char, request: RequestBody) -> Response {
        let deadline = Instant::now() + Duration::from_secs(1);
        self.server(name).handle(request, deadline).await
    }

    pub(crate) async fn commit(&self, name: char, command: Command) -> Response {
        self.request(name, RequestBody::Commit(command.encode()))
            .await
    }

    /// Returns the commit index.
    pub(crate) async fn committed(&self, name: char) -> u64 {
        match self.request(name, RequestBody::ReadIndex).await {
            Response::ReadIndex(index) => index.as_u64(),
            other => panic!("{other:?}"),
        }
    }
}
