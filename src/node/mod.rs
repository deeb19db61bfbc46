//! Node: a member of a network, from its start to its end.
//!
//! ```text
//! NetworkBuilder (builder/) -> Node::start (start.rs): storage, links, raft, server, client
//! Network -> Client, Links, Server
//! ```
//!
//! Start reading at [`start::Node::start`].

mod addresses;
mod builder;
mod error;
mod health;
pub(crate) mod join;
mod members;
mod split_brain;
mod start;
mod status;
pub(crate) mod stopped;
#[cfg(test)]
pub(crate) mod tests;
mod thread;
mod tickets;
mod upgrade;
mod voter_store;

use std::borrow::Borrow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::clock::Clock;
use crate::codec::AtMost;
use crate::engine::client::Client;
use crate::engine::peer::voter_list::VoterList;
use crate::engine::peer::{self, BrokenLink, Secret, Ticket, TicketScope};
use crate::engine::protocol::MembersAsk;
use crate::executor::boxed_in_runtime;
#[cfg(feature = "jobs")]
use crate::id::NetworkId;
use crate::id::{NodeId, ProposalId};
#[cfg(feature = "jobs")]
use crate::limits::JobRules;

pub use builder::NetworkBuilder;
pub use error::NetworkError;
pub use health::VoterHealth;
pub use members::MembersError;
pub use status::{CellStatus, NetworkStatus, Role, VoterStatus};
pub use tickets::{TicketRefused, TicketStatus, TicketsError};
pub use upgrade::{UpgradeError, UpgradeStatus};

pub use crate::engine::protocol::{MemberRole, MemberStatus};
pub use crate::engine::raft::MembersRefused;

use start::Node;

/// A node on a network: what cells are opened on.
///
/// A network is the nodes that share a name and a secret. Its *voters* keep the log on disk and
/// decide. Any other node is an *observer*: it sends its writes to the voters and follows cells. A
/// `Network` is a handle: clones are the same node, and cells keep it alive. End it with
/// [`shutdown`](Self::shutdown).
///
/// ```
/// use raft_once::{Network, Once};
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let network = Network::new("demo").await?;
/// let seed = Once::<u64>::writer(&network, "cluster-seed");
/// seed.write(42).await?;
/// assert_eq!(seed.read(), Some(42));
/// network.shutdown().await;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Network {
    node: Arc<Node>,
}

impl Network {
    /// A network of one voter in memory, on a free loopback port, with a secret of its own: for
    /// tests and first steps. Other nodes join it by its [`ticket`](Self::ticket).
    ///
    /// # Errors
    ///
    /// When the name is empty or too long, or no loopback port can be bound.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops what was started.
    pub async fn new(name: impl Into<String>) -> Result<Self, NetworkError> {
        Self::builder(name)
            .voters([("solo", "127.0.0.1:0")])
            .name("solo")
            .secret(Secret::generate())
            .in_memory()
            .start()
            .await
    }

    /// Starts the node that the environment describes. Give all replicas the same environment: a
    /// replica whose name is in the list of voters votes, and any other one observes.
    ///
    /// | Variable | Value |
    /// |---|---|
    /// | `RAFT_ONCE_VOTERS` | 1, 3 or 5 voters: `a=10.0.0.1:7400,b=10.0.0.2:7400,c=10.0.0.3:7400` |
    /// | `RAFT_ONCE_NAME` | the name of this replica; by default its host name |
    /// | `RAFT_ONCE_SECRET_FILE` | the file with the secret; needed if voters are on several machines |
    /// | `RAFT_ONCE_OTHER_SECRET_FILE` | the file with a [second secret](NetworkBuilder::other_secret), during a rotation |
    /// | `RAFT_ONCE_TICKET_FILE`, `RAFT_ONCE_TICKET` | the [`Ticket`] with which an observer joins instead of the secret |
    /// | `RAFT_ONCE_ROUND_TRIP_MS` | a [hint](NetworkBuilder::round_trip_ms) for a voter's timers; rarely needed |
    /// | `RAFT_ONCE_DATA_DIR` | where a voter keeps its data: a folder on a local disk, for this replica alone |
    /// | `RAFT_ONCE_BIND` | the address to bind, if the machine does not have that of the list: `0.0.0.0:7400` |
    /// | `RAFT_ONCE_NETWORK` | the name of the network; by default `once` |
    /// | `RAFT_ONCE_RELAY` | the URL of a [relay](NetworkBuilder::relay); by default none |
    ///
    /// A replica that has a ticket and is no voter needs no other variable, no disk and no stable
    /// name. To add settings, use [`NetworkBuilder::from_env`].
    ///
    /// # Errors
    ///
    /// [`NetworkError::Environment`] names the variable that is missing or wrong. Else as
    /// [`NetworkBuilder::start`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops what was started.
    pub async fn from_env() -> Result<Self, NetworkError> {
        NetworkBuilder::from_env()?.start().await
    }

    /// Describes a node of the network called `name`.
    pub fn builder(name: impl Into<String>) -> NetworkBuilder {
        NetworkBuilder::new(name.into())
    }

    /// Joins the network that a ticket is for, as an observer. Honors `RAFT_ONCE_RELAY`.
    ///
    /// # Errors
    ///
    /// When no port can be bound, or the relay's settings are invalid. If the voters refuse the
    /// ticket or are down, [`status`](Self::status) says so, and the node keeps trying.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops what was started.
    pub async fn join(ticket: impl Borrow<Ticket>) -> Result<Self, NetworkError> {
        let ticket = ticket.borrow().clone();
        join::from_env(&ticket).await
    }

    /// Joins as [`join`](Self::join) does, with this [relay](NetworkBuilder::relay). Cancel safe.
    pub async fn join_with_relay(ticket: &Ticket, url: &str) -> Result<Self, NetworkError> {
        NetworkBuilder::from_ticket(ticket).relay(url).start().await
    }

    /// Joins for a command that ends soon, of which hundreds may start at once. It waits longer
    /// for a busy voter before it dials anew. `patience` is how long the command will try in all:
    /// the write timeout is a quarter of that, from half a second to 5 seconds.
    ///
    /// # Errors
    ///
    /// As [`join`](Self::join). It is cancel safe in the same way.
    pub async fn join_briefly(ticket: &Ticket, patience: Duration) -> Result<Self, NetworkError> {
        join::briefly(ticket, patience, NetworkBuilder::relay_from_env()?).await
    }

    /// Waits until a voter is linked, or until most voters refuse this node for good. Returns why
    /// they refuse.
    #[doc(hidden)]
    pub async fn refusal(&self) -> Option<String> {
        self.node.refusal().await
    }

    /// Most voters refuse this node for good. Waiting does not change that.
    #[doc(hidden)]
    pub fn is_refused(&self) -> bool {
        self.refusal().now_or_never().flatten().is_some()
    }

    /// Joins by ticket on a simulated network.
    ///
    /// # Errors
    ///
    /// As [`join`](Self::join).
    #[cfg(any(test, feature = "testing"))]
    pub async fn join_simulated(
        ticket: impl Borrow<Ticket>,
        net: &crate::engine::transport::sim::SimNet,
    ) -> Result<Self, NetworkError> {
        let builder = NetworkBuilder::from_ticket(ticket);
        builder.simulated(net).start().await
    }

    /// The network's name.
    pub fn name(&self) -> &str {
        &self.node.network
    }

    /// What another process needs to join as an observer, for applications: with
    /// [`TicketScope::run`]. A node that joined by a ticket returns that ticket, with the voters of
    /// now.
    ///
    /// Treat a ticket like a password: keep it in a file or the environment, never in an argument.
    pub fn ticket(&self) -> Ticket {
        self.node.ticket()
    }

    /// A ticket that allows more, or less. Needs the secret.
    ///
    /// # Errors
    ///
    /// [`NetworkError::NoSecret`] if this node joined by a ticket. [`NetworkError::Scope`] if the
    /// name or the namespace is impossible.
    pub fn ticket_for(&self, scope: TicketScope) -> Result<Ticket, NetworkError> {
        scope.check()?;
        let secret = self.node.links.access().secret();
        let secret = secret.ok_or(NetworkError::NoSecret)?;
        Ok(self.node.ticket().with_scope(secret, scope))
    }

    /// Whether this voter accepts a ticket, so that your own API can take tickets as tokens. Then
    /// [`Ticket::scope`] says what its holder may do. The ticket counts as used.
    ///
    /// # Errors
    ///
    /// Why it is not accepted.
    pub fn check_ticket(&self, ticket: &Ticket) -> Result<(), TicketRefused> {
        tickets::check(&self.node.links, ticket)
    }

    /// The tickets that were used or revoked, by name.
    ///
    /// # Errors
    ///
    /// [`Denied`](TicketsError::Denied) without [`TicketScope::admin`],
    /// [`Offline`](TicketsError::Offline), [`NetworkDown`](TicketsError::NetworkDown).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: this only reads.
    pub async fn tickets(&self) -> Result<Vec<TicketStatus>, TicketsError> {
        tickets::list(self).await
    }

    /// Revokes all tickets of this name, for good. The voters close the links of their holders at
    /// once.
    ///
    /// # Errors
    ///
    /// As [`tickets`](Self::tickets).
    ///
    /// # Cancel safety
    ///
    /// The tickets may still be revoked if the future is dropped.
    pub async fn revoke_ticket(&self, name: &str) -> Result<(), TicketsError> {
        tickets::revoke(self, name).await
    }

    /// This node's id. A voter's belongs to its data directory; an observer's is new at each start.
    pub fn node_id(&self) -> NodeId {
        self.node.links.me()
    }

    /// The address that this node is bound to.
    pub fn local_addr(&self) -> SocketAddr {
        self.node.local_addr()
    }

    /// Resolves when this node can write, at once if it can. If that takes longer than a second,
    /// the log says what the node waits for. Returns `false` if the node was shut down instead.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: dropping the future changes nothing.
    #[must_use = "`false` means that the node was shut down"]
    pub async fn ready(&self) -> bool {
        status::until_ready(self).await
    }

    /// Whether this node can write now: it reaches a majority of the voters, and they have a
    /// leader. [`ready`](Self::ready) waits for that. A node that cannot write can still read.
    pub fn can_write(&self) -> bool {
        self.node.until_writable().now_or_never() == Some(true)
    }

    /// Returns this node's view of the voters and its cells. See also [`NetworkStatus::probe`].
    pub fn status(&self) -> NetworkStatus {
        status::of(&self.node)
    }

    /// The voters that do not reach each other, as they say themselves: each that is linked to this
    /// node, and runs a later release than 0.1.0. Cancel safe.
    pub async fn broken_links(&self) -> Vec<BrokenLink> {
        boxed_in_runtime(peer::broken_links(&self.node.links)).await
    }

    /// The members of the network, as its leader sees them now.
    ///
    /// # Errors
    ///
    /// [`Offline`](MembersError::Offline) and [`NetworkDown`](MembersError::NetworkDown).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: this only reads.
    pub async fn members(&self) -> Result<Vec<MemberStatus>, MembersError> {
        members::ask(self, MembersAsk::List).await
    }

    /// Makes these the voters of the network: 1, 3 or 5 names, each with its `host:port`. Returns
    /// the new members once all voters take part.
    ///
    /// Start new voters first, with an empty data directory and a list that also names a voter that
    /// runs now. They wait until this call adds them. Voters that stay keep their data. Those that
    /// are not in the list are removed for good: they stop, and their data directories can be
    /// deleted.
    ///
    /// Writes go on meanwhile. New voters get a copy of all data first, so this can take long.
    ///
    /// ```
    /// use raft_once::Network;
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// # let addr = network.local_addr().to_string();
    /// let members = network.set_voters([("solo", addr)]).await?;
    /// assert_eq!(members.len(), 1);
    /// # network.shutdown().await;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Refused`](MembersError::Refused) says what to do first. After any other error, ask for the
    /// same change again: it goes on where it was.
    ///
    /// # Cancel safety
    ///
    /// The change may still happen if the future is dropped.
    pub async fn set_voters<N, A>(
        &self,
        voters: impl IntoIterator<Item = (N, A)>,
    ) -> Result<Vec<MemberStatus>, MembersError>
    where
        N: Into<String>,
        A: Into<String>,
    {
        let voters = voters.into_iter().map(|(n, a)| (n.into(), a.into()));
        let voters: Vec<(String, String)> = voters.collect();
        VoterList::new(voters.clone())?;
        members::change(self, MembersAsk::Set(AtMost::new(voters))).await
    }

    /// Replaces a voter whose disk is lost. Start it again first, under the same name, with an
    /// empty data directory. Returns the new members once it takes part.
    ///
    /// **The old disk can never come back** after that. If it may only be away for a while, wait
    /// for it.
    ///
    /// # Errors and cancel safety
    ///
    /// As [`set_voters`](Self::set_voters).
    pub async fn replace_voter(&self, name: &str) -> Result<Vec<MemberStatus>, MembersError> {
        members::change(self, MembersAsk::Replace(name.into())).await
    }

    /// How far the voters are upgraded to a new release. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Offline`](UpgradeError::Offline) and [`NetworkDown`](UpgradeError::NetworkDown).
    pub async fn upgrade_status(&self) -> Result<UpgradeStatus, UpgradeError> {
        upgrade::status(self).await
    }

    /// Ends an upgrade: from now on the voters use what only the new release understands.
    ///
    /// **After that, no voter can go back to the old release.** All voters must be up, and run the
    /// new one. A network that began with the new release needs no such call.
    ///
    /// # Errors
    ///
    /// [`Missing`](UpgradeError::Missing) and [`Outdated`](UpgradeError::Outdated) say which voters
    /// to start or to upgrade first. After [`Offline`](UpgradeError::Offline), ask again.
    ///
    /// # Cancel safety
    ///
    /// The upgrade may still be finalized if the future is dropped.
    pub async fn finalize_upgrade(&self) -> Result<UpgradeStatus, UpgradeError> {
        upgrade::finalize(self).await
    }

    /// Stops this node: it hands the leadership over and closes links and files. When this returns,
    /// no task, socket or file of the node is left. Handles can still read what they know; all else
    /// on them ends with `NetworkDown`. A running task gets one second to record its outcome: see
    /// [Cancellation and shutdown](crate::task#cancellation-and-shutdown).
    ///
    /// # Cancel safety
    ///
    /// Call it again to finish what a dropped call began.
    pub async fn shutdown(&self) {
        boxed_in_runtime(self.node.shut_down()).await;
    }

    /// Cuts this node off from a voter, or ends that: on a real network, at this end. Links to and
    /// from it are closed, and refused until then. Returns whether there is a voter of this name.
    #[cfg(feature = "testing")]
    pub fn refuse_voter(&self, voter: &str, refused: bool) -> bool {
        self.node.refuse_voter(voter, refused)
    }

    /// Resolves when this node has stopped: it was shut down, its disk failed, or the network has
    /// removed it. An observer also stops when its network was replaced: start a new node then.
    /// [`status`](Self::status) says why.
    /// Cancel safe: this only waits.
    pub async fn stopped(&self) {
        self.down().cancelled().await;
    }

    /// Which network it is, also after its secret has changed. An observer learns it from the
    /// voters.
    #[cfg(feature = "jobs")]
    #[doc(hidden)]
    pub fn network_id(&self) -> Option<NetworkId> {
        self.node.links.identity().borrow().network
    }

    #[doc(hidden)]
    pub fn client(&self) -> &Arc<Client> {
        &self.node.client
    }

    /// Cancelled when the node is shut down.
    pub(crate) fn down(&self) -> &CancellationToken {
        self.node.links.down()
    }

    /// Runs a task until it ends or the node is shut down.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.node.links.spawn(task);
    }

    /// The same, and a shutdown waits for it for a moment. A task that would not end by itself
    /// listens to [`shuts_down`](Self::shuts_down).
    pub(crate) fn spawn_awaited(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn(self.node.goodbyes.track_future(task));
    }

    /// Makes a shutdown wait briefly for the returned token. `None` if a shutdown has begun.
    pub(crate) fn delay_shutdown(&self) -> Option<TaskTrackerToken> {
        // Take the token before the check: a shutdown cancels first, then counts the tokens.
        let token = self.node.goodbyes.token();
        (!self.shuts_down().is_cancelled()).then_some(token)
    }

    /// Cancelled when a shutdown begins, while this node is still linked.
    pub(crate) fn shuts_down(&self) -> &CancellationToken {
        &self.node.shuts_down
    }

    /// The id of this start of the node.
    pub(crate) fn boot(&self) -> [u8; 16] {
        self.node.boot
    }

    /// The id of a new proposal of this value.
    #[doc(hidden)]
    pub fn proposal_id(&self, value: &[u8]) -> ProposalId {
        let links = &self.node.links;
        ProposalId::new(links.random(), links.me(), self.node.boot, value)
    }

    pub(crate) fn random_id(&self) -> [u8; 16] {
        self.node.links.random()
    }

    #[doc(hidden)]
    pub fn write_timeout(&self) -> Duration {
        self.node.write_timeout
    }

    #[doc(hidden)]
    pub fn clock(&self) -> &Clock {
        &self.node.clock
    }

    #[cfg(feature = "jobs")]
    pub(crate) fn job_rules(&self) -> &JobRules {
        &self.node.job_rules
    }

    /// The name of a voter.
    #[doc(hidden)]
    pub fn name_of(&self, node: NodeId) -> Option<String> {
        self.node.name_of(node)
    }
}
