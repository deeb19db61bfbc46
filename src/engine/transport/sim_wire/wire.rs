//! The core of the simulated network: its topology, and the delivery of messages.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use super::super::{Closed, Connection, LinkConfig, PeerKey};
use super::SimCounts;
use super::bottleneck::{Bottleneck, PACKET_BYTES};
use super::conditions::{Conditions, LargeLoss};
use super::link::{Link, Message, Side, StreamId};
use super::reorder::Piece;
use crate::sync::lock;

/// How long a connection survives a stream that [`LargeLoss::BlocksStream`] has blocked. Real QUIC
/// has no fixed time for that, and this is nearly its best case: replacing a leader behind such a
/// path often takes more than 30 s.
const BLOCKED_STREAM_TIMEOUT: Duration = Duration::from_secs(10);

/// A shared reference to a simulated network.
#[derive(Clone)]
pub(crate) struct Wire {
    net: Arc<Mutex<Net>>,
    pub(crate) config: LinkConfig,
}

impl Wire {
    pub(crate) fn new(seed: u64) -> Self {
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
                large_lost: BTreeMap::new(),
                blocked_streams: BTreeSet::new(),
                bottleneck: None,
                counts: SimCounts::default(),
                history: DefaultHasher::new(),
                last_node_id: 0,
                last_link_id: 0,
                topology_changed: Arc::default(),
            })),
            config: LinkConfig::default(),
        }
    }

    /// Locks the network. Do not drop a connection handle while holding the guard, because that
    /// takes the same lock.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Net> {
        lock(&self.net)
    }

    /// Applies a change of reachability, then updates the idle timers and releases held messages.
    pub(crate) fn change_topology(&self, change: impl FnOnce(&mut Net)) {
        let mut net = self.lock();
        change(&mut net);
        let ids: Vec<u64> = net.links.keys().copied().collect();
        for id in ids {
            self.reconcile_link(&mut net, id);
        }
        net.topology_changed.notify_waiters();
    }

    /// Updates a connection's idle timer and held messages to match the current partitions.
    pub(crate) fn reconcile_link(&self, net: &mut Net, id: u64) {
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

        // A held message has already crossed the bottleneck. If it queued there again, it could
        // arrive in every next pause of its receiver, and such messages would fill the link.
        let bottleneck = net.bottleneck.take();
        for (side, _) in directions.iter().filter(|(_, cut)| !cut) {
            let held = match net.links.get_mut(&id) {
                Some(healed) => std::mem::take(&mut healed.end_mut(*side).held),
                None => Vec::new(),
            };
            for message in held {
                self.send(net, id, *side, message);
            }
        }
        net.bottleneck = bottleneck;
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
    pub(crate) fn send(&self, net: &mut Net, id: u64, to: Side, message: Message) {
        let Some(link) = net.links.get(&id) else {
            net.counts.dropped += 1;
            return;
        };
        let route = (link.end(to.other()).addr, link.end(to).addr);
        if message.bytes() > PACKET_BYTES
            && let Some(&loss) = net.large_lost.get(&route)
        {
            return self.lose_large(net, id, &message, loss);
        }
        if let Message::Piece {
            stream,
            piece: Piece::Broken,
            ..
        } = &message
        {
            net.blocked_streams.remove(&(id, *stream));
        }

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

    /// Loses a large message without a reset, so that both ends keep waiting.
    fn lose_large(&self, net: &mut Net, id: u64, message: &Message, loss: LargeLoss) {
        net.counts.dropped += 1;

        match (loss, message) {
            (LargeLoss::BlocksConnection, _) => self.kill_link(net, id),
            (LargeLoss::BlocksStream, &Message::Piece { stream, .. }) => {
                net.blocked_streams.insert((id, stream));
                spawn(self.clone().time_out_if_blocked(id, stream));
            }
            // The caller of a single request gives up and resets it before that timeout.
            (LargeLoss::BlocksStream, _) => {}
        }
    }

    async fn time_out_if_blocked(self, id: u64, stream: StreamId) {
        tokio::time::sleep(BLOCKED_STREAM_TIMEOUT).await;

        let mut net = self.lock();
        if net.blocked_streams.remove(&(id, stream)) {
            self.kill_link(&mut net, id);
        }
    }

    /// Stops all deliveries on a connection, which then times out.
    fn kill_link(&self, net: &mut Net, id: u64) {
        if let Some(link) = net.links.get_mut(&id) {
            link.is_dead = true;
            self.reconcile_link(net, id);
        }
    }

    fn schedule_delivery(&self, net: &mut Net, id: u64, to: Side, mut message: Message) {
        let delay = net.delay(message.bytes());
        let Some(link) = net.links.get_mut(&id) else {
            return;
        };
        link.end_mut(to).sent += 1;
        let number = link.end(to).sent;
        let sender = link.end(to.other()).addr;
        let receiver = link.end(to).addr;
        let delay = delay + net.latency(sender, receiver);

        if message.bytes() > PACKET_BYTES
            && let Message::Piece { stream, .. } = message
            && let Some(awaiting) = net.links.get_mut(&id)
        {
            let begins_at = Instant::now() + delay - net.conditions.transfer_time(message.bytes());
            let frames = &mut awaiting.end_mut(to).long_frames;
            frames.insert(number, (stream, begins_at));
        }

        let bottleneck = net.bottleneck.clone();
        let this = self.clone();
        spawn(async move {
            if let Some(bottleneck) = bottleneck {
                bottleneck.cross(id, to, &mut message).await;
            }
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            this.lock().deliver(id, to, number, message);
        });
    }

    /// Waits until a handshake can pass in both directions between `from` and `to`.
    pub(crate) async fn wait_until_reachable(&self, from: SocketAddr, to: SocketAddr) {
        loop {
            let topology_changed = Arc::clone(&self.lock().topology_changed);
            let changed = topology_changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            {
                let net = self.lock();
                if net.carries_handshake(from, to) && net.carries_handshake(to, from) {
                    return;
                }
            }
            changed.await;
        }
    }

    /// Shuts down a node gracefully, notifying its peers.
    pub(crate) fn close_node(&self, node: u64) {
        let mut net = self.lock();
        net.nodes.retain(|_, other| other.id != node);
        for (id, side) in net.ends_of(node) {
            self.close_end(&mut net, id, side, 0, "");
        }
    }

    /// Crashes a node without notifying its peers.
    pub(crate) fn kill_node(&self, node: u64) {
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
    pub(crate) fn close_end(&self, net: &mut Net, id: u64, side: Side, code: u32, reason: &str) {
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
    pub(crate) fn drop_end(&self, id: u64, side: Side) {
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
pub(crate) struct Net {
    pub(crate) rng: StdRng,
    pub(crate) conditions: Conditions,
    /// Additional one-way latency, by sender and receiver.
    pub(crate) latencies: BTreeMap<(SocketAddr, SocketAddr), Duration>,
    pub(crate) nodes: BTreeMap<SocketAddr, Node>,
    pub(crate) links: BTreeMap<u64, Link>,
    /// Directions that are cut.
    pub(crate) cuts: BTreeSet<(SocketAddr, SocketAddr)>,
    /// Isolated nodes, and the peers to which each has been healed.
    pub(crate) isolated: BTreeMap<SocketAddr, BTreeSet<SocketAddr>>,
    /// Directions on which replies are lost.
    pub(crate) replies_lost: BTreeSet<(SocketAddr, SocketAddr)>,
    /// Directions on which messages of more than one packet are lost.
    pub(crate) large_lost: BTreeMap<(SocketAddr, SocketAddr), LargeLoss>,
    /// The streams that have lost such a message and were not reset since, with their connections.
    blocked_streams: BTreeSet<(u64, StreamId)>,
    pub(crate) bottleneck: Option<Arc<Bottleneck>>,
    pub(crate) counts: SimCounts,
    /// The digest of all delivered messages.
    pub(crate) history: DefaultHasher,
    pub(crate) last_node_id: u64,
    pub(crate) last_link_id: u64,
    /// Notified whenever reachability changes.
    topology_changed: Arc<Notify>,
}

pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) key: PeerKey,
    pub(crate) accepted_tx: mpsc::UnboundedSender<Arc<dyn Connection>>,
}

impl Net {
    pub(crate) fn is_cut(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let is_isolated_from = |a, b| {
            let exceptions = self.isolated.get(&a);
            exceptions.is_some_and(|exceptions| !exceptions.contains(&b))
        };
        self.cuts.contains(&(from, to)) || is_isolated_from(from, to) || is_isolated_from(to, from)
    }

    fn carries_handshake(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let loss = self.large_lost.get(&(from, to));
        !self.is_cut(from, to) && loss != Some(&LargeLoss::BlocksStream)
    }

    pub(crate) fn delay(&mut self, bytes: usize) -> Duration {
        self.conditions.draw_delay(&mut self.rng, bytes)
    }

    pub(crate) fn latency(&self, from: SocketAddr, to: SocketAddr) -> Duration {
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
        end.long_frames.remove(&number);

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
