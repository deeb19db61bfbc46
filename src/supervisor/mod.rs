//! Finds, suspends and ends the *process tree* of a command: the command and all its descendants,
//! in any process group or session. Tasks, locks, jobs and notifications all use it.
//!
//! Descendants are found by a *walk* down the kernel's lists of children (`tree.rs`), whose cost
//! depends only on the process tree. Only the way to find an orphan differs:
//!
//! - `once run` and `once lock` have one command and are subreapers, so its orphans become their
//!   children, and the walk reaches them.
//! - A worker has many commands and may be part of a user's service. Each command gets a session
//!   and an environment variable of its own, and an orphan has kept at least one of them. A
//!   *search* that all commands share finds it (`search.rs`).
//!
//! `stop.rs` has the order of the signals, and `marks.rs` what makes a process an exception.
//! Without `/proc`, only the command is known, or its process group if it has its own session. The
//! same holds while `/proc` cannot be read. A kernel without `CONFIG_PROC_CHILDREN` makes each walk
//! read all of `/proc`, so beside thousands of processes only the command is signaled promptly.
//!
//! Two cases are attributed wrongly. A subreaper leaves its earlier children alone, as after
//! `sidecar & exec once run`, but takes an orphan that they leave for a descendant. A worker misses
//! an orphan that has lost both its session and its variable, as after `setsid -f env -i`.
//!
//! Invariants:
//!
//! - An ID is signaled only while it is known to belong to the process tree.
//! - No signal to a known process waits for a search.
//! - A walk or search that fails proves nothing: the process tree counts as running, and it is
//!   repeated.
//! - Supervising reaps no process and changes no attribute of this one.

mod marks;
mod poll;
mod procfs;
mod search;
mod stop;
mod tree;

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::sync::lock;
pub use marks::{INSIDE_ENV, MARKER_ENV, StopRequest, exempt_this_process};
use poll::Poll;
pub use poll::SETTLE_TIMEOUT;
pub use procfs::{Process, ProcessEntry, describe, has_proc, start_time};
pub(crate) use procfs::{describe_first, unless_absent};
pub(crate) use search::Candidates;
use search::{Query, search_blocking};
use stop::Stop;
use tree::{Orphans, Tree};

/// Bounds the pursuit of processes that fork while they are being suspended.
const SUSPEND_ROUNDS_MAX: usize = 16;

/// Why a walk or a search has not seen all processes.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ScanError {
    /// A file could not be read, for example because no descriptor is free.
    #[error("cannot read /proc: {0}; check the limits on open files and memory")]
    Unreadable(#[source] Arc<io::Error>),
    /// The deadline of the walk or search has passed.
    #[error("reading /proc takes too long; look for a process that hangs in the kernel")]
    TimedOut,
}

impl From<io::Error> for ScanError {
    fn from(error: io::Error) -> Self {
        Self::Unreadable(Arc::new(error))
    }
}

/// A command and everything that it has started, directly or not.
pub struct ProcessTree {
    tree: Tree,
    stop: Stop,
    /// What [`suspend`](Self::suspend) has stopped, until it is resumed.
    suspended: Mutex<Option<Vec<Process>>>,
}

impl ProcessTree {
    fn new(orphans: Orphans, command: Option<Pid>) -> Self {
        Self {
            tree: Tree::new(orphans, command),
            stop: Stop::default(),
            suspended: Mutex::default(),
        }
    }

    /// Tracks the only command of a subreaper. Call it before the command is spawned, to exclude
    /// earlier children, such as the `tee` in `exec once run ... > >(tee log)`.
    pub fn adopted(has_children: bool) -> Result<Self, ScanError> {
        // Whatever a tree without a command finds now is unrelated to the command.
        let all_orphans = Orphans::Adopted {
            unrelated: BTreeSet::new(),
        };
        let earlier = Tree::new(all_orphans, None);
        if has_children {
            earlier.scan()?;
        }

        let unrelated = earlier.known().iter().map(|entry| entry.process).collect();
        Ok(Self::new(Orphans::Adopted { unrelated }, None))
    }

    /// Leaves alone a child that was started after [`adopted`](Self::adopted), and is no part of
    /// the command.
    pub fn exclude(&mut self, child: Pid) {
        self.tree.exclude(child);
    }

    /// Tracks the command of a subreaper that has just died. The orphans that it had adopted are
    /// out of reach. Returns `None` if the process with this [`start_time`] has ended.
    pub fn abandoned(command: Pid, started_at: Option<u64>) -> Option<Self> {
        if start_time(command) != started_at {
            return None;
        }

        let unrelated = BTreeSet::new();
        let processes = Self::new(Orphans::Adopted { unrelated }, Some(command));

        // Another process reaps the command, after which its ID can be reused. It is therefore
        // forgotten as soon as a scan has recorded the identities.
        if has_proc() && processes.tree.scan().is_ok() {
            processes.set_command(None);
        }
        Some(processes)
    }

    /// Tracks an unreaped command that has its own session, and `marker` in [`MARKER_ENV`].
    pub(crate) fn marked(marker: String, command: Process) -> Self {
        let query = Query {
            started_at: command.started_at,
            needs_markers: true,
            needs_whole_host: false,
        };
        Self::new(Orphans::Marked { marker, query }, Some(command.pid))
    }

    /// Scans the host once for any number of calls to [`recovered`](Self::recovered).
    pub(crate) fn scan_host_blocking() -> Result<Arc<Candidates>, ScanError> {
        search_blocking(Self::recovery_query(0), None)
    }

    fn recovery_query(started_at: u64) -> Query {
        Query {
            started_at,
            needs_markers: true,
            needs_whole_host: true,
        }
    }

    /// Finds the process tree of a command that a dead process had [`marked`](Self::marked).
    /// Returns `None` if the command has started this very process.
    pub(crate) fn recovered(
        marker: &str,
        command: Option<Process>,
        host: &Candidates,
    ) -> Result<Option<Self>, ScanError> {
        let orphans = Orphans::Marked {
            marker: marker.into(),
            query: Self::recovery_query(command.map_or(0, |command| command.started_at)),
        };
        let mut processes = Self::new(orphans, None);

        // `once exempt` removes the marker, so a process that has both owes its exemption to the
        // dead worker. The oldest is read, because the others may be about to become services.
        let mut candidates = host.0.iter();
        if let Some(oldest) = candidates.find(|it| it.marker.as_deref() == Some(marker.as_bytes()))
        {
            processes.tree.inherited_exemption = marks::read_exemption(oldest.entry.pid())?;
        }

        processes.tree.add_candidates(host, None)?;

        // The command's session identifies further processes, but its ID may have been reused. It
        // is trusted only if a marked process is still in it, or the command itself still exists.
        if let Some(leader) = command
            && (processes.tree.has_member_in(leader.pid)
                || ProcessEntry::read(leader.pid)?.is_some_and(|entry| entry.process == leader))
        {
            processes.set_command(Some(leader.pid));
            processes.tree.add_candidates(host, None)?;
        }

        let known = processes.tree.known();
        let includes_this_process = known.iter().any(|entry| entry.pid() == Pid::this());
        if includes_this_process {
            return Ok(None);
        }
        Ok(Some(processes))
    }

    /// Sets the command's ID after it is spawned, or clears it when it is reaped.
    pub fn set_command(&self, pid: Option<Pid>) {
        self.tree.set_command(pid);
    }

    /// Returns whether the process tree has started an exempt process, as far as is known.
    pub fn has_exempt(&self) -> bool {
        self.tree.has_exempt()
    }

    /// Blocks until `is_settled` accepts the running processes, and returns `false` if that takes
    /// longer than `timeout`. Sends no signal.
    pub fn settle_blocking(
        &self,
        timeout: Duration,
        mut is_settled: impl FnMut(&[ProcessEntry]) -> bool,
    ) -> bool {
        let began = Instant::now();
        let deadline = began + timeout;
        // A short timeout must not fail merely because the host is slow to search.
        let search_deadline = began + timeout.max(SETTLE_TIMEOUT);

        let mut poll = Poll::new(&self.tree);
        loop {
            let is_late = Instant::now() >= deadline;
            let scan = self
                .tree
                .walk(None)
                .and_then(|()| poll.search_if_needed(Some(search_deadline)));

            let is_done = is_settled(&self.tree.known()) && scan.is_ok();
            if is_late && !is_done {
                return false;
            }
            if poll.confirm_or_pause(is_done, Some(deadline)) {
                return true;
            }
        }
    }

    /// Sends SIGTERM, and SIGKILL at `deadline`, and blocks until no process is running. Also waits
    /// while `has_more`, which is called in each round, returns `true`.
    ///
    /// The wait has no bound, because starting the next holder or attempt beside a process that
    /// cannot be killed would break the guarantee.
    pub fn terminate_blocking(&self, deadline: Instant, has_more: impl FnMut() -> bool) {
        self.stop.run_blocking(&self.tree, deadline, has_more);
    }

    /// Kills what a walk finds, for callers that can neither wait nor search. Orphans may remain.
    pub fn kill_promptly(&self) {
        let _ = self.tree.walk(None);
        let spares_supervisors = true;
        self.stop.kill_known(&self.tree, spares_supervisors);
    }

    /// Returns the processes that a stop has signaled, parents first.
    pub fn ended(&self) -> Vec<ProcessEntry> {
        self.stop.ended()
    }

    /// Explains why a stop outlasts its deadline, or returns `None` if it only waits for a nested
    /// `once`. It reads nothing, so it can be called on any thread.
    pub fn explain_delay(&self) -> Option<String> {
        self.stop.explain_delay(&self.tree)
    }

    /// Stops all processes with SIGSTOP, which they cannot ignore.
    pub fn suspend(&self) {
        let mut suspended = lock(&self.suspended);
        let suspended = suspended.get_or_insert_default();
        let mut seen = BTreeSet::new();

        for _ in 0..SUSPEND_ROUNDS_MAX {
            let scan = self.tree.scan();

            // Two kinds of process are left alone. One that is already stopped will be continued by
            // whatever stopped it. `sudo` relays a suspension between its two processes, and
            // repeats it after `fg` if they are stopped in the middle of that.
            let mut new = self.tree.known();
            new.retain(|entry| {
                !entry.is_stopped && entry.name != "sudo" && !seen.contains(&entry.process)
            });
            if new.is_empty() && scan.is_ok() {
                break;
            }

            for entry in new {
                seen.insert(entry.process);
                signal_process(entry.process, Signal::SIGSTOP);
                suspended.push(entry.process);
            }
        }
    }

    /// Returns whether the process tree has been suspended and not resumed.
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

/// Returns the time that is left until `deadline`, which is unlimited without one.
fn time_until(deadline: Option<Instant>) -> Duration {
    deadline.map_or(Duration::MAX, |deadline| {
        deadline.saturating_duration_since(Instant::now())
    })
}

/// Signals a process unless it has exited, in which case its ID may have been reused. A process
/// whose state cannot be read is skipped too.
fn signal_process(process: Process, signal: Signal) {
    if process.is_running().unwrap_or(false) {
        let _ = kill(process.pid, signal);
    }
}
