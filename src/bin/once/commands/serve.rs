//! `once serve`: runs a voter with its job worker and HTTP ports, and shuts it down gracefully.

use std::pin::pin;
use std::time::Duration;

use futures::future::FusedFuture;
use futures::{FutureExt, StreamExt};
use nix::sys::signal::Signal;
use nix::unistd::{User, geteuid};
use raft_once::internal::drain_voter;
use raft_once::job::Jobs;
use raft_once::{JobRules, Limits, Network, NetworkBuilder, NetworkError, NodeState};
use sd_notify::NotifyState;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::api_port::{ApiPort, data_dir};
use super::credentials::{
    cluster_builder, ensure_generated_secret, read_local_ticket, write_local_ticket,
};
use super::ports::Ports;
use crate::args::CommonArgs;
use crate::args::cluster::ServeArgs;
use crate::error::{CliError, ExitResult, UNAVAILABLE};
use crate::files::trusted_dir;
use crate::http::Api;
use crate::local::{create_state_dir, own_voter, refuse_container_layer, state_dir};
use crate::output::console;
use crate::process::child::{proc_status_mask, reset_signal_handler};
use crate::process::open_files::FileBudget;
use crate::process::stop_signals::StopSignals;

/// Bounds the closing of the voter, which a hung disk would otherwise block forever.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(20);

/// The ratio between the default limits on subscriptions and on observer connections.
const SUBSCRIPTIONS_PER_OBSERVER: usize = 256;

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
pub(crate) async fn serve(
    args: &ServeArgs,
    common: &CommonArgs,
    mut signals: StopSignals,
) -> ExitResult {
    // If our parent ignores SIGCHLD, the kernel would discard the exit status of job commands.
    reset_signal_handler(Signal::SIGCHLD);

    let name = local_voter_name(args)?;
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
    let mut ports = Ports::bind(args, name, &budget)?;
    if !ApiPort::would_change(&data_dir, args.http_token_file.as_deref()) {
        ports.open_api(args, &data_dir)?;
    }

    let started = tokio::select! {
        started = builder.start() => started,
        signal = signals.next() => {
            console::note(common.json, &format!("shutting down on {signal}"));
            return Ok(0);
        }
    };
    let network = match started {
        // Exit with 0, as when the voter was removed. Signal readiness first, because systemd
        // restarts a service that exits before it is ready.
        Err(error @ NetworkError::Removed { .. }) => {
            console::note(common.json, &error.to_string());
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
    console::note(common.json, &text);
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
        () = drain_on_signal(args, common, network, signals, &drain_ended) => Ok(0),
    };

    // The worker exits as soon as the voter fails, without the cause, so prefer the voter's own
    // failure.
    let status = network.status();
    let result = match status.failure {
        Some(reason) if status.removed => {
            console::note(common.json, &reason);
            Ok(0)
        }
        Some(reason) => {
            let message = format!("the voter has stopped: {reason}");
            Err(CliError::new(UNAVAILABLE, message))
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
            Err(CliError::new(UNAVAILABLE, reason))
        }),
    }
}

/// Waits for a stop signal, and then runs the shutdown sequence. `drain_ended` is canceled when
/// `--drain` has passed or a second signal has arrived.
async fn drain_on_signal(
    args: &ServeArgs,
    common: &CommonArgs,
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
    console::note(common.json, &text);

    let hurry = CancellationToken::new();
    let watching = async {
        if timeout(args.drain, signals.next()).await.is_err() {
            drain_ended.cancel();
            if args.jobs.is_some() {
                console::note(common.json, "stopping the jobs that are still running");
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
    let mut builder = cluster_builder(&args.cluster)?;
    let mut rules = job_rules(args, common)?;
    rules.concurrency_max = Some(budget.executions);
    builder = builder.job_rules(rules);
    // `--drain` is the grace period after a signal. A voter that stops for another reason has none.
    builder = builder.shutdown_grace(Duration::ZERO);

    if let Some(setting) = args.empty_disk {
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
fn job_rules(args: &ServeArgs, common: &CommonArgs) -> Result<JobRules, CliError> {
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
        console::note(common.json, text);
    }

    #[cfg(target_os = "linux")]
    if has_commands {
        // Otherwise a command could read this process's environment and memory.
        nix::sys::prctl::set_dumpable(false).map_err(|error| {
            CliError::new(
                UNAVAILABLE,
                format!("cannot protect this process's memory from jobs: {error}"),
            )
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
