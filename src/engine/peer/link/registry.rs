//! The links of this node: at most one to each other node, and who this node says it is on them.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::handshake::{About, AboutVoter};
use super::outages::Outages;
use super::split_brain_guard::SplitBrainGuard;
use super::stream::FrameStream;
use super::{CallError, Link, Peer, code, kind};
use crate::engine::peer::auth::proof::AdmissionKeys;
use crate::engine::peer::contacts::{Contact, Contacts, Trouble};
use crate::engine::peer::identity::{Identity, Member};
use crate::engine::peer::limits::{OBSERVERS_BYTES_MAX, OPERATORS_MAX};
use crate::engine::peer::refusal::Refusal;
use crate::engine::peer::{Access, Config, Handler, VoterStore};
use crate::engine::transport::{NewcomerPermits, PeerKey, Pool};
use crate::id::NodeId;
use crate::sync::lock;

/// How long a link that was replaced by another one to the same process lives on, so that requests
/// that are under way on it are answered.
const LINGER: Duration = Duration::from_millis(2_000);

/// How long tasks may take to end when the links close.
const TASKS_END: Duration = Duration::from_millis(2_000);

/// How many connections may be under admission at once: of strangers, of whom the oldest makes
/// way for the newest, and of those who hold a voter's key.
pub(crate) const UNADMITTED_MAX: usize = 128;

pub(crate) struct Links {
    pub(crate) config: Config,
    /// All that are accepted; this node proves itself with the first.
    pub(crate) keys: Vec<AdmissionKeys>,
    identity: watch::Sender<Identity>,
    /// Held while the identity is changed and saved.
    changing: Mutex<()>,
    /// Which start of this process it is.
    start: u64,
    pub(in crate::engine::peer) contacts: Contacts,
    pub(crate) outages: Outages,
    pub(crate) split_brain: SplitBrainGuard,
    table: Mutex<LinkTable>,
    /// How many times a link came or went.
    changed: watch::Sender<u64>,
    handler: OnceLock<Weak<dyn Handler>>,
    /// What a voter must understand to be linked.
    required_level: AtomicU32,
    random: Mutex<StdRng>,
    /// What all observers may make this node hold beyond their own shares.
    pub(crate) of_observers: Arc<Pool>,
    /// Where connections under admission have their places: strangers, and holders of a voter's
    /// key.
    pub(crate) places: [Arc<NewcomerPermits>; 2],
    runtime: tokio::runtime::Handle,
    pub(crate) tasks: TaskTracker,
    down: CancellationToken,
}

type LinkTable = BTreeMap<NodeId, Arc<Link>>;

impl Links {
    pub(crate) fn new(mut config: Config) -> Self {
        let mut random = StdRng::from_seed(config.random);
        let key = config.transport.local_key();
        let identity = match &config.voter {
            Some(voter) => voter.identity.clone(),
            None => Identity {
                network: config.network_id,
                ..Identity::with_id(&config.network, "", NodeId::of_key(&key.0))
            },
        };
        let keys = config.access.admission_keys(&config.network);
        Self {
            keys,
            identity: watch::Sender::new(identity),
            changing: Mutex::default(),
            start: random.random(),
            contacts: Contacts::new(std::mem::take(&mut config.voters)),
            outages: Outages::default(),
            split_brain: SplitBrainGuard::default(),
            table: Mutex::default(),
            changed: watch::Sender::new(0),
            handler: OnceLock::new(),
            required_level: AtomicU32::new(0),
            random: Mutex::new(random),
            of_observers: Pool::new(OBSERVERS_BYTES_MAX),
            places: [(); 2].map(|()| NewcomerPermits::new(UNADMITTED_MAX)),
            runtime: tokio::runtime::Handle::current(),
            tasks: TaskTracker::new(),
            down: CancellationToken::new(),
            config,
        }
    }

    fn table(&self) -> MutexGuard<'_, LinkTable> {
        lock(&self.table)
    }

    // Who this node is.

    pub(crate) fn me(&self) -> NodeId {
        self.identity.borrow().id
    }

    pub(crate) fn identity(&self) -> watch::Receiver<Identity> {
        self.identity.subscribe()
    }

    pub(crate) fn is_voter(&self) -> bool {
        self.config.voter.is_some()
    }

    pub(crate) fn store(&self) -> Option<Arc<dyn VoterStore>> {
        self.config.voter.as_ref().map(|voter| voter.store.clone())
    }

    /// What this node says about itself now.
    pub(crate) fn about(&self) -> About {
        let identity = self.identity.borrow();
        About {
            network: identity.network,
            start: self.start,
            level: self.config.level,
            voter: self.config.voter.as_ref().map(|voter| AboutVoter {
                id: identity.id,
                name: identity.name.clone(),
                addr: voter.addr.clone(),
                synced: voter.store.synced(),
            }),
        }
    }

    /// This voter, as a membership would name it now.
    pub(crate) fn own_member(&self) -> Option<Member> {
        let about = self.about().voter?;
        Some(Member {
            id: about.id,
            name: about.name,
            addr: about.addr,
            key: self.config.transport.local_key(),
        })
    }

    /// Changes who this node is. A voter's identity is on its disk before anybody hears of it.
    /// When it joins a network, its links close: they belonged to a node without one.
    pub(crate) fn change_identity<T>(
        &self,
        change: impl FnOnce(&mut Identity) -> T,
    ) -> io::Result<T> {
        let _changing = lock(&self.changing);
        let mut identity = self.identity.borrow().clone();
        let result = change(&mut identity);
        if identity == *self.identity.borrow() {
            return Ok(result);
        }
        if let Some(voter) = &self.config.voter {
            // A few times in the life of a voter: it may block this thread for a moment.
            voter.store.save_identity(&identity)?;
        }
        let mut table = self.table();
        let has_joined = identity.network != self.identity.borrow().network;
        self.identity.send_replace(identity);
        let closed = if has_joined && self.is_voter() {
            self.take_all(&mut table)
        } else {
            Vec::new()
        };
        drop(table);
        for link in closed {
            link.connection
                .close(code::JOINED, "this node joined a network");
        }
        Ok(result)
    }

    /// The TLS keys that the voter of this name may have. Only who has the secret knows them.
    pub(crate) fn keys_of(&self, name: &str) -> Vec<PeerKey> {
        self.config.access.keys_of(&self.config.network, name)
    }

    pub(crate) fn access(&self) -> &Access {
        &self.config.access
    }

    /// Closes the links of observers whose tickets were revoked.
    pub(crate) fn end_revoked(&self) {
        let Some(handler) = self.handler() else {
            return;
        };
        self.close_where(code::REFUSED, |peer| {
            let ticket = peer.scope.as_ref()?.ticket_name();
            handler
                .is_revoked(ticket)
                .then(|| "the ticket was revoked".into())
        });
    }

    /// Voters that do not understand this level are linked no more: they would misread what they get.
    pub(crate) fn require_level(&self, level: u32) {
        // Before the links that are there are looked through: new ones see it then.
        self.required_level.store(level, Ordering::SeqCst);
        let is_behind = |peer: &Peer| Some(peer.check_level(level).err()?.to_string());
        self.close_where(code::REFUSED, is_behind);
    }

    /// Closes the links to the nodes for which there is a reason.
    pub(super) fn close_where(&self, code: u32, reason: impl Fn(&Peer) -> Option<String>) {
        let links: Vec<_> = self.table().values().cloned().collect();
        for link in links {
            if let Some(why) = reason(&link.peer) {
                link.connection.close(code, &why);
            }
        }
    }

    // Who is linked.

    pub(in crate::engine::peer) fn link(&self, node: NodeId) -> Option<Arc<Link>> {
        self.table().get(&node).cloned()
    }

    pub(crate) fn peer(&self, node: NodeId) -> Option<Arc<Peer>> {
        self.link(node).map(|link| link.peer.clone())
    }

    /// All linked nodes.
    pub(crate) fn peers(&self) -> Vec<Arc<Peer>> {
        let table = self.table();
        table.values().map(|link| link.peer.clone()).collect()
    }

    /// The linked voter of this name. While two disks claim it, the one that takes part in a
    /// network.
    pub(crate) fn peer_named(&self, name: &str) -> Option<Arc<Peer>> {
        let named = self
            .peers()
            .into_iter()
            .filter(|peer| peer.name() == Some(name));
        named.max_by_key(|peer| peer.network.is_some())
    }

    /// The linked voters that take part in the network of this node.
    pub(crate) fn linked_voters(&self) -> Vec<NodeId> {
        let table = self.table();
        let links = table.values().filter(|link| link.peer.is_voter());
        let within = links.filter(|link| link.is_within_network(self.is_voter()));
        within.map(|link| link.peer.id).collect()
    }

    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        self.table().contains_key(&node)
    }

    /// Changes whenever a link to a voter comes or goes.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Why the voter of this name is not linked.
    pub(crate) fn trouble_with(&self, name: &str) -> Option<Trouble> {
        let stalled = self.contacts.stalled_lookup(name);
        let stalled = stalled.filter(|_| self.peer_named(name).is_none());
        self.outages.reason(name).or(stalled)
    }

    /// The names of the voters that this node was started with, in order.
    pub(crate) fn listed(&self) -> Vec<String> {
        self.contacts.listed()
    }

    /// The voters as the network names them. Until this node has heard of them: its own list.
    pub(crate) fn voters(&self) -> Vec<Contact> {
        self.contacts.voters()
    }

    /// These are the voters now. They and the other members are linked, too, beside the voters that
    /// were listed at the start.
    pub(crate) fn set_members(&self, voters: &[Member], others: &[Member]) {
        self.contacts.set_members(voters, others);
    }

    // What is said on the links.

    /// Answers the requests and streams of other nodes from now on, for as long as the handler
    /// lives.
    pub(crate) fn serve<H: Handler>(&self, handler: &Arc<H>) {
        let handler: Weak<H> = Arc::downgrade(handler);
        let is_first = self.handler.set(handler).is_ok();
        assert!(is_first, "links have one handler");
    }

    pub(crate) fn handler(&self) -> Option<Arc<dyn Handler>> {
        self.handler.get()?.upgrade()
    }

    fn within_network(&self, to: NodeId) -> Result<Arc<Link>, CallError> {
        // Nobody else is asked: an observer could answer in the place of a voter.
        let link = self.link(to).filter(|link| link.peer.is_voter());
        let link = link.ok_or(CallError::NoLink(to))?;
        if link.is_within_network(self.is_voter()) {
            Ok(link)
        } else {
            Err(CallError::NoMember(to))
        }
    }

    /// Sends a request to exactly this node, and returns the reply. There is no deadline here. The
    /// future may run on another runtime than the links; dropping it gives up this request alone.
    pub(crate) fn call(
        &self,
        to: NodeId,
        frame: Vec<u8>,
    ) -> impl Future<Output = Result<Vec<u8>, CallError>> + Send + 'static {
        let link = self.within_network(to);
        async move { Ok(link?.ask(kind::REQUEST, frame).await?) }
    }

    /// The same for a request of a program. It waits while too many are under way to this node.
    pub(crate) fn call_for_program(
        &self,
        to: NodeId,
        frame: Vec<u8>,
    ) -> impl Future<Output = Result<Vec<u8>, CallError>> + Send + 'static {
        let link = self.within_network(to);
        async move {
            let link = link?;
            // An error is impossible: nobody closes it.
            let _permit = link.requests.acquire().await;
            Ok(link.ask(kind::REQUEST, frame).await?)
        }
    }

    /// Opens a long stream to exactly this node.
    pub(crate) fn open(
        &self,
        to: NodeId,
    ) -> impl Future<Output = Result<FrameStream, CallError>> + Send + 'static {
        let link = self.within_network(to);
        async move { Ok(link?.open().await?) }
    }

    // How links come and go.

    /// Makes an admitted connection the link to its peer. Where both dialed at once, both ends
    /// keep the link that the lower id dialed, and serve the other one for a while.
    pub(in crate::engine::peer) fn add(&self, link: &Arc<Link>) -> Result<(), Refusal> {
        let (id, is_voter) = (link.peer.id, link.peer.is_voter());
        let mut table = self.table();
        self.check(&table, link)?;
        link.admit();
        let is_same = |old: &Arc<Link>| is_voter && old.peer.start == link.peer.start;
        let old = table.get(&id);
        let is_spare = old.is_some_and(|old| is_same(old) && old.dialer < link.dialer);
        let spare = if is_spare {
            Some(link.clone())
        } else {
            table.insert(id, link.clone())
        };
        drop(table);
        if !is_spare {
            self.config.counts.link_made(is_voter);
            tracing::debug!(peer = %link.peer, "linked");
        }
        if let Some(spare) = spare {
            if !is_spare {
                self.config.counts.link_lost(is_voter);
            }
            // Only a second link to the same process stays open for a while. The requests to a
            // dead process are lost anyway, and an observer could collect many links.
            let linger = LINGER * u32::from(is_same(&spare));
            self.spawn(async move {
                tokio::time::sleep(linger).await;
                let connection = &spare.connection;
                connection.close(code::REPLACED, "there is another link");
            });
        }
        if let Some(name) = link.peer.name() {
            self.outages.end(name);
        }
        self.note_change(is_voter);
        Ok(())
    }

    /// Whether this link may be made, now that all others are known.
    fn check(&self, table: &LinkTable, link: &Link) -> Result<(), Refusal> {
        let network = self.identity.borrow().network;
        // This voter may have joined a network while the link was made.
        if self.down.is_cancelled() || (self.is_voter() && network != link.told) {
            return Err(Refusal::NotReady);
        }
        let level = self.required_level.load(Ordering::SeqCst);
        link.peer.check_level(level)?;
        if let (Some(ours), Some(theirs)) = (network, link.peer.network)
            && ours != theirs
        {
            return Err(Refusal::OtherNetwork { ours, theirs });
        }
        if !self.is_voter() && network.is_none() {
            self.outages.forget_other_networks();
            // An observer keeps the network that it met first.
            self.identity
                .send_modify(|identity| identity.network = link.peer.network);
        }
        let observers = table.values().filter(|other| !other.peer.is_voter());
        // Somebody must be able to revoke the ticket of those who take all places.
        let more = usize::from(link.peer.is_operator()) * OPERATORS_MAX;
        let links_max = self.config.limits.observer_links_max + more;
        let is_new = !table.contains_key(&link.peer.id);
        if !link.peer.is_voter() && is_new && observers.count() >= links_max {
            let links_max = u32::try_from(links_max).unwrap_or(u32::MAX);
            return Err(Refusal::Crowded { links_max });
        }
        Ok(())
    }

    /// The connection of a link has ended. Returns whether it was the link to its peer.
    pub(in crate::engine::peer) fn remove(&self, link: &Arc<Link>) -> bool {
        let mut table = self.table();
        let known = table.get(&link.peer.id);
        if !known.is_some_and(|known| Arc::ptr_eq(known, link)) {
            return false;
        }
        table.remove(&link.peer.id);
        drop(table);
        self.config.counts.link_lost(link.peer.is_voter());
        self.note_change(link.peer.is_voter());
        true
    }

    /// Nobody waits for observers, and a thousand of them may come at once.
    fn note_change(&self, is_voter: bool) {
        if is_voter {
            self.changed.send_modify(|changes| *changes += 1);
        }
    }

    fn take_all(&self, table: &mut LinkTable) -> Vec<Arc<Link>> {
        let links: Vec<_> = std::mem::take(table).into_values().collect();
        for link in &links {
            self.config.counts.link_lost(link.peer.is_voter());
        }
        self.changed.send_modify(|changes| *changes += 1);
        links
    }

    // The life of this node.

    pub(crate) fn random(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        lock(&self.random).fill_bytes(&mut bytes);
        bytes
    }

    /// A pause of `ms` and a random part of it, so that two nodes do not meet again and again.
    pub(crate) fn pause(&self, ms: u64) -> Duration {
        let mut random = lock(&self.random);
        Duration::from_millis(ms + random.random_range(0..=ms))
    }

    /// Runs a task until it ends or the links close.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let down = self.down.clone();
        let task = async move {
            down.run_until_cancelled(task).await;
        };
        self.tasks.spawn_on(task, &self.runtime);
    }

    /// Cancelled when the links close.
    pub(crate) fn down(&self) -> &CancellationToken {
        &self.down
    }

    /// Closes all links, then the transport. The peers are told why.
    pub(crate) async fn close(&self, reason: &str) {
        self.down.cancel();
        let links = self.take_all(&mut self.table());
        for link in links {
            link.connection.close(code::SHUTDOWN, reason);
        }
        self.tasks.close();
        if tokio::time::timeout(TASKS_END, self.tasks.wait())
            .await
            .is_err()
        {
            tracing::warn!("some tasks of the links did not end in time");
        }
        self.config.transport.close().await;
    }
}
