//! The peer layer: authentication, node identity, bootstrap, and the links between nodes.
//!
//! ```text
//! start -> dial, establish -> Links -> call, open -> the peer's serve -> its Handler
//! bootstrap::run: waits until this voter has joined a cluster
//! ```
//!
//! A link is bound to the IDs that both ends presented in the handshake, so a request reaches
//! exactly the disk that it was addressed to. Start reading at `Links`.

pub(crate) mod advice;
mod auth;
pub(crate) mod bootstrap;
mod broken_links;
mod contacts;
mod control;
mod diagnosis;
mod dial;
mod establish;
#[cfg(any(test, all(fuzzing, feature = "testing")))]
pub(crate) mod fuzzing;
mod guard;
mod identity;
mod limits;
mod link;
mod lookup;
mod missing;
mod refusal;
pub(crate) mod reported_fault;
mod resolver;
mod retirement;
mod rollback;
mod serve;
mod split_brain;
#[cfg(test)]
mod tests;
pub(crate) mod voter_list;
mod work;

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;

pub use auth::scope::{Denied, Permission, ScopeError, TicketScope};
pub use auth::secret::{Secret, SecretError};
pub use auth::ticket::{Ticket, TicketError};
pub use broken_links::BrokenLink;
pub use diagnosis::Diagnosis;
pub use guard::EmptyDisk;
pub use voter_list::VoterListError;

pub(crate) use auth::access::Access;
pub(crate) use broken_links::broken_links;
pub(crate) use contacts::Contact;
pub(crate) use control::{REACTION_TIMEOUT, request_consent, request_obstacle, request_standing};
pub(crate) use diagnosis::{Presence, describe_wait, permanent_refusal};
pub(crate) use dial::{
    answers_at_address, is_responsive, link_voter, wait_for_new_observers, wait_for_voter_link,
};
pub(crate) use establish::check_presented_ticket;
pub(crate) use guard::{ConfiguredBy, Guard};
#[cfg(test)]
pub(crate) use identity::NetworkProposal;
pub(crate) use identity::{Identity, Member};
pub(crate) use limits::{HEARTBEAT_STREAMS, client_requests_max};
pub(crate) use link::checked::Purpose;
pub(crate) use link::registry::Links;
pub(crate) use link::stream::{FrameReceiver, FrameSender, FrameStream};
pub(crate) use link::{CallError, Peer};
#[cfg(test)]
pub(crate) use lookup::hosts;
pub(crate) use lookup::lookup;
pub(crate) use refusal::Refusal;
pub(crate) use retirement::Retirement;
pub(crate) use rollback::vet_own_disk;
pub(crate) use split_brain::{
    confirm_members, knows_other_cluster, set_closed_to_observers, wait_for_network_mismatch,
    wait_for_split_brain, wait_for_split_brain_resolution,
};
pub(crate) use work::{Audience, WorkReports};

use crate::clock::Clock;
use crate::codec::{Decode, Encode};
use crate::engine::transport::Transport;
use crate::id::{NetworkId, NodeId};
use crate::limits::Limits;
use crate::metrics::NodeMetrics;

/// The bandwidth that a request may expect before it counts as late: 2 Mbit/s.
const LINK_BYTES_PER_MS: u64 = 256;

/// Returns how long `bytes` take to transfer at that bandwidth.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 / LINK_BYTES_PER_MS)
}

/// The durable state that this layer needs on a voter.
pub(crate) trait VoterStore: Send + Sync + 'static {
    /// Returns the absolute path of the data directory, if there is one.
    fn dir(&self) -> Option<&Path> {
        None
    }

    /// Returns the number of the last fsynced record in this voter's log. It never decreases.
    fn synced(&self) -> u64;

    /// Returns the highest synced record number that each peer has reported.
    fn peers_synced(&self) -> BTreeMap<NodeId, u64>;

    /// Returns the highest synced record number that `peer` has reported.
    fn peer_synced(&self, peer: NodeId) -> u64 {
        self.peers_synced().get(&peer).copied().unwrap_or(0)
    }

    /// Records a peer's synced record number. It becomes durable with this voter's next fsync.
    fn record_peer_synced(&self, peer: NodeId, synced: u64);

    /// Saves the identity, blocking until it is durable. A failure stops the voter.
    fn save_identity(&self, identity: &Identity) -> io::Result<()>;

    /// Runs `work` on a thread that may wait for the disk.
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }

    /// Returns whether this voter's log holds a vote or an entry.
    fn has_log(&self) -> bool;

    /// Returns whether this voter has stored log entries since it started.
    fn has_new_entries(&self) -> bool {
        false
    }

    /// Returns the index of the last membership entry that this voter knows to be committed.
    fn members_index(&self) -> u64 {
        0
    }

    /// Returns whether this voter leads alone and has no membership entry at that index.
    fn leads_alone_without(&self, _local_id: NodeId, _index: u64) -> BoxFuture<'_, bool> {
        Box::pin(std::future::ready(false))
    }
}

/// The log position of a membership entry. Ordered by term, then by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MembershipPosition {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// Serves requests and streams from other nodes of the cluster.
pub(crate) trait Handler: Send + Sync + 'static {
    /// Serves one request, and returns the encoded reply.
    fn handle_request(
        self: Arc<Self>,
        from: Arc<Peer>,
        frame: Vec<u8>,
    ) -> BoxFuture<'static, Vec<u8>>;

    /// Serves a long-lived stream, which ends when the future completes.
    fn handle_stream(
        self: Arc<Self>,
        from: Arc<Peer>,
        stream: FrameStream,
    ) -> BoxFuture<'static, ()>;

    /// Returns whether this voter must ignore a peer's notice that the membership entry at `at` has
    /// removed it. That is the case if its own membership still includes it, and either that
    /// membership is newer or its log has diverged from the peer's. It is also the case if this
    /// voter is starting or stopping and cannot compare them.
    fn is_member_since(&self, at: MembershipPosition) -> bool;

    /// Returns whether the named ticket has been revoked, or `None` if this voter is stopping and
    /// cannot tell.
    fn is_revoked(&self, ticket: &str) -> Option<bool>;

    /// Called when a ticket with this scope has been accepted.
    fn on_ticket_used(self: Arc<Self>, scope: &TicketScope);

    /// Prepares for all links to close briefly, transferring leadership if necessary. Returns
    /// `false` if the rebind should be postponed.
    fn prepare_rebind(self: Arc<Self>) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(true))
    }
}

/// Whether a node has begun work whose result it must still record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Work {
    Idle,
    /// The node has such work, and may begin more at any time.
    Running,
    /// The node has such work and is stopping, so it will soon be idle.
    Finishing,
    /// The node only holds the lock of `once lock`, but its own signal may be about to arrive.
    Holding,
}

impl Work {
    /// Orders the variants by how long a stopping voter waits for them.
    fn rank(self) -> u8 {
        match self {
            Self::Idle => 0,
            Self::Holding => 1,
            Self::Running => 2,
            Self::Finishing => 3,
        }
    }
}

/// What a voter reports of itself to one that is stopping.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Standing {
    /// Whether it is up to date, has a quorum and is not stopping.
    pub(crate) is_ready: bool,
    /// Its work, without that of its observers.
    pub(crate) own_work: Work,
}

/// Reports on this node to a voter that is stopping. `node::stay` explains why.
pub(crate) trait WorkSource: Send + Sync + 'static {
    fn work(&self) -> Work;

    /// Returns [`Standing::is_ready`], which requires the entries up to `committed`.
    fn is_ready(&self, committed: u64) -> BoxFuture<'_, bool>;
}

/// The configuration that only voters have.
pub(crate) struct VoterConfig {
    pub(crate) identity: Identity,
    /// The advertised address, taken from the configured voter list.
    pub(crate) addr: String,
    pub(crate) store: Arc<dyn VoterStore>,
    /// Set if an earlier process has retired this disk.
    pub(crate) retirement: Option<Retirement>,
    pub(crate) guard: Guard,
}

/// The configuration of the peer layer.
pub(crate) struct Config {
    /// The cluster name.
    pub(crate) network: String,
    /// The cluster ID, if this node's ticket names one.
    pub(crate) network_id: Option<NetworkId>,
    pub(crate) access: Access,

    /// `None` for an observer.
    pub(crate) voter: Option<VoterConfig>,
    /// The configured voters, including this node if it is one.
    pub(crate) voters: Vec<Contact>,

    pub(crate) transport: Arc<dyn Transport>,
    /// The highest feature level that this build supports, as advertised to peers.
    pub(crate) level: u32,
    /// How long a new link between voters waits for the others to report a rolled-back disk.
    pub(crate) witness_timeout: Duration,

    pub(crate) limits: Limits,
    pub(crate) metrics: Arc<NodeMetrics>,
    /// The wall clock, used for ticket expiry.
    pub(crate) clock: Clock,
    /// The seed for all randomness in this layer.
    pub(crate) rng_seed: [u8; 32],
}

/// Starts accepting and dialing on the current runtime.
pub(crate) fn start(config: Config) -> Arc<Links> {
    let links = Arc::new(Links::new(config));

    links.context.spawn(establish::run_acceptor(links.clone()));
    links.context.spawn(dial::run_dialer(links.clone()));

    if links.local.is_voter() {
        let rebind_loop = link::rebind::run_rebind_loop(links.clone());
        links.context.spawn(rebind_loop);
    }

    links
}
