//! `NetworkBuilder`: the configuration of a node.

pub(super) mod environment;
mod launch;
mod occupants;

use std::borrow::Borrow;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::start::Settings;
use super::voter_store::DataLocation;
use super::{Network, NetworkError};
use crate::engine::peer::voter_list::VoterList;
use crate::engine::peer::{
    ConfiguredBy, Contact, EmptyDisk, Secret, SecretError, Ticket, TicketScope,
};
use crate::engine::raft::{ELECTION_DURATION, LINKED_QUORUM_TIMEOUT, Timing};
use crate::engine::transport::{LinkConfig, RelayUrl, public_key};
use crate::executor::in_runtime;
use crate::id::NodeId;
use crate::limits::{JobRules, Limits};

const DEFAULT_WRITE_TIMEOUT: Duration = Duration::from_millis(5_000);

const _: () = assert!(
    LINKED_QUORUM_TIMEOUT.as_millis() + ELECTION_DURATION.as_millis()
        < DEFAULT_WRITE_TIMEOUT.as_millis(),
    "a write must outlast the replacement of a leader that has lost its quorum"
);

/// A year is as good as any longer grace period, and cannot overflow a deadline.
pub(crate) const SHUTDOWN_GRACE_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);

/// Configures and starts a node. Created by [`Network::builder`], [`from_env`](Self::from_env) or
/// [`from_ticket`](Self::from_ticket).
///
/// ```
/// use raft_once::Network;
///
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), raft_once::NetworkError> {
/// let network = Network::builder("demo")
///     .voters([("a", "127.0.0.1:0")])
///     .name("a")
///     .in_memory()
///     .start()
///     .await?;
/// network.shutdown().await;
/// # Ok(()) }
/// ```
#[derive(Debug, Clone)]
#[must_use = "a builder does nothing until start() is awaited"]
pub struct NetworkBuilder {
    network: String,
    /// The ticket with which an observer joins, instead of a voter list and a secret.
    joins_with: Option<Ticket>,
    voters: Vec<(String, String)>,
    name: Option<String>,

    secret: Option<Result<Secret, SecretError>>,
    other_secret: Option<Result<Secret, SecretError>>,

    storage: Option<DataLocation>,
    /// `None` until it is chosen, because the default depends on the addresses.
    empty_disk: Option<EmptyDisk>,
    bind: Option<SocketAddr>,
    pub(super) relay: Option<Result<RelayUrl, String>>,

    write_timeout: Duration,
    settings: Settings,

    pub(super) link_config: LinkConfig,
    #[cfg(any(test, feature = "testing"))]
    sim: Option<crate::engine::transport::sim::SimNet>,
}

impl NetworkBuilder {
    pub(super) fn new(network: String) -> Self {
        Self {
            network,
            joins_with: None,
            voters: Vec::new(),
            name: None,
            secret: None,
            other_secret: None,
            storage: None,
            empty_disk: None,
            bind: None,
            relay: None,
            write_timeout: DEFAULT_WRITE_TIMEOUT,
            settings: Settings::default(),
            link_config: LinkConfig::default(),
            #[cfg(any(test, feature = "testing"))]
            sim: None,
        }
    }

    /// Creates a builder from the environment variables of [`Network::from_env`], so that you can
    /// add settings.
    ///
    /// ```no_run
    /// // no_run: it needs the environment.
    /// # async fn run() -> Result<(), raft_once::NetworkError> {
    /// let network = raft_once::NetworkBuilder::from_env()?.write_timeout_ms(2_000).start().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`NetworkError::Environment`] names the variable that is missing or invalid.
    pub fn from_env() -> Result<Self, NetworkError> {
        environment::builder()
    }

    /// Creates a builder for an observer that joins with a ticket, and so needs no disk, name or
    /// secret. Unlike [`Network::join`], this reads no environment variable.
    ///
    /// [`start`](Self::start) rejects the settings that a ticket replaces: voters, name, secrets
    /// and data directory.
    pub fn from_ticket(ticket: impl Borrow<Ticket>) -> Self {
        let ticket = ticket.borrow();
        Self {
            joins_with: Some(ticket.clone()),
            ..Self::new(ticket.network().into())
        }
    }

    /// Returns the relay that the environment names.
    pub(super) fn relay_from_env() -> Result<Option<RelayUrl>, NetworkError> {
        environment::relay()
    }

    /// Sets the voters: 1, 3 or 5 names, each with the `host:port` at which other nodes reach it.
    /// Start all nodes with the same names. Their order does not matter, and addresses may differ
    /// from node to node. Host names are resolved on every connection attempt.
    ///
    /// The list defines the membership only at bootstrap. After that the cluster stores its
    /// members, and the list only provides seed addresses.
    pub fn voters<N, A>(mut self, voters: impl IntoIterator<Item = (N, A)>) -> Self
    where
        N: Into<String>,
        A: Into<String>,
    {
        let voters = voters.into_iter();
        self.voters = voters
            .map(|(name, addr)| (name.into(), addr.into()))
            .collect();
        self
    }

    /// Sets the name of this node. If the name is among the [`voters`](Self::voters), the node is a
    /// voter. Otherwise it is an observer and stores nothing.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// Sets the secret that all nodes of the cluster share. Only a sole voter on loopback can
    /// do without one. It then draws a secret at each start, and admits no other process unless you
    /// hand out its [`ticket`](Network::ticket).
    ///
    /// [`start`](Self::start) rejects a secret that is too weak.
    pub fn secret<S>(mut self, secret: S) -> Self
    where
        S: TryInto<Secret>,
        S::Error: Into<SecretError>,
    {
        self.secret = Some(secret.try_into().map_err(Into::into));
        self
    }

    /// Sets a second secret that this node accepts, for rotating the secret without downtime:
    ///
    /// 1. Restart the voters one at a time, with the old secret and the new one as `other_secret`.
    ///    Wait a few seconds between restarts, here and below.
    /// 2. Give the applications new [`ticket`](Self::ticket)s, created with
    ///    `secret(new).other_secret(old).ticket()`.
    /// 3. Restart the voters with the new secret, and the old one as `other_secret`.
    /// 4. Restart the voters with only the new secret, which invalidates the old tickets.
    pub fn other_secret<S>(mut self, secret: S) -> Self
    where
        S: TryInto<Secret>,
        S::Error: Into<SecretError>,
    {
        self.other_secret = Some(secret.try_into().map_err(Into::into));
        self
    }

    /// Sets the directory, on a local disk, in which this voter stores its log and state. It is
    /// created if missing. It belongs to this voter alone: never copy, restore or share it.
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.storage = Some(DataLocation::Dir(dir.into()));
        self
    }

    /// Keeps this voter's data in memory, so that a restart counts as a lost disk. This suits
    /// tests, and clusters whose voters start and stop together. Unless they are all on loopback,
    /// such voters start or join a cluster only with [`EmptyDisk::Bootstrap`].
    ///
    /// If it is the only voter, it has no thread of its own, like [`Network::new`]: it runs on the
    /// tokio runtime that starts it, and stops with that runtime.
    pub fn in_memory(mut self) -> Self {
        self.storage = Some(DataLocation::Memory);
        self
    }

    /// Sets what this voter does if its data directory is empty, which it is until the voter has
    /// joined a cluster. Restoring a backup and changing the voters work with every value.
    ///
    /// The default is [`Wait`](EmptyDisk::Wait), so a new cluster needs a
    /// [first start](Self::bootstrap). It is [`Bootstrap`](EmptyDisk::Bootstrap) only if all voters
    /// are listed at `localhost` or a loopback address, this one binds no other address, and there
    /// is no relay.
    ///
    /// An observer has no disk, so all replicas can be given the same value.
    pub fn empty_disk(mut self, empty_disk: EmptyDisk) -> Self {
        self.empty_disk = Some(empty_disk);
        self
    }

    /// Lets empty voters start a new cluster, as `once init` does, if one of them has this ID. It
    /// is enough to give it to one voter.
    ///
    /// Voters cannot tell a first start from the loss of all their disks, so they
    /// [wait](Self::empty_disk), and name the ID in their log and their [state](Network::state). It
    /// belongs to one data directory, and has no effect once that has joined a cluster or is lost.
    /// The setting can therefore stay in the configuration.
    ///
    /// **Take the ID from an operator**, with [`NodeId::from_hex`]. A program that looks it up by
    /// itself would start a second cluster after the loss of all disks.
    ///
    /// No cluster starts while a voter is out of reach, or has its data in memory, on tmpfs or in a
    /// container's writable layer on overlayfs. An observer ignores the setting.
    pub fn bootstrap(mut self, id: NodeId) -> Self {
        self.settings.bootstrap_id = Some(id);
        self
    }

    /// Makes this voter's advice name the settings of `once serve`.
    #[doc(hidden)]
    pub fn configured_by_command(mut self) -> Self {
        self.settings.configured_by = ConfiguredBy::Command;
        self
    }

    /// Sets the address to bind if it differs from this voter's address in the voter list, for
    /// example `0.0.0.0:7400` behind NAT, which also binds `[::]:7400`. An observer binds an
    /// ephemeral port by default.
    pub fn bind(mut self, addr: SocketAddr) -> Self {
        self.bind = Some(addr);
        self
    }

    /// Sets the `https://` or `http://` URL of an `iroh-relay` server, through which nodes reach
    /// each other over TCP when UDP has no direct path. Give all nodes the same relay and a
    /// [`secret`](Self::secret). By default, no relay is contacted.
    ///
    /// The connection trusts Mozilla's and the machine's CA certificates (`SSL_CERT_FILE`), and
    /// honors `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`. [`start`](Self::start) reports an invalid
    /// URL; an unreachable relay is logged and retried.
    ///
    /// A proxy must allow `CONNECT` to the relay's port. A node cannot send a relay's access token,
    /// and does not discover its public address, so traffic between two NATs stays on the relay.
    /// During a rotation of the secret, connecting through the relay can take 10 s longer.
    pub fn relay(mut self, url: impl AsRef<str>) -> Self {
        self.relay = Some(url.as_ref().parse());
        self
    }

    /// Sets the write timeout in milliseconds: how long a write, claim or linearizable read waits
    /// for a quorum before it fails with `Offline`. The default is 5,000. Under overload, it
    /// includes their wait for admission, but not that of an initializer, a lock or a task.
    pub fn write_timeout_ms(mut self, ms: u64) -> Self {
        self.write_timeout = Duration::from_millis(ms);
        self
    }

    /// Sets how long [`Network::shutdown`] waits for running initializers, actions, jobs and
    /// reservations. The default is 30 seconds, and the wait ends as soon as they have finished.
    ///
    /// A voter that the quorum needs also waits for the work of nodes that are not stopping: for 8
    /// seconds, or for a longer grace period that you set here. If the grace period is zero, it
    /// waits for no other node.
    ///
    /// The rest of a shutdown takes at most 27 seconds, and usually well under one. Allow for both
    /// in your container's termination grace period.
    pub fn shutdown_grace(mut self, grace: Duration) -> Self {
        self.settings.shutdown_grace = Some(grace.min(SHUTDOWN_GRACE_MAX));
        self
    }

    /// Gives a hint of the round-trip time between voters, in milliseconds. The default is 25.
    ///
    /// The timers adapt to slow links and disks, so no hint is required. A higher value sends fewer
    /// heartbeats and tolerates longer pauses from the start, but replaces a dead leader later.
    /// Give all voters the same value.
    ///
    /// With the default, the leader sends a heartbeat every 100 ms, and the election timeout is 375
    /// to 500 ms. After a leader has paused for up to 2 s, as in a VM migration, the timeout rises
    /// to cover such a pause, and then halves every 10 minutes.
    pub fn round_trip_ms(mut self, ms: u64) -> Self {
        self.settings.timing = Timing::for_round_trip_ms(ms);
        self
    }

    /// Sets this voter's resource limits.
    ///
    /// [`start`](Self::start) rejects a limit that is out of range.
    pub fn limits(mut self, limits: Limits) -> Self {
        self.settings.limits = limits;
        self
    }

    /// Sets what jobs may do on this node. By default they cannot run commands.
    pub fn job_rules(mut self, rules: JobRules) -> Self {
        self.settings.job_rules = rules;
        self
    }

    /// Starts the node. Returns once the address is bound and the data directory is loaded, without
    /// waiting for other nodes.
    ///
    /// If another node of this process has the port or the data directory, this first waits up to
    /// 10 s for that node to end. A node whose handles were dropped ends once it has released its
    /// leases and committed its values, which needs a quorum. To free both in any case, call
    /// [`shutdown`](Network::shutdown) instead of dropping it.
    ///
    /// # Errors
    ///
    /// Returns a [`NetworkError`] that says what to change. Nothing is left running.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the node. Its port and data directory stay in use until a recovery
    /// in progress has finished, for which the next start waits as above.
    pub async fn start(self) -> Result<Network, NetworkError> {
        in_runtime(launch::start(self)).await
    }

    /// Creates a ticket for applications, with [`TicketScope::run`]. This needs only the voter list
    /// and the secret, and starts no node. A builder that was created from a ticket returns that
    /// ticket.
    ///
    /// # Errors
    ///
    /// Returns a [`NetworkError`] if the voter list or secret is invalid, and
    /// [`SecretMissing`](NetworkError::SecretMissing) if there is no secret.
    pub fn ticket(&self) -> Result<Ticket, NetworkError> {
        match &self.joins_with {
            Some(ticket) => Ok(ticket.clone()),
            None => self.ticket_for(TicketScope::run()),
        }
    }

    /// Creates a ticket with the given scope.
    ///
    /// # Errors
    ///
    /// Fails like [`ticket`](Self::ticket), and if the scope's name or namespace is invalid.
    pub fn ticket_for(&self, scope: TicketScope) -> Result<Ticket, NetworkError> {
        scope.check()?;
        if self.joins_with.is_some() {
            return Err(NetworkError::NoSecret);
        }

        let voters = VoterList::new(self.voters.clone())?;
        let secret = self.secret.clone().transpose()?;
        let addr = SocketAddr::from(([127, 0, 0, 1], 0));
        let secret = secret.ok_or(NetworkError::SecretMissing { addr })?;
        let other_secret = self.other_secret.clone().transpose()?;

        Ok(build_ticket(
            &self.network,
            &voters,
            &secret,
            other_secret.as_ref(),
            scope,
        ))
    }
}

/// # For tests
///
/// These methods require the `testing` feature.
#[cfg(any(test, feature = "testing"))]
impl NetworkBuilder {
    /// Puts the node on a simulated network, whose links can be cut and healed.
    pub fn simulated(mut self, net: &crate::engine::transport::sim::SimNet) -> Self {
        self.sim = Some(net.clone());
        self
    }

    /// Sets the maximum size of a log segment in bytes. Small segments let a test exercise segment
    /// rotation and checkpoints within seconds.
    #[doc(hidden)]
    pub fn segment_bytes_max(mut self, bytes: u64) -> Self {
        self.settings.log_config.segment_bytes_max = bytes;
        self
    }

    /// Sets the size at which the memtable must be flushed.
    #[cfg(test)]
    pub(crate) fn memtable_bytes_max(mut self, bytes: usize) -> Self {
        self.settings.state_config.memtable_bytes_max = bytes;
        self
    }

    /// Works like [`data_dir`](Self::data_dir), but aborts the process after `changes` file
    /// operations, for crash tests.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub fn aborting_data_dir(mut self, dir: impl Into<PathBuf>, changes: u64) -> Self {
        self.storage = Some(DataLocation::Aborting(dir.into(), changes));
        self
    }

    /// Sets after how many accepted connections this voter rebinds its socket. The default is
    /// 100,000.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub fn accepted_max(mut self, connections: usize) -> Self {
        self.link_config.accepted_max = connections;
        self
    }

    /// Replaces this node's wall clock, for tests.
    pub(crate) fn clock(mut self, clock: crate::clock::Clock) -> Self {
        self.settings.clock = clock;
        self
    }

    /// Stores this voter's data on a simulated disk.
    pub(crate) fn on_disk(mut self, disk: &crate::engine::storage::SimDisk) -> Self {
        self.storage = Some(DataLocation::Simulated(disk.clone()));
        self
    }
}

fn build_ticket(
    network: &str,
    voters: &VoterList,
    secret: &Secret,
    other_secret: Option<&Secret>,
    scope: TicketScope,
) -> Ticket {
    // Voters' keys derive from the secret, so list them under both secrets to survive a rotation.
    let secrets = [Some(secret), other_secret].into_iter().flatten();
    let contacts = secrets.flat_map(|key_secret| {
        let voters = voters.voters().iter();
        voters.map(|voter| Contact {
            name: voter.name.clone(),
            addr: voter.addr.clone(),
            key: public_key(&key_secret.voter_key_seed(network, &voter.name)),
        })
    });
    Ticket::new(network, secret, scope, contacts.collect())
}
