//! Finds, suspends and ends the *work* of a command: the command and all its descendants, in any
//! process group or session. Tasks, locks, jobs and notifications all use it.
//!
//! Descendants are found by their parent IDs. Only the way to recognize an orphan differs:
//!
//! - `once run` and `once lock` have one command and are subreapers, so its orphans become their
//!   children.
//! - A worker has many commands and may be part of a user's service. Each command gets a session
//!   and an environment variable of its own, and an orphan has kept at least one of them.
//!
//! Without `/proc`, only the command is known, or its process group if it has its own session.
//!
//! Invariants: nothing here reaps a process or changes an attribute of this one, and an ID is
//! signaled only while it is known to belong to the work.

mod table;

use std::collections::BTreeSet;
use std::sync::{Mutex, OnceLock};
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::{Pid, getpid};

use crate::sync::lock;
pub(crate) use table::MARKER_ENV;
pub use table::{Entry, Process, describe, has_proc};

/// The wait for the work's end polls with a backoff, because a worker may have a thousand.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// How old a scan [`Work::kill_promptly`] accepts.
const SCAN_AGE_MAX: Duration = Duration::from_secs(1);

/// Bounds the pursuit of processes that fork while they are being suspended.
const SUSPEND_SCANS_MAX: usize = 16;

/// A command and everything that it has started, directly or not.
pub struct Work {
    orphans: Orphans,
    /// The command's ID. It is cleared before it can be reused, which for a command with its own
    /// session is when that session is empty.
    command: Mutex<Option<Pid>>,
    /// What the last scan found. These stay part of the work even if their parents exit.
    known: Mutex<Vec<Entry>>,
    /// What was running when the stop began.
    stopped: OnceLock<Vec<Entry>>,
    /// What [`suspend`](Self::suspend) has stopped, until it is resumed.
    suspended: Mutex<Option<Vec<Process>>>,
}

enum Orphans {
    /// They are children of this process, but not among those that it had before.
    Adopted { unrelated: BTreeSet<Process> },
    /// They are in the command's session or have its marker, and are not older than the command.
    Marked { marker: String, started_at: u64 },
}

impl Work {
    fn new(orphans: Orphans, command: Option<Pid>) -> Self {
        Self {
            orphans,
            command: Mutex::new(command),
            known: Mutex::default(),
            stopped: OnceLock::new(),
            suspended: Mutex::default(),
        }
    }

    /// Tracks the only command of a subreaper. Call it before the command is spawned, to exclude
    /// earlier children, such as the `tee` in `exec once run ... > >(tee log)`.
    pub fn adopted(has_children: bool) -> Self {
        let without = |unrelated| Self::new(Orphans::Adopted { unrelated }, None);
        let earlier = has_children.then(|| without(BTreeSet::new()).running());
        let earlier = earlier.into_iter().flatten();
        without(earlier.map(|entry| entry.process).collect())
    }

    /// Tracks an unreaped command that has its own session, and `marker` in [`MARKER_ENV`].
    pub(crate) fn marked(marker: String, command: Process) -> Self {
        let started_at = command.started_at;
        Self::new(Orphans::Marked { marker, started_at }, Some(command.pid))
    }

    /// Finds the work of a command that a dead process had [`marked`](Self::marked), in a scan that
    /// began after `since`. Returns `None` if the command has started this very process.
    pub(crate) fn recovered(
        marker: &str,
        command: Option<Process>,
        since: Instant,
    ) -> Option<Self> {
        let (marker, started_at) = (marker.into(), command.map_or(0, |it| it.started_at));
        let work = Self::new(Orphans::Marked { marker, started_at }, None);
        // The session's ID may have been reused, unless a part of the work is still in it.
        let is_in_use = |leader: &Process| {
            let is_in_session = |entry: &Entry| entry.session == leader.pid;
            Process::of(leader.pid) == Some(*leader) || work.find(since).iter().any(is_in_session)
        };
        work.set_command(command.filter(is_in_use).map(|command| command.pid));
        let is_other = |entry: &Entry| entry.process.pid != getpid();
        work.find(since).iter().all(is_other).then_some(work)
    }

    /// Sets the command's ID after it is spawned, or clears it when it is reaped.
    pub fn set_command(&self, pid: Option<Pid>) {
        *lock(&self.command) = pid;
    }

    /// Returns the running processes, parents first.
    pub fn running(&self) -> Vec<Entry> {
        self.find(Instant::now())
    }

    fn find(&self, since: Instant) -> Vec<Entry> {
        let command = *lock(&self.command);
        let Some(table) = table::scan(since) else {
            let command = command.filter(|pid| kill(self.target(*pid), None).is_ok());
            let command = command.into_iter().map(Entry::hidden);
            return command.chain(self.still_running()).collect();
        };
        let known: BTreeSet<Process> = lock(&self.known).iter().map(|old| old.process).collect();
        let this = getpid();
        let is_root = |entry: &Entry| match &self.orphans {
            Orphans::Adopted { unrelated } => {
                entry.parent == this && !unrelated.contains(&entry.process)
            }
            Orphans::Marked { marker, started_at } => {
                Some(entry.session) == command
                    || (entry.process.started_at >= *started_at && entry.has_marker(marker))
            }
        };
        let mut pids = BTreeSet::new();
        let found = table.iter().filter(|entry| {
            (pids.contains(&entry.parent) || known.contains(&entry.process) || is_root(entry))
                && pids.insert(entry.process.pid)
        });
        let found: Vec<Entry> = found.cloned().collect();
        lock(&self.known).clone_from(&found);
        found
    }

    /// Returns those of the known processes that are running, which is cheaper than a scan.
    fn still_running(&self) -> Vec<Entry> {
        let mut known = lock(&self.known).clone();
        known.retain(|entry| entry.process.is_running());
        known
    }

    /// Returns the ID by which `kill` reaches the command, with its process group if it has one.
    fn target(&self, command: Pid) -> Pid {
        match self.orphans {
            Orphans::Adopted { .. } => command,
            Orphans::Marked { .. } => Pid::from_raw(-command.as_raw()),
        }
    }

    /// Signals each process once. Parents come first, so that a shell cannot start its next command
    /// when the current one dies. A process that has exited or belongs to another user is skipped.
    fn signal(&self, processes: &[Entry], signal: Signal) {
        let target = lock(&self.command).map(|pid| self.target(pid));
        if let Some(target) = target {
            let _ = kill(target, signal);
        }
        for entry in processes {
            let ids = [entry.process.pid, Pid::from_raw(-entry.group.as_raw())];
            if target.is_none_or(|target| !ids.contains(&target)) {
                signal_process(entry.process, signal);
            }
        }
    }

    /// Sends `signal` to all processes, unless an earlier call has begun the stop.
    pub fn stop(&self, signal: Signal) {
        self.stopped.get_or_init(|| {
            let running = self.running();
            self.signal(&running, signal);
            // A stopped process handles SIGTERM only when it continues.
            self.signal(&running, Signal::SIGCONT);
            running
        });
    }

    /// Returns the processes that were running when the stop began, or `None` before that.
    pub fn stopped(&self) -> Option<&[Entry]> {
        self.stopped.get().map(Vec::as_slice)
    }

    /// Kills what a recent scan has found, for callers that cannot wait. Some processes may remain.
    pub fn kill_promptly(&self) {
        let now = Instant::now();
        let since = now.checked_sub(SCAN_AGE_MAX).unwrap_or(now);
        self.signal(&self.find(since), Signal::SIGKILL);
    }

    /// Blocks until no process is running, and kills those that are left at `deadline`. Also waits
    /// while `has_more`, which is called in each round, returns `true`.
    ///
    /// The wait has no bound, because starting the next holder or attempt beside a process that
    /// cannot be killed would break the guarantee.
    pub fn wait_blocking(&self, deadline: Instant, mut has_more: impl FnMut() -> bool) {
        let mut interval = POLL_INTERVAL_MIN;
        // A scan can miss a process that forks and exits meanwhile, so two must find nothing.
        let mut was_empty = false;
        loop {
            let mut running = self.still_running();
            let session = lock(&self.command).filter(|pid| self.target(*pid) != *pid);
            let is_vacant = |entries: &[Entry]| {
                session.is_some_and(|id| entries.iter().all(|entry| entry.session != id))
            };
            let is_late = Instant::now() >= deadline;
            if running.is_empty() || is_vacant(&running) || is_late {
                running = self.running();
            }
            if is_late {
                self.signal(&running, Signal::SIGKILL);
            }
            // Without `/proc`, a zombie in the group would look alive forever.
            if is_vacant(&running) || (is_late && !has_proc()) {
                self.set_command(None);
            }
            let is_empty = !has_more() && running.is_empty();
            if is_empty && was_empty {
                return;
            }
            was_empty = is_empty;
            if !is_empty {
                let until_deadline = deadline.checked_duration_since(Instant::now());
                sleep(interval.min(until_deadline.unwrap_or(interval)));
                interval = POLL_INTERVAL_MAX.min(interval * 2);
            }
        }
    }

    /// Stops all processes with SIGSTOP, which they cannot ignore.
    pub fn suspend(&self) {
        let mut suspended = lock(&self.suspended);
        let suspended = suspended.get_or_insert_default();
        let mut seen = BTreeSet::new();
        for _ in 0..SUSPEND_SCANS_MAX {
            let mut new = self.running();
            // What is stopped already is continued by the one that stopped it.
            // `sudo` relays a suspension between its two processes, and repeats it after `fg` if
            // they are stopped in the middle of that.
            new.retain(|it| !it.is_stopped && it.name != "sudo" && seen.insert(it.process));
            if new.is_empty() {
                break;
            }
            for entry in new {
                signal_process(entry.process, Signal::SIGSTOP);
                suspended.push(entry.process);
            }
        }
    }

    /// Returns whether the work has been suspended and not resumed.
    pub fn is_suspended(&self) -> bool {
        lock(&self.suspended).is_some()
    }

    /// Continues what was suspended. Children come first, so that no parent sees them stopped.
    pub fn resume(&self) {
        for process in lock(&self.suspended).take().into_iter().flatten().rev() {
            signal_process(process, Signal::SIGCONT);
        }
    }
}

fn signal_process(process: Process, signal: Signal) {
    // The ID may have been reused since the scan.
    if process.is_running() {
        let _ = kill(process.pid, signal);
    }
}
