//! Waits for a command's processes by polling, because they are not all children of this process.

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::tree::Tree;
use super::{ScanError, time_until};

/// How long the processes of an exited command get to end by themselves, as a log filter does when
/// it has written the last lines of its input.
///
/// It applies after a failure, and in two cases after a success:
///
/// - In a job, until they close its output. A filter is therefore not awaited if the script has
///   redirected all its output, as with `exec >>log 2>&1`.
/// - Before the exit of a `once` that is PID 1, which ends its container. `once lock` keeps its
///   lock meanwhile. `once run` records the outcome first, so other callers may see an unfinished
///   file.
pub const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The wait for the process tree's end polls with a backoff, because a worker may wait for a
/// thousand commands concurrently.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// Paces the rounds of a wait, and decides which of them need a search.
///
/// A round can miss a process that forks and exits meanwhile, so what it has not found counts as
/// absent only if the next round agrees.
pub(super) struct Poll<'a> {
    tree: &'a Tree,
    interval: Duration,
    is_search_due: bool,

    /// Whether the previous round found no process in the command's session.
    was_session_vacant: bool,
    /// Whether the previous round found nothing to wait for.
    was_done: bool,
}

impl<'a> Poll<'a> {
    pub(super) fn new(tree: &'a Tree) -> Self {
        Self {
            tree,
            interval: POLL_INTERVAL_MIN,
            is_search_due: true,
            was_session_vacant: false,
            was_done: false,
        }
    }

    /// Makes the next round search.
    pub(super) fn demand_search(&mut self) {
        self.is_search_due = true;
    }

    /// Searches in the first round, and when the process tree or its session seems to have ended.
    /// Until then, more processes would not change the decision to wait.
    pub(super) fn search_if_needed(&mut self, deadline: Option<Instant>) -> Result<(), ScanError> {
        let tree = self.tree;
        let session = tree.session();
        let is_session_vacant = || session.is_some_and(|session| !tree.has_member_in(session));

        if self.is_search_due || self.was_done || tree.is_empty() || is_session_vacant() {
            tree.search(deadline)?;
            self.is_search_due = false;
        }

        // The ID of an empty session is free for reuse, so forget it once two rounds agree.
        let is_vacant = is_session_vacant();
        if is_vacant && self.was_session_vacant {
            tree.set_command(None);
        }
        self.was_session_vacant = is_vacant;
        Ok(())
    }

    /// Returns `true` if both this round and the previous one were done. If this round was not,
    /// sleeps until the next, but not beyond `deadline`.
    pub(super) fn confirm_or_pause(&mut self, is_done: bool, deadline: Option<Instant>) -> bool {
        let is_confirmed = is_done && self.was_done;
        self.was_done = is_done;

        if !is_done {
            sleep(self.interval.min(time_until(deadline)));
            self.interval = POLL_INTERVAL_MAX.min(self.interval * 2);
        }
        is_confirmed
    }
}
