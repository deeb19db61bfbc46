//! The table of this node's links.
//!
//! Invariants: at most one link is registered per peer, no link leads to a node of another cluster,
//! and no link advertises an outdated cluster ID of this node.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::checked::{CheckedLink, Purpose};
use super::local::LocalNode;
use super::outages::Outages;
use super::permit::Permit;
use super::split_brain_guard::{Evidence, SplitBrainGuard};
use super::stream::FrameStream;
use super::{CallError, Link, Peer, code};
use crate::engine::context::Context;
use crate::engine::peer::auth::proof::ProofKeys;
use crate::engine::peer::contacts::{Contact, Contacts, LinkError};
use crate::engine::peer::identity::{Identity, Member};
use crate::engine::peer::limits::{OBSERVER_POOL_BYTES_MAX, OPERATOR_LINKS_MAX};
use crate::engine::peer::refusal::Refusal;
use crate::engine::peer::{Access, Config, Handler, Retirement, Standing, Work, WorkSource};
use crate::engine::transport::{BytePool, HandshakePool, PeerKey, TransportError};
use crate::id::NodeId;
use crate::sync::lock;

/// How long a duplicate link to the same process stays open, so that its in-flight requests can
/// complete.
const LINGER_TIMEOUT: Duration = Duration::from_millis(2_000);

/// The most concurrent handshakes in each of the two pools. When a pool is full, a new
/// connection evicts the oldest.
pub(crate) const HANDSHAKES_MAX: usize = 128;

/// This node's links, and what it needs to establish more.
pub(crate) struct Links {
    pub(crate) config: Config,
    pub(crate) context: Arc<Context>,
    pub(crate) local: LocalNode,
    /// Every accepted set of keys. This node authenticates itself with the first.
    pub(crate) keys: Vec<ProofKeys>,

    pub(in crate::engine::peer) contacts: Contacts,
    pub(crate) outages: Outages,
    pub(crate) split_brain: SplitBrainGuard,
    pub(in crate::engine::peer) permit: Permit,
    /// Notified when every voter that is not linked should be dialed without delay.
    pub(in crate::engine::peer) redials: watch::Sender<()>,
    /// Canceled if this observer needs every voter, and therefore must not stagger its dials.
    pub(crate) dial_stagger: CancellationToken,
    /// For each voter's name, the lock under which an observer runs a handshake with it.
    pub(in crate::engine::peer) hello_turns: Mutex<BTreeMap<String, Arc<tokio::sync::Mutex<()>>>>,

    table: Mutex<LinkTable>,
    /// Incremented when a link to a voter is added or removed.
    changes_tx: watch::Sender<u64>,

    handler: OnceLock<Weak<dyn Handler>>,
    work_source: OnceLock<Weak<dyn WorkSource>>,

    /// The feature level that a voter must support to be linked.
    required_level: AtomicU32,

    /// The memory that observers can borrow beyond their own shares.
    pub(crate) observer_pool: Arc<BytePool>,
    /// The handshakes in progress: index 0 for unauthenticated peers, index 1 for holders of
    /// a voter's TLS key.
    pub(crate) handshake_pools: [Arc<HandshakePool>; 2],
}

type LinkTable = BTreeMap<NodeId, Arc<Link>>;

impl Links {
    pub(crate) fn new(mut config: Config) -> Self {
        let context = Context::new(config.rng_seed);
        Self {
            local: LocalNode::new(&config, context.random_u64()),
            context,
            keys: config.access.proof_keys(&config.network),
            contacts: Contacts::new(std::mem::take(&mut config.voters)),
            outages: Outages::default(),
            split_brain: SplitBrainGuard::default(),
            permit: Permit::default(),
            redials: watch::Sender::new(()),
            dial_stagger: CancellationToken::new(),
            hello_turns: Mutex::default(),
            table: Mutex::default(),
            changes_tx: watch::Sender::new(0),
            handler: OnceLock::new(),
            work_source: OnceLock::new(),
            required_level: AtomicU32::new(0),
            observer_pool: BytePool::new(OBSERVER_POOL_BYTES_MAX),
            handshake_pools: [(); 2].map(|()| HandshakePool::new(HANDSHAKES_MAX)),
            config,
        }
    }

    fn table(&self) -> MutexGuard<'_, LinkTable> {
        lock(&self.table)
    }

    // Changes of this node that close links.

    /// Applies `change` to the identity. A voter saves the result before publishing it. When a
    /// voter joins a cluster, its links are closed because they advertised none.
    ///
    /// # Cancel safety
    ///
    /// The update completes in the background, so that the saved identity is also published.
    pub(crate) async fn update_identity<T: Send + 'static>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Identity) -> T + Send + 'static,
    ) -> io::Result<T> {
        let links = self.clone();
        let (tx, rx) = oneshot::channel();
        let update = move || {
            let publish = |identity| links.publish_identity(identity);
            let _ = tx.send(links.local.update_blocking(change, publish));
        };

        match self.local.store() {
            Some(store) => store.spawn_blocking(Box::new(update)),
            None => update(),
        }
        rx.await.map_err(io::Error::other)?
    }

    fn publish_identity(&self, identity: Identity) {
        let mut table = self.table();
        let has_joined = identity.network != self.local.network();
        self.local.set_identity(identity);

        let closed = if has_joined && self.local.is_voter() {
            self.take_all(&mut table)
        } else {
            Vec::new()
        };
        drop(table);

        for link in closed {
            link.connection
                .close(code::JOINED, "this node joined a cluster");
        }
    }

    /// Takes this voter out of the cluster permanently, and sends its peers the cause.
    pub(crate) fn retire(&self, cause: Retirement) {
        // Record the retirement before taking the links, so that a link that is added concurrently
        // is refused.
        let is_first_retirement = self.local.set_retired(cause);
        if !is_first_retirement {
            return;
        }
        self.publish_diverged();

        let links = self.take_all(&mut self.table());
        for link in links {
            link.connection
                .close(cause.close_code(), &cause.to_string());
        }
    }

    /// Derives the TLS public keys that the named voter may have. Empty without the secret.
    pub(crate) fn voter_keys(&self, name: &str) -> Vec<PeerKey> {
        self.config.access.voter_keys(&self.config.network, name)
    }

    pub(crate) fn access(&self) -> &Access {
        &self.config.access
    }

    /// Closes the links of observers whose tickets were revoked.
    pub(crate) fn close_revoked(&self) {
        let Some(handler) = self.handler() else {
            return;
        };

        self.close_where(code::REFUSED, |peer| {
            let ticket = peer.scope.as_ref()?.ticket_name();
            let is_revoked = handler.is_revoked(ticket)?;
            is_revoked.then(|| "the ticket was revoked".into())
        });
    }

    /// Closes and refuses links to voters below this feature level, which would misread the log.
    pub(crate) fn require_level(&self, level: u32) {
        // Store the level before scanning the table, so that a link added concurrently sees it.
        self.required_level.store(level, Ordering::SeqCst);

        self.close_where(code::REFUSED, |peer| {
            let refusal = peer.check_level(level).err()?;
            Some(refusal.to_string())
        });
    }

    /// Returns the feature level that this voter has applied, or 0 on an observer.
    pub(crate) fn required_level(&self) -> u32 {
        self.required_level.load(Ordering::SeqCst)
    }

    /// Closes every link for whose peer `reason` returns `Some`.
    pub(super) fn close_where(&self, code: u32, reason: impl Fn(&Peer) -> Option<String>) {
        let links: Vec<_> = self.table().values().cloned().collect();
        for link in links {
            if let Some(message) = reason(&link.peer) {
                link.connection.close(code, &message);
            }
        }
    }

    // Linked peers.

    pub(in crate::engine::peer) fn link(&self, node: NodeId) -> Option<Arc<Link>> {
        self.table().get(&node).cloned()
    }

    pub(crate) fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.link(node).map(|link| link.peer.clone())
    }

    pub(crate) fn peers(&self) -> Vec<Arc<Peer>> {
        let table = self.table();
        table.values().map(|link| link.peer.clone()).collect()
    }

    /// Returns the linked voter with this name. If two disks claim the name, prefers the one that
    /// has joined a cluster.
    pub(crate) fn peer_named(&self, name: &str) -> Option<Arc<Peer>> {
        self.peers()
            .into_iter()
            .filter(|peer| peer.name() == Some(name))
            .max_by_key(|peer| peer.network.is_some())
    }

    /// Returns the linked voters that have joined this node's cluster.
    pub(crate) fn linked_voters(&self) -> Vec<NodeId> {
        let table = self.table();
        let links = table.values().filter(|link| link.peer.is_voter());
        let joined = links.filter(|link| link.are_both_joined(self.local.is_voter()));
        joined.map(|link| link.peer.id).collect()
    }

    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        self.table().contains_key(&node)
    }

    /// Returns a receiver that is notified whenever a link to a voter is added or removed.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changes_tx.subscribe()
    }

    /// Waits until `condition` holds, checking it again whenever a link to a voter is added or
    /// removed. Cancel safe.
    pub(crate) async fn wait_until(&self, condition: impl Fn() -> bool) {
        // `wait_for` would lock the channel while `condition` locks the links.
        let mut changes = self.changes();
        while !condition() {
            // This cannot fail, because `self` owns the sender.
            let _ = changes.changed().await;
        }
    }

    /// Returns why the named voter is not linked.
    pub(crate) fn link_error(&self, name: &str) -> Option<LinkError> {
        if let Some(cause) = self.local.retirement() {
            return Some(LinkError::Retired(cause));
        }

        // A pending DNS lookup is no error if the voter is linked anyway, for example because it
        // has dialed this node.
        let stalled_lookup = match self.contacts.stalled_lookup(name) {
            Some(error) if self.peer_named(name).is_none() => Some(error),
            _ => None,
        };
        self.outages.last_error(name).or(stalled_lookup)
    }

    /// Records why the named voter is not linked.
    pub(in crate::engine::peer) fn record_outage(&self, name: &str, error: LinkError) {
        if error == LinkError::Retired(Retirement::OldCopy) {
            self.config.metrics.refused_old_disk.increment();
        }
        self.outages.record(name, error);
        self.publish_diverged();
    }

    /// Updates the gauge of the voters that have diverged and were neither replaced nor removed.
    fn publish_diverged(&self) {
        let diverged_count = self
            .voter_names()
            .iter()
            .map(|name| self.outages.retirement(name))
            .chain([self.local.retirement()])
            .filter(|cause| *cause == Some(Retirement::Diverged))
            .count();
        let gauge = &self.config.metrics.diverged_voters;
        gauge.set(diverged_count as u64);
    }

    /// Returns the names of the configured voters, sorted.
    pub(crate) fn configured_names(&self) -> Vec<String> {
        self.contacts.configured_names()
    }

    /// Returns the configured voters that belong to another cluster.
    pub(in crate::engine::peer) fn foreign_voters(&self) -> Vec<String> {
        let mut names = self.outages.foreign_voters();
        let configured = self.configured_names();
        names.retain(|name| configured.contains(name));
        names
    }

    /// Returns the voters of the current membership, or the configured voters until it is known.
    pub(crate) fn voters(&self) -> Vec<Contact> {
        self.contacts.voters()
    }

    /// Returns each voter's name once, although it has two contacts during a secret rotation.
    pub(crate) fn voter_names(&self) -> BTreeSet<String> {
        self.voters().into_iter().map(|voter| voter.name).collect()
    }

    /// Sets the current membership. All its members are dialed in addition to the configured
    /// voters.
    pub(crate) fn set_members(&self, voters: &[Member], non_voters: &[Member]) {
        self.contacts.set_members(voters, non_voters);
        self.publish_diverged();
    }

    // Incoming requests and streams.

    /// Installs the handler for incoming requests and streams. Only a weak reference is kept.
    pub(crate) fn set_handler<H: Handler>(&self, handler: &Arc<H>) {
        let handler: Weak<H> = Arc::downgrade(handler);
        let is_first = self.handler.set(handler).is_ok();
        assert!(is_first, "the handler must be installed only once");
    }

    pub(crate) fn handler(&self) -> Option<Arc<dyn Handler>> {
        self.handler.get()?.upgrade()
    }

    pub(crate) fn set_work_source<S: WorkSource>(&self, source: &Arc<S>) {
        let source: Weak<S> = Arc::downgrade(source);
        self.work_source.get_or_init(|| source);
    }

    pub(in crate::engine::peer) fn local_work(&self) -> Work {
        let source = self.work_source.get().and_then(Weak::upgrade);
        source.map_or(Work::Idle, |source| source.work())
    }

    pub(in crate::engine::peer) async fn local_standing(&self, committed: u64) -> Standing {
        let is_ready = match self.work_source.get().and_then(Weak::upgrade) {
            Some(source) => source.is_ready(committed).await,
            None => false,
        };

        let own_work = self.local_work();
        Standing { is_ready, own_work }
    }

    // Handing out links.

    /// Waits until `link` may carry requests and streams, in either direction. Fails if it closes
    /// while it is vetted.
    pub(in crate::engine::peer) async fn checked(
        &self,
        link: Arc<Link>,
        purpose: Purpose,
    ) -> Result<CheckedLink, TransportError> {
        // Between voters, either end may be an old copy until the other voters have been consulted.
        // Both waits are boxed, because this function is part of every request's future, which
        // would otherwise grow by their size.
        if link.is_between_voters() && !link.vetted.initialized() {
            let vetted = Box::pin(async {
                tokio::select! {
                    biased;
                    _ = link.vetted.wait() => Ok(()),
                    closed = link.connection.closed() => Err(closed),
                }
            });
            vetted.await?;
        }

        // An observer's voters may belong to separate clusters by mistake.
        if !self.local.is_voter() && purpose != Purpose::Watch {
            self.wait_until_network_confirmed().await;
        }

        Ok(CheckedLink(link))
    }

    /// Returns the link to a voter once it has passed the checks. Fails immediately if there is no
    /// link, or if one of its ends has not joined the cluster.
    pub(crate) async fn voter_link(
        &self,
        to: NodeId,
        purpose: Purpose,
    ) -> Result<CheckedLink, CallError> {
        // Never use a link to an observer, which could respond in place of a voter.
        let link = self.link(to).filter(|link| link.peer.is_voter());
        let link = link.ok_or(CallError::NoLink(to))?;

        if !link.are_both_joined(self.local.is_voter()) {
            return Err(CallError::NotJoined(to));
        }
        Ok(self.checked(link, purpose).await?)
    }

    /// Sends a request to a voter: see [`CheckedLink::call`].
    pub(crate) async fn call(&self, to: NodeId, frame: Vec<u8>) -> Result<Vec<u8>, CallError> {
        let link = self.voter_link(to, Purpose::Requests).await?;
        link.call(frame).await
    }

    /// Opens a long-lived stream to a voter.
    pub(crate) async fn open(&self, to: NodeId) -> Result<FrameStream, CallError> {
        let link = self.voter_link(to, Purpose::Requests).await?;
        link.open().await
    }

    /// Waits until this observer has ruled out a split brain. Cancel safe.
    pub(in crate::engine::peer) async fn wait_until_network_confirmed(&self) {
        if self.split_brain.is_confirmed() {
            return;
        }

        let members = self.contacts.members.subscribe();
        let evidence = || self.split_brain_evidence();
        Box::pin(self.split_brain.confirm(self.changes(), members, evidence)).await;
    }

    fn split_brain_evidence(&self) -> Evidence {
        let member_count = self.contacts.members.borrow().len();
        let has_several_voters = member_count > 1 || self.linked_voters().len() > 1;
        let is_linked = |name: &String| self.peer_named(name).is_some();

        if has_several_voters || self.configured_names().iter().all(is_linked) {
            Evidence::OneCluster
        } else if self.foreign_voters().is_empty() {
            Evidence::Incomplete
        } else {
            Evidence::SeveralClusters
        }
    }

    // Adding and removing links.

    /// Registers an admitted link.
    ///
    /// If two voters dial each other simultaneously, they get two links. Both ends then keep the
    /// link that the lower ID has dialed, and serve the other for `LINGER_TIMEOUT`.
    pub(in crate::engine::peer) fn add(&self, link: &Arc<Link>) -> Result<(), Refusal> {
        let id = link.peer.id;
        let is_voter = link.peer.is_voter();
        let mut table = self.table();

        self.check_in_table(&table, link)?;
        link.raise_limits();

        // The new link replaces an older one, unless both lead to the same voter process and the
        // older one wins the tie-break.
        let is_same_process =
            |old: &Arc<Link>| is_voter && old.peer.incarnation == link.peer.incarnation;
        let old = table.get(&id);
        let is_redundant = old.is_some_and(|old| is_same_process(old) && old.dialer < link.dialer);
        let displaced = if is_redundant {
            Some(link.clone())
        } else {
            table.insert(id, link.clone())
        };
        drop(table);

        if !is_redundant {
            self.config.metrics.record_link_opened(is_voter);
            tracing::debug!(peer = %link.peer, "linked");
        }

        if let Some(displaced) = displaced {
            if !is_redundant {
                self.config.metrics.record_link_closed(is_voter);
            }
            // Only a duplicate link to the same voter process lingers. Requests to a dead process
            // are lost anyway, and an observer could accumulate lingering links.
            let linger = if is_same_process(&displaced) {
                LINGER_TIMEOUT
            } else {
                Duration::ZERO
            };
            self.context.spawn(async move {
                tokio::time::sleep(linger).await;
                let connection = &displaced.connection;
                connection.close(code::REPLACED, "replaced by another link");
            });
        }

        if let Some(name) = link.peer.name() {
            self.outages.clear(name);
            self.publish_diverged();
        }
        self.notify_change(is_voter);
        Ok(())
    }

    /// Runs the checks of a new link that need the table lock. An observer without a cluster adopts
    /// the peer's here.
    fn check_in_table(&self, table: &LinkTable, link: &Link) -> Result<(), Refusal> {
        let identity = self.local.identity().borrow().clone();
        let network = identity.network;

        // This voter may have stopped, retired or joined a cluster during the handshake.
        let has_stopped = self.context.shutdown_token().is_cancelled();
        let has_left = has_stopped || self.local.retirement().is_some();
        let is_advertisement_stale = self.local.is_voter() && network != link.advertised_network;
        if has_left || is_advertisement_stale {
            return Err(Refusal::NotReady);
        }

        link.peer.check_level(self.required_level())?;

        if let (Some(ours), Some(theirs)) = (network, link.peer.network)
            && ours != theirs
        {
            return Err(Refusal::NetworkMismatch { ours, theirs });
        }

        if !self.local.is_voter() && network.is_none() {
            self.outages.clear_network_mismatches();
            // An observer stays with the first cluster that it reaches.
            self.local.set_identity(Identity {
                network: link.peer.network,
                ..identity
            });
        }

        self.check_observer_limit(table, &link.peer)
    }

    /// Refuses an observer if this voter already has as many as it may.
    fn check_observer_limit(&self, table: &LinkTable, peer: &Peer) -> Result<(), Refusal> {
        // An observer that replaces its own link does not count against the limit.
        if peer.is_voter() || table.contains_key(&peer.id) {
            return Ok(());
        }

        // Reserve room for operators, who must be able to revoke a ticket that uses up all links.
        let mut links_max = self.config.limits.observer_links_max;
        if peer.is_operator() {
            links_max += OPERATOR_LINKS_MAX;
        }

        let observers = table.values().filter(|other| !other.peer.is_voter());
        if observers.count() >= links_max {
            let links_max = u32::try_from(links_max).unwrap_or(u32::MAX);
            return Err(Refusal::TooManyObservers { links_max });
        }
        Ok(())
    }

    /// Unregisters a closed link. Returns `false` if it was not the registered link to its peer.
    pub(in crate::engine::peer) fn remove(&self, link: &Arc<Link>) -> bool {
        let mut table = self.table();
        let current = table.get(&link.peer.id);
        if !current.is_some_and(|current| Arc::ptr_eq(current, link)) {
            return false;
        }

        table.remove(&link.peer.id);
        drop(table);

        self.config.metrics.record_link_closed(link.peer.is_voter());
        self.notify_change(link.peer.is_voter());
        true
    }

    /// Notifies subscribers, but only about voters: nothing waits for observers, and a thousand may
    /// connect concurrently.
    fn notify_change(&self, is_voter: bool) {
        if is_voter {
            self.changes_tx.send_modify(|changes| *changes += 1);
        }
    }

    /// Unregisters all links and returns them. The caller closes them after releasing the table.
    fn take_all(&self, table: &mut LinkTable) -> Vec<Arc<Link>> {
        let links: Vec<_> = std::mem::take(table).into_values().collect();
        for link in &links {
            self.config.metrics.record_link_closed(link.peer.is_voter());
        }

        self.changes_tx.send_modify(|changes| *changes += 1);
        links
    }

    /// Closes all links, sending `reason` to the peers, and then closes the transport.
    ///
    /// This cancels the node's tasks. The node reports its stop first, so that the calls that
    /// depend on those tasks find the cause.
    pub(crate) async fn close(&self, reason: &str) {
        self.context.shutdown_token().cancel();

        let links = self.take_all(&mut self.table());
        for link in links {
            link.connection.close(code::SHUTDOWN, reason);
        }

        self.context.wait_for_tasks().await;
        self.config.transport.close().await;
    }
}
