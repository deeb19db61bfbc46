//! Spawns and supervises the user's command, and forwards signals to it.
//!
//! The command stays in the process group of `once`, so the terminal and the shell's job control
//! treat both as one job, as with `env` or `flock`.
//!
//! Invariant: unless the command exits by itself and undisturbed, its descendants have ended before
//! its outcome is returned, because the lock or the task guards their work too.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::libc;
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::{
    SigHandler, SigSet, SigmaskHow, Signal, kill, raise, signal as set_handler,
};
use nix::unistd::{Pid, getpgid, getpgrp};
use raft_once::internal::OUTER_CLUSTER;
use raft_once::task::{Failure, Outcome};
use rustix::io::Errno;
use rustix::process::{WaitOptions, wait};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::origin::WithOrigin;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::descendants::Descendants;
use super::program::Program;
use super::signal_origin::is_from_terminal;
use crate::args::CommonArgs;
use crate::output::console;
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
/// process, except real-time signals and those that report a fault in this process itself.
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

/// How long the descendants of an interrupted command get between SIGTERM and SIGKILL. It leaves
/// time to record the outcome within the 10 s that `docker stop` allows.
const DESCENDANTS_GRACE_TIMEOUT: Duration = Duration::from_secs(8);

/// How long killed processes may take to exit before the wait for them is reported.
const KILL_NOTICE_DELAY: Duration = Duration::from_secs(2);

/// The capacity of the signal queue. Further signals are dropped as redundant.
const SIGNALS_MAX: usize = 64;

/// A caught signal, and whether the terminal sent it to the whole process group.
#[derive(Debug, Clone, Copy)]
struct ReceivedSignal {
    signal: Signal,
    is_for_group: bool,
}

/// Runs `install` while `signals` are blocked. signal-hook, which tokio uses too, installs a handler
/// before it records what the handler does, and drops a signal that arrives in between.
///
/// No other thread may exist yet, because the kernel would deliver the signal to that thread instead
/// of keeping it pending.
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
    /// Signals that arrived before there was a command to forward them to.
    deferred: VecDeque<ReceivedSignal>,
    /// Set by the handler of a termination signal itself. Ctrl-C reaches the command too, which may
    /// exit before the signal is in the queue.
    is_terminating: Arc<AtomicBool>,
}

impl Signals {
    pub(super) fn catch() -> io::Result<Self> {
        // A signal that is already ignored, as under `nohup`, stays ignored here and in the
        // command.
        let caught = FORWARDED_SIGNALS
            .iter()
            .filter(|signal| !is_ignored(**signal));
        let caught: Vec<Signal> = caught.copied().collect();
        let numbers = caught.iter().map(|signal| *signal as i32);
        let is_terminating = Arc::<AtomicBool>::default();
        let mut signals = install_handlers(&caught, || {
            let signals = SignalsInfo::<WithOrigin>::new(numbers)?;
            for signal in caught.iter().filter(|signal| is_termination(**signal)) {
                signal_hook::flag::register(*signal as i32, is_terminating.clone())?;
            }
            Ok(signals)
        })?;
        let (tx, rx) = mpsc::channel(SIGNALS_MAX);
        // The thread is detached and exits with the process.
        std::thread::Builder::new().spawn(move || {
            for origin in signals.forever() {
                if let Ok(signal) = Signal::try_from(origin.signal) {
                    // The terminal also sends these two to the command, which is not guaranteed for
                    // SIGHUP.
                    let is_for_group = matches!(signal, Signal::SIGINT | Signal::SIGQUIT)
                        && is_from_terminal(&origin);
                    let _ = tx.try_send(ReceivedSignal {
                        signal,
                        is_for_group,
                    });
                }
            }
        })?;
        Ok(Self {
            rx,
            deferred: VecDeque::new(),
            is_terminating,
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

    /// Returns a termination signal that has arrived before the command starts, without waiting.
    /// Other signals are deferred and forwarded to the command later.
    pub(crate) fn poll_termination(&mut self) -> Option<Signal> {
        while let Ok(received) = self.rx.try_recv() {
            if is_termination(received.signal) {
                return Some(received.signal);
            }
            self.deferred.push_back(received);
        }
        None
    }

    /// Runs `work` to completion, and cancels `stop` if a termination signal arrives meanwhile.
    pub(crate) async fn cancel_on_termination<T>(
        &mut self,
        stop: &CancellationToken,
        work: impl Future<Output = T>,
    ) -> T {
        let mut work = std::pin::pin!(work);
        loop {
            tokio::select! {
                biased;
                result = &mut work => return result,
                signal = self.next() => if is_termination(signal) {
                    stop.cancel();
                },
            }
        }
    }

    async fn recv(&mut self) -> ReceivedSignal {
        if let Some(received) = self.deferred.pop_front() {
            return received;
        }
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
    if passes_ticket {
        variables.extend(inherited_store_env(store, common));
    }
    variables
}

/// Returns the environment variables that give a nested `once` the same cluster and namespace as
/// this one.
fn inherited_store_env(store: &TaskStore, common: &CommonArgs) -> Vec<(&'static str, String)> {
    let mut variables = Vec::new();
    if let Some(namespace) = &common.namespace {
        variables.push(("ONCE_NAMESPACE", namespace.clone()));
    }
    if let TaskStore::Cluster(cluster) = store {
        let file = common.ticket_file.as_ref().filter(|path| path.is_file());
        // The command may change its working directory.
        let file = file.and_then(|path| std::path::absolute(path).ok());
        let file = file.and_then(|path| path.into_os_string().into_string().ok());
        let ticket = match &file {
            Some(_) => String::new(),
            // The ticket came from the environment or from a pipe, which can be read only once.
            None => cluster.network.ticket().to_string(),
        };
        // An empty variable counts as unset.
        variables.push(("ONCE_TICKET_FILE", file.unwrap_or_default()));
        variables.push(("ONCE_TICKET", ticket));
        if let Some(relay) = &common.relay {
            variables.push(("ONCE_RELAY", relay.to_string()));
        }
    }
    variables
}

/// Spawns the program. It inherits `lock`, the file lock of its claim, so the claim lasts as long
/// as the program even if this process dies first.
pub(crate) fn spawn(
    program: &Program,
    environment: &[(&str, String)],
    passes_ticket: bool,
    lock: Option<&File>,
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
    if let Some(lock) = lock {
        fcntl(lock, FcntlArg::F_SETFD(FdFlag::empty()))?;
    }
    // If our parent ignores SIGCHLD, the kernel would discard the command's exit status.
    reset_signal_handler(Signal::SIGCHLD);
    // Spawn the reaper thread first. If that failed afterwards, the command would already have run.
    let (pid_tx, pid_rx) = std::sync::mpsc::sync_channel(1);
    let (exit_tx, exit_rx) = oneshot::channel();
    let descendants = Arc::new(Descendants::track());
    let tracked = descendants.clone();
    std::thread::Builder::new().spawn(move || {
        if let Ok(pid) = pid_rx.recv() {
            let exit_status = wait_for_exit_blocking(pid);
            tracked.set_command(None);
            // The receiver is gone if this process is exiting.
            let _ = exit_tx.send(exit_status);
        }
    })?;
    let child = command.spawn()?;
    let pid = Pid::from_raw(child.id() as i32);
    descendants.set_command(Some(pid));
    // This cannot fail, because the reaper thread is waiting for it.
    let _ = pid_tx.send(rustix::process::Pid::from_child(&child));
    Ok(Child {
        pid,
        exit_rx,
        descendants,
    })
}

pub(crate) struct Child {
    pid: Pid,
    exit_rx: oneshot::Receiver<io::Result<ExitStatus>>,
    descendants: Arc<Descendants>,
}

impl Child {
    pub(crate) fn pid(&self) -> u32 {
        self.pid.as_raw() as u32
    }

    /// Returns a function that sends SIGTERM to the command and its descendants, and SIGKILL after
    /// a grace period. [`wait`](Self::wait) then returns only when all of them have ended.
    pub(crate) fn stopper(&self) -> impl FnOnce(Duration) + use<> {
        let descendants = self.descendants.clone();
        move |grace| {
            let deadline = Instant::now() + grace;
            descendants.terminate();
            // On a thread, because the deadline must hold even if this task is delayed.
            let doomed = descendants.clone();
            let killer =
                std::thread::Builder::new().spawn(move || doomed.kill_at_blocking(deadline));
            if killer.is_err() {
                descendants.signal(Signal::SIGKILL);
            }
        }
    }

    /// Forwards signals until the command exits. Returns its outcome, and the termination signal
    /// that it received, if any.
    ///
    /// A signal goes to the command alone, which may want to stop its children in order. Those that
    /// outlive an interrupted command are stopped here.
    pub(crate) async fn wait(
        mut self,
        signals: &mut Signals,
        json: bool,
    ) -> (Outcome, Option<Signal>) {
        let mut termination = None;
        let exit_status = loop {
            tokio::select! {
                exit_status = &mut self.exit_rx => break exit_status,
                received = signals.recv() => {
                    if is_termination(received.signal) {
                        termination = termination.or(Some(received.signal));
                    }
                    // A signal from the terminal has already reached the command, unless the
                    // command has its own process group, as `timeout` does.
                    if !received.is_for_group || getpgid(Some(self.pid)) != Ok(getpgrp()) {
                        // The command may have just exited.
                        let _ = kill(self.pid, received.signal);
                    }
                }
            }
        };
        let reaper_gone = || {
            Err(io::Error::other(
                "the thread that waits for the command has exited",
            ))
        };
        let command_outcome = to_outcome(exit_status.unwrap_or_else(|_| reaper_gone()));
        let is_killed = matches!(command_outcome, Outcome::Failed(Failure::Signal(_)));
        let is_signaled = termination.is_some() || signals.is_terminating.load(Ordering::SeqCst);
        if is_killed || is_signaled || self.descendants.is_stopping() {
            stop_descendants(self.descendants, json).await;
        }
        let fatal_signal = match command_outcome {
            Outcome::Failed(Failure::Signal(number)) => Signal::try_from(number).ok(),
            _ => None,
        };
        (
            command_outcome,
            termination.or(fatal_signal.filter(|signal| is_termination(*signal))),
        )
    }
}

/// Stops what the reaped command has left running, and waits for it. The wait has no bound, because
/// passing the lock on beside a process that cannot be killed would break the guarantee.
async fn stop_descendants(descendants: Arc<Descendants>, json: bool) {
    let deadline = Instant::now() + DESCENDANTS_GRACE_TIMEOUT;
    descendants.terminate();
    let mut reaping = tokio::task::spawn_blocking(move || descendants.reap_blocking(deadline));
    let notice_delay = DESCENDANTS_GRACE_TIMEOUT + KILL_NOTICE_DELAY;
    if tokio::time::timeout(notice_delay, &mut reaping)
        .await
        .is_err()
    {
        let text = "waiting for processes of the command that cannot be killed: they run as \
                    another user, or hang in the kernel";
        console::note(json, text);
        let _ = reaping.await;
    }
}

/// Blocks until the command exits. As a subreaper or as PID 1 of a container, this process also
/// inherits orphans and must reap them, or they remain zombies.
fn wait_for_exit_blocking(command: rustix::process::Pid) -> io::Result<ExitStatus> {
    loop {
        match wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid == command => {
                return Ok(ExitStatus::from_raw(status.as_raw()));
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

fn to_outcome(exit_status: io::Result<ExitStatus>) -> Outcome {
    match exit_status.map(|status| (status.code(), status.signal())) {
        Ok((Some(0), _)) => Outcome::SUCCESS,
        Ok((Some(code), _)) => Outcome::Failed(Failure::Exit(code)),
        Ok((None, Some(signal))) => Outcome::Failed(Failure::Signal(signal)),
        Ok((None, None)) => Outcome::Failed(Failure::Error("it ended in an unknown way".into())),
        Err(error) => Outcome::Failed(Failure::Error(format!(
            "it could not be waited for: {error}"
        ))),
    }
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
    let mut mask = SigSet::empty();
    mask.add(signal);
    reset_signal_handler(signal);
    let _ = mask.thread_unblock();
    let _ = raise(signal);
}

/// Restores the default action of a signal, whatever disposition this process inherited.
#[allow(unsafe_code)]
pub(crate) fn reset_signal_handler(signal: Signal) {
    // SAFETY: the default handler runs no code of this process.
    let _ = unsafe { set_handler(signal, SigHandler::SigDfl) };
}
