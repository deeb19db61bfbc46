//! Finds and stops the processes that the user's command has started.
//!
//! A process group cannot identify them, because the command shares the group of `once` for the
//! sake of the terminal, and because `setsid` and `timeout` leave it. Instead, `once` becomes a
//! subreaper, which makes it the parent of every orphan below it, and follows the parent IDs in
//! `/proc`. Without `/proc`, as on macOS, only the command itself is known.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid};
use raft_once::internal::lock;
use rustix::io::Errno;
use rustix::process::{WaitId, WaitIdOptions, WaitOptions, wait, waitid};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A command and everything that it has started, directly or not.
pub(crate) struct Descendants {
    /// The command's own process, until it is reaped and its ID may be reused.
    command: Mutex<Option<Pid>>,
    /// Processes that were below `once` before the command started, such as the `tee` in
    /// `exec once run ... > >(tee log)`, or a daemon of an earlier attempt.
    unrelated: BTreeSet<Process>,
    is_stopping: AtomicBool,
}

/// The start time distinguishes a process from a later one with the same ID.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Process {
    pid: Pid,
    started_at: u64,
}

impl Descendants {
    /// Starts tracking. Call this before the command is spawned.
    pub(super) fn track() -> Self {
        // If this fails, orphans are out of reach, as on other systems.
        #[cfg(target_os = "linux")]
        let _ = nix::sys::prctl::set_child_subreaper(true);
        let unrelated = has_children().then(|| running_descendants(&BTreeSet::new()));
        Self {
            command: Mutex::default(),
            unrelated: unrelated.into_iter().flatten().collect(),
            is_stopping: AtomicBool::new(false),
        }
    }

    pub(super) fn set_command(&self, pid: Option<Pid>) {
        *lock(&self.command) = pid;
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// Sends a signal to all of them, and returns whether any is running. Parents come first, so
    /// that a shell cannot start its next command when the current one dies.
    pub(crate) fn signal(&self, signal: impl Into<Option<Signal>> + Copy) -> bool {
        let command = *lock(&self.command);
        let others = running_descendants(&self.unrelated).into_iter();
        let others = others.map(|process| process.pid);
        let others = others.filter(|pid| Some(*pid) != command);
        let all: Vec<Pid> = command.into_iter().chain(others).collect();
        for pid in &all {
            // It may have just exited, or belong to another user, in which case it is awaited.
            let _ = kill(*pid, signal);
        }
        !all.is_empty()
    }

    /// Sends SIGTERM to all of them, unless an earlier call has.
    pub(crate) fn terminate(&self) {
        if !self.is_stopping.swap(true, Ordering::SeqCst) {
            self.signal(Signal::SIGTERM);
            // A stopped process handles SIGTERM only when it continues.
            self.signal(Signal::SIGCONT);
        }
    }

    /// Blocks until none is running, and kills those that are left at `deadline`.
    pub(crate) fn kill_at_blocking(&self, deadline: Instant) {
        while self.signal((Instant::now() >= deadline).then_some(Signal::SIGKILL)) {
            sleep(POLL_INTERVAL);
        }
    }

    /// Works like [`kill_at_blocking`](Self::kill_at_blocking), and also reaps them. The command
    /// must have been reaped, or its exit status would be lost.
    pub(super) fn reap_blocking(&self, deadline: Instant) {
        loop {
            self.kill_at_blocking(deadline);
            while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
            // A scan can miss a process that forks and exits meanwhile, but the kernel knows
            // whether any child is left.
            if !self.unrelated.is_empty() || !has_own_proc() || !has_children() {
                return;
            }
            sleep(POLL_INTERVAL);
        }
    }
}

fn has_children() -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    !matches!(waitid(WaitId::All, options), Err(Errno::CHILD))
}

/// Returns whether `/proc` exists and shows this PID namespace. The IDs of another namespace would
/// name unrelated processes here.
fn has_own_proc() -> bool {
    fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == &*getpid().to_string())
}

/// Returns the running processes below this one, parents first, without `excluded` and what is
/// below those.
fn running_descendants(excluded: &BTreeSet<Process>) -> Vec<Process> {
    let mut children: BTreeMap<Pid, Vec<Process>> = BTreeMap::new();
    let entries = fs::read_dir("/proc").ok().filter(|_| has_own_proc());
    for entry in entries.into_iter().flatten().flatten() {
        let pid = entry.file_name().to_str().and_then(|pid| pid.parse().ok());
        if let Some((parent, process)) = pid.map(Pid::from_raw).and_then(read_process)
            && !excluded.contains(&process)
        {
            children.entry(parent).or_default().push(process);
        }
    }
    let mut found = children.remove(&getpid()).unwrap_or_default();
    let mut next = 0;
    while let Some(process) = found.get(next) {
        found.extend(children.remove(&process.pid).unwrap_or_default());
        next += 1;
    }
    found
}

/// Returns a process with its parent, or `None` if it has exited. See proc_pid_stat(5).
fn read_process(pid: Pid) -> Option<(Pid, Process)> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    // The second field is the program's name, which may contain any bytes.
    let name_end = stat.iter().rposition(|byte| *byte == b')')?;
    let fields: Vec<&str> = str::from_utf8(&stat[name_end + 1..])
        .ok()?
        .split_whitespace()
        .collect();
    let field = |number: usize| fields.get(number - 3).copied();
    let (state, parent, threads, started_at) = (field(3)?, field(4)?, field(20)?, field(22)?);
    // A process whose main thread has ended shows as a zombie while its other threads still run.
    if matches!(state, "Z" | "X") && threads == "1" {
        return None;
    }
    let started_at = started_at.parse().ok()?;
    Some((
        Pid::from_raw(parent.parse().ok()?),
        Process { pid, started_at },
    ))
}
