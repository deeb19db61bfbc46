//! The command, while it runs: in the process group of `once`, so that the terminal, its keys and
//! the shell treat both as one, as with `env` or `flock`.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};

use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::libc;
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::{SigHandler, SigSet, Signal, kill, raise, signal as set_handler};
use nix::unistd::{Pid, getpgid, getpgrp, getpid};
use raft_once::internal::job::OUTER_CLUSTER;
use raft_once::task::{Failure, Outcome};
use rustix::io::Errno;
use rustix::process::{WaitOptions, wait, waitpid};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::origin::WithOrigin;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::program::Program;
use super::signal_origin::is_from_terminal;
use crate::args::Common;
use crate::store::TaskStore;

/// Where `once` finds a ticket or a secret. A command acts for its task, and not for the operator.
const TICKET_VARIABLES: [&str; 4] = [
    "ONCE_TICKET",
    "ONCE_TICKET_FILE",
    "ONCE_SECRET",
    "ONCE_SECRET_FILE",
];

/// Signals that are passed on: all that would end this process and can be caught, but those of real
/// time and those that tell of a fault of this process itself.
const PASSED: &[Signal] = &[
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
    // Other systems discard it by default.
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

/// These tell a program to end.
const ENDING: [Signal; 4] = [
    Signal::SIGTERM,
    Signal::SIGINT,
    Signal::SIGHUP,
    Signal::SIGQUIT,
];

/// The most signals that wait to be passed on; more are as good as these.
const SIGNALS_MAX: usize = 64;

/// A signal that came, and whether the terminal sent it to the whole process group.
#[derive(Debug, Clone, Copy)]
struct ReceivedSignal {
    signal: Signal,
    is_for_group: bool,
}

/// The signals that this process gets from now on, in place of being ended by them.
pub(crate) struct Signals {
    received: mpsc::Receiver<ReceivedSignal>,
    /// Those that came before there was a command to pass them on to.
    early: VecDeque<ReceivedSignal>,
}

impl Signals {
    pub(super) fn catch() -> io::Result<Self> {
        // As by `nohup`: it is ignored here, and by the command.
        let caught = PASSED.iter().filter(|signal| !is_ignored(**signal));
        let caught = caught.map(|signal| *signal as i32);
        let mut signals = SignalsInfo::<WithOrigin>::new(caught.collect::<Vec<_>>())?;
        let (send, receive) = mpsc::channel(SIGNALS_MAX);
        // It ends with the process.
        std::thread::Builder::new().spawn(move || {
            for origin in signals.forever() {
                if let Ok(signal) = Signal::try_from(origin.signal) {
                    // The terminal sends these two to the command as well, but a hangup perhaps
                    // not.
                    let is_for_group = matches!(signal, Signal::SIGINT | Signal::SIGQUIT)
                        && is_from_terminal(&origin);
                    let _ = send.try_send(ReceivedSignal {
                        signal,
                        is_for_group,
                    });
                }
            }
        })?;
        Ok(Self {
            received: receive,
            early: VecDeque::new(),
        })
    }

    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(crate) async fn next(&mut self) -> Signal {
        self.came().await.signal
    }

    /// A signal that has told this process to end, before there is a command to pass it on to. The
    /// command gets all others.
    pub(crate) fn has_told_to_end(&mut self) -> Option<Signal> {
        while let Ok(came) = self.received.try_recv() {
            if ends(came.signal) {
                return Some(came.signal);
            }
            self.early.push_back(came);
        }
        None
    }

    /// Runs `work` to its end, and cancels `stop` if a terminating signal arrives meanwhile.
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
                signal = self.next() => if ends(signal) {
                    stop.cancel();
                },
            }
        }
    }

    async fn came(&mut self) -> ReceivedSignal {
        if let Some(came) = self.early.pop_front() {
            return came;
        }
        match self.received.recv().await {
            Some(came) => came,
            None => std::future::pending().await,
        }
    }
}

/// Whether a signal tells a program to end.
fn ends(signal: Signal) -> bool {
    ENDING.contains(&signal)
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
pub(crate) fn own_mask(name: &str) -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = status.lines().find_map(|line| line.strip_prefix(name))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}

/// Returns the environment variables for a `once` in the command.
pub(crate) fn for_nested_once(
    store: &TaskStore,
    common: &Common,
    passes_ticket: bool,
) -> Vec<(&'static str, String)> {
    let mut variables = Vec::new();
    if store.is_cluster() {
        variables.push((OUTER_CLUSTER, "1".into()));
    }
    if passes_ticket {
        variables.extend(same_tasks(store, common));
    }
    variables
}

/// The variables that make a `once` in the command use the same tasks as this one.
fn same_tasks(store: &TaskStore, common: &Common) -> Vec<(&'static str, String)> {
    let mut variables = Vec::new();
    if let Some(namespace) = &common.namespace {
        variables.push(("ONCE_NAMESPACE", namespace.clone()));
    }
    if let TaskStore::Cluster(cluster) = store {
        let file = common.ticket_file.as_ref().filter(|path| path.is_file());
        // The command may go to another folder.
        let file = file.and_then(|path| std::path::absolute(path).ok());
        let file = file.and_then(|path| path.into_os_string().into_string().ok());
        let ticket = match &file {
            Some(_) => String::new(),
            // A pipe can be read only once.
            None => cluster.network.ticket().to_string(),
        };
        // An empty variable counts as missing.
        variables.push(("ONCE_TICKET_FILE", file.unwrap_or_default()));
        variables.push(("ONCE_TICKET", ticket));
        if let Some(relay) = &common.relay {
            variables.push(("ONCE_RELAY", relay.to_string()));
        }
    }
    variables
}

/// Starts the program. `lock`: the lock of its claim, which the program inherits, so that the claim
/// lasts as long as the program, also if this process dies before.
pub(crate) fn start(
    program: &Program,
    environment: &[(&str, String)],
    gets_ticket: bool,
    lock: Option<&File>,
) -> io::Result<Child> {
    let mut command = Command::new(&program.path);
    command
        .arg0(&program.name)
        .args(&program.args)
        .envs(environment.iter().map(|(name, value)| (name, value)));
    if !gets_ticket {
        for name in TICKET_VARIABLES {
            command.env_remove(name);
        }
    }
    if let Some(lock) = lock {
        fcntl(lock, FcntlArg::F_SETFD(FdFlag::empty()))?;
    }
    // If the caller ignores this signal, the system forgets how the command ended.
    default_handler(Signal::SIGCHLD);
    // First the thread that waits for the command. If the system refused it afterwards, the command
    // would have run already.
    let (started, start) = std::sync::mpsc::sync_channel(1);
    let (send, ended) = oneshot::channel();
    std::thread::Builder::new().spawn(move || {
        if let Ok(pid) = start.recv() {
            // The receiver may be gone with the process that ends.
            let _ = send.send(wait_for(pid));
        }
    })?;
    let child = command.spawn()?;
    // It cannot fail: the thread waits for this.
    let _ = started.send(rustix::process::Pid::from_child(&child));
    let pid = Pid::from_raw(child.id() as i32);
    Ok(Child { pid, ended })
}

pub(crate) struct Child {
    pid: Pid,
    ended: oneshot::Receiver<io::Result<ExitStatus>>,
}

impl Child {
    pub(crate) fn pid(&self) -> u32 {
        self.pid.as_raw() as u32
    }

    /// Passes signals on until the command has ended. Returns how it ended, and the signal that
    /// told it to, if one did.
    pub(crate) async fn end(mut self, signals: &mut Signals) -> (Outcome, Option<Signal>) {
        let mut told = None;
        let ended = loop {
            tokio::select! {
                ended = &mut self.ended => break ended,
                came = signals.came() => {
                    if ends(came.signal) {
                        told = told.or(Some(came.signal));
                    }
                    // A command such as `timeout` has a process group of its own.
                    if !came.is_for_group || getpgid(Some(self.pid)) != Ok(getpgrp()) {
                        // It may have ended just now.
                        let _ = kill(self.pid, came.signal);
                    }
                }
            }
        };
        let lost = || Err(io::Error::other("nobody waits for the command any more"));
        let ended = outcome(ended.unwrap_or_else(|_| lost()));
        let by_signal = match ended {
            Outcome::Failed(Failure::Signal(number)) => Signal::try_from(number).ok(),
            _ => None,
        };
        (ended, told.or(by_signal.filter(|signal| ends(*signal))))
    }
}

/// Waits until the command has ended. Process 1 of a container also inherits all orphans, and has
/// to wait for each of them, or they stay in the table of processes.
fn wait_for(command: rustix::process::Pid) -> io::Result<ExitStatus> {
    let is_init = getpid().as_raw() == 1;
    loop {
        let ended = if is_init {
            wait(WaitOptions::empty())
        } else {
            waitpid(Some(command), WaitOptions::empty())
        };
        match ended {
            Ok(Some((pid, status))) if pid == command => {
                return Ok(ExitStatus::from_raw(status.as_raw()));
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

fn outcome(ended: io::Result<ExitStatus>) -> Outcome {
    match ended.map(|status| (status.code(), status.signal())) {
        Ok((Some(0), _)) => Outcome::SUCCESS,
        Ok((Some(code), _)) => Outcome::Failed(Failure::Exit(code)),
        Ok((None, Some(signal))) => Outcome::Failed(Failure::Signal(signal)),
        Ok((None, None)) => Outcome::Failed(Failure::Error("it ended in an unknown way".into())),
        Err(error) => Outcome::Failed(Failure::Error(format!(
            "it could not be waited for: {error}"
        ))),
    }
}

/// Ends this process by a signal, as the command was ended: a shell goes on with its script after
/// Ctrl-C if the process only exits. Returns if the system does not allow it, as in process 1.
pub(crate) fn die_of(signal: Signal) {
    if !ends(signal) {
        return;
    }
    // Its memory is of no interest.
    let _ = setrlimit(Resource::RLIMIT_CORE, 0, 0);
    let mut mask = SigSet::empty();
    mask.add(signal);
    default_handler(signal);
    let _ = mask.thread_unblock();
    let _ = raise(signal);
}

/// Gives a signal its default action, whatever the caller of this process chose.
#[allow(unsafe_code)]
pub(crate) fn default_handler(signal: Signal) {
    // SAFETY: the default handler runs no code of this process.
    let _ = unsafe { set_handler(signal, SigHandler::SigDfl) };
}
