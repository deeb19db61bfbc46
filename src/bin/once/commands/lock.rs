//! `once lock` and `once locks`. A lock is a file lock locally, and a lease with a fencing token in
//! a cluster.
//!
//! If the lease is lost, the command and its descendants are killed before another process can
//! acquire it.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use nix::sys::signal::Signal;
use raft_once::internal::{CommandGuard, LeaseQueue, check_holder, check_lease_name, duration};
use raft_once::lease::{Lease, Leases};
use raft_once::task::Outcome;
use raft_once::{OfflineCause, OnceError, Version};
use serde_json::json;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use super::command_exit::{CommandExit, conclude};
use crate::args::CommonArgs;
use crate::error::{CliError, ExitResult, IN_DOUBT, NOT_EXECUTABLE, RUNNING};
use crate::local::lock_heirs::Heirs;
use crate::local::name_lock::{IsWaiting, LockFiles, LockUser, NameLock, lock_users};
use crate::local::{is_state_dir_named, state_dir};
use crate::nesting;
use crate::output::{console, table};
use crate::process::child::{self, Safeguard, Signals, Supervision};
use crate::process::program::Program;
use crate::process::startup::open_store;
use crate::store::cluster::{Cluster, retry_while_offline};
use crate::store::{TaskStore, identity};

/// After a wait has timed out, how long to check whether an outage was the cause.
const QUORUM_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Run a command under a lock, on one machine or across a cluster.
///
/// Use `once run` if the command must run only once and never again.
///
/// The command receives the lock's name in ONCE_KEY. In a cluster it also receives ONCE_VERSION, a
/// fencing token that increases with each holder. `once` forwards signals to the command and exits
/// with its exit code.
///
/// The lock is released when the command exits, so a script must `wait` for background work that
/// needs the lock.
///
/// Waiters acquire the lock in FIFO order. `once locks` lists them.
///
/// If `once` cannot renew a cluster's lock or is killed, another process may acquire it. Before
/// that can happen, the command gets SIGTERM, then SIGKILL.
///
/// A waiter has its place in the queue once it prints "waiting until it is free". In a cluster, a
/// killed waiter delays those behind it by the TTL, and one that is partitioned for 80% of the TTL
/// rejoins at the back. If a wait ends without a quorum, the exit code is 69.
///
/// If `once` is killed while it holds a local lock, the command and its background processes keep
/// the lock until all have ended, unless they close inherited files, as `ssh` does. On Linux,
/// `once locks` names them.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once lock deploy -- ./deploy.sh
  once lock report --no-wait -- make-report     # 75 if another process holds the lock
  once lock report --no-wait --quiet -- make-report     # from cron: no mail about it
  once lock import --wait 2m -- import-data     # 75 if that takes longer")]
pub(super) struct LockArgs {
    /// The name of the lock.
    name: String,
    /// Wait at most this long for the lock [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, conflicts_with = "no_wait")]
    wait: Option<Duration>,
    /// Do not wait: exit with 75 if another process holds the lock.
    #[arg(long)]
    no_wait: bool,
    /// Print nothing if another process holds the lock. Errors are still shown.
    #[arg(long)]
    quiet: bool,
    /// In a cluster, how long the lock outlives a dead holder: 1s to 1h.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = duration::parse)]
    ttl: Duration,
    /// Fail if the command exits with 0 after SIGTERM, SIGINT, SIGHUP or SIGQUIT, because it may
    /// have stopped halfway. Use this for migrations.
    #[arg(long)]
    fail_on_signal: bool,
    /// Pass the ticket and namespace to the command. Required for scripts that call `once`
    /// themselves.
    #[arg(long)]
    pass_ticket: bool,
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// The lock that is held while the command runs.
enum HeldLock<'a> {
    Local(NameLock),
    Cluster(&'a Cluster, Lease),
}

/// Runs `once lock`. If a termination signal has ended the command or the wait for the lock, this
/// process ends by the same signal.
pub(super) async fn lock(args: &LockArgs, common: &CommonArgs) -> ExitResult {
    conclude(open_and_run(args, common).await)
}

async fn open_and_run(args: &LockArgs, common: &CommonArgs) -> Result<CommandExit, CliError> {
    let program = Program::find(&args.command)?;
    check_lease_name(&args.name).map_err(CliError::usage)?;
    let (store, mut signals) = open_store(&args.name, common).await?;

    // A lock need not outlive its container, and a user who names the directory has chosen who
    // shares it.
    if !is_state_dir_named() {
        store.warn_if_ephemeral();
    }

    let exit = run_locked(args, common, &store, &program, &mut signals).await;
    let exit = exit.map_err(|error| store.with_outage_reason(error));
    store.close().await;
    exit
}

/// Acquires the lock, runs the command, and releases the lock.
async fn run_locked(
    args: &LockArgs,
    common: &CommonArgs,
    store: &TaskStore,
    program: &Program,
    signals: &mut Signals,
) -> Result<CommandExit, CliError> {
    let acquiring = async {
        match store {
            TaskStore::Local(_) => acquire_local(args, common).await.map(HeldLock::Local),
            TaskStore::Cluster(cluster) => {
                let lease = cluster
                    .unless_refused(acquire(args, common, cluster))
                    .await??;
                Ok(HeldLock::Cluster(cluster, lease))
            }
        }
    };
    let held = tokio::select! {
        biased;
        held = acquiring => held?,
        signal = signals.next() => {
            return Err(CliError::interrupted(signal, &args.name, "before the lock was acquired"));
        }
    };

    // The guard outlasts the release, so that voters which stop with this process stay for it.
    let guard = store.network().map(CommandGuard::for_lock);
    let exit = run_command(args, common, store, program, signals, &held, guard.as_ref()).await;

    match held {
        HeldLock::Local(lock) => lock.release(),
        // A lost lease is already free or about to expire.
        HeldLock::Cluster(_, lease) if lease.is_held() => {
            if let Err(error) = lease.release().await {
                let name = &args.name;
                let text = format!("{name} stays locked until its TTL expires: {error}");
                console::note(text);
            }
        }
        HeldLock::Cluster(..) => {}
    }
    exit
}

/// Runs the command, and terminates it if the lock is lost.
async fn run_command(
    args: &LockArgs,
    common: &CommonArgs,
    store: &TaskStore,
    program: &Program,
    signals: &mut Signals,
    held: &HeldLock<'_>,
    guard: Option<&CommandGuard>,
) -> Result<CommandExit, CliError> {
    let name = &args.name;
    if let Some(signal) = signals.take_termination().await {
        return Err(CliError::interrupted(
            signal,
            name,
            "before the command started",
        ));
    }

    let mut environment = vec![("ONCE_KEY", name.clone())];

    // The holder gives up a lease a fifth of the TTL before another process can acquire it. A grace
    // period of a tenth therefore leaves time for SIGKILL to take effect.
    let grace = args.ttl / 10;

    let safeguard = match held {
        HeldLock::Local(lock) => {
            environment.push(nesting::env_var(&lock.user.id()));
            Safeguard::InheritedLock(lock.file())
        }
        HeldLock::Cluster(cluster, lease) => {
            environment.push(nesting::env_var(&nesting_id(cluster, name, lease.token())));
            environment.push(("ONCE_VERSION", lease.token().to_string()));
            Safeguard::Watcher(grace)
        }
    };
    environment.extend(child::nested_once_env(store, common, args.pass_ticket));

    let child = child::spawn(program, &environment, args.pass_ticket, safeguard, signals);
    let mut child = child.map_err(|error| {
        let message = format!("{} could not be started: {error}", program.name.display());
        CliError::new(NOT_EXECUTABLE, message)
    })?;

    let stop = child.stopper();
    let lost = async {
        let HeldLock::Cluster(cluster, lease) = held else {
            return std::future::pending().await;
        };
        let cause = wait_for_loss(cluster, lease, args.ttl).await;
        stop(grace);

        let text = format!("{name}: the lock is lost, because {cause}; stopping the command");
        // Print from another thread, so that a suspended terminal cannot block this task from
        // seeing the command exit.
        let _ = std::thread::Builder::new().spawn(move || console::note(text));
        std::future::pending::<!>().await
    };

    let is_guarded = || match held {
        HeldLock::Local(_) => true,
        HeldLock::Cluster(_, lease) => lease.is_held(),
    };
    let on_termination = || guard.into_iter().for_each(CommandGuard::mark_stopping);
    let rules = Supervision {
        fails_on_signal: args.fail_on_signal,
        fails_on_stop: false,
        is_retried: false,
        is_guarded: &is_guarded,
        on_termination: &on_termination,
        note: &|text| console::note(format!("{name}: {text}")),
    };
    let running = async {
        let exit = child.wait(signals, rules).await;

        // Keep the lock meanwhile, or the next holder would run beside those processes.
        tokio::select! {
            biased;
            () = child.settle_before_exit() => exit,
            never = report_sigterm(signals, on_termination) => never,
        }
    };
    let (outcome, received) = tokio::select! {
        biased;
        never = lost => never,
        exit = running => exit,
    };

    to_exit(name, &outcome, received, !is_guarded())
}

/// Decides how this process ends. `received` is the termination signal that it has received.
fn to_exit(
    name: &str,
    outcome: &Outcome,
    received: Option<Signal>,
    is_lost: bool,
) -> Result<CommandExit, CliError> {
    if is_lost && outcome.is_success() {
        let message = format!(
            "{name}: the command exited with 0, but the lock was lost, so its work may be \
             incomplete or have overlapped with another holder's: check it before you continue"
        );
        return Err(CliError::new(IN_DOUBT, message));
    }

    let mut exit = CommandExit::of(outcome);
    // A lost lock makes this process send SIGTERM to the command. Do not reraise that signal,
    // because systemd would treat it as a clean stop.
    if is_lost && received.is_none() {
        exit.signal = None;
    }
    Ok(exit)
}

/// Calls `on_termination` for each SIGTERM, once there is no command to forward signals to.
async fn report_sigterm(signals: &mut Signals, on_termination: impl Fn()) -> ! {
    loop {
        if signals.next().await == Signal::SIGTERM {
            on_termination();
        }
    }
}

/// Waits until the lease is lost, and returns the cause. A timer that fires late reveals any
/// suspension, including SIGSTOP and a frozen container, which no handler sees.
async fn wait_for_loss(cluster: &Cluster, lease: &Lease, ttl: Duration) -> String {
    let mut continued_at = None;
    let mut is_lost = false;
    while !is_lost {
        // A tick that takes over a third of the TTL instead of a tenth indicates a suspension.
        let tick_started_at = Instant::now();
        is_lost = timeout(ttl / 10, lease.lost()).await.is_ok();
        if tick_started_at.elapsed() > ttl / 3 {
            continued_at = Some(Instant::now());
        }
    }

    let was_recently_suspended = continued_at.is_some_and(|at| at.elapsed() < ttl);
    if was_recently_suspended {
        return "`once` was suspended and could not renew it".into();
    }
    cluster.outage_cause()
}

/// A wait for a contended lock: its current holder and the deadline.
struct LockWait<'a> {
    args: &'a LockArgs,
    holder: String,
    deadline: Option<Instant>,
}

impl<'a> LockWait<'a> {
    /// Starts the timeout. Fails with `--no-wait`, or if `id` shows that an outer `once` holds the
    /// lock.
    fn begin(
        args: &'a LockArgs,
        holder: Option<String>,
        id: Option<String>,
    ) -> Result<Self, CliError> {
        let name = &args.name;
        let wait = Self {
            args,
            holder: holder.unwrap_or("another command".into()),
            deadline: args.wait.map(|wait| Instant::now() + wait),
        };

        if args.no_wait {
            return Err(wait.contended_error());
        }
        if id.is_some_and(|id| nesting::is_held_by_outer(&id)) {
            let message = format!(
                "this command already runs inside the lock {name} and would deadlock: remove one \
                 of the two `once lock {name}`, or rename one of them"
            );
            return Err(CliError::usage(message));
        }
        Ok(wait)
    }

    /// Reports that this command is waiting. Call it only after joining the queue, so that a
    /// command that is started in response to the message is served later.
    fn announce(&self) {
        if !self.args.quiet {
            let name = &self.args.name;
            let holder = &self.holder;
            let text = format!("{name}: locked by {holder}; waiting until it is free");
            console::note(text);
        }
    }

    fn contended_error(&self) -> CliError {
        let name = &self.args.name;
        let holder = &self.holder;
        let message = format!("{name} is locked by {holder}; the command was not started");
        // An empty message is not printed.
        let text = if self.args.quiet { "" } else { &message };
        CliError::new(RUNNING, text)
    }

    /// Awaits `acquiring`, but returns `None` when `--wait` has passed.
    async fn until_deadline<T>(&self, acquiring: impl Future<Output = T>) -> Option<T> {
        match self.deadline {
            None => Some(acquiring.await),
            Some(deadline) => timeout_at(deadline, acquiring).await.ok(),
        }
    }
}

/// Returns the ID by which a nested `once` detects a self-deadlock on this lease.
fn nesting_id(cluster: &Cluster, name: &str, token: Version) -> String {
    let id = &cluster.id;
    let namespace = &cluster.namespace;
    nesting::id(&format!("{id} {namespace} {name} {token}"))
}

/// Acquires the lease of a cluster lock, and waits in its FIFO queue if it is held.
async fn acquire(
    args: &LockArgs,
    common: &CommonArgs,
    cluster: &Cluster,
) -> Result<Lease, CliError> {
    // Append the PID and the time to the holder's name, unless that would exceed the length limit.
    let holder_name = || {
        let name = identity(common);
        let detailed = console::process_label(&name);
        match check_holder(&detailed) {
            Ok(()) => detailed,
            Err(_) => name,
        }
    };
    let leases = Leases::new(&cluster.network, common.namespace()).ttl(args.ttl);
    let leases = leases.identity(holder_name());
    let queue = LeaseQueue::new(&leases, &args.name);

    let first_attempt = retry_while_offline(cluster.retry_timeout, || queue.try_acquire());
    if let Some(lease) = cluster.with_slow_notice(first_attempt).await? {
        return Ok(lease);
    }

    let holder = leases.holder(&args.name).await.unwrap_or_default();
    let id = holder
        .as_ref()
        .map(|held| nesting_id(cluster, &args.name, held.token));
    let wait = LockWait::begin(args, holder.map(|held| held.who), id)?;

    let locked = async {
        let entry = cluster.with_slow_notice(queue.enqueue()).await?;
        wait.announce();
        queue.acquire_queued(entry, holder_name).await
    };
    match wait.until_deadline(locked).await {
        Some(lease) => Ok(lease?),
        // Report contention only if there is a quorum. Without one, the holder that this wait began
        // with may have finished long ago.
        None => match timeout(QUORUM_CHECK_TIMEOUT, cluster.network.ready()).await {
            Ok(true) => Err(wait.contended_error()),
            _ => Err(OnceError::Offline(OfflineCause::NoResponse).into()),
        },
    }
}

/// Acquires a local file lock, and waits if it is held.
async fn acquire_local(args: &LockArgs, common: &CommonArgs) -> Result<NameLock, CliError> {
    let user = LockUser {
        namespace: common.namespace().into(),
        name: args.name.clone(),
        who: identity(common),
    };
    let files = LockFiles::new(&state_dir()?, user)?;
    if let Some(lock) = files.try_lock()? {
        return Ok(lock);
    }

    let id = files.holder().as_ref().map(LockUser::id);
    let mut wait = LockWait::begin(args, files.describe_holder(), id)?;

    let waiting = files.clone();
    let (queued_tx, queued_rx) = oneshot::channel();
    let (locked_tx, locked_rx) = oneshot::channel();
    // A wait for a file lock cannot be canceled, so it runs on a detached thread that exits with
    // the process.
    std::thread::Builder::new().spawn(move || {
        let lock = waiting.lock_blocking(|| {
            let _ = queued_tx.send(());
        });
        let _ = locked_tx.send(lock);
    })?;

    let locked = async {
        if queued_rx.await.is_ok() {
            wait.announce();
        }
        locked_rx.await
    };
    let Some(locked) = wait.until_deadline(locked).await else {
        // The holder may have exited meanwhile and left the lock to another process.
        wait.holder = files.describe_holder().unwrap_or(wait.holder);
        return Err(wait.contended_error());
    };
    locked.map_err(|_| CliError::usage("the thread that waits for the lock has exited"))?
}

/// List the locks in the namespace, with their holders and waiters.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  once locks\n  once locks --json")]
pub(super) struct LocksArgs;

/// Lists the holders and waiters of the namespace's locks.
pub(super) async fn locks(store: &TaskStore, _: &LocksArgs) -> ExitResult {
    let namespace = store.namespace();
    let users: Vec<(Option<String>, IsWaiting, String, Option<Heirs>)> = match store {
        TaskStore::Local(_) => {
            let users = lock_users(&state_dir()?, namespace)?.into_iter();
            users
                .map(|(user, is_waiting, heirs)| (Some(user.name), is_waiting, user.who, heirs))
                .collect()
        }
        TaskStore::Cluster(cluster) => {
            let leases = Leases::new(&cluster.network, namespace);
            let queues = cluster.request(|| leases.queues()).await??;

            let mut users = Vec::new();
            for queue in queues {
                if let Some(holder) = queue.holder {
                    users.push((queue.lease.clone(), false, holder.who, None));
                }
                for who in queue.waiting {
                    users.push((queue.lease.clone(), true, who, None));
                }
            }
            users
        }
    };

    let state_label = |is_waiting| if is_waiting { "waiting" } else { "held" };
    if console::is_json() {
        let entries = users.iter().map(|(name, is_waiting, who, heirs)| {
            let mut user = json!({ "name": name, "state": state_label(*is_waiting), "who": who });
            if let Some((host, pid, since)) = console::parse_process_label(who) {
                user["host"] = host.into();
                user["pid"] = pid.into();
                user["since"] = since.into();
            }
            if let Some(heirs) = heirs {
                user["inheritedBy"] = heirs.pids().into();
            }
            user
        });
        return console::print_json(&entries.collect::<Vec<_>>());
    }

    let rows = users.into_iter().map(|(name, is_waiting, who, heirs)| {
        let who = heirs.map(|heirs| heirs.describe(&who)).unwrap_or(who);
        let name = name.unwrap_or_else(|| "(a free lock)".into());
        [name, state_label(is_waiting).into(), who]
    });
    console::print(&table::format(["NAME", "STATE", "WHO"], rows))
}
