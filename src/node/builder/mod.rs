//! Describing a node before it starts.

mod environment;
mod launch;

use std::borrow::Borrow;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::voter_store::DataLocation;
use super::{Network, NetworkError};
use crate::clock::Clock;
use crate::engine::peer::voter_list::VoterList;
use crate::engine::peer::{Contact, Secret, SecretError, Ticket, TicketScope};
use crate::engine::raft::Timing;
use crate::engine::storage::LogConfig;
use crate::engine::transport::{LinkConfig, RelayUrl, public_key};
use crate::executor::boxed_in_runtime;
use crate::limits::{JobRules, Limits};

/// Describes a node and starts it. Made by [`Network::builder`], [`from_env`](Self::from_env) or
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
    joins_with: Option<Ticket>,
    voters: Vec<(String, String)>,
    name: Option<String>,
    secret: Option<Result<Secret, SecretError>>,
    other_secret: Option<Result<Secret, SecretError>>,
    storage: Option<DataLocation>,
    bind: Option<SocketAddr>,
    pub(super) relay: Option<Result<RelayUrl, String>>,
    write_timeout: Duration,
    timing: Timing,
    log_config: LogConfig,
    limits: Limits,
    job_rules: JobRules,
    clock: Clock,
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
            bind: None,
            relay: None,
            write_timeout: Duration::from_millis(5_000),
            timing: Timing::default(),
            log_config: LogConfig::default(),
            limits: Limits::default(),
            job_rules: JobRules::default(),
            clock: Clock::default(),
            link_config: LinkConfig::default(),
            #[cfg(any(test, feature = "testing"))]
            sim: None,
        }
    }

    /// Describes the node that [`Network::from_env`] would start, so that settings can be added.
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
    /// [`NetworkError::Environment`] names the variable that is missing or wrong.
    pub fn from_env() -> Result<Self, NetworkError> {
        environment::builder()
    }

    /// Describes an observer that joins with a ticket, and so needs no disk, name or secret. Unlike
    /// [`Network::join`], this reads no environment variable.
    ///
    /// [`start`](Self::start) refuses the settings that a ticket replaces: voters, name, secrets and
    /// data directory.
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

    /// The voters: 1, 3 or 5 names, each with the `host:port` at which the others reach it. Start
    /// all nodes with the same names. Their order does not matter, and addresses may differ from
    /// node to node. Host names are resolved at each connect.
    ///
    /// The list decides at the first start of the network. From then on the network knows its
    /// members, and the list says where to look first.
    pub fn voters<N, A>(mut self, voters: impl IntoIterator<Item = (N, A)>) -> Self
    where
        N: Into<String>,
        A: Into<String>,
    {
        let voters = voters.into_iter();
        self.voters = voters.map(|(n, a)| (n.into(), a.into())).collect();
        self
    }

    /// The name of this node. If it is in the list of [`voters`](Self::voters), this node votes;
    /// any other node is an observer, and keeps nothing.
    pub fn name(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }

    /// The secret that all nodes of the network share. Without one, only loopback addresses are
    /// bound, and any process of this machine may join.
    ///
    /// A secret that is too weak is reported by [`start`](Self::start).
    pub fn secret<S>(mut self, secret: S) -> Self
    where
        S: TryInto<Secret>,
        S::Error: Into<SecretError>,
    {
        self.secret = Some(secret.try_into().map_err(Into::into));
        self
    }

    /// A second secret that this node accepts, so that the secret can be changed while the network
    /// runs:
    ///
    /// 1. Restart all voters, one after the other, with the old secret and the new one as the
    ///    other. Wait some seconds between two restarts, here and below.
    /// 2. Give the applications new [`ticket`](Self::ticket)s. Make them with the new secret, and
    ///    the old one as the other: `secret(new).other_secret(old).ticket()`.
    /// 3. Restart all voters with the new secret, and the old one as the other.
    /// 4. Restart all voters with the new secret alone. Old tickets are void then.
    pub fn other_secret<S>(mut self, secret: S) -> Self
    where
        S: TryInto<Secret>,
        S::Error: Into<SecretError>,
    {
        self.other_secret = Some(secret.try_into().map_err(Into::into));
        self
    }

    /// Where this voter keeps its log, on a local disk. It is created if it is missing, and it
    /// belongs to this voter alone: never copy, restore or share it.
    pub fn data_dir(mut self, dir: impl Into<PathBuf>) -> Self {
        self.storage = Some(DataLocation::Folder(dir.into()));
        self
    }

    /// This voter keeps its log in memory. A restart counts as a lost disk: for tests, and for
    /// networks whose voters start and stop together.
    pub fn in_memory(mut self) -> Self {
        self.storage = Some(DataLocation::Memory);
        self
    }

    /// The address to bind, if it is not this voter's own in the list of voters: `0.0.0.0:7400`
    /// behind address translation, say, which also binds `[::]:7400`. An observer binds a free port
    /// by itself.
    pub fn bind(mut self, addr: SocketAddr) -> Self {
        self.bind = Some(addr);
        self
    }

    /// Sets the `https://` or `http://` URL of an `iroh-relay` server, through which nodes reach each
    /// other over TCP when UDP has no direct path. Give all nodes the same relay and a
    /// [`secret`](Self::secret). By default, no relay is contacted.
    ///
    /// The connection trusts Mozilla's and the machine's CA certificates (`SSL_CERT_FILE`), and honors
    /// `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`. [`start`](Self::start) reports an invalid URL; an
    /// unreachable relay is logged and retried.
    pub fn relay(mut self, url: impl AsRef<str>) -> Self {
        self.relay = Some(url.as_ref().parse());
        self
    }

    /// After how many milliseconds a write, a claim or a linearizable read that cannot be
    /// confirmed ends with `Offline`. The default is 5,000.
    pub fn write_timeout_ms(mut self, ms: u64) -> Self {
        self.write_timeout = Duration::from_millis(ms);
        self
    }

    /// Gives a hint of the round-trip time between voters, in milliseconds. The default is 25.
    ///
    /// The timers adapt to slow links and disks, so no hint is required. A higher value sends fewer
    /// heartbeats and tolerates longer pauses from the start, but replaces a dead leader later.
    /// Give all voters the same value.
    pub fn round_trip_ms(mut self, ms: u64) -> Self {
        self.timing = Timing::for_round_trip_ms(ms);
        self
    }

    /// The wall clock of this node, for tests of what depends on the time.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn clock(mut self, clock: Clock) -> Self {
        self.clock = clock;
        self
    }

    /// How much this voter keeps, and how much of it others may make it keep.
    ///
    /// A limit that is out of its range is reported by [`start`](Self::start).
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// What jobs may do on this node. By default they run no commands.
    pub fn job_rules(mut self, rules: JobRules) -> Self {
        self.job_rules = rules;
        self
    }

    /// How big a segment of the log grows, in bytes. A test with small ones sees the log continued
    /// and checkpoints taken within seconds.
    #[cfg(any(test, feature = "testing"))]
    pub fn segment_bytes_max(mut self, bytes: u64) -> Self {
        self.log_config.segment_bytes_max = bytes;
        self
    }

    /// The same as [`data_dir`](Self::data_dir), and the process aborts after so many changes of
    /// the files: for tests of crashes.
    #[cfg(feature = "testing")]
    pub fn aborting_data_dir(mut self, dir: impl Into<PathBuf>, changes: u64) -> Self {
        self.storage = Some(DataLocation::Aborting(dir.into(), changes));
        self
    }

    /// After so many accepted connections, this voter binds its socket anew. By default this takes
    /// 100,000.
    #[cfg(feature = "testing")]
    pub fn accepted_max(mut self, connections: usize) -> Self {
        self.link_config.accepted_max = connections;
        self
    }

    /// This voter keeps its log on a simulated disk.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn on_disk(mut self, disk: &crate::engine::storage::SimDisk) -> Self {
        self.storage = Some(DataLocation::Simulated(disk.clone()));
        self
    }

    /// Puts the node on a simulated network, whose links can be cut and healed.
    #[cfg(any(test, feature = "testing"))]
    pub fn simulated(mut self, net: &crate::engine::transport::sim::SimNet) -> Self {
        self.sim = Some(net.clone());
        self
    }

    /// Starts the node. It returns once the address is bound and the data directory is read; it
    /// does not wait for other nodes.
    ///
    /// # Errors
    ///
    /// A [`NetworkError`] that says what to change. Nothing is left running.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops what was started. A data directory may be in use until a
    /// recovery that had begun has ended.
    pub async fn start(self) -> Result<Network, NetworkError> {
        boxed_in_runtime(launch::start(self)).await
    }

    /// A ticket of the network that is described, for applications: with [`TicketScope::run`].
    /// Nothing is started: the list of voters and the secret are enough. A builder that was made
    /// from a ticket returns that ticket.
    ///
    /// # Errors
    ///
    /// A [`NetworkError`] that says what is wrong with them; without a secret,
    /// [`SecretMissing`](NetworkError::SecretMissing).
    pub fn ticket(&self) -> Result<Ticket, NetworkError> {
        match &self.joins_with {
            Some(ticket) => Ok(ticket.clone()),
            None => self.ticket_for(TicketScope::run()),
        }
    }

    /// A ticket that allows more, or less.
    ///
    /// # Errors
    ///
    /// As [`ticket`](Self::ticket), and if the name or the namespace is impossible.
    pub fn ticket_for(&self, scope: TicketScope) -> Result<Ticket, NetworkError> {
        scope.check()?;
        if self.joins_with.is_some() {
            return Err(NetworkError::NoSecret);
        }
        let voters = VoterList::new(self.voters.clone())?;
        let secret = self.secret.clone().transpose()?;
        let addr = SocketAddr::from(([0, 0, 0, 0], 0));
        let secret = secret.ok_or(NetworkError::SecretMissing { addr })?;
        let other = self.other_secret.clone().transpose()?;
        Ok(ticket_of(
            &self.network,
            &voters,
            &secret,
            other.as_ref(),
            scope,
        ))
    }
}

fn ticket_of(
    network: &str,
    voters: &VoterList,
    secret: &Secret,
    other: Option<&Secret>,
    scope: TicketScope,
) -> Ticket {
    let secrets = [Some(secret), other].into_iter().flatten();
    let contacts = secrets.flat_map(|of_keys| {
        let voters = voters.voters().iter();
        voters.map(|voter| Contact {
            name: voter.name.clone(),
            addr: voter.addr.clone(),
            key: public_key(&of_keys.voter_key_seed(network, &voter.name)),
        })
    });
    Ticket::new(network, secret, scope, contacts.collect())
}
