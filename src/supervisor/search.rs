//! Searches outside a command's process tree, for the orphans that have left it.
//!
//! The kernel gives an orphan to its nearest ancestor that is a subreaper, or else to PID 1. The
//! orphans of this process's commands are therefore children of this process or of an ancestor, and
//! only those are inspected. All of `/proc` is scanned only if they cannot be listed, or for the
//! commands of a dead worker, whose ancestors are unknown.
//!
//! Searches are batched like a group commit: one thread runs them, and all requests that arrive
//! during one search share the next. A caller can therefore stop waiting when a signal is due. The
//! thread exists only while there are requests.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use nix::unistd::{Pid, getsid};

use super::marks::read_marker;
use super::procfs::{self, ProcessEntry};
use super::{ScanError, time_until};
use crate::sync::lock;

/// How long one search waits for processes in the middle of an `exec`. The wait is bounded because
/// an unrelated process may hang there.
const LOADING_TIMEOUT: Duration = Duration::from_secs(1);

const INIT: Pid = Pid::from_raw(1);

/// What a search must cover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Query {
    /// When the command started, in clock ticks since boot. Older processes are not its orphans.
    pub(super) started_at: u64,
    pub(super) needs_markers: bool,
    pub(super) needs_whole_host: bool,
}

impl Query {
    /// Widens this query, so that its result also serves `other`.
    fn cover(&mut self, other: Self) {
        self.started_at = self.started_at.min(other.started_at);
        self.needs_markers |= other.needs_markers;
        self.needs_whole_host |= other.needs_whole_host;
    }
}

/// A running process that may belong to a command.
pub(super) struct Candidate {
    pub(super) entry: ProcessEntry,
    pub(super) marker: Option<Vec<u8>>,
}

/// The result of a search, oldest process first.
pub(crate) struct Candidates(pub(super) Vec<Candidate>);

type SharedResult = OnceLock<Result<Arc<Candidates>, ScanError>>;

#[derive(Default)]
struct Queue {
    /// The search that has been requested, and has not begun.
    next: Option<(Query, Arc<SharedResult>)>,
    /// Whether a thread is running `serve`.
    is_served: bool,
}

impl Queue {
    /// Extends the next search to `query`, and returns where its result will be.
    fn request(&mut self, query: Query) -> Arc<SharedResult> {
        let (next, result) = self.next.get_or_insert_with(|| (query, Arc::default()));
        next.cover(query);
        result.clone()
    }
}

static QUEUE: Mutex<Queue> = Mutex::new(Queue {
    next: None,
    is_served: false,
});
static FINISHED: Condvar = Condvar::new();

/// Returns the result of a search that begins after this call, unless `deadline` comes first.
pub(super) fn search_blocking(
    query: Query,
    deadline: Option<Instant>,
) -> Result<Arc<Candidates>, ScanError> {
    let mut queue = lock(&QUEUE);
    let result = queue.request(query);

    if !queue.is_served {
        queue.is_served = true;
        let thread = std::thread::Builder::new().name("once-search".into());
        if thread.spawn(serve).is_err() {
            // The callers may hold all threads that this process can have, so one of them searches.
            drop(queue);
            serve();
            queue = lock(&QUEUE);
        }
    }

    let timeout = time_until(deadline);
    let waited = FINISHED.wait_timeout_while(queue, timeout, |_| result.get().is_none());
    drop(waited.unwrap_or_else(PoisonError::into_inner));
    result.get().cloned().unwrap_or(Err(ScanError::TimedOut))
}

/// Runs the requested searches until none is left.
fn serve() {
    let mut queue = lock(&QUEUE);
    while let Some((query, result)) = queue.next.take() {
        drop(queue);
        let candidates = search(query).map(Arc::new).map_err(ScanError::from);

        queue = lock(&QUEUE);
        let _ = result.set(candidates);
        FINISHED.notify_all();
    }
    queue.is_served = false;
}

fn search(query: Query) -> io::Result<Candidates> {
    let adopted = if query.needs_whole_host {
        None
    } else {
        children_of_ancestors()?
    };
    let pids = match adopted {
        Some(pids) => pids,
        None => procfs::all_pids()?,
    };

    // A command's processes are in its session or in one that they have created, and no process
    // that is older than the command can join those sessions. One old process therefore rules out
    // its whole session, and each of the others in it costs one system call instead of a file read.
    let mut old_sessions = BTreeSet::new();
    let mut candidates = Vec::new();
    let deadline = Instant::now() + LOADING_TIMEOUT;
    for pid in pids {
        if getsid(Some(pid)).is_ok_and(|session| old_sessions.contains(&session)) {
            continue;
        }

        let Some(entry) = ProcessEntry::read(pid)?.filter(|entry| !entry.has_exited) else {
            continue;
        };
        if !entry.is_hidden && entry.process.started_at < query.started_at {
            old_sessions.insert(entry.session);
            continue;
        }

        let marker = if query.needs_markers {
            read_marker(pid, deadline)?
        } else {
            None
        };
        candidates.push(Candidate { entry, marker });
    }

    candidates.sort_unstable_by_key(|candidate| candidate.entry.process);
    Ok(Candidates(candidates))
}

/// Returns the children of this process and of its ancestors, or `None` if some cannot be listed.
fn children_of_ancestors() -> io::Result<Option<Vec<Pid>>> {
    if !procfs::lists_children() {
        return Ok(None);
    }

    let mut children = Vec::new();
    let mut visited = BTreeSet::new();
    let mut ancestor = Pid::this();

    // The loop ends after PID 1, because a parent of 0 is replaced by PID 1, which was visited.
    while visited.insert(ancestor) {
        let parent = match ProcessEntry::read(ancestor)? {
            Some(entry) if !entry.is_hidden => entry.parent,
            _ => return Ok(None),
        };
        children.extend(procfs::children(ancestor, &procfs::threads(ancestor)?)?);

        // After `docker exec`, the chain leaves the PID namespace without passing its PID 1.
        ancestor = if parent.as_raw() == 0 { INIT } else { parent };
    }
    Ok(Some(children))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_requests_share_one_search_that_covers_them_all() {
        let query = |started_at, needs_whole_host| Query {
            started_at,
            needs_markers: true,
            needs_whole_host,
        };
        let mut queue = Queue::default();
        let results =
            [query(7, false), query(5, true), query(9, false)].map(|it| queue.request(it));

        let (begun, result) = queue.next.take().unwrap();
        assert_eq!(begun, query(5, true));
        assert!(results.iter().all(|other| Arc::ptr_eq(other, &result)));

        // A search that has begun may have passed the place of a later orphan.
        assert!(!Arc::ptr_eq(&queue.request(query(9, false)), &result));
    }
}
