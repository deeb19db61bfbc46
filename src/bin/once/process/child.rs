//! Spawns and supervises the user's command, and forwards signals to it.
//!
//! The command stays in the process group of `once`, so the terminal and the shell's job control
//! treat both as one job, as with `env` or `flock`.
//!
//! Invariants:
//!
//! - Unless the command finishes by itself, its descendants have ended before its outcome is
//!   returned, because the lock or the task guards their work too.
//! - If a descendant had to be ended after a termination signal, the outcome is not a success. A
//!   lost lock alone does not change the outcome, so the caller must check the lock afterward.

use std::fs::File;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::libc;
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::{
    SigHandler, SigSet, SigmaskHow, Signal, kill, raise, signal as set_handler,
};
use nix::unistd::{Pid, getpgid, getpgrp};
use raft_once::internal::supervisor::{SETTLE_TIMEOUT, StopRequest, describe};
use raft_once::internal::{self, OUTER_CLUSTER};
use raft_once::task::{Failure, Outcome};
use rustix::io::Errno;
use rustix::process::{WaitOptions, wait};
use signal_hook::flag::register_usize;
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::origin::WithOrigin;
use signal_hook::low_level::siginfo::Origin;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::descendants::{Descendants, GRACE_TIMEOUT};
use super::interruption::{HELPER_TIMEOUT, Interruption};
use super::program::Program;
use super::signal_origin::is_from_terminal;
use super::suspension::{SUSPENDING_SIGNALS, Suspension};
use crate::args::CommonArgs;
use crate::store::TaskStore;

/// Environment variables that hold credentials. They are removed by default, because a command acts
/// for its task and not for the operator.
const CREDENTIAL_ENV_VARS: [&str; 4] = [
    "ONCE_TICKET",
    "ONCE_TICKET_FILE",
    "ONCE_SECRET",
    "ONCE_SECRET_FILE",
];

/// Signals that are forwarded to the command: every catchable signal that would terminate this
/// process, except real-time signals and those that report a fault in this process itself. The
/// signal of a stop request is handled instead.
const FORWARDED_SIGNALS: &[Signal] = &[
    Signal::SIGTERM,
    Signal::SIGINT,
    Signal::SIGHUP,
    Signal::SIGQUIT,
    Signal::SIGUSR1,
    Signal::SIGUSR2,
    Signal::SIGALRM,
    Signal::SIGVTALRM,
    Signal::SIGPROF,
    Signal::SIGXCPU,
    Signal::SIGXFSZ,
    // Other systems ignore it by default.
    #[cfg(target_os = "linux")]
    Signal::SIGIO,
    Signal::SIGABRT,
    Signal::SIGTRAP,
    Signal::SIGSYS,
    #[cfg(target_os = "linux")]
    Signal::SIGPWR,
    #[cfg(target_os = "linux")]
    Signal::SIGSTKFLT,
];

/// Signals that request termination.
const TERMINATION_SIGNALS: [Signal; 4] = [
    Signal::SIGTERM,
    Signal::SIGINT,
    Signal::SIGHUP,
    Signal::SIGQUIT,
];

/// The capacity of the signal queue. Further signals are dropped as redundant.
const SIGNALS_MAX: usize = 64;

/// Bounds the wait for a caught signal to appear in the queue, because a full queue drops it.
const DEQUEUE_TIMEOUT: Duration = Duration::from_secs(2);

/// A caught signal.
#[derive(Debug, Clone, Copy)]
struct ReceivedSignal {
    signal: Signal,
    addressee: Addressee,
}

/// The processes for which a caught signal is meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Addressee {
    /// The signal was sent to this process, which forwards it to the command.
    Command,
    /// The terminal sent the signal to the whole process group.
    Group,
    /// An outer `once` or a worker is stopping its process tree, and relies on this process to stop
    /// the command and its descendants.
    ProcessTree,
}

impl ReceivedSignal {
    fn new(signal: Signal, origin: &Origin, stop_signal: Option<Signal>) -> Self {
        let (signal, addressee) = match signal {
            _ if Some(signal) == stop_signal => (Signal::SIGTERM, Addressee::ProcessTree),
            // The terminal also sends these two to the command, which is not guaranteed for SIGHUP.
            Signal::SIGINT | Signal::SIGQUIT if is_from_terminal(origin) => {
                (signal, Addressee::Group)
            }
            _ => (signal, Addressee::Command),
        };
        Self { signal, addressee }
    }
}

/// Runs `install` while `signals` are blocked. signal-hook, which tokio uses too, installs a
/// handler before it records what the handler does, and drops a signal that arrives in between.
///
/// All other threads must block the signals too, or the kernel would deliver a signal to one of
/// them instead of keeping it pending.
pub(super) fn install_handlers<T>(
    signals: &[Signal],
    install: impl FnOnce() -> io::Result<T>,
) -> io::Result<T> {
    let blocked: SigSet = signals.iter().copied().collect();
    let previous_mask = blocked.thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let installed = install();
    previous_mask.thread_set_mask()?;
    installed
}

/// A queue of caught signals. Once it is created, they no longer terminate this process.
pub(crate) struct Signals {
    rx: mpsc::Receiver<ReceivedSignal>,
    /// The number of a termination signal that has not been forwarded, or 0. Its handler sets it,
    /// because Ctrl-C reaches the command too, which may exit before the signal is in the queue.
    unforwarded: Arc<AtomicUsize>,
    suspension: Arc<Suspension>,
}

impl Signals {
    /// Installs the signal handlers, and starts the thread that fills the queue.
    pub(super) fn catch() -> io::Result<Self> {
        // A signal that is already ignored, as under `nohup`, stays ignored here and in the
        // command.
        let catchable = |signals: &[Signal]| -> Vec<Signal> {
            signals
                .iter()
                .copied()
                .filter(|signal| !is_ignored(*signal))
                .collect()
        };
        let suspending = catchable(&SUSPENDING_SIGNALS);
        let mut caught = [catchable(FORWARDED_SIGNALS), suspending.clone()].concat();

        let stop_request = StopRequest::CURRENT;
        let stop_signal = stop_request.map(|request| request.signal);
        caught.extend(stop_signal);

        let unforwarded = Arc::<AtomicUsize>::default();
        let suspension = Arc::<Suspension>::default();
        let mut signals = install_handlers(&caught, || {
            // Handlers run in this order, so the flags are set before the thread below wakes.
            for signal in caught.iter().filter(|signal| is_termination(**signal)) {
                register_usize(*signal as i32, unforwarded.clone(), *signal as usize)?;
            }
            if let Some(signal) = stop_signal {
                register_usize(signal as i32, unforwarded.clone(), Signal::SIGTERM as usize)?;
            }
            suspension.register(&suspending)?;
            SignalsInfo::<WithOrigin>::new(caught.iter().map(|signal| *signal as i32))
        })?;

        let (tx, rx) = mpsc::channel(SIGNALS_MAX);
        let suspender = suspension.clone();

        // The thread is detached and exits with the process. An outer `once` recognizes a nested
        // one by the name of this thread.
        let mut thread = std::thread::Builder::new();
        if let Some(request) = stop_request {
            thread = thread.name(request.thread_name.into());
        }
        thread.spawn(move || {
            for origin in signals.forever() {
                let Ok(signal) = Signal::try_from(origin.signal) else {
                    continue;
                };
                if suspending.contains(&signal) {
                    suspender.suspend_blocking();
                } else {
                    let _ = tx.try_send(ReceivedSignal::new(signal, &origin, stop_signal));
                }
            }
        })?;

        Ok(Self {
            rx,
            unforwarded,
            suspension,
        })
    }

    /// Waits for the next signal.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(crate) async fn next(&mut self) -> Signal {
        self.recv().await.signal
    }

    /// Takes a termination signal that has arrived before the command starts. If there is none,
    /// other signals stay queued for the command.
    pub(crate) async fn take_termination(&mut self) -> Option<Signal> {
        // Read the handler's flag instead of the queue, which can lag far behind on a busy machine.
        let signal = Signal::try_from(self.unforwarded.swap(0, Ordering::SeqCst) as i32).ok()?;

        // Remove the signal from the queue too, or it would later be mistaken for a second one.
        let dequeue = async { while !is_termination(self.next().await) {} };
        let _ = tokio::time::timeout(DEQUEUE_TIMEOUT, dequeue).await;
        Some(signal)
    }

    /// Runs `future` to completion, and cancels `stop` if a termination signal arrives meanwhile.
    pub(crate) async fn cancel_on_termination<T>(
        &mut self,
        stop: &CancellationToken,
        future: impl Future<Output = T>,
    ) -> T {
        let mut future = std::pin::pin!(future);
        loop {
            tokio::select! {
                biased;
                result = &mut future => return result,
                signal = self.next() => if is_termination(signal) {
                    stop.cancel();
                },
            }
        }
    }

    async fn recv(&mut self) -> ReceivedSignal {
        match self.rx.recv().await {
            Some(received) => received,
            None => std::future::pending().await,
        }
    }
}

fn is_termination(signal: Signal) -> bool {
    TERMINATION_SIGNALS.contains(&signal)
}

/// Returns whether this process ignores a signal, for example because `nohup` started it.
#[allow(unsafe_code)]
pub(crate) fn is_ignored(signal: Signal) -> bool {
    // The safe wrappers cannot read a disposition without changing it.
    // SAFETY: all zeros are a valid `sigaction`, and without a new action the call only fills it.
    let (result, action) = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        let result = libc::sigaction(signal as i32, std::ptr::null(), &raw mut action);
        (result, action)
    };
    result == 0 && action.sa_sigaction == libc::SIG_IGN
}

/// Reads a bit mask from `/proc/self/status`, which only Linux has.
pub(crate) fn proc_status_mask(name: &str) -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix(name))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}

/// Returns the environment variables for a nested `once` that the command may run.
pub(crate) fn nested_once_env(
    store: &TaskStore,
    common: &CommonArgs,
    passes_ticket: bool,
) -> Vec<(&'static str, String)> {
    let mut variables = Vec::new();
    if store.is_cluster() {
        variables.push((OUTER_CLUSTER, "1".into()));
    }
    if !passes_ticket {
        return variables;
    }

    // Give it the same cluster and namespace as this one.
    if let Some(namespace) = &common.namespace {
        variables.push(("ONCE_NAMESPACE", namespace.clone()));
    }

    if let TaskStore::Cluster(cluster) = store {
        let file = common.ticket_file.as_ref().filter(|path| path.is_file());
        // Pass an absolute path, because the command may change its working directory.
        let file = file.and_then(|path| std::path::absolute(path).ok());
        let file = file.and_then(|path| path.into_os_string().into_string().ok());
        let ticket = match &file {
            Some(_) => String::new(),
            // The ticket came from the environment or from a pipe, which can be read only once.
            None => cluster.network.ticket().to_string(),
        };

        // Set both variables to override inherited values. The empty one yields to the other.
        variables.push(("ONCE_TICKET_FILE", file.unwrap_or_default()));
        variables.push(("ONCE_TICKET", ticket));
        if let Some(relay) = &common.relay {
            variables.push(("ONCE_RELAY", relay.to_string()));
        }
    }
    variables
}

/// What keeps a command from running beside the next one if this process is killed.
#[derive(Clone, Copy)]
pub(crate) enum Safeguard<'a> {
    /// The command inherits this file lock, which therefore lasts as long as the command.
    InheritedLock(&'a File),
    /// A watcher ends the command, with this time between SIGTERM and SIGKILL.
    Watcher(Duration),
    /// The claim of a cluster's task outlives this process.
    Claim,
}

/// Spawns the program.
pub(crate) fn spawn(
    program: &Program,
    environment: &[(&str, String)],
    passes_ticket: bool,
    safeguard: Safeguard<'_>,
    signals: &Signals,
) -> io::Result<Child> {
    let mut command = Command::new(&program.path);
    command
        .arg0(&program.name)
        .args(&program.args)
        .envs(environment.iter().map(|(name, value)| (name, value)));
    if !passes_ticket {
        for name in CREDENTIAL_ENV_VARS {
            command.env_remove(name);
        }
    }

    let mut watcher_grace = None;
    match safeguard {
        // Clear close-on-exec, so that the command inherits the lock.
        Safeguard::InheritedLock(lock) => {
            fcntl(lock, FcntlArg::F_SETFD(FdFlag::empty()))?;
        }
        Safeguard::Watcher(grace) => watcher_grace = Some(grace),
        Safeguard::Claim => {}
    }

    // If our parent ignores SIGCHLD, the kernel would discard the command's exit status.
    reset_signal_handler(Signal::SIGCHLD);

    // Spawn the reaper thread before the command. In the other order, this function could fail
    // although the command has already started.
    let (pid_tx, pid_rx) = std::sync::mpsc::sync_channel(1);
    let (exit_tx, exit_rx) = oneshot::channel();
    let (descendants, watcher) = Descendants::track(watcher_grace)?;
    let processes = descendants.processes.clone();
    std::thread::Builder::new().spawn(move || {
        if let Ok(pid) = pid_rx.recv() {
            if let Some(watcher) = &watcher {
                watcher.watch(pid);
            }

            let exit_status = wait_for_exit_blocking(pid);
            processes.set_command(None);
            // From here on, every child of this process is taken for the command's.
            drop(watcher);

            // The receiver is gone if this process is exiting.
            let _ = exit_tx.send(exit_status);
        }
    })?;

    // Hold this mutex until the process tree is registered. Otherwise Ctrl-Z could suspend this
    // process just after the spawn, and leave the command running.
    let mut suspendable = internal::lock(&signals.suspension.processes);
    let child = command.spawn()?;
    let pid = Pid::from_raw(child.id() as i32);
    descendants.processes.set_command(Some(pid));
    *suspendable = Some(descendants.processes.clone());

    // This cannot fail, because the reaper thread is waiting for it.
    let _ = pid_tx.send(pid);
    Ok(Child {
        pid,
        exit_rx,
        descendants,
        is_stopped_from_outside: false,
    })
}

/// A running command and its descendants.
pub(crate) struct Child {
    pid: Pid,
    exit_rx: oneshot::Receiver<io::Result<ExitStatus>>,
    descendants: Descendants,
    /// Whether an outer `once` or a worker has requested that this process stop the process tree.
    is_stopped_from_outside: bool,
}

/// How [`Child::wait`] treats the command.
pub(crate) struct Supervision<'a> {
    /// Whether exiting with 0 after a termination signal is a failure (`--fail-on-signal`).
    pub(crate) fails_on_signal: bool,
    /// Whether exiting with 0 after SIGTERM or SIGINT is a failure. It is for a task, because work
    /// that has stopped halfway would be recorded as done, and never be completed.
    pub(crate) fails_on_stop: bool,
    /// Whether a failure leads to another attempt, which must not find this one's process tree
    /// running.
    pub(crate) is_retried: bool,
    /// Returns `false` once the lock is lost.
    pub(crate) is_guarded: &'a dyn Fn() -> bool,
    /// Is called when this process receives SIGTERM.
    pub(crate) on_termination: &'a dyn Fn(),
    /// Prints a message for the user.
    pub(crate) note: &'a dyn Fn(&str),
}

impl Supervision<'_> {
    /// Returns whether the command has failed after `interruption` even if it exits with 0.
    fn fails_after(&self, interruption: Interruption) -> bool {
        self.fails_on_signal || (self.fails_on_stop && interruption.is_stop)
    }
}

impl Child {
    pub(crate) fn pid(&self) -> u32 {
        self.pid.as_raw() as u32
    }

    /// Returns a function to call when the lock is lost. It sends SIGTERM to the command and its
    /// descendants, and SIGKILL after a grace period.
    pub(crate) fn stopper(&self) -> impl FnOnce(Duration) + use<> {
        let descendants = self.descendants.clone();
        move |grace| descendants.begin_termination(descendants.grace_without_lock(grace))
    }

    /// Supervises the command until its process tree has ended. Returns its outcome, and the
    /// termination signal that this process received meanwhile, if any.
    pub(crate) async fn wait(
        &mut self,
        signals: &mut Signals,
        rules: Supervision<'_>,
    ) -> (Outcome, Option<Signal>) {
        // When this process continues after a suspension, the process tree may continue only if the
        // lock is still held.
        let suspension = signals.suspension.clone();
        let resuming = async {
            loop {
                suspension.continued.notified().await;
                suspension.resume_if(rules.is_guarded);
            }
        };

        let supervising = async {
            let (outcome, interruption) = self.forward_signals(signals, &rules).await;
            let outcome = self.conclude(outcome, interruption, &rules).await;
            (outcome, interruption.map(|it| it.signal))
        };
        let exit = tokio::select! {
            exit = supervising => exit,
            () = resuming => unreachable!("the loop never completes"),
        };

        // A daemon that the command has left behind may still be suspended.
        if let Some(processes) = internal::lock(&suspension.processes).take() {
            processes.resume();
        }
        exit
    }

    /// Gives what the command has left running a moment to end if this process is PID 1, whose exit
    /// kills its whole container, including a log filter.
    pub(crate) async fn settle_before_exit(self) {
        if std::process::id() == 1 {
            self.descendants.settle(SETTLE_TIMEOUT, |_| false).await;
        }
    }

    /// Forwards signals until the command exits. They go to the command alone, which may want to
    /// stop its children in order.
    async fn forward_signals(
        &mut self,
        signals: &mut Signals,
        rules: &Supervision<'_>,
    ) -> (Outcome, Option<Interruption>) {
        let mut interruption = None;
        let exit_status = loop {
            tokio::select! {
                exit_status = &mut self.exit_rx => break exit_status,
                received = signals.recv() => {
                    if is_termination(received.signal) {
                        signals.unforwarded.store(0, Ordering::SeqCst);
                        interruption = Some(Interruption::now(received.signal, interruption));
                    }

                    // Only SIGTERM is reported, because after the other signals a command may
                    // reload and keep running.
                    if received.signal == Signal::SIGTERM {
                        (rules.on_termination)();
                    }
                    self.forward(received);
                }
            }
        };

        // Ctrl-C reaches the command directly, so the command may have exited before the signal was
        // in the queue. The handler's flag still shows the signal.
        if let Ok(signal) = Signal::try_from(signals.unforwarded.load(Ordering::SeqCst) as i32) {
            interruption = Some(Interruption::now(signal, interruption));
        }

        let exit_status = exit_status
            .unwrap_or_else(|_| Err(io::Error::other("the thread that waits for it has exited")));
        (to_outcome(exit_status), interruption)
    }

    fn forward(&mut self, received: ReceivedSignal) {
        match received.addressee {
            Addressee::ProcessTree => {
                if !self.is_stopped_from_outside {
                    self.is_stopped_from_outside = true;
                    self.descendants.begin_termination(GRACE_TIMEOUT);
                }
            }
            // The signal has already reached the command, unless the command has its own process
            // group, as `timeout` does.
            Addressee::Group if getpgid(Some(self.pid)) == Ok(getpgrp()) => {}
            Addressee::Group | Addressee::Command => {
                // The command may have just exited.
                let _ = kill(self.pid, received.signal);
            }
        }
    }

    /// Returns whether the processes that the exited command has left behind must be ended. Before
    /// it returns `true`, helpers such as a log filter get a moment to exit by themselves.
    async fn is_cut_short(
        &self,
        outcome: &Outcome,
        interruption: Option<Interruption>,
        rules: &Supervision<'_>,
    ) -> bool {
        let settle_timeout = match (outcome, interruption) {
            (Outcome::Succeeded { .. }, Some(interruption)) if !rules.fails_after(interruption) => {
                return interruption.has_cut_short(&self.descendants).await;
            }
            (_, Some(_)) => HELPER_TIMEOUT,
            (Outcome::Failed(Failure::Signal(_)), None) => SETTLE_TIMEOUT,
            (Outcome::Failed(_), None) if rules.is_retried => SETTLE_TIMEOUT,
            (_, None) => return false,
        };

        self.descendants.settle(settle_timeout, |_| false).await;
        true
    }

    /// Ends what an interrupted command has left running, and returns the process tree's outcome.
    async fn conclude(
        &self,
        outcome: Outcome,
        interruption: Option<Interruption>,
        rules: &Supervision<'_>,
    ) -> Outcome {
        // If the process tree is being stopped anyway, skip the wait for helpers to exit by
        // themselves. `terminate` below still applies the grace period between SIGTERM and SIGKILL.
        let is_stopping = self.is_stopped_from_outside || !(rules.is_guarded)();
        let mut is_cut_short = if is_stopping {
            interruption.is_some_and(|it| rules.fails_after(it))
        } else {
            self.is_cut_short(&outcome, interruption, rules).await
        };

        // Check the lock again, because it may have been lost during that wait.
        let is_guarded = (rules.is_guarded)();
        if !is_guarded {
            let grace = self.descendants.grace_without_lock(GRACE_TIMEOUT);
            self.descendants.terminate(grace, rules.note).await;
        } else if is_stopping || is_cut_short {
            self.descendants.terminate(GRACE_TIMEOUT, rules.note).await;
        }

        // The command's exit code says nothing about descendants that had to be ended, so their
        // work counts as unfinished.
        let ended = self.descendants.processes.ended();
        is_cut_short |= ended.iter().any(|entry| entry.pid() != self.pid);
        if !ended.is_empty() {
            (rules.note)(&format!(
                "ended the unfinished work of the command: {}",
                describe(&ended)
            ));
        }

        let Some(Interruption { signal, .. }) = interruption else {
            return outcome;
        };
        let interrupted = Outcome::Failed(Failure::Signal(signal as i32));
        match outcome {
            Outcome::Succeeded { .. } if is_cut_short || !is_guarded => {
                (rules.note)(&format!(
                    "interrupted by {signal}, although the command exited with 0"
                ));
                interrupted
            }
            Outcome::Succeeded { .. } => {
                (rules.note)(&format!(
                    "the command exited with 0 after {signal}, which counts as a success. If it \
                     can stop halfway, check its work and add --fail-on-signal"
                ));
                outcome
            }
            // A shell reports the signal as the exit code 128 + N, which systemd would treat as an
            // unclean stop.
            Outcome::Failed(Failure::Exit(code))
                if code == 128 + signal as i32 && !ended.is_empty() =>
            {
                interrupted
            }
            Outcome::Failed(_) => outcome,
        }
    }
}

/// Returns whether a termination signal has killed the command.
pub(crate) fn is_terminated(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Failed(Failure::Signal(number))
        if Signal::try_from(*number).is_ok_and(is_termination))
}

/// Blocks until the command exits. As a subreaper or as PID 1 of a container, this process also
/// inherits orphans and must reap them, or they remain zombies.
fn wait_for_exit_blocking(command: Pid) -> io::Result<ExitStatus> {
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid.as_raw_pid() == command.as_raw() => {
                return Ok(ExitStatus::from_raw(status.as_raw()));
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

fn to_outcome(exit_status: io::Result<ExitStatus>) -> Outcome {
    let failure = match exit_status.map(|status| (status.code(), status.signal())) {
        Ok((Some(0), _)) => return Outcome::SUCCESS,
        Ok((Some(code), _)) => Failure::Exit(code),
        Ok((None, Some(signal))) => Failure::Signal(signal),
        Ok((None, None)) => Failure::Error("it ended in an unknown way".into()),
        Err(error) => Failure::Error(format!("it could not be waited for: {error}")),
    };
    Outcome::Failed(failure)
}

/// Terminates this process with the signal that terminated the command, because a shell continues
/// its script after Ctrl-C if the process merely exits. Returns if `signal` is not a termination
/// signal, or if it has no effect, as in PID 1.
pub(crate) fn reraise(signal: Signal) {
    if !is_termination(signal) {
        return;
    }

    // A core dump of `once` would be useless.
    let _ = setrlimit(Resource::RLIMIT_CORE, 0, 0);

    reset_signal_handler(signal);
    let _ = SigSet::from(signal).thread_unblock();
    let _ = raise(signal);
}

/// Restores the default action of a signal, whatever disposition this process inherited.
#[allow(unsafe_code)]
pub(crate) fn reset_signal_handler(signal: Signal) {
    // SAFETY: the default handler runs no code of this process.
    let _ = unsafe { set_handler(signal, SigHandler::SigDfl) };
}
