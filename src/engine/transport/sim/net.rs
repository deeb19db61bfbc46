//! The core of the simulated network: addresses, partitions and message delivery.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::{Notify, mpsc};

use super::super::{Closed, Connection, LinkConfig, PeerKey, TransportError, public_key};
use super::SimCounts;
use super::faults::Conditions;
use super::link::{End, Link, Message, Side};
use super::node::{Handle, SimConnection, SimTransport};
use super::stream::StreamId;

use crate::sync::lock;

const EPHEMERAL_PORT_MIN: u16 = 49_152;

/// An in-process network that tests can partition and heal.
///
/// Nodes are identified by their bound addresses, which are only names: no socket is opened. It
/// uses tokio's clock, so tests may run with paused time. A partition behaves like a real one:
/// messages hang, and both sides notice after the idle timeout. If it heals before then, the
/// messages are delivered late.
///
/// ```
/// use raft_once::{Network, Once, testing::SimNet};
///
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let net = SimNet::new(7);
/// let voters = [("a", "127.0.0.1:1"), ("b", "127.0.0.1:2"), ("c", "127.0.0.1:3")];
/// let mut nodes = Vec::new();
/// for (name, _) in voters {
///     let node = Network::builder("test")
///         .voters(voters)
///         .name(name)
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
    net: Arc<Mutex<Net>>,
    pub(super) config: LinkConfig,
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
        Self {
            net: Arc::new(Mutex::new(Net {
                rng: StdRng::seed_from_u64(seed),
                conditions: Conditions::default(),
                latencies: BTreeMap::new(),
                nodes: BTreeMap::new(),
                links: BTreeMap::new(),
                cuts: BTreeSet::new(),
                isolated: BTreeMap::new(),
                replies_lost: BTreeSet::new(),
                counts: SimCounts::default(),
                history: DefaultHasher::new(),
                last_node_id: 0,
                last_link_id: 0,
                topology_changed: Arc::default(),
            })),
            config: LinkConfig::default(),
        }
    }

    /// Returns seeded random bytes, from which nodes derive their own randomness.
    pub(crate) fn random(&self) -> [u8; 32] {
        self.lock().rng.random()
    }

    /// Binds a new node to `addr`. Port 0 selects a free port.
    pub(crate) fn bind(
        &self,
        seed: [u8; 32],
        addr: SocketAddr,
    ) -> Result<SimTransport, TransportError> {
        let mut net = self.lock();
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
        Ok(SimTransport::new(self.clone(), id, key, addr, accepted_rx))
    }

    /// Simulates a crash of the process at `addr`. It stops sending and receiving, its address
    /// becomes free, and its peers notice after the idle timeout.
    pub fn kill(&self, addr: SocketAddr) {
        let id = self.lock().nodes.get(&addr).map(|node| node.id);
        if let Some(id) = id {
            self.kill_node(id);
        }
    }

    /// Returns the message counters. An idle cell causes no messages.
    pub fn counts(&self) -> SimCounts {
        self.lock().counts
    }

    /// Returns a digest of all delivered messages, in order. It is equal for two runs with the same
    /// seed.
    #[cfg(test)]
    pub(crate) fn history(&self) -> u64 {
        std::hash::Hasher::finish(&self.lock().history)
    }

    /// Locks the network. Do not drop a connection handle while holding the guard, because that
    /// takes the same lock.
    pub(super) fn lock(&self) -> MutexGuard<'_, Net> {
        lock(&self.net)
    }

    /// Applies a change of reachability, then updates the idle timers and releases held messages.
    pub(super) fn change_topology(&self, change: impl FnOnce(&mut Net)) {
        let mut net = self.lock();
        change(&mut net);
        let ids: Vec<u64> = net.links.keys().copied().collect();
        for id in ids {
            self.reconcile_link(&mut net, id);
        }
        net.topology_changed.notify_waiters();
    }

    /// Updates a connection's idle timer and held messages to match the current partitions.
    fn reconcile_link(&self, net: &mut Net, id: u64) {
        let Some(existing) = net.links.get(&id) else {
            return;
        };
        let a = existing.end(Side::Dialer).addr;
        let b = existing.end(Side::Acceptor).addr;
        let directions = [
            (Side::Acceptor, existing.is_dead || net.is_cut(a, b)),
            (Side::Dialer, existing.is_dead || net.is_cut(b, a)),
        ];
        let is_partitioned = directions.iter().any(|(_, cut)| *cut);
        let Some(link) = net.links.get_mut(&id) else {
            return;
        };
        if link.is_partitioned != is_partitioned {
            link.is_partitioned = is_partitioned;
            link.partition_epoch += 1;
            if is_partitioned {
                self.start_idle_timeout(id, link.partition_epoch);
            }
        }
        for (side, _) in directions.iter().filter(|(_, cut)| !cut) {
            let held = match net.links.get_mut(&id) {
                Some(healed) => std::mem::take(&mut healed.end_mut(*side).held),
                None => Vec::new(),
            };
            for message in held {
                self.send(net, id, *side, message);
            }
        }
    }

    /// Closes both ends of a connection if it stays partitioned for the whole idle timeout.
    fn start_idle_timeout(&self, id: u64, epoch: u64) {
        let this = self.clone();
        spawn(async move {
            tokio::time::sleep(Duration::from_millis(this.config.idle_timeout_ms)).await;
            let mut net = this.lock();
            if let Some(link) = net.links.get_mut(&id)
                && link.is_partitioned
                && link.partition_epoch == epoch
            {
                let held = link.end(Side::Dialer).held.len() + link.end(Side::Acceptor).held.len();
                for side in [Side::Dialer, Side::Acceptor] {
                    link.end_mut(side).held.clear();
                    link.end_mut(side).close(&Closed::idle_timeout());
                }
                net.counts.dropped += held as u64;
            }
        });
    }

    /// Sends a message to the end `to` of a connection, subject to loss and duplication.
    pub(super) fn send(&self, net: &mut Net, id: u64, to: Side, message: Message) {
        let Some(link) = net.links.get(&id) else {
            net.counts.dropped += 1;
            return;
        };
        let route = (link.end(to.other()).addr, link.end(to).addr);
        let is_dropped_reply = message.is_reply(to) && net.replies_lost.contains(&route);
        let is_lost =
            !is_dropped_reply && message.is_droppable() && net.conditions.should_drop(&mut net.rng);
        if is_dropped_reply || is_lost {
            net.counts.dropped += 1;
            net.counts.lost += u64::from(is_lost);
            if let Message::Piece { stream, .. } = message {
                net.break_stream(id, stream);
            }
            return;
        }
        if let Some(duplicate) = message.duplicate()
            && net.conditions.should_duplicate(&mut net.rng)
        {
            net.counts.doubled += 1;
            self.schedule_delivery(net, id, to, duplicate);
        }
        self.schedule_delivery(net, id, to, message);
    }

    fn schedule_delivery(&self, net: &mut Net, id: u64, to: Side, message: Message) {
        let delay = net.delay(message.bytes());
        let Some(link) = net.links.get_mut(&id) else {
            return;
        };
        link.end_mut(to).sent += 1;
        let number = link.end(to).sent;
        let sender = link.end(to.other()).addr;
        let receiver = link.end(to).addr;
        let delay = delay + net.latency(sender, receiver);
        let this = self.clone();
        spawn(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            this.lock().deliver(id, to, number, message);
        });
    }

    /// Waits until neither direction between `from` and `to` is cut.
    async fn wait_until_reachable(&self, from: SocketAddr, to: SocketAddr) {
        loop {
            let topology_changed = Arc::clone(&self.lock().topology_changed);
            let changed = topology_changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            {
                let net = self.lock();
                if !net.is_cut(from, to) && !net.is_cut(to, from) {
                    return;
                }
            }
            changed.await;
        }
    }

    /// Opens a connection, after one round trip.
    pub(super) async fn connect(
        &self,
        dialer: &SimTransport,
        peer: PeerKey,
        addr: SocketAddr,
    ) -> Result<SimConnection, TransportError> {
        let from = dialer.addr;
        let handshake = async {
            self.wait_until_reachable(from, addr).await;
            let round_trip = {
                let mut net = self.lock();
                net.delay(0) + net.delay(0) + net.latency(from, addr) + net.latency(addr, from)
            };
            tokio::task::yield_now().await;
            if !round_trip.is_zero() {
                tokio::time::sleep(round_trip).await;
            }
            self.wait_until_reachable(from, addr).await;
        };
        let timeout = Duration::from_millis(self.config.handshake_timeout_ms);
        tokio::time::timeout(timeout, handshake)
            .await
            .map_err(|_| TransportError::TimedOut)?;

        let unreachable = |reason: &str| TransportError::Unreachable {
            addr,
            reason: reason.into(),
        };
        let mut net = self.lock();
        if net.nodes.get(&from).is_none_or(|node| node.id != dialer.id) {
            return Err(unreachable("this transport is closed"));
        }
        let Some(node) = net.nodes.get(&addr) else {
            return Err(unreachable("connection refused"));
        };
        if node.id == dialer.id {
            return Err(unreachable("a node does not connect to itself"));
        }
        if node.key != peer {
            return Err(TransportError::Handshake {
                peer,
                addr,
                reason: "the remote holds another key".into(),
            });
        }
        let (dialer_end, dialer_inbound) = End::new(from, dialer.id);
        let (acceptor_end, acceptor_inbound) = End::new(addr, node.id);
        let dialer_key = dialer.key;
        let acceptor_key = node.key;
        let accepted_tx = node.accepted_tx.clone();
        net.last_link_id += 1;
        net.counts.connections += 1;
        let id = net.last_link_id;
        let binding = net.rng.random();
        net.links.insert(id, Link::new(dialer_end, acceptor_end));
        self.reconcile_link(&mut net, id);
        drop(net);
        let handle = |side| Handle::new(self.clone(), id, side);
        let dialed = SimConnection::new(
            handle(Side::Dialer),
            acceptor_key,
            addr,
            binding,
            dialer_inbound,
        );
        let accepted = SimConnection::new(
            handle(Side::Acceptor),
            dialer_key,
            from,
            binding,
            acceptor_inbound,
        );
        // If the node is gone by now, its end is dropped, which closes the connection.
        let _ = accepted_tx.send(Arc::new(accepted) as Arc<dyn Connection>);
        Ok(dialed)
    }

    /// Shuts down a node gracefully, notifying its peers.
    pub(super) fn close_node(&self, node: u64) {
        let mut net = self.lock();
        net.nodes.retain(|_, other| other.id != node);
        for (id, side) in net.ends_of(node) {
            self.close_end(&mut net, id, side, 0, "");
        }
    }

    /// Crashes a node without notifying its peers.
    pub(super) fn kill_node(&self, node: u64) {
        let mut net = self.lock();
        net.nodes.retain(|_, other| other.id != node);
        for (id, side) in net.ends_of(node) {
            if let Some(link) = net.links.get_mut(&id) {
                link.is_dead = true;
                link.end_mut(side)
                    .close(&Closed::locally(0, "the node died"));
            }
            self.reconcile_link(&mut net, id);
        }
    }

    /// Closes one end and notifies the other.
    pub(super) fn close_end(&self, net: &mut Net, id: u64, side: Side, code: u32, reason: &str) {
        let Some(link) = net.links.get_mut(&id) else {
            return;
        };
        if link.end(side).closed.is_some() {
            return;
        }
        link.end_mut(side).close(&Closed::locally(code, reason));
        let reason = reason.to_owned();
        self.send(net, id, side.other(), Message::Close { code, reason });
    }

    /// Closes an end whose last handle was dropped.
    pub(super) fn drop_end(&self, id: u64, side: Side) {
        let mut net = self.lock();
        self.close_end(&mut net, id, side, 0, "");
        if let Some(link) = net.links.get_mut(&id) {
            link.end_mut(side).is_dropped = true;
            if link.end(side.other()).is_dropped {
                net.links.remove(&id);
            }
        }
    }
}

/// The state of a simulated network, behind a single lock.
pub(super) struct Net {
    rng: StdRng,
    pub(super) conditions: Conditions,
    /// Additional one-way latency, by sender and receiver.
    pub(super) latencies: BTreeMap<(SocketAddr, SocketAddr), Duration>,
    nodes: BTreeMap<SocketAddr, Node>,
    pub(super) links: BTreeMap<u64, Link>,
    /// Directions that are cut.
    pub(super) cuts: BTreeSet<(SocketAddr, SocketAddr)>,
    /// Isolated nodes, and the peers to which each has been healed.
    pub(super) isolated: BTreeMap<SocketAddr, BTreeSet<SocketAddr>>,
    /// Directions on which replies are lost.
    pub(super) replies_lost: BTreeSet<(SocketAddr, SocketAddr)>,
    counts: SimCounts,
    /// The digest of all delivered messages.
    history: DefaultHasher,
    last_node_id: u64,
    last_link_id: u64,
    /// Notified whenever reachability changes.
    topology_changed: Arc<Notify>,
}

struct Node {
    id: u64,
    key: PeerKey,
    accepted_tx: mpsc::UnboundedSender<Arc<dyn Connection>>,
}

impl Net {
    fn is_cut(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let is_isolated_from = |a, b| {
            let exceptions = self.isolated.get(&a);
            exceptions.is_some_and(|exceptions| !exceptions.contains(&b))
        };
        self.cuts.contains(&(from, to)) || is_isolated_from(from, to) || is_isolated_from(to, from)
    }

    fn delay(&mut self, bytes: usize) -> Duration {
        self.conditions.draw_delay(&mut self.rng, bytes)
    }

    fn latency(&self, from: SocketAddr, to: SocketAddr) -> Duration {
        self.latencies.get(&(from, to)).copied().unwrap_or_default()
    }

    fn ends_of(&self, node: u64) -> Vec<(u64, Side)> {
        let sides = [Side::Dialer, Side::Acceptor];
        self.links
            .iter()
            .flat_map(|(id, link)| sides.map(|side| (*id, side, link.end(side).node)))
            .filter(|(_, _, owner)| *owner == node)
            .map(|(id, side, _)| (id, side))
            .collect()
    }

    /// Resets a stream at both ends, because it cannot continue after a lost frame.
    fn break_stream(&mut self, id: u64, stream: StreamId) {
        if let Some(link) = self.links.get_mut(&id) {
            for side in [Side::Dialer, Side::Acceptor] {
                if let Some(buffer) = link.end_mut(side).reorder_buffers.get_mut(&stream) {
                    buffer.reset();
                }
            }
        }
    }

    /// Delivers a message, or holds it if its direction is cut.
    fn deliver(&mut self, id: u64, to: Side, number: u64, message: Message) {
        let Some(existing) = self.links.get(&id) else {
            self.counts.dropped += 1;
            return;
        };
        let from_addr = existing.end(to.other()).addr;
        let to_addr = existing.end(to).addr;
        let is_cut = existing.is_dead || self.is_cut(from_addr, to_addr);
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        let end = link.end_mut(to);
        if end.closed.is_some() {
            self.counts.dropped += 1;
        } else if is_cut {
            end.held.push(message);
        } else {
            (from_addr, to_addr, message.content()).hash(&mut self.history);
            end.receive(message);
            self.counts.delivered += 1;
            self.counts.reordered += u64::from(number < end.newest_delivered);
            end.newest_delivered = end.newest_delivered.max(number);
        }
    }
}

/// Spawns `task` if there is a runtime. A handle that outlives its runtime has no peer left to
/// notify.
fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    if let Ok(runtime) = tokio::runtime::Handle::try_current() {
        runtime.spawn(task);
    }
}
