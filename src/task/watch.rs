//! The change feed of a task namespace.
//!
//! Changed rows are fetched with a version cursor. Removals leave no tombstones, so they come from
//! the voter's index of recent changes. If that lacks them, they are found by comparing the names
//! that the stream has yielded with a fresh listing. Expiry is not logged: see [`Expiries`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::ControlFlow;

use futures::stream::{BoxStream, StreamExt, try_unfold};

use super::expiries::Expiries;
use super::status::Status;
use super::{TaskError, Tasks};
use crate::engine::protocol::{ObservedTask, Response, StateQuery, TasksResponse};
use crate::engine::state_machine::task::{ChangedTasks, TaskRow};
use crate::executor::timeout;
use crate::id::Version;
use crate::subscription::{KeyWatcher, impl_stream};

/// A change to a task, as yielded by [`Watch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskChange {
    /// The task was created or updated.
    Changed(Box<Status>),
    /// The task with this name was deleted or has expired.
    Removed(String),
}

/// A stream of the changes in a namespace. Returned by [`Tasks::watch`].
///
/// Several changes to one task may be coalesced, but the latest is always delivered. Abandonment is
/// not reported as a change, because the leader computes it on request: see
/// [`Task::status`](super::Task::status) and [`Task::wait`](super::Task::wait). While this node is
/// offline, the stream waits.
///
/// An expiry is reported within about a second. A new stream may yield a task that has already
/// expired, and then reports its removal.
///
/// # Errors
///
/// The stream ends after [`TaskError::NetworkDown`], [`TaskError::Denied`] or
/// [`TaskError::Refused`].
pub struct Watch(BoxStream<'static, Result<TaskChange, TaskError>>);

impl_stream!(Watch: Result<TaskChange, TaskError>);

/// The state of a namespace's change feed.
struct TaskChanges {
    tasks: Tasks,
    /// All changes up to this version have been fetched.
    cursor: Version,
    /// The version of the latest removal that has been processed. It may be ahead of `cursor`.
    removal_cursor: Version,
    /// The tasks whose last change in the stream is not a removal, with their deadlines.
    live: BTreeMap<String, Option<u64>>,
    expiries: Expiries,
    /// Changes that were fetched but not yet yielded.
    buffer: VecDeque<TaskChange>,
}

impl Watch {
    pub(super) fn new(tasks: Tasks) -> Self {
        let changes = TaskChanges {
            tasks,
            cursor: Version::ZERO,
            removal_cursor: Version::ZERO,
            live: BTreeMap::new(),
            expiries: Expiries::default(),
            buffer: VecDeque::new(),
        };

        let stream = try_unfold(changes, |mut changes| async move {
            let next = changes.next().await?;
            Ok(Some((next, changes)))
        });
        Self(stream.boxed())
    }
}

impl TaskChanges {
    /// Waits for the next change.
    async fn next(&mut self) -> Result<TaskChange, TaskError> {
        let tasks = self.tasks.clone();
        let mut watcher = KeyWatcher::new(tasks.subscription(), None);
        loop {
            if let Some(change) = self.buffer.pop_front() {
                return Ok(change);
            }

            self.expiries.check_if_due(&tasks).await;
            let fetched = self.fetch().await;
            for name in self.expiries.take_expired(self.cursor) {
                self.push_removal(name);
            }
            if !self.buffer.is_empty() {
                continue;
            }

            let waiting = watcher.break_or_wait(fetched);
            match self.expiries.until_check() {
                Some(delay) => timeout(delay, waiting).await.unwrap_or(Ok(None))?,
                None => waiting.await?,
            };
        }
    }

    /// Fetches new changes into the buffer. Returns `Continue` with the cursor if there are none.
    async fn fetch(&mut self) -> Result<ControlFlow<(), Version>, TaskError> {
        let group = self.tasks.group_id();
        let after = self.cursor;
        let query = StateQuery::TaskChanges { group, after };

        let ChangedTasks {
            mut tasks,
            upto,
            removed,
        } = match self.tasks.subscription().read_monotonic(query).await? {
            Response::Tasks(TasksResponse::Changes(page)) if page.upto > after => page,
            _ => return Ok(ControlFlow::Continue(after)),
        };
        let removed_names = self.find_removed(removed).await?;
        self.cursor = upto;

        // The removals were read after the page, which may therefore still have some of the tasks.
        tasks.retain(|(name, _)| !removed_names.contains(name));

        // Keep log order, because a client that disconnects resumes after the last version that it
        // received. Only the latest removal has a known version, so all removals are placed there.
        let removal_index = tasks.partition_point(|(_, task)| task.version() < removed);
        let after_removal = tasks.split_off(removal_index);
        for (name, task) in tasks {
            self.push_change(name, task);
        }
        for name in removed_names {
            self.push_removal(name);
        }
        for (name, task) in after_removal {
            self.push_change(name, task);
        }
        Ok(ControlFlow::Break(()))
    }

    /// Returns the live tasks that no longer exist. `removed` is the version of the namespace's
    /// latest removal, so this needs no request unless that is new.
    async fn find_removed(&mut self, removed: Version) -> Result<BTreeSet<String>, TaskError> {
        let after = self.cursor.max(self.removal_cursor);
        if removed <= after {
            return Ok(BTreeSet::new());
        }

        // No later read may go to a lagging voter that still has a task of these removals.
        self.tasks.subscription().observe_version(removed, None);
        let names = if self.live.is_empty() {
            BTreeSet::new()
        } else {
            self.read_removed(after).await?
        };

        self.removal_cursor = removed;
        Ok(names)
    }

    /// Reads which live tasks were removed after version `after`.
    async fn read_removed(&self, after: Version) -> Result<BTreeSet<String>, TaskError> {
        let group = self.tasks.group_id();
        let query = StateQuery::TaskRemovals { group, after };
        let response = self.tasks.subscription().read_monotonic(query).await?;
        if let Response::Tasks(TasksResponse::Removals(mut names)) = response {
            names.retain(|name| self.live.contains_key(name));
            return Ok(BTreeSet::from_iter(names));
        }

        let mut names: BTreeSet<String> = self.live.keys().cloned().collect();
        for existing in self.tasks.list().await? {
            names.remove(&existing.name);
        }
        Ok(names)
    }

    fn push_change(&mut self, name: String, task: TaskRow) {
        self.forget(&name);
        let deadline_ms = task.expires_at_ms();
        self.live.insert(name.clone(), deadline_ms);
        if let Some(deadline_ms) = deadline_ms {
            self.expiries.deadlines.insert((deadline_ms, name.clone()));
        }

        let status = Status::new(name, &ObservedTask::from_row(task));
        self.buffer.push_back(TaskChange::Changed(Box::new(status)));
    }

    fn push_removal(&mut self, name: String) {
        self.forget(&name);
        self.buffer.push_back(TaskChange::Removed(name));
    }

    fn forget(&mut self, name: &str) {
        if let Some((name, Some(deadline_ms))) = self.live.remove_entry(name) {
            self.expiries.deadlines.remove(&(deadline_ms, name));
        }
    }
}
