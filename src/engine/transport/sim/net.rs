//! The public handle of a simulated network, through which tests bind nodes and inject faults.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use rand::RngExt;
use tokio::sync::mpsc;

#[cfg(test)]
use super::super::sim_wire::{Bottleneck, LargeLoss};
use super::super::sim_wire::{Node, SimCounts, Wire};
use super::super::{TransportError, public_key};
use super::node::SimTransport;

const EPHEMERAL_PORT_MIN: u16 = 49_152;

/// An in-process network that tests can partition and heal.
///
/// Nodes are identified by their bound addresses, which are only names: no socket is opened. It
/// uses tokio's clock, so tests may run with paused time. A partition behaves like a real one:
/// messages hang, and both sides notice after the idle timeout. If it heals before then, the
/// messages are delivered late.
///
/// ```
/// use raft_once::{Network, Once, Secret, testing::SimNet};
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let net = SimNet::new(7);
/// let voters = [("a", "127.0.0.1:1"), ("b", "127.0.0.1:2"), ("c", "127.0.0.1:3")];
/// let secret = Secret::generate();
/// let mut nodes = Vec::new();
/// for (name, _) in voters {
///     let node = Network::builder("test")
///         .voters(voters)
///         .name(name)
///         .secret(secret.clone())
///         .in_memory()
///         .simulated(&net);
///     nodes.push(node.start().await?);
/// }
/// let cell = Once::<u64>::writer(&nodes[1], "cell");
/// cell.when().online().await;
/// net.isolate("127.0.0.1:1".parse()?);
/// cell.write(42).await?;
/// net.heal_all();
/// assert_eq!(*Once::<u64>::reader(&nodes[0], "cell").wait().await?, 42);
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct SimNet {
    wire: Wire,
}

impl std::fmt::Debug for SimNet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimNet").finish_non_exhaustive()
    }
}

impl SimNet {
    /// Creates a network without nodes, delays or partitions. All of its randomness comes from
    /// `seed`.
    pub fn new(seed: u64) -> Self {
        let wire = Wire::new(seed);
        Self { wire }
    }

    /// Returns seeded random bytes, from which nodes derive their own randomness.
    pub(crate) fn random(&self) -> [u8; 32] {
        self.wire.lock().rng.random()
    }

    /// Binds a new node to `addr`. Port 0 selects a free port.
    pub(crate) fn bind(
        &self,
        seed: [u8; 32],
        addr: SocketAddr,
    ) -> Result<SimTransport, TransportError> {
        let mut net = self.wire.lock();
        let bind_error = |reason: &str| TransportError::Bind {
            addr,
            reason: reason.into(),
        };
        let addr = if addr.port() == 0 {
            (EPHEMERAL_PORT_MIN..=u16::MAX)
                .map(|port| SocketAddr::new(addr.ip(), port))
                .find(|addr| !net.nodes.contains_key(addr))
                .ok_or_else(|| bind_error("no free port"))?
        } else if net.nodes.contains_key(&addr) {
            return Err(bind_error("address already in use"));
        } else {
            addr
        };
        let key = public_key(&seed);
        let (accepted_tx, accepted_rx) = mpsc::unbounded_channel();
        net.last_node_id += 1;
        let id = net.last_node_id;
        net.nodes.insert(
            addr,
            Node {
                id,
                key,
                accepted_tx,
            },
        );
        drop(net);
        Ok(SimTransport::new(
            self.wire.clone(),
            id,
            key,
            addr,
            accepted_rx,
        ))
    }

    /// Simulates a crash of the process at `addr`. It stops sending and receiving, its address
    /// becomes free, and its peers notice after the idle timeout.
    pub fn kill(&self, addr: SocketAddr) {
        let id = self.wire.lock().nodes.get(&addr).map(|node| node.id);
        if let Some(id) = id {
            self.wire.kill_node(id);
        }
    }

    /// Returns the message counters. An idle cell causes no messages.
    pub fn counts(&self) -> SimCounts {
        self.wire.lock().counts
    }

    /// Returns a digest of all delivered messages, in order. It is equal for two runs with the same
    /// seed.
    #[cfg(test)]
    pub(crate) fn history(&self) -> u64 {
        std::hash::Hasher::finish(&self.wire.lock().history)
    }

    /// Returns whether any message may be lost outright.
    #[cfg(test)]
    pub(crate) fn is_lossy(&self) -> bool {
        let net = self.wire.lock();
        net.conditions.lost_per_mille > 0 || !net.replies_lost.is_empty()
    }

    /// Returns the longest round trip of a small message, or `None` across a partition.
    #[cfg(test)]
    pub(crate) fn round_trip_max(&self, a: SocketAddr, b: SocketAddr) -> Option<Duration> {
        let net = self.wire.lock();
        let time = 2 * net.conditions.delay_max + net.latency(a, b) + net.latency(b, a);
        (!net.is_cut(a, b) && !net.is_cut(b, a)).then_some(time)
    }

    /// Partitions `a` from `b`, in both directions.
    pub fn cut(&self, a: SocketAddr, b: SocketAddr) {
        self.wire.change_topology(|net| {
            net.cuts.insert((a, b));
            net.cuts.insert((b, a));
        });
    }

    /// Cuts one direction. As with a full partition, connections close after the idle timeout.
    pub fn cut_one_way(&self, from: SocketAddr, to: SocketAddr) {
        self.wire.change_topology(|net| {
            net.cuts.insert((from, to));
        });
    }

    /// Partitions `a` from all other nodes, including future ones.
    pub fn isolate(&self, a: SocketAddr) {
        self.wire.change_topology(|net| {
            net.isolated.insert(a, BTreeSet::new());
        });
    }

    /// Undoes [`isolate`](Self::isolate). Individual cuts remain.
    pub fn rejoin(&self, a: SocketAddr) {
        self.wire.change_topology(|net| {
            net.isolated.remove(&a);
        });
    }

    /// Restores both directions between `a` and `b`, even if one of them is isolated, and stops
    /// dropping their replies.
    pub fn heal(&self, a: SocketAddr, b: SocketAddr) {
        self.wire.change_topology(|net| {
            for (from, to) in [(a, b), (b, a)] {
                net.cuts.remove(&(from, to));
                net.replies_lost.remove(&(from, to));
                if let Some(exceptions) = net.isolated.get_mut(&from) {
                    exceptions.insert(to);
                }
            }
        });
    }

    /// Heals all partitions and stops dropping replies.
    pub fn heal_all(&self) {
        self.wire.change_topology(|net| {
            net.cuts.clear();
            net.isolated.clear();
            net.replies_lost.clear();
            net.large_lost.clear();
        });
    }

    /// Delays every message by a random one-way time in this range, which may reorder the messages
    /// of different requests. Even without a delay, messages pass through the scheduler.
    pub fn set_delay(&self, min: Duration, max: Duration) {
        let mut net = self.wire.lock();
        (net.conditions.delay_min, net.conditions.delay_max) = (min, max.max(min));
    }

    /// Adds `latency` to the delay of every message in one direction.
    pub fn set_latency(&self, from: SocketAddr, to: SocketAddr, latency: Duration) {
        self.wire.lock().latencies.insert((from, to), latency);
    }

    /// Limits the bandwidth: every message is also delayed by its size divided by `bytes`, in
    /// milliseconds.
    pub fn set_bytes_per_ms(&self, bytes: u64) {
        self.wire.lock().conditions.bytes_per_ms = Some(bytes);
    }

    /// Sends all messages through one slow link, whose full queue delays a packet by `queue`.
    #[cfg(test)]
    pub(crate) fn set_bottleneck(&self, bytes_per_second: u32, queue: Duration) {
        self.wire.lock().bottleneck = Some(Bottleneck::new(bytes_per_second, queue));
    }

    #[cfg(test)]
    pub(crate) fn remove_bottleneck(&self) {
        self.wire.lock().bottleneck = None;
    }

    /// Loses every message from `from` to `to` that needs more than one packet.
    #[cfg(test)]
    pub(crate) fn lose_large(&self, from: SocketAddr, to: SocketAddr, loss: LargeLoss) {
        self.wire.lock().large_lost.insert((from, to), loss);
    }

    /// Drops `per_mille` of every 1,000 messages at random. Their receivers wait until they time
    /// out.
    pub fn set_loss(&self, per_mille: u32) {
        self.wire.lock().conditions.lost_per_mille = per_mille;
    }

    /// Duplicates `per_mille` of every 1,000 requests. Each copy has its own delay.
    pub fn set_duplication(&self, per_mille: u32) {
        self.wire.lock().conditions.duplicated_per_mille = per_mille;
    }

    /// Drops the replies from `from` to `to`. Requests from `to` are still delivered and executed.
    pub fn drop_replies(&self, from: SocketAddr, to: SocketAddr) {
        self.wire.lock().replies_lost.insert((from, to));
    }
}
