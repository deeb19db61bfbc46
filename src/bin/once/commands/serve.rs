//! A cluster: its voters, its secret and its tickets.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use std::{fs, io};

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures::FutureExt;
use futures::future::{FusedFuture, select_all};
use metrics_exporter_prometheus::PrometheusHandle;
use nix::sys::signal::Signal;
use nix::unistd::{User, geteuid};
use raft_once::job::Jobs;
use raft_once::{
    JobRules, Limits, Network, NetworkBuilder, NetworkError, Permission, Secret, Ticket,
    TicketScope,
};
use sd_notify::NotifyState;
use serde_json::json;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::api_port::{ApiPort, data_dir, is_written};
use crate::args::Common;
use crate::args::cluster::{ApiService, ClusterArgs, SecretArgs, Serve};
use crate::error::{ExitResult, FAILED, Problem, UNAVAILABLE};
use crate::files::{secret_file, trusted_dir};
use crate::http::{self, Aggregator, Api, Authority, Port};
use crate::local::{make, state_dir};
use crate::output::console;
use crate::process::child::{default_handler, is_ignored, own_mask};
use crate::resource::API_VERSION;

/// Holds the secret, in place of a file.
const SECRET: &str = "ONCE_SECRET";

/// In the state directory: the secret that a single voter made for itself.
const MADE_SECRET: &str = "serve.secret";

/// In the state directory: the ticket by which `once jobs` of this user finds the voter that it
/// runs.
const OWN_TICKET: &str = "serve.ticket";

/// The longest file of a ticket, in bytes.
const LINE_BYTES_MAX: u64 = 64 * 1024;

/// The longest file of a secret, in bytes.
const SECRET_BYTES_MAX: u64 = 4 * 1024;

/// How long a voter may take to stop. A disk that hangs would keep it for ever.
const STOP_WITHIN: Duration = Duration::from_secs(20);

/// The secret of the cluster: from the file or the variable that names it, or the one that the
/// first `once serve` of this user made.
fn secret(cluster: &ClusterArgs) -> Result<Secret, Problem> {
    let text = match given_secret(cluster)? {
        Some(text) => text,
        None => match made_secret().filter(|path| is_written(path, path, Duration::ZERO)) {
            Some(path) => secret_file::read_own(&path, SECRET_BYTES_MAX)?,
            None => {
                return Err(Problem::usage(format!(
                    "a cluster has a secret: name its file with --secret-file, or put it into \
                     {SECRET}; `once secret` makes one"
                )));
            }
        },
    };
    text.parse().map_err(|_| {
        let why = "the secret is empty or easy to guess: `once secret --out FILE` makes a good one";
        Problem::usage(why)
    })
}

fn given_secret(cluster: &ClusterArgs) -> Result<Option<String>, Problem> {
    let file = cluster.secret_file.as_ref();
    let of_file = file.map(|path| secret_file::read(path, SECRET_BYTES_MAX));
    let of_variable = || std::env::var(SECRET).ok().filter(|text| !text.is_empty());
    Ok(of_file.transpose()?.or_else(of_variable))
}

/// Where the first `once serve` of this user keeps the secret that it makes.
fn made_secret() -> Option<PathBuf> {
    Some(state_dir().ok()?.join(MADE_SECRET))
}

/// A single voter makes its own secret: nobody else has one yet. Returns whether it has such a one.
fn make_secret(cluster: &ClusterArgs) -> Result<bool, Problem> {
    if cluster.voters.len() > 1 || given_secret(cluster)?.is_some() {
        return Ok(false);
    }
    let folder = state_dir()?;
    make(&folder)?;
    let path = folder.join(MADE_SECRET);
    if !path.exists() {
        secret_file::write_new(&path, &Secret::generate().to_hex())?;
    }
    Ok(true)
}

/// The ticket for the voter that this user runs on this machine, if there is one.
fn own_ticket() -> Result<Option<Ticket>, Problem> {
    let path = state_dir()?.join(OWN_TICKET);
    if !path.exists() {
        return Ok(None);
    }
    let text = secret_file::read_own(&path, LINE_BYTES_MAX)?;
    Ok(Some(text.trim().parse()?))
}

/// The same for a command that may come right after the first `once serve &`.
pub(super) fn own_ticket_soon(within: Duration) -> Result<Option<Ticket>, Problem> {
    let state = state_dir()?;
    is_written(&state.join(OWN_TICKET), &state.join(MADE_SECRET), within);
    own_ticket()
}

fn write_own_ticket(network: &Network) -> Result<(), Problem> {
    let scope = TicketScope::new(Permission::Admin).name("once-jobs");
    let ticket = network.ticket_for(scope)?;
    secret_file::replace(&state_dir()?.join(OWN_TICKET), &ticket.to_string())
}

pub(crate) fn builder(cluster: &ClusterArgs) -> Result<NetworkBuilder, Problem> {
    let mut builder = Network::builder(&cluster.cluster)
        .voters(cluster.voters.clone())
        .secret(secret(cluster)?);
    if let Some(other) = &cluster.other_secret_file {
        builder = builder.other_secret(secret_file::read(other, SECRET_BYTES_MAX)?);
    }
    Ok(builder)
}

/// The name of this voter, which a list of one leaves out.
fn own_name(args: &Serve) -> Result<&str, Problem> {
    let names: Vec<&str> = args
        .cluster
        .voters
        .iter()
        .map(|(name, _)| &**name)
        .collect();
    let why = match (&args.voter, names.as_slice()) {
        (Some(name), names) if names.contains(&&**name) => return Ok(name),
        (Some(name), _) => format!("there is no voter {name:?} in --voters:"),
        (None, [name]) => return Ok(name),
        (None, _) => "which voter is this?".into(),
    };
    let names = names.join(", ");
    Err(Problem::usage(format!(
        "{why} give --voter one of these names: {names}"
    )))
}

pub(crate) async fn serve(args: &Serve, common: &Common) -> ExitResult {
    // From here on: a signal that comes while it starts ends it in order, too.
    let mut signals = StopSignals::new()?;
    // If the caller ignores it, the system forgets how the commands of jobs ended.
    default_handler(Signal::SIGCHLD);
    let name = own_name(args)?;
    let data_dir = data_dir(&args.data_dir)?;
    trusted_dir::check(&data_dir)?;
    if args.data_dir.is_none() {
        make(&state_dir()?)?;
    }
    let is_own = make_secret(&args.cluster)?;
    let builder = voter(args, common)?.name(name).data_dir(&data_dir);
    let ports = Ports::open(args, &data_dir).await?;
    let started = tokio::select! {
        started = builder.start() => started,
        () = signals.next() => return Ok(0),
    };
    let network = match started {
        // It ends as on the day of its removal. systemd starts a voter again that ends before it is
        // ready.
        Err(error @ NetworkError::Removed { .. }) => {
            console::note(common.json, &error.to_string());
            tell_ready();
            return Ok(0);
        }
        started => started?,
    };
    // Its address may be another one now.
    let known = own_ticket().ok().flatten();
    if is_own || known.is_some_and(|known| known.cluster == network.ticket().cluster) {
        write_own_ticket(&network)?;
    }
    let (cluster, addr, others) = (
        &args.cluster.cluster,
        network.local_addr(),
        ports.announce()?,
    );
    let text = format!("voter {name} of {cluster} serves at {addr}{others}");
    console::note(common.json, &text);
    let who = common.who.as_deref().unwrap_or(name);
    run(args, common, &network, &ports, signals, who).await
}

/// Runs until the voter has stopped or is told to stop, and then ends all in order.
async fn run(
    args: &Serve,
    common: &Common,
    network: &Network,
    ports: &Ports,
    signals: StopSignals,
    who: &str,
) -> ExitResult {
    let stop = CancellationToken::new();
    let working = async {
        match &args.jobs {
            Some(namespace) => {
                let jobs = Jobs::new(network, namespace).identity(who);
                jobs.work_until(stop.cancelled()).await
            }
            None => {
                stop.cancelled().await;
                Ok(())
            }
        }
    };
    let mut working = pin!(working.fuse());
    let namespace = args.jobs.as_deref().unwrap_or(common.namespace());
    let ended = tokio::select! {
        worked = &mut working => worked.map(|()| 0).map_err(Problem::from),
        () = ports.answer(network, Api::new(network, namespace, who)) => Ok(0),
        () = network.stopped() => Ok(0),
        () = drain(args, common, signals, &stop) => Ok(0),
    };
    // Jobs end as soon as the voter has failed, and then do not say why.
    let status = network.status();
    let ended = match status.failure {
        Some(reason) if status.removed => {
            console::note(common.json, &reason);
            Ok(0)
        }
        Some(reason) => {
            let message = format!("the voter has stopped: {reason}");
            Err(Problem::new(UNAVAILABLE, message))
        }
        None => ended,
    };
    stop.cancel();
    let given_up = async {
        // Its commands are killed before this process ends.
        if !working.is_terminated() {
            let _ = working.await;
        }
    };
    let stopped = async { tokio::join!(network.shutdown(), given_up) };
    match timeout(STOP_WITHIN, stopped).await {
        Ok(_) => ended,
        // Ending is safe at any time: what the voter has promised is on its disk.
        Err(_) => ended.and_then(|_| {
            let reason = "it did not stop within 20 s: check the disk of its data directory";
            Err(Problem::new(UNAVAILABLE, reason))
        }),
    }
}

/// Returns when a signal has come and the running jobs have had their time. A second signal ends
/// that at once.
async fn drain(args: &Serve, common: &Common, mut signals: StopSignals, stop: &CancellationToken) {
    signals.next().await;
    // The system and the shell may both tell of a closed terminal.
    signals.0.truncate(2);
    stop.cancel();
    if args.jobs.is_some() {
        let text = "stopping: it begins no more jobs, and waits for the running ones";
        console::note(common.json, text);
    }
    tokio::select! {
        () = sleep(args.drain) => console::note(common.json, "stopping the jobs that still run"),
        () = signals.next() => {}
    }
}

/// TERM and INT, and HUP when a terminal is closed.
struct StopSignals(Vec<unix::Signal>);

impl StopSignals {
    fn new() -> io::Result<Self> {
        let mut kinds = vec![SignalKind::terminate(), SignalKind::interrupt()];
        // As by `nohup`: then the voter outlives the terminal.
        if !is_ignored(Signal::SIGHUP) {
            kinds.push(SignalKind::hangup());
        }
        let signals = kinds.into_iter().map(unix::signal);
        Ok(Self(signals.collect::<Result<_, _>>()?))
    }

    async fn next(&mut self) {
        select_all(self.0.iter_mut().map(|signal| Box::pin(signal.recv()))).await;
    }
}

/// The voter that the command line describes.
fn voter(args: &Serve, common: &Common) -> Result<NetworkBuilder, Problem> {
    let mut builder = builder(&args.cluster)?.job_rules(job_rules(args, common)?);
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
    if let Some(links) = args.observer_links_max {
        // As many cells for each observer as with the default limits.
        let limits = Limits::default().observer_links_max(links);
        let subscriptions = limits.subscriptions_max.max(256 * links);
        builder = builder.limits(limits.subscriptions_max(subscriptions));
    }
    Ok(builder)
}

/// Where a voter answers HTTP.
struct Ports {
    health: Option<Port>,
    /// Only for the port of probes: samples that nobody reads would pile up.
    figures: Option<PrometheusHandle>,
    api: Option<ApiPort>,
}

impl Ports {
    /// To be called before the voter starts.
    async fn open(args: &Serve, data_dir: &Path) -> Result<Self, Problem> {
        let health = bind("probes", args.health).await?;
        let figures = health.as_ref().and_then(|_| http::collect_figures());
        let api = bind("the API", args.http).await?;
        let token_file = args.http_token_file.as_deref();
        let behind = args.service_account.as_deref().map(|folder| {
            let aggregator = Aggregator::new(folder, &args.front_proxy_names)?;
            Ok::<_, Problem>((aggregator, authority(&args.cluster)?))
        });
        let behind = behind.transpose()?;
        let api = api.map(|port| ApiPort::open(port, data_dir, token_file, behind));
        Ok(Self {
            health,
            figures,
            api: api.transpose()?,
        })
    }

    /// What to say of them.
    fn announce(&self) -> Result<String, Problem> {
        let probes = self.health.as_ref().and_then(Port::addr);
        let probes = probes.map_or(String::new(), |addr| format!(", probes at {addr}"));
        let api = self.api.as_ref().map(ApiPort::announce).transpose()?;
        Ok(probes + &api.unwrap_or_default())
    }

    /// Answers for ever, and tells systemd when the voter is ready.
    async fn answer(&self, network: &Network, api: Api) {
        let probed = async {
            if let Some(port) = &self.health {
                let aggregator = self.api.as_ref().and_then(ApiPort::aggregator);
                http::probe(port, network, &self.figures, aggregator).await;
            }
        };
        let asked = async {
            if let Some(port) = &self.api {
                port.answer(api).await;
            }
        };
        let notified = async {
            if network.ready().await {
                tell_ready();
            }
        };
        tokio::join!(probed, asked, notified);
        std::future::pending::<()>().await;
    }
}

/// Who certifies the API of all voters to an API server of Kubernetes.
fn authority(cluster: &ClusterArgs) -> Result<Authority, Problem> {
    let authority = Authority::new(&secret(cluster)?, &cluster.cluster);
    authority.map_err(|error| Problem::new(FAILED, format!("cannot make a certificate: {error}")))
}

/// Prints the object by which an API server forwards the group `konductor.io`. It is JSON, which is
/// YAML, too.
pub(crate) fn api_service(args: &ApiService, common: &Common) -> ExitResult {
    let authority = authority(&args.cluster)?;
    let (group, version) = API_VERSION.split_once('/').unwrap_or_default();
    let object = json!({
        "apiVersion": "apiregistration.k8s.io/v1",
        "kind": "APIService",
        "metadata": { "name": format!("{version}.{group}") },
        "spec": {
            "group": group,
            "version": version,
            "groupPriorityMinimum": 1_000,
            "versionPriority": 15,
            "service": { "namespace": common.namespace(), "name": args.service, "port": 443 },
            "caBundle": BASE64_STANDARD.encode(authority.pem()),
        },
    });
    console::print(&format!("{object}\n"))
}

/// Tells systemd, if it has started this process.
fn tell_ready() {
    let _ = sd_notify::notify(&[NotifyState::Ready]);
}

/// What jobs may do here.
fn job_rules(args: &Serve, common: &Common) -> Result<JobRules, Problem> {
    let mut rules = JobRules::new();
    match args.allow_commands.as_deref() {
        None => {}
        Some("*") => rules = rules.all_commands(),
        Some(programs) => {
            let programs: Vec<&str> = programs.split(',').collect();
            if let Some(other) = programs.iter().find(|program| !program.starts_with('/')) {
                return Err(Problem::usage(format!(
                    "--allow-commands takes absolute paths of programs, not {other:?}; without a \
                     list it allows all commands"
                )));
            }
            rules = rules.programs(programs);
        }
    }
    if let Some(user) = &args.command_user {
        if !may_act_as(user) {
            return Err(Problem::usage(format!(
                "only root can run commands as {user}: start the voter as root, or leave out --command-user"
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
    if let Some(folder) = &args.job_secrets {
        rules = rules.secrets(folder);
    }
    let has_commands = args.allow_commands.is_some();
    if has_commands && rules.user.is_none() {
        let text = "jobs run commands as this user, so a command can read the secret of the cluster: name \
         another user with --command-user";
        console::note(common.json, text);
    }
    #[cfg(target_os = "linux")]
    if has_commands {
        // Or a command could read the environment and the memory of this process.
        nix::sys::prctl::set_dumpable(false).map_err(|error| {
            Problem::new(UNAVAILABLE, format!("cannot hide from jobs: {error}"))
        })?;
    }
    Ok(rules)
}

/// Whether this process can start commands as this user. Others than root need a capability.
fn may_act_as(user: &str) -> bool {
    const SETUID: u64 = 1 << 7;
    let own = geteuid();
    let is_own =
        || User::from_name(user).is_ok_and(|user| user.is_some_and(|user| user.uid == own));
    let is_capable = || own_mask("CapEff:").is_some_and(|mask| mask & SETUID != 0);
    own.is_root() || is_own() || is_capable()
}

async fn bind(what: &str, addr: Option<SocketAddr>) -> Result<Option<Port>, Problem> {
    let Some(addr) = addr else {
        return Ok(None);
    };
    let bound = Port::bind(addr).await;
    bound.map(Some).map_err(|error| {
        Problem::new(
            UNAVAILABLE,
            format!("cannot answer {what} at {addr}: {error}"),
        )
    })
}

pub(crate) fn new_secret(args: &SecretArgs) -> ExitResult {
    let secret = Secret::generate();
    match &args.out {
        Some(path) => {
            let folder = path
                .parent()
                .filter(|folder| !folder.as_os_str().is_empty());
            let made = folder.map_or(Ok(()), fs::create_dir_all);
            made.map_err(|error| Problem::io("cannot make the folder of", path, &error))?;
            secret_file::write_new(path, &secret.to_hex()).map(|()| 0)
        }
        None => console::print(&format!("{}\n", secret.to_hex())),
    }
}
