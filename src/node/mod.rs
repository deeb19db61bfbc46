//! A node: assembles the engine's layers, and manages them from startup to shutdown.
//!
//! ```text
//! NetworkBuilder (builder/) -> Node::start (start.rs): storage, links, raft, server, client
//! Network -> Client, Links, Server
//! ```
//!
//! Start reading at [`start::Node::start`]. `engine::node_state` says why a call waits or fails.

mod addresses;
mod admin_error;
pub(crate) mod builder;
pub(crate) mod checked_maps;
pub(crate) mod drain;
mod error;
mod health;
#[cfg(any(test, all(feature = "cli", unix)))]
pub(crate) mod init;
#[cfg(all(feature = "cli", unix))]
pub(crate) mod join;
mod members;
mod monitor;
mod readiness;
pub(crate) mod restore;
mod retirement;
mod retries;
mod split_brain;
mod start;
mod state;
mod status;
pub(crate) mod stay;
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

use futures::{FutureExt, Stream};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::backoff::Backoff;
use crate::clock::Clock;
use crate::codec::AtMost;
use crate::engine::client::{Client, CommitResponse, FromResponse, Interest};
use crate::engine::node_state::{RequestError, StateCell};
use crate::engine::peer::voter_list::VoterList;
use crate::engine::peer::{self, BrokenLink, Diagnosis, Secret, Ticket, TicketScope};
use crate::engine::protocol::{MembersRequest, RequestBody, Response};
use crate::engine::state_machine::{Op, WatchKey};
use crate::executor::{boxed_in_runtime, in_runtime};
#[cfg(feature = "jobs")]
use crate::id::NetworkId;
use crate::id::{NodeId, ProposalId};
#[cfg(feature = "jobs")]
use crate::limits::JobRules;

pub use admin_error::AdminError;
pub use builder::NetworkBuilder;
pub use error::NetworkError;
pub use health::VoterHealth;
pub use readiness::ReadinessError;
pub use state::NodeState;
pub use status::{CellStatus, NetworkStatus, Role, VoterStatus};
pub use tickets::{TicketRefused, TicketStatus};
pub use upgrade::UpgradeStatus;

pub use crate::engine::protocol::{MemberRole, MemberStatus};
pub use crate::engine::raft::MembersRefused;

use drain::{Activity, Drain};
use start::Node;

/// A handle to a running node, on which cells, tasks and leases are opened.
///
/// A cluster consists of the nodes that share a name and a secret. Its *voters* store the Raft log
/// and commit writes. Every other node is an *observer*, which forwards its writes to the voters
/// and subscribes to cells. Clones of a `Network` refer to the same node, and open cells keep it
/// running. Stop it with [`shutdown`](Self::shutdown).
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
///
/// # Blocking calls
///
/// Calls work on any executor, and from plain threads with `futures::executor::block_on`. On a
/// thread of a tokio runtime, a call takes its timers and its cooperative budget from that runtime,
/// so **blocking that thread on a call can hang beyond every timeout**. Synchronous code that a
/// task may call, such as a `Drop`, must block a new thread instead:
///
/// ```
/// use raft_once::Once;
///
/// fn is_first(cell: &Once<u64>) -> bool {
///     let claim = || futures::executor::block_on(cell.claim(1));
///     let joined = std::thread::scope(|scope| scope.spawn(claim).join());
///     matches!(joined, Ok(Ok(claim)) if claim.is_won())
/// }
/// ```
///
/// That needs a node with a thread of its own, which one from [`new`](Self::new) lacks. A tokio
/// runtime that makes calls must have its time driver enabled.
///
/// # Overload
///
/// A node limits how many requests it has in flight, and lowers that limit when responses take
/// longer than 250 ms and several times as long as the fastest recent one. Its other requests wait
/// for *admission*, in the order of this table; the lower rows still get occasional turns, so none
/// starves. A call that ends in the queue has sent nothing, and [`NetworkStatus::overload`] reports
/// the condition.
///
/// | Request | If the wait is long | If 100,000 are waiting |
/// |---|---|---|
/// | Heartbeats | keeps waiting | is retried |
/// | The later requests of `try_reserve`, and the value of its reservation | the value keeps waiting; the call is `Overloaded` after the write timeout | `Overloaded`; the value is retried |
/// | Other work that has begun: an initializer's or reservation's value, a release, an outcome, and up to eight concurrent calls inside an initializer or an action | keeps waiting | `Overloaded`; the library's own requests are retried |
/// | Calls of one request, such as `claim`, `get`, `try_acquire` and `try_reserve` | `Overloaded` after the write timeout | `Overloaded` |
/// | Calls that wait anyway, and any further calls inside an initializer or an action | keeps waiting while the cluster responds | `QueueFull`; a task's `run` and `ensure` return `Busy` |
///
/// `write` and the calls of tasks and jobs report `Overloaded` as their `Offline`.
///
/// Heartbeats are load too: each running task sends one every 3 s, and each
/// [`Leases`](crate::lease::Leases) handle with a held lease one every 5 s, so share a handle among
/// many locks.
///
/// # File descriptors and threads
///
/// A node shares its process's file descriptors and threads, and outlasts a shortage of either. A
/// voter keeps about 20 descriptors open, and briefly needs one or two more to save its state or to
/// extend its log. If none is free, it logs a warning and waits, as for a slow disk, and a backup
/// fails meanwhile.
///
/// A node starts the threads that it depends on when it starts, and fails to start if it cannot.
/// Without further threads, disk reads take turns, and host names are resolved again once a thread
/// is available.
#[derive(Clone)]
pub struct Network {
    node: Arc<Node>,
}

impl Network {
    /// Starts a cluster of one in-memory voter, for tests and experiments. It binds an ephemeral
    /// loopback port and generates its own secret. Other nodes can join with its
    /// [`ticket`](Self::ticket).
    ///
    /// The node runs on the tokio runtime that calls this, and stops with it. To keep one in a
    /// `static` for several tests, start it from a plain thread.
    ///
    /// # Errors
    ///
    /// Fails if the name is empty or too long, or no loopback port can be bound.
    ///
    /// Also fails if `RAFT_ONCE_VOTERS`, `RAFT_ONCE_TICKET` or `RAFT_ONCE_TICKET_FILE` names a
    /// cluster, because each replica of a service would then decide alone. Call
    /// [`from_env`](Self::from_env) to join that cluster.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node.
    pub async fn new(name: impl Into<String>) -> Result<Self, NetworkError> {
        builder::environment::require_no_cluster()?;

        Self::builder(name)
            .voters([("solo", "127.0.0.1:0")])
            .name("solo")
            .secret(Secret::generate())
            .in_memory()
            .start()
            .await
    }

    /// Starts a node that is configured by environment variables. Give all replicas the same
    /// environment: a replica whose name is in the voter list is a voter, and any other is an
    /// observer.
    ///
    /// | Variable | Value |
    /// |---|---|
    /// | `RAFT_ONCE_VOTERS` | 1, 3 or 5 voters: `a=a.internal:7400,b=b.internal:7400,c=c.internal:7400` |
    /// | `RAFT_ONCE_NAME` | the name of this replica; by default its host name |
    /// | `RAFT_ONCE_SECRET_FILE` | the file with the secret; only a sole voter on loopback needs none |
    /// | `RAFT_ONCE_OTHER_SECRET_FILE` | the file with a [second secret](NetworkBuilder::other_secret), during a rotation |
    /// | `RAFT_ONCE_TICKET_FILE`, `RAFT_ONCE_TICKET` | the [`Ticket`] with which an observer joins instead of the secret |
    /// | `RAFT_ONCE_ROUND_TRIP_MS` | a [hint](NetworkBuilder::round_trip_ms) for a voter's timers; rarely needed |
    /// | `RAFT_ONCE_DATA_DIR` | a voter's own data directory, on a local disk |
    /// | `RAFT_ONCE_EMPTY_DISK` | what a voter does [with an empty data directory](crate::EmptyDisk): `wait`, `rejoin` or `bootstrap` |
    /// | `RAFT_ONCE_BOOTSTRAP` | the ID that [starts a new cluster](NetworkBuilder::bootstrap), instead of `once init` |
    /// | `RAFT_ONCE_BIND` | the address to bind if it is not the listed one: `0.0.0.0:7400` |
    /// | `RAFT_ONCE_NETWORK` | the name of the cluster; by default `once` |
    /// | `RAFT_ONCE_RELAY` | the URL of a [relay](NetworkBuilder::relay); by default none |
    ///
    /// Unless they are all on loopback, the voters of a new cluster wait until you run `once init`
    /// or set `RAFT_ONCE_BOOTSTRAP`, because they cannot tell a first start from lost disks.
    ///
    /// An observer with a ticket needs no other variable, no disk and no stable name. To add
    /// settings, use [`NetworkBuilder::from_env`].
    ///
    /// This example tolerates replicas that start minutes apart, and a restart during an outage:
    ///
    /// ```no_run
    /// // no_run: it needs the environment.
    /// use raft_once::{Network, Once};
    ///
    /// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
    /// let network = Network::from_env().await?;
    /// let seed = Once::<u64>::writer(&network, "cluster-seed");
    /// let seed = seed.get_or_init(|| async { 42 }).await?; // the same on every replica
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`NetworkError::Environment`] names the variable that is missing or invalid. Otherwise fails
    /// like [`NetworkBuilder::start`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node.
    pub async fn from_env() -> Result<Self, NetworkError> {
        NetworkBuilder::from_env()?.start().await
    }

    /// Returns a builder for a node of the cluster called `name`.
    pub fn builder(name: impl Into<String>) -> NetworkBuilder {
        NetworkBuilder::new(name.into())
    }

    /// Joins the ticket's cluster as an observer. Honors `RAFT_ONCE_RELAY`.
    ///
    /// # Errors
    ///
    /// Fails if no port can be bound, or the relay's settings are invalid. If the voters are down
    /// or reject the ticket, the node keeps retrying and [`state`](Self::state) shows the cause.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node.
    pub async fn join(ticket: impl Borrow<Ticket>) -> Result<Self, NetworkError> {
        let mut builder = NetworkBuilder::from_ticket(ticket.borrow());
        builder.relay = NetworkBuilder::relay_from_env()?.map(Ok);
        builder.start().await
    }

    /// Waits until a voter is connected or most voters reject this node permanently. Returns the
    /// reason in the latter case.
    #[doc(hidden)]
    pub async fn wait_until_accepted(&self) -> Option<String> {
        self.node.wait_until_accepted().await
    }

    /// Returns why retrying is pointless, if the voters reject this node or it has failed.
    #[doc(hidden)]
    pub fn permanent_fault(&self) -> Option<String> {
        let fault = self.node.state.get().permanent_fault()?;
        Some(fault.to_string())
    }

    /// Describes the voters that this node cannot use, or that are slow.
    #[doc(hidden)]
    pub fn diagnose(&self) -> Diagnosis {
        self.node.diagnose()
    }

    /// Returns the name of the cluster, which all its nodes share.
    pub fn cluster_name(&self) -> &str {
        &self.node.network
    }

    /// Returns a ticket with which an application can join as an observer, with
    /// [`TicketScope::run`]. A node that joined with a ticket returns that ticket, updated with the
    /// current voters.
    ///
    /// Treat a ticket like a password: keep it in a file or an environment variable, never in a
    /// command-line argument.
    pub fn ticket(&self) -> Ticket {
        self.node.ticket()
    }

    /// Creates a ticket with the given scope.
    ///
    /// # Errors
    ///
    /// Returns [`NetworkError::NoSecret`] if this node joined with a ticket, and
    /// [`NetworkError::Scope`] if the scope's name or namespace is invalid.
    pub fn ticket_for(&self, scope: TicketScope) -> Result<Ticket, NetworkError> {
        scope.check()?;
        let secret = self.node.links.access().secret();
        let secret = secret.ok_or(NetworkError::NoSecret)?;
        Ok(self.node.ticket().with_scope(secret, scope))
    }

    /// Authenticates a ticket on this voter, so that your own API can accept tickets as API tokens.
    /// On success, [`Ticket::scope`] gives the holder's permissions, and the ticket is recorded as
    /// used.
    ///
    /// # Errors
    ///
    /// Returns the reason why the ticket is rejected.
    pub fn check_ticket(&self, ticket: &Ticket) -> Result<(), TicketRefused> {
        tickets::check(&self.node.links, ticket)
    }

    /// Lists the tickets that have been used or revoked, ordered by name.
    ///
    /// # Errors
    ///
    /// [`Denied`](AdminError::Denied) without [`TicketScope::admin`],
    /// [`Offline`](AdminError::Offline), [`NetworkDown`](AdminError::NetworkDown).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe because it only reads.
    pub async fn tickets(&self) -> Result<Vec<TicketStatus>, AdminError> {
        tickets::list(self).await
    }

    /// Permanently revokes all tickets with this name. Each voter disconnects their holders when it
    /// applies the revocation, so one that is partitioned still accepts them.
    ///
    /// # Errors
    ///
    /// See [`tickets`](Self::tickets).
    ///
    /// # Cancel safety
    ///
    /// The tickets may still be revoked if the future is dropped.
    pub async fn revoke_ticket(&self, name: &str) -> Result<(), AdminError> {
        tickets::revoke(self, name).await
    }

    /// Returns this node's ID. A voter's ID is tied to its data directory, whereas an observer gets
    /// a new one at each start.
    pub fn node_id(&self) -> NodeId {
        self.node.links.local.id()
    }

    /// Returns this node's name, which no other node of the cluster has. Use it as the value of a
    /// [claim](crate::Once::claim).
    ///
    /// A voter has its name in the voter list, which is stable across restarts. An observer has its
    /// [ID](Self::node_id), which is new at each start. Its configured name is not used, because
    /// nothing keeps two observers from having the same, as on one host.
    pub fn node_name(&self) -> String {
        let id = self.node_id();
        self.name_of(id).unwrap_or_else(|| id.to_string())
    }

    /// Returns the address that this node is bound to.
    pub fn local_addr(&self) -> SocketAddr {
        self.node.local_addr()
    }

    /// Waits until this node is [serving](NodeState::Serving), and returns `true`. Returns `false`
    /// once a shutdown has begun or the node has failed. While it waits, [`state`](Self::state)
    /// gives the cause, and so does the log after five seconds.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    #[must_use = "`false` means that the node was shut down"]
    pub async fn ready(&self) -> bool {
        let state = &self.node.state;
        let settled = state.wait_until(|state| state.is_ready() || state.is_stopping());
        settled.await.is_ready()
    }

    /// Returns `true` if this node is [serving](NodeState::Serving): it reaches a quorum with a
    /// leader, and is not shutting down. [`ready`](Self::ready) waits for that. A node that cannot
    /// write can still read.
    pub fn can_write(&self) -> bool {
        self.node.state.get().is_ready()
    }

    /// Checks that this node is serving and, if it is a voter, that it votes and has caught up.
    /// Use it as a replica's readiness check, so that a rolling restart stops the next voter only
    /// when this one can take its place in the quorum.
    ///
    /// A restarted voter is [`Serving`](NodeState::Serving) as soon as it reaches a leader, but no
    /// write can rely on it until it has received what it missed. This check therefore sends a
    /// request to the leader. That takes a round trip or two, and gives up after about four
    /// seconds without a response. On an observer, it only checks the state.
    ///
    /// **Without a quorum, the check fails on every replica**, although they can still read decided
    /// values. A service that only reads those may stay ready once the check has passed.
    ///
    /// ```
    /// use raft_once::Network;
    ///
    /// /// Returns the status and the body of a response to `GET /readyz`.
    /// async fn readyz(network: &Network) -> (u16, String) {
    ///     match network.check_readiness().await {
    ///         Ok(()) => (200, "ok".into()),
    ///         Err(error) => (503, error.to_string()),
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// The [`ReadinessError`] says why the node is not ready.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub async fn check_readiness(&self) -> Result<(), ReadinessError> {
        boxed_in_runtime(state::check_readiness(&self.node)).await
    }

    /// Returns whether this node reaches a leader with a quorum. Unlike
    /// [`can_write`](Self::can_write), that can also hold during a shutdown.
    #[doc(hidden)]
    pub fn has_quorum(&self) -> bool {
        self.node.state.get().has_quorum()
    }

    /// Returns whether this node can serve calls, and why not. This sends no request and never
    /// waits for the disk, so it suits a health check.
    pub fn state(&self) -> NodeState {
        NodeState::new(self.node.state.get(), || self.node.diagnose().reason())
    }

    /// Returns a stream of this node's [`state`](Self::state): first the current one, then each
    /// change to another variant. It also yields the same variant again when another cause has
    /// stood for a second or two. It ends after [`Stopped`](NodeState::Stopped).
    ///
    /// The stream queues nothing, so a slow consumer can miss a brief state but always gets the
    /// latest. It does not keep the node running.
    ///
    /// ```
    /// use futures::StreamExt;
    /// use raft_once::Network;
    ///
    /// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// let network = Network::new("demo").await?;
    /// let mut states = network.watch_state();
    /// let logger = tokio::spawn(async move {
    ///     while let Some(state) = states.next().await {
    ///         println!("{state}");
    ///     }
    /// });
    ///
    /// network.shutdown().await;
    /// logger.await?;
    /// # Ok(()) }
    /// ```
    pub fn watch_state(&self) -> impl Stream<Item = NodeState> + Send + Unpin + use<> {
        state::watch(&self.node)
    }

    /// Returns this node's view of the voters and its cells. See also [`NetworkStatus::probe`].
    ///
    /// On a voter, this [can block](crate::Once#blocking) like a cell's first read.
    pub fn status(&self) -> NetworkStatus {
        status::snapshot(&self.node)
    }

    /// Returns the pairs of voters that cannot reach each other, as reported by every connected
    /// voter. This method is cancel safe.
    pub async fn broken_links(&self) -> Vec<BrokenLink> {
        boxed_in_runtime(peer::broken_links(&self.node.links)).await
    }

    /// Dials all voters now, which an observer otherwise does one after another.
    #[doc(hidden)]
    pub fn dial_all_voters(&self) {
        self.node.links.dial_stagger.cancel();
    }

    /// Dials a voter at this address without waiting for the dial of another address to time out.
    #[doc(hidden)]
    pub async fn dial_voter(&self, name: &str, addr: &str) {
        // The regular dials continue, and report their errors.
        let _ = boxed_in_runtime(peer::link_voter(&self.node.links, name, addr)).await;
    }

    /// Returns the cluster's members as its leader currently sees them.
    ///
    /// # Errors
    ///
    /// [`Offline`](AdminError::Offline) and [`NetworkDown`](AdminError::NetworkDown).
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe because it only reads.
    pub async fn members(&self) -> Result<Vec<MemberStatus>, AdminError> {
        members::send_request(self, MembersRequest::List).await
    }

    /// Changes the cluster's voters to these 1, 3 or 5 names, each with its `host:port`. Returns
    /// the new members once all voters have joined.
    ///
    /// Start new voters first, with an empty data directory and a voter list that also names a
    /// running voter. They wait until this call adds them. Voters that stay keep their data. Voters
    /// that are not listed are removed permanently, and stop.
    ///
    /// Writes continue during the change. New voters first receive a snapshot of all data, which
    /// can take a long time.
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
    /// [`Members`](AdminError::Members) says what to do first. After any other error, repeat the
    /// call, which resumes the change.
    ///
    /// # Cancel safety
    ///
    /// The change may still happen if the future is dropped.
    pub async fn set_voters<N, A>(
        &self,
        voters: impl IntoIterator<Item = (N, A)>,
    ) -> Result<Vec<MemberStatus>, AdminError>
    where
        N: Into<String>,
        A: Into<String>,
    {
        let voters: Vec<(String, String)> = voters
            .into_iter()
            .map(|(name, addr)| (name.into(), addr.into()))
            .collect();
        VoterList::new(voters.clone())?;

        members::change(self, MembersRequest::Set(AtMost::new(voters))).await
    }

    /// Replaces a voter whose disk is lost. First restart it under the same name with an empty data
    /// directory. Returns the new members once it has joined.
    ///
    /// **The old disk can never rejoin** afterwards. If it may be only temporarily unavailable,
    /// wait for it instead.
    ///
    /// # Errors and cancel safety
    ///
    /// See [`set_voters`](Self::set_voters).
    pub async fn replace_voter(&self, name: &str) -> Result<Vec<MemberStatus>, AdminError> {
        members::change(self, MembersRequest::Replace(name.into())).await
    }

    /// Returns the progress of a rolling upgrade. This method is cancel safe.
    ///
    /// # Errors
    ///
    /// [`Offline`](AdminError::Offline) and [`NetworkDown`](AdminError::NetworkDown).
    pub async fn upgrade_status(&self) -> Result<UpgradeStatus, AdminError> {
        upgrade::status(self).await
    }

    /// Completes a rolling upgrade by raising the cluster's feature level, which enables the
    /// features of the new release.
    ///
    /// **No voter can be rolled back to the old release afterwards.** All voters must be up and
    /// running the new one. A cluster that was bootstrapped with the new release does not need this
    /// call.
    ///
    /// # Errors
    ///
    /// [`Missing`](AdminError::Missing) and [`Outdated`](AdminError::Outdated) name the voters
    /// to start or upgrade first. After [`Offline`](AdminError::Offline), retry, and do not roll
    /// back before you have a result.
    ///
    /// # Cancel safety
    ///
    /// The upgrade may still be finalized if the future is dropped.
    pub async fn finalize_upgrade(&self) -> Result<UpgradeStatus, AdminError> {
        upgrade::finalize(self).await
    }

    /// Shuts this node down gracefully, in this order:
    ///
    /// 1. The node is [draining](NodeState::Draining): [`ready`](Self::ready) returns `false`, and
    ///    new locks, reservations, initializers and actions fail with `NetworkDown`. A job worker
    ///    starts nothing new, and a Raft leader hands over.
    /// 2. Running initializers, actions, jobs and [`Reservation`](crate::Reservation)s get the
    ///    [grace period](NetworkBuilder::shutdown_grace), 30 seconds by default, to finish. They
    ///    keep their locks, and their own calls are not new work. That applies to the calls inside
    ///    an initializer or an action and, while a reservation is held, to all others except
    ///    `lead`. A task that an initializer or an action spawns is not inside it. A reservation
    ///    that is granted meanwhile does not admit further reservations, and `share` always fails.
    ///    Reads, writes and claims still run, and so does every call that finds its cell decided or
    ///    its task done.
    /// 3. Every lease and reservation reports that it is lost, initializers are dropped, and jobs
    ///    are interrupted. Work and guards that remain, such as the work of `get_or_spawn`, get one
    ///    more second, and a job's command ten.
    /// 4. Computed values, outcomes and releases are committed while the cluster makes progress,
    ///    for up to 20 seconds. Without a quorum, steps 3 and 4 take one second after the jobs'
    ///    commands have ended.
    /// 5. The shards of a [`Share`](crate::lease::Share) and the lease of `lead` are freed. A lock
    ///    or a reservation whose guard is still alive may be in use, so it expires after its TTL
    ///    instead. So do all leases if an initializer or an action is still running.
    /// 6. A voter leaves as soon as the voters that are ready form a quorum without it. Otherwise
    ///    it stays while other nodes have such work, so that all replicas can stop together. It
    ///    waits for up to 8 seconds, or for a longer grace period that you have set. For a node
    ///    that is stopping too, it waits until that has committed its results.
    /// 7. The node closes its connections and files.
    ///
    /// This takes at most 27 seconds longer than the grace period. When it returns, none of the
    /// node's tasks, sockets or files remain. Handles can still read the values they have, and all
    /// their other operations fail with `NetworkDown`.
    ///
    /// Drop your locks and reservations first, and any call that you no longer poll, because it may
    /// hold one.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the shutdown continues. Call this again to wait for its end.
    pub async fn shutdown(&self) {
        in_runtime(self.node.shut_down()).await;
    }

    /// Waits until this node has stopped because it was shut down, its disk failed, its history
    /// diverged, or the cluster removed it. An observer also stops if its cluster was replaced, in
    /// which case start a new node. [`state`](Self::state) gives the reason.
    ///
    /// The process keeps running without its node, so a service should exit with an error when this
    /// returns unexpectedly, and let its supervisor restart it. This method is cancel safe.
    pub async fn stopped(&self) {
        self.stop_token().cancelled().await;
        // A loop around this call would otherwise never yield.
        tokio::task::coop::consume_budget().await;
    }

    /// Returns the cluster's ID, which survives secret rotations. An observer learns it from the
    /// voters.
    #[cfg(feature = "jobs")]
    #[doc(hidden)]
    pub fn network_id(&self) -> Option<NetworkId> {
        self.node.links.local.network()
    }

    #[doc(hidden)]
    pub fn client(&self) -> &Arc<Client> {
        &self.node.client
    }

    /// Returns the token that the state cancels when the node has stopped.
    pub(crate) fn stop_token(&self) -> &CancellationToken {
        self.node.context.shutdown_token()
    }

    /// Spawns a task that is canceled when the node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.node.context.spawn(task);
    }

    /// Spawns a task that finishes or undoes work, and that a graceful shutdown therefore waits
    /// for.
    pub(crate) fn spawn_cleanup(&self, task: impl Future<Output = ()> + Send + 'static) {
        let guard = self.drain().track(Activity::Cleanup);
        self.spawn(task.map(|()| drop(guard)));
    }

    pub(crate) fn drain(&self) -> &Drain {
        &self.node.drain
    }

    pub(crate) fn state_cell(&self) -> &StateCell {
        &self.node.state
    }

    /// Sleeps for the next delay of `backoff`, or until this node can write again.
    pub(crate) async fn back_off(&self, backoff: &mut Backoff) {
        self.node.retries.back_off(backoff).await;
    }

    /// Commits the release of something that would otherwise expire, and retries while the cluster
    /// is offline until `has_expired`.
    ///
    /// The future borrows no handle. A voter that the program has dropped therefore gives up in an
    /// outage, and frees its port and its data directory. The future does keep the view of `key`,
    /// in which the node's later calls find the pending release.
    pub(crate) fn commit_release<E: Fn() -> bool>(
        &self,
        key: WatchKey,
        op: Op,
        has_expired: E,
    ) -> impl Future<Output = ()> + use<E> {
        let client = self.client().clone();
        let retries = self.node.retries.clone();
        let write_timeout = self.write_timeout();
        let running = self.node.clone().keep_running_unless_offline();

        let group = key.group;
        let view = client.open_view(key, None, Interest::Local);

        let committing = async move {
            let _view = view;
            let commit = async || {
                let deadline = Instant::now() + write_timeout;
                CommitResponse::from_response(client.propose(group, op.clone(), deadline).await?)
            };

            let mut backoff = Backoff::AFTER_TIMEOUT;
            while let Err(RequestError::Offline(_)) = commit().await {
                if has_expired() {
                    return;
                }
                retries.back_off(&mut backoff).await;
            }
        };

        async move {
            tokio::select! {
                biased;
                () = committing => {}
                never = running => match never {},
            }
        }
    }

    /// Returns the random ID of this incarnation of the node.
    pub(crate) fn boot_id(&self) -> [u8; 16] {
        self.node.boot_id
    }

    /// Generates the ID of a new proposal of `value`.
    pub(crate) fn proposal_id(&self, value: &[u8]) -> ProposalId {
        ProposalId::new(self.random_id(), self.node_id(), self.boot_id(), value)
    }

    pub(crate) fn random_id(&self) -> [u8; 16] {
        self.node.context.random()
    }

    #[doc(hidden)]
    pub fn write_timeout(&self) -> Duration {
        self.node.write_timeout
    }

    /// Returns when the write timeout of a call that starts now ends.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.write_timeout()
    }

    #[doc(hidden)]
    pub fn clock(&self) -> &Clock {
        &self.node.clock
    }

    #[cfg(feature = "jobs")]
    pub(crate) fn job_rules(&self) -> &JobRules {
        &self.node.job_rules
    }

    /// Returns the name of a voter, or `None` for an observer or an unknown node.
    #[doc(hidden)]
    pub fn name_of(&self, node: NodeId) -> Option<String> {
        self.node.name_of(node)
    }

    /// Sends an administrative request, which ends at the write timeout or at shutdown.
    async fn admin_request<R: FromResponse>(&self, body: RequestBody) -> Result<R, AdminError> {
        let request = self.client().request(body, self.deadline());
        self.unless_shutdown(request).await
    }

    async fn unless_shutdown<R: FromResponse>(
        &self,
        request: impl Future<Output = Result<Response, RequestError>>,
    ) -> Result<R, AdminError> {
        let result = self.stop_token().run_until_cancelled(request).await;
        let response = result.unwrap_or(Err(RequestError::NetworkDown))?;
        Ok(R::from_response(response)?)
    }
}

/// # For tests
///
/// These methods require the `testing` feature.
#[cfg(any(test, feature = "testing"))]
impl Network {
    /// Joins with a ticket on a simulated network.
    ///
    /// # Errors
    ///
    /// See [`join`](Self::join).
    pub async fn join_simulated(
        ticket: impl Borrow<Ticket>,
        net: &crate::engine::transport::sim::SimNet,
    ) -> Result<Self, NetworkError> {
        let builder = NetworkBuilder::from_ticket(ticket);
        builder.simulated(net).start().await
    }

    /// Partitions this node from a voter on a real network, or heals that partition. While
    /// `refused` is set, this node closes and rejects all connections with the voter. Returns
    /// whether a voter with this name exists.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub fn refuse_voter(&self, voter: &str, refused: bool) -> bool {
        self.node.refuse_voter(voter, refused)
    }
}
