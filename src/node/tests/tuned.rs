//! Voters with settings of their own, for tests that ask their servers directly.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::super::{Network, NetworkBuilder};
use super::machines::{Machines, addr_of, raft};
use crate::clock::Clock;
use crate::engine::protocol::{Ask, Response};
use crate::engine::raft::Raft;
use crate::engine::server::Server;
use crate::engine::state_machine::Command;
use crate::engine::storage::SimDisk;

/// What the clocks say when the voters start.
pub(crate) const START_MS: u64 = 1_704_067_200_000;

/// It goes with the paused time.
pub(crate) fn clock_from(ms: u64) -> Clock {
    let began = Instant::now();
    Clock::new(move || ms + began.elapsed().as_millis() as u64)
}

pub(crate) struct Tuned(Machines);

impl Tuned {
    pub(crate) async fn voters(names: &str) -> Self {
        Self::with(names, |_, node| node).await
    }

    pub(crate) async fn with(
        names: &str,
        tune: impl Fn(char, NetworkBuilder) -> NetworkBuilder,
    ) -> Self {
        let mut this = Self(Machines::new(1));
        for name in names.chars() {
            this.0.disks.insert(name, SimDisk::new(name.into()));
            this.start(name, names, |node| tune(name, node)).await;
        }
        this.settle().await;
        this
    }

    /// The voter `a` of a network at the first level: it lost power before it could raise that.
    pub(crate) async fn not_finalized() -> Self {
        let mut this = Self(Machines::new(1));
        this.0.disks.insert('a', SimDisk::new(1));
        this.disk('a').set_sync_ms(100, 100);
        this.start('a', "a", |node| node).await;
        while !raft(this.node('a')).is_some_and(Raft::leads) {
            sleep(Duration::from_millis(1)).await;
        }
        sleep(Duration::from_millis(10)).await;
        this.restart_alone().await;
        this
    }

    /// Starts the only voter, `a`, again, with the usual settings.
    pub(crate) async fn restart_alone(&mut self) {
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
        let node = Network::builder("test")
            .voters(listed.chars().map(|name| (name, addr_of(name).to_string())))
            .name(name)
            .secret("a secret of the tests")
            .clock(clock_from(START_MS))
            .on_disk(self.disk(name))
            .simulated(&self.0.net);
        self.0.nodes.insert(name, tune(node).start().await.unwrap());
    }

    /// Voters compare their clocks and raise the level right after their start.
    async fn settle(&self) {
        for name in self.0.nodes.keys() {
            self.0.ready(*name).await;
        }
        sleep(Duration::from_secs(1)).await;
    }

    pub(crate) fn node(&self, name: char) -> &Network {
        &self.0.nodes[&name]
    }

    pub(crate) fn server(&self, name: char) -> &Arc<Server> {
        self.node(name).node.server.as_ref().unwrap()
    }

    pub(crate) fn disk(&self, name: char) -> &SimDisk {
        &self.0.disks[&name]
    }

    /// The leader, and the other voters.
    pub(crate) async fn roles(&self) -> (char, Vec<char>) {
        let leader = self.0.leader().await;
        let others = self.0.nodes.keys().copied().filter(|name| *name != leader);
        (leader, others.collect())
    }

    pub(crate) fn isolate(&self, name: char) {
        self.0.net.isolate(addr_of(name));
    }

    /// Of each message, one way.
    pub(crate) fn set_delay(&self, delay: Duration) {
        self.0.net.set_delay(delay, delay);
    }

    /// Asks this voter once.
    pub(crate) async fn ask(&self, name: char, ask: Ask) -> Response {
        let deadline = Instant::now() + Duration::from_secs(1);
        self.server(name).ask(ask, deadline).await
    }

    pub(crate) async fn commit(&self, name: char, command: Command) -> Response {
        self.ask(name, Ask::Commit(command.encode())).await
    }

    /// The index of the last entry that is committed.
    pub(crate) async fn committed(&self, name: char) -> u64 {
        match self.ask(name, Ask::ReadIndex).await {
            Response::ReadIndex(index) => index.as_u64(),
            other => panic!("{other:?}"),
        }
    }
}
