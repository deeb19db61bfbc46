//! `once serve`: runs a voter with its job worker and HTTP ports, and shuts it down gracefully.

mod plain_http;
mod ports;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use clap::builder::BoolishValueParser;
use futures::future::FusedFuture;
use futures::{FutureExt, StreamExt};
use nix::sys::signal::Signal;
use nix::unistd::{User, geteuid};
use raft_once::admin::NodeId;
use raft_once::internal::{BOOTSTRAP_ID_FORM, drain_voter, duration};
use raft_once::job::Jobs;
use raft_once::{EmptyDisk, JobRules, Limits, Network, NetworkBuilder, NetworkError, NodeState};
use sd_notify::NotifyState;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use url::Url;

use super::api_port::{ApiPort, data_dir};
use super::credentials::{
    ClusterArgs, cluster_builder, ensure_generated_secret, read_local_ticket, write_local_ticket,
};
use crate::args::CommonArgs;
use crate::error::{CliError, ExitResult};
use crate::files::trusted_dir;
use crate::http::Api;
use crate::local::{create_state_dir, own_voter, refuse_container_layer, state_dir};
use crate::output::console;
use crate::process::child::{proc_status_mask, reset_signal_handler};
use crate::process::open_files::FileBudget;
use crate::process::stop_signals::StopSignals;
use plain_http::PlainHttp;
use ports::Ports;

/// Bounds the closing of the voter, which a hung disk would otherwise block forever.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// The ratio between the default limits on subscriptions and on observer connections.
const SUBSCRIPTIONS_PER_OBSERVER: usize = 256;

/// Run a voter of a cluster. SIGTERM, SIGINT and SIGHUP stop it gracefully.
#[derive(Debug, Args)]
#[command(after_help = "\
Example, on one machine:
  once serve &
  once ticket > ticket
  once --ticket-file ticket run db-init -- run-migrations

Example, on each of three hosts with its own name, followed by one `once init`:
  once serve --voter a --voters a=a.internal:7400,b=b.internal:7400,c=c.internal:7400 \\
    --secret-file /etc/once/secret --data-dir /var/lib/once --health 127.0.0.1:7401")]
pub(super) struct ServeArgs {
    #[command(flatten)]
    pub(super) cluster: ClusterArgs,
    /// The name of this voter in --voters. Optional for a single voter.
    #[arg(long, value_name = "NAME", env = "ONCE_VOTER")]
    voter: Option<String>,
    /// The data directory of this voter. It must survive restarts, and each voter needs its own
    /// [default: `serve` in this user's state directory]
    #[arg(long, value_name = "FOLDER", env = "ONCE_DATA_DIR")]
    data_dir: Option<PathBuf>,
    /// What this voter does if its data directory is empty: wait, rejoin or bootstrap [default:
    /// wait, or bootstrap if all voters and --http are on loopback]
    ///
    /// `wait` waits for `once init`, a restore or `once members replace`. `rejoin` also replaces
    /// this voter's old disk permanently once that has been unresponsive for a minute. `bootstrap`
    /// is for disposable clusters: voters that are all empty start a new one, even if they have
    /// only lost their disks.
    #[arg(long, value_name = "ACTION", value_parser = parse_empty_disk, env = "ONCE_EMPTY_DISK")]
    pub(super) empty_disk: Option<EmptyDisk>,
    /// Start a new cluster, as `once init` does, if an empty voter has this ID. The waiting voters
    /// log it. It has no effect afterward, unless you restore a copy of that empty directory.
    #[arg(long, value_name = "ID", value_parser = parse_bootstrap_id, env = "ONCE_BOOTSTRAP")]
    pub(super) bootstrap: Option<NodeId>,
    /// The address to bind, if it differs from this voter's address in --voters.
    ///
    /// Bind 0.0.0.0 if the voter's address can change while it runs. Connections then move to any
    /// faster pair of interfaces, and writes pause for a few seconds when that path fails. To
    /// prevent this, block the port on the other interfaces before the voters start.
    #[arg(long, value_name = "IP:PORT", env = "ONCE_BIND")]
    bind: Option<SocketAddr>,
    /// A hint of the round-trip time between voters. The timers adapt without it; a higher value
    /// means fewer heartbeats and slower failover. The default gives a heartbeat every 100 ms and
    /// an election timeout of 375 to 500 ms [default: 25ms]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, env = "ONCE_ROUND_TRIP")]
    round_trip: Option<Duration>,
    /// Maximum concurrent observer connections; each running `once` uses one [default: 1024]
    #[arg(long, value_name = "NUMBER", env = "ONCE_OBSERVER_LINKS_MAX")]
    observer_links_max: Option<usize>,

    /// Run the jobs of this namespace. Jobs can send HTTP requests, and run commands if
    /// --allow-commands is set.
    #[arg(long, value_name = "NAMESPACE", env = "ONCE_JOBS")]
    pub(super) jobs: Option<String>,
    /// Allow jobs to run these programs on this voter, with any arguments. List absolute paths,
    /// separated by commas; without a list, all commands are allowed. Set the same value on all
    /// voters.
    ///
    /// Anyone with an admin ticket or the API token can create jobs, so do not list a program that
    /// runs other programs, such as a shell. Without a list, use --command-user.
    #[arg(
        long,
        value_name = "PROGRAMS",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "*",
        env = "ONCE_ALLOW_COMMANDS"
    )]
    pub(super) allow_commands: Option<String>,
    /// Run job commands as this user. Requires root.
    #[arg(long, value_name = "USER", env = "ONCE_COMMAND_USER")]
    command_user: Option<String>,
    /// Allow jobs to send requests to this machine and to link-local addresses, which include cloud
    /// metadata services.
    #[arg(long, env = "ONCE_ALLOW_LOCAL_CALLS", value_parser = BoolishValueParser::new())]
    allow_local_calls: bool,
    /// Allow jobs to use files of this directory as headers and webhook URLs. A job names the file:
    /// {"file": "NAME"}.
    #[arg(long, value_name = "FOLDER", env = "ONCE_JOB_SECRETS")]
    job_secrets: Option<PathBuf>,
    /// Send failure notifications to this webhook, for jobs and namespaces without `onFailure`.
    /// Other users can see arguments, so prefer the environment variable.
    #[arg(
        long,
        value_name = "URL",
        env = "ONCE_ON_FAILURE",
        hide_env_values = true
    )]
    on_failure: Option<Url>,

    /// After SIGTERM, SIGINT or SIGHUP, start no new jobs and wait this long for running ones. If
    /// the quorum needs this voter, also wait this long for other nodes that are stopping, and at
    /// most 8 s for the rest. A second signal ends the wait. Jobs that are still running are then
    /// stopped and recorded as failed, which takes up to 20 s.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration::parse, env = "ONCE_DRAIN")]
    drain: Duration,

    /// Serve the HTTP API and the web dashboard on this address. Programs authenticate with a
    /// ticket from `once ticket`. Operators can also use the API token, which allows everything and
    /// is in the file `http.token` of the data directory.
    ///
    /// An address that is not on loopback needs --http-cert-file, or the environment variable
    /// ONCE_HTTP_PLAIN: `refuse` serves other hosts only HTTPS, with a self-signed certificate, and
    /// `allow` also accepts their credentials unencrypted.
    #[arg(long, value_name = "IP:PORT", env = "ONCE_HTTP")]
    pub(super) http: Option<SocketAddr>,
    /// Read the API token from this file instead of `http.token`.
    #[arg(
        long,
        value_name = "FILE",
        env = "ONCE_HTTP_TOKEN_FILE",
        requires = "http"
    )]
    http_token_file: Option<PathBuf>,
    /// Serve HTTPS with the certificate chain in this PEM file, instead of a self-signed
    /// certificate. The voter reloads the chain and the key when they change.
    ///
    /// The chain starts with the voter's certificate, which needs a subjectAltName. While the files
    /// are unusable, or would replace a valid chain with one that is expired or not yet valid, the
    /// voter keeps the previous chain and logs why. If it has no valid chain, it serves this one
    /// with a warning.
    #[arg(
        long,
        value_name = "FILE",
        env = "ONCE_HTTP_CERT_FILE",
        requires_all = ["http", "http_key_file"]
    )]
    http_cert_file: Option<PathBuf>,
    /// The PEM file with the private key of --http-cert-file.
    ///
    /// The key is unencrypted RSA (2,048 to 4,096 bits), ECDSA (P-256 or P-384) or Ed25519, and
    /// other users must not be able to read it.
    #[arg(
        long,
        value_name = "FILE",
        env = "ONCE_HTTP_KEY_FILE",
        requires = "http_cert_file"
    )]
    http_key_file: Option<PathBuf>,
    /// Accept `kubectl` requests for tasks forwarded by the Kubernetes API server. The value is a
    /// service account directory with the files `token` and `ca.crt`; in a pod it is
    /// /var/run/secrets/kubernetes.io/serviceaccount.
    #[arg(
        long,
        value_name = "FOLDER",
        env = "ONCE_SERVICE_ACCOUNT",
        requires = "http"
    )]
    service_account: Option<PathBuf>,
    /// Common names of the API server's client certificate, separated by commas. They replace its
    /// --requestheader-allowed-names, which some managed clusters leave empty.
    #[arg(
        long,
        value_name = "NAMES",
        env = "ONCE_FRONT_PROXY_NAMES",
        value_delimiter = ',',
        value_parser = clap::builder::NonEmptyStringValueParser::new(),
        requires = "service_account"
    )]
    front_proxy_names: Vec<String>,

    /// Serve health checks on this address: /livez, /readyz, /status (JSON) and /metrics
    /// (Prometheus).
    #[arg(long, value_name = "IP:PORT", env = "ONCE_HEALTH")]
    health: Option<SocketAddr>,
}

impl ServeArgs {
    /// Returns the address of the HTTP API if other hosts may reach it.
    fn exposed_http(&self) -> Option<SocketAddr> {
        self.http
            .filter(|addr| !addr.ip().to_canonical().is_loopback())
    }
}

fn parse_empty_disk(text: &str) -> Result<EmptyDisk, String> {
    EmptyDisk::from_name(text.trim()).ok_or_else(|| format!("expected {}", EmptyDisk::NAMES))
}

fn parse_bootstrap_id(text: &str) -> Result<NodeId, String> {
    NodeId::from_hex(text.trim()).ok_or_else(|| format!("expected {BOOTSTRAP_ID_FORM}"))
}

/// Returns this voter's name. `--voter` is optional if there is only one.
fn local_voter_name(args: &ServeArgs) -> Result<&str, CliError> {
    let names: Vec<&str> = args
        .cluster
        .voters
        .iter()
        .map(|(name, _)| &**name)
        .collect();
    let reason = match (&args.voter, names.as_slice()) {
        (Some(name), names) if names.contains(&&**name) => return Ok(name),
        (Some(name), _) => format!("voter {name:?} is not in --voters:"),
        (None, [name]) => return Ok(name),
        (None, _) => "cannot tell which voter this is:".into(),
    };

    let names = names.join(", ");
    Err(CliError::usage(format!(
        "{reason} set --voter to one of these names: {names}"
    )))
}

/// Runs the voter until it stops. One of `signals` shuts it down gracefully, even during startup.
pub(super) async fn serve(
    args: &ServeArgs,
    common: &CommonArgs,
    mut signals: StopSignals,
) -> ExitResult {
    // If our parent ignores SIGCHLD, the kernel would discard the exit status of job commands.
    reset_signal_handler(Signal::SIGCHLD);

    let name = local_voter_name(args)?;
    let plain_http = PlainHttp::choose(args)?;
    let data_dir = data_dir(&args.data_dir)?;
    trusted_dir::check(&data_dir)?;
    if args.data_dir.is_none() {
        refuse_container_layer(&data_dir)?;
        create_state_dir(&state_dir()?)?;
    }
    let has_generated_secret = ensure_generated_secret(&args.cluster)?;

    let budget = FileBudget::claim(args.http.is_some(), args.jobs.is_some());
    let builder = voter_builder(args, common, &budget)?
        .name(name)
        .data_dir(&data_dir);

    // Open the API before the voter starts, unless that would add files to a data directory that
    // the voter may still refuse. In that case, the second `open_api` below opens it.
    let mut ports = Ports::bind(args, name, plain_http, &budget)?;
    if !ApiPort::would_change(&data_dir, args.http_token_file.as_deref()) {
        ports.open_api(args, &data_dir)?;
    }

    let started = tokio::select! {
        started = builder.start() => started,
        signal = signals.next() => {
            console::note(format!("shutting down on {signal}"));
            return Ok(0);
        }
    };
    let network = match started {
        // Exit with 0, as when the voter was removed. Signal readiness first, because systemd
        // restarts a service that exits before it is ready.
        Err(error @ NetworkError::Removed { .. }) => {
            console::note(error.to_string());
            notify_systemd_ready();
            return Ok(0);
        }
        started => started?,
    };
    ports.open_api(args, &data_dir)?;

    // If this is the voter that `once jobs` uses without a ticket, refresh its saved ticket,
    // because the voter's address may have changed.
    let saved_ticket = read_local_ticket().ok().flatten();
    let is_own_voter = has_generated_secret
        || saved_ticket
            .is_some_and(|saved_ticket| saved_ticket.cluster == network.ticket().cluster);
    if is_own_voter {
        write_local_ticket(&network)?;
    }
    let _running = is_own_voter.then(own_voter::mark_running);

    let cluster = &args.cluster.cluster;
    let addr = network.local_addr();
    let port_summary = ports.start(&network).await?;
    let text = format!("voter {name} of {cluster} serves at {addr}{port_summary}");
    console::note(text);
    budget.warn_if_scarce();

    let identity = common.who.as_deref().unwrap_or(name);
    run_voter(args, common, &network, ports, signals, identity).await
}

/// Runs until the voter stops or a signal arrives, then shuts down gracefully.
async fn run_voter(
    args: &ServeArgs,
    common: &CommonArgs,
    network: &Network,
    ports: Ports,
    signals: StopSignals,
    identity: &str,
) -> ExitResult {
    let worker = async {
        match &args.jobs {
            Some(namespace) => {
                Jobs::new(network, namespace)
                    .identity(identity)
                    .work()
                    .await
            }
            None => network.stopped().map(Ok).await,
        }
    };
    let mut worker = pin!(worker.fuse());

    let namespace = args.jobs.as_deref().unwrap_or(common.namespace());
    let drain_ended = CancellationToken::new();
    let serving = async {
        let api = Api::new(network, namespace, identity);
        let serving = async { tokio::join!(ports.serve_api(api), report_to_systemd(network)) };
        drain_ended.run_until_cancelled(serving).await;
        std::future::pending::<()>().await;
    };

    let result = tokio::select! {
        worker_result = &mut worker => worker_result.map(|()| 0).map_err(CliError::from),
        () = serving => Ok(0),
        () = network.stopped() => Ok(0),
        () = drain_on_signal(args, network, signals, &drain_ended) => Ok(0),
    };

    // The worker exits as soon as the voter fails, without the cause, so prefer the voter's own
    // failure.
    let status = network.status();
    let result = match status.failure {
        Some(reason) if status.removed => {
            console::note(reason);
            Ok(0)
        }
        Some(reason) => {
            let message = format!("the voter has stopped: {reason}");
            Err(CliError::unavailable(message))
        }
        None => result,
    };

    let worker_stopped = async {
        // Wait for the worker to terminate its commands before this process exits.
        if !worker.is_terminated() {
            let _ = worker.await;
        }
    };
    let stopped = async { tokio::join!(network.shutdown(), worker_stopped) };
    match timeout(SHUTDOWN_TIMEOUT, stopped).await {
        Ok(_) => result,
        // Exiting is safe at any time, because everything that the voter has acknowledged is on
        // disk.
        Err(_) => result.and_then(|_| {
            let reason = "the voter did not stop within 20 s: check the disk of its data directory";
            Err(CliError::unavailable(reason))
        }),
    }
}

/// Waits for a stop signal, and then runs the shutdown sequence. `drain_ended` is canceled when
/// `--drain` has passed or a second signal has arrived.
async fn drain_on_signal(
    args: &ServeArgs,
    network: &Network,
    mut signals: StopSignals,
    drain_ended: &CancellationToken,
) {
    let signal = signals.next().await;
    // Both the kernel and the shell may send a SIGHUP for a closed terminal, and the duplicate must
    // not count as a second signal.
    signals.ignore_hangups();

    let mut text = format!("shutting down on {signal}");
    if args.jobs.is_some() {
        text += ": starting no new jobs, and waiting for the running ones";
    }
    console::note(text);

    let hurry = CancellationToken::new();
    let watching = async {
        if timeout(args.drain, signals.next()).await.is_err() {
            drain_ended.cancel();
            if args.jobs.is_some() {
                console::note("stopping the jobs that are still running");
            }
            signals.next().await;
        }

        drain_ended.cancel();
        hurry.cancel();
        std::future::pending::<()>().await;
    };

    tokio::select! {
        biased;
        () = drain_voter(network, args.drain, hurry.clone()) => {}
        () = watching => {}
    }
}

/// Configures a voter from the command line.
fn voter_builder(
    args: &ServeArgs,
    common: &CommonArgs,
    budget: &FileBudget,
) -> Result<NetworkBuilder, CliError> {
    let mut builder = cluster_builder(&args.cluster)?.configured_by_command();
    let mut rules = job_rules(args)?;
    rules.concurrency_max = Some(budget.executions);
    builder = builder.job_rules(rules);
    // `--drain` is the grace period after a signal. A voter that stops for another reason has none.
    builder = builder.shutdown_grace(Duration::ZERO);

    // The library bootstraps a cluster that no other host can reach, but knows nothing of HTTP.
    let guard = args.exposed_http().map(|_| EmptyDisk::Wait);
    if let Some(setting) = args.empty_disk.or(guard) {
        builder = builder.empty_disk(setting);
    }
    if let Some(id) = args.bootstrap {
        builder = builder.bootstrap(id);
    }
    if let Some(addr) = args.bind {
        builder = builder.bind(addr);
    }
    if let Some(relay) = &common.relay {
        builder = builder.relay(relay.to_string());
    }
    if let Some(round_trip) = args.round_trip {
        let ms = round_trip.as_millis().try_into().unwrap_or(u64::MAX);
        builder = builder.round_trip_ms(ms);
    }
    if let Some(links_max) = args.observer_links_max {
        // Keep the default ratio of subscriptions per observer.
        let limits = Limits::default().observer_links_max(links_max);
        let subscriptions = links_max.saturating_mul(SUBSCRIPTIONS_PER_OBSERVER);
        let subscriptions = limits.subscriptions_max.max(subscriptions);
        builder = builder.limits(limits.subscriptions_max(subscriptions));
    }
    Ok(builder)
}

/// Shows the voter's state in `systemctl status`, and ends the unit's start when the voter serves
/// or has no data. The latter can last until an operator acts, whom `systemctl start` must not
/// block.
async fn report_to_systemd(network: &Network) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }

    let mut states = network.watch_state();
    let mut has_started = false;
    while let Some(state) = states.next().await {
        let status = console::escape(&state.to_string());
        let _ = sd_notify::notify(&[NotifyState::Status(&status)]);

        let is_settled = state == NodeState::Serving || network.diagnose().waiting_for().is_some();
        if is_settled && !has_started {
            has_started = true;
            notify_systemd_ready();
        }
    }
}

/// Sends the readiness notification if systemd started this process.
fn notify_systemd_ready() {
    let _ = sd_notify::notify(&[NotifyState::Ready]);
}

/// Builds the job permissions of this voter from the command line.
fn job_rules(args: &ServeArgs) -> Result<JobRules, CliError> {
    let mut rules = JobRules::new();
    match args.allow_commands.as_deref() {
        None => {}
        Some("*") => rules = rules.all_commands(),
        Some(programs) => {
            let programs: Vec<&str> = programs.split(',').collect();
            if let Some(relative) = programs.iter().find(|program| !program.starts_with('/')) {
                return Err(CliError::usage(format!(
                    "--allow-commands takes absolute paths of programs, not {relative:?}; \
                     without a list it allows all commands"
                )));
            }
            rules = rules.programs(programs);
        }
    }

    if let Some(user) = &args.command_user {
        if !can_run_as(user) {
            return Err(CliError::usage(format!(
                "only root can run commands as {user}: start the voter as root, or omit \
                 --command-user"
            )));
        }
        rules = rules.run_as(user);
    }

    if let Some(url) = &args.on_failure {
        rules = rules.on_failure(url.as_str());
    }
    if args.allow_local_calls {
        rules = rules.local_calls();
    }
    if let Some(dir) = &args.job_secrets {
        rules = rules.secrets(dir);
    }

    let has_commands = args.allow_commands.is_some();
    if has_commands && rules.user.is_none() {
        let text = "jobs run commands as this user, so a command can read the cluster secret: \
            choose another user with --command-user";
        console::note(text);
    }

    #[cfg(target_os = "linux")]
    if has_commands {
        // Otherwise a command could read this process's environment and memory.
        nix::sys::prctl::set_dumpable(false).map_err(|error| {
            CliError::unavailable(format!(
                "cannot protect this process's memory from jobs: {error}"
            ))
        })?;
    }
    Ok(rules)
}

/// Returns whether this process can run commands as `user`. Switching users needs root or
/// `CAP_SETUID`.
fn can_run_as(user: &str) -> bool {
    const CAP_SETUID: u64 = 1 << 7;
    let euid = geteuid();
    let is_same_user =
        || User::from_name(user).is_ok_and(|user| user.is_some_and(|user| user.uid == euid));
    let is_capable = || proc_status_mask("CapEff:").is_some_and(|mask| mask & CAP_SETUID != 0);
    euid.is_root() || is_same_user() || is_capable()
}
