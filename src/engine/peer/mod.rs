//! Who may be on the network, how they prove it, who each of them is, and the links between them.
//!
//! ```text
//! start -> dial.rs, admit.rs -> Links -> call, open -> the peer's serve.rs -> its Handler
//! first_start::run: until this voter takes part in a network
//! ```
//!
//! A link belongs to the ids that both ends told when it was made: requests reach exactly the disk
//! that they are meant for. Start reading at [`Links`].

mod admission;
mod auth;
pub(crate) mod bootstrap;
mod broken_links;
mod contacts;
mod dial;
#[cfg(any(test, all(fuzzing, feature = "testing")))]
pub(crate) mod fuzzing;
mod identity;
mod limits;
mod link;
mod lookup;
mod refusal;
mod resolver;
mod serve;
mod split_brain;
#[cfg(test)]
mod tests;
pub(crate) mod voter_list;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;

pub use auth::scope::{Denied, Permission, ScopeError, TicketScope};
pub use auth::secret::{Secret, SecretError};
pub use auth::ticket::{Ticket, TicketError};
pub use broken_links::BrokenLink;
pub use voter_list::VoterListError;

pub(crate) use admission::check_shown_ticket;
pub(crate) use auth::access::Access;
pub(crate) use broken_links::broken_links;
pub(crate) use contacts::Contact;
pub(crate) use dial::{link_voter, responds, until_called_old, until_voter_linked};
pub(crate) use identity::{Identity, Member};
pub(crate) use link::registry::Links;
pub(crate) use link::stream::{FrameReceiver, FrameSender, FrameStream};
pub(crate) use link::{CallError, Peer};
pub(crate) use lookup::lookup;
pub(crate) use refusal::Refusal;
pub(crate) use split_brain::{
    close_to_observers, knows_members, until_astray, until_linked_or_refused, until_no_others,
    until_others, until_sure,
};

use crate::clock::Clock;
use crate::engine::transport::Transport;
use crate::id::{NetworkId, NodeId};
use crate::limits::Limits;
use crate::metrics::Counts;

/// How fast a link is taken to be at least: 2 Mbit/s.
const LINK_BYTES_A_MS: u64 = 256;

/// The time that so many bytes may need on one link.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 / LINK_BYTES_A_MS)
}

/// What this module keeps on the disk of a voter.
pub(crate) trait VoterStore: Send + Sync + 'static {
    /// The number of the last synced record in this voter's log. It never goes back.
    fn synced(&self) -> u64;
    /// The highest such number that this peer has told.
    fn peer_synced(&self, peer: NodeId) -> u64;
    /// To be remembered on disk with this voter's next synced write.
    fn note_peer(&self, peer: NodeId, synced: u64);
    /// Durable when it returns.
    fn save_identity(&self, identity: &Identity) -> io::Result<()>;
    /// There is a vote or an entry in this voter's log.
    fn has_log(&self) -> bool;
}

/// The log position of a membership entry. Ordered by term, then by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MembershipPosition {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// Who answers other nodes of this network.
pub(crate) trait Handler: Send + Sync + 'static {
    fn answer(self: Arc<Self>, from: Arc<Peer>, frame: Vec<u8>) -> BoxFuture<'static, Vec<u8>>;

    /// Serves a long stream until it returns.
    fn stream(self: Arc<Self>, from: Arc<Peer>, stream: FrameStream) -> BoxFuture<'static, ()>;

    /// Whether this voter is a member in spite of an entry that has removed it: its term and index.
    fn is_member_since(&self, at: MembershipPosition) -> bool;

    /// Whether an operator has revoked the ticket of this name.
    fn is_revoked(&self, ticket: &str) -> bool;

    /// A ticket with this scope was accepted.
    fn ticket_used(self: Arc<Self>, scope: &TicketScope);

    /// All links of this voter are about to close, and come back at once. Hands over what needs
    /// them. `false`: this is no good moment.
    fn make_way(self: Arc<Self>) -> BoxFuture<'static, bool> {
        Box::pin(std::future::ready(true))
    }
}

/// What makes a node a voter.
pub(crate) struct VoterSetup {
    pub(crate) identity: Identity,
    /// Where others reach it, as its own list says.
    pub(crate) addr: String,
    pub(crate) store: Arc<dyn VoterStore>,
}

pub(crate) struct Config {
    /// The name of the network.
    pub(crate) network: String,
    /// The network that a ticket is for.
    pub(crate) network_id: Option<NetworkId>,
    pub(crate) access: Access,
    /// Missing: an observer.
    pub(crate) voter: Option<VoterSetup>,
    /// Where to look first: the list of voters that this node was started with, itself included.
    pub(crate) voters: Vec<Contact>,
    pub(crate) transport: Arc<dyn Transport>,
    /// The newest level that this build understands. The peers are told.
    pub(crate) level: u32,
    pub(crate) limits: Limits,
    pub(crate) counts: Arc<Counts>,
    /// It says when tickets expire.
    pub(crate) clock: Clock,
    /// The source of all that is random on the links.
    pub(crate) random: [u8; 32],
}

/// Begins to accept and to dial, on the runtime of the caller.
pub(crate) fn start(config: Config) -> Arc<Links> {
    let links = Arc::new(Links::new(config));
    links.spawn(admission::accept_all(links.clone()));
    links.spawn(dial::dial_all(links.clone()));
    if links.is_voter() {
        links.spawn(link::rebind::keep(links.clone()));
    }
    // A runtime drops its tasks when it ends. Then nobody works for the handles any more.
    let down = links.down().clone().drop_guard();
    links.spawn(async move {
        let _down = down;
        std::future::pending::<()>().await;
    });
    links
}
