//! The change feed of a task namespace.
//!
//! Changed rows are fetched with a version cursor. Removals leave no tombstones, so they are found
//! by comparing the names that the stream has yielded with a fresh listing.

use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;

use futures::stream::{BoxStream, StreamExt, try_unfold};

use super::status::Status;
use super::{TaskError, Tasks};
use crate::engine::protocol::{ObservedTask, Response, StateQuery, TasksResponse};
use crate::engine::state_machine::task;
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
/// # Errors
///
/// The stream ends after [`TaskError::NetworkDown`] or [`TaskError::Denied`].
pub struct Watch(BoxStream<'static, Result<TaskChange, TaskError>>);

impl_stream!(Watch: Result<TaskChange, TaskError>);

/// The state of a namespace's change feed.
pub(crate) struct TaskChanges {
    tasks: Tasks,
    /// All changes up to this version have been fetched.
    pub(crate) cursor: Version,
    /// The version of the latest removal that has been processed.
    pub(crate) removal_cursor: Version,
    /// The tasks that the stream has yielded and not yet reported as removed.
    live_names: BTreeSet<String>,
    /// Changes that were fetched but not yet yielded.
    pub(crate) buffer: VecDeque<TaskChange>,
}

impl Watch {
    pub(super) fn new(tasks: Tasks) -> Self {
        let stream = try_unfold(TaskChanges::new(tasks), |mut changes| async move {
            let next = changes.next().await?;
            Ok::<_, TaskError>(Some((next, changes)))
        });
        Self(stream.boxed())
    }
}

impl TaskChanges {
    pub(crate) fn new(tasks: Tasks) -> Self {
        Self {
            tasks,
            cursor: Version::ZERO,
            removal_cursor: Version::ZERO,
            live_names: BTreeSet::new(),
            buffer: VecDeque::new(),
        }
    }

    /// Waits for the next change.
    pub(crate) async fn next(&mut self) -> Result<TaskChange, TaskError> {
        let tasks = self.tasks.clone();
        let mut watcher = KeyWatcher::new(tasks.subscription(), None);
        loop {
            if let Some(change) = self.buffer.pop_front() {
                match &change {
                    TaskChange::Changed(status) => self.live_names.insert(status.name.clone()),
                    TaskChange::Removed(name) => self.live_names.remove(name),
                };
                return Ok(change);
            }

            watcher.break_or_wait(self.fetch().await).await?;
        }
    }

    /// Fetches new changes into the buffer. Returns `Continue` with the cursor if there are none.
    pub(crate) async fn fetch(&mut self) -> Result<ControlFlow<(), Version>, TaskError> {
        let group = self.tasks.subscription().group();
        let after = self.cursor;
        let query = StateQuery::TaskChanges { group, after };

        match self.tasks.subscription().read_monotonic(query).await? {
            Response::Tasks(TasksResponse::Changes(task::ChangedTasks {
                mut tasks,
                upto,
                removed,
            })) if upto > self.cursor => {
                let removed_names = self.find_removed(removed, upto).await?;
                self.cursor = upto;

                // The page may still contain tasks whose TTL has expired.
                tasks.retain(|(name, _)| !removed_names.contains(name));

                // Keep log order, because a client that disconnects resumes after the last version
                // that it received. Only the latest removal has a known version, so all removals
                // are placed there.
                let removal_index = tasks.partition_point(|(_, task)| task.version() < removed);
                let after_removal = tasks.split_off(removal_index);
                self.buffer.extend(tasks.into_iter().map(into_change));
                self.buffer
                    .extend(removed_names.into_iter().map(TaskChange::Removed));
                self.buffer
                    .extend(after_removal.into_iter().map(into_change));
                Ok(ControlFlow::Break(()))
            }
            _ => Ok(ControlFlow::Continue(self.cursor)),
        }
    }

    /// Returns the yielded tasks that no longer exist. Lists the namespace only if `removed`, the
    /// version of its latest removal, is newer than the removal cursor.
    async fn find_removed(
        &mut self,
        removed: Version,
        upto: Version,
    ) -> Result<Vec<String>, TaskError> {
        let mut removed_names = Vec::new();
        if removed <= self.removal_cursor {
            return Ok(removed_names);
        }

        if !self.live_names.is_empty() {
            let existing = list_names(&self.tasks).await?;
            removed_names.extend(self.live_names.difference(&existing).cloned());
        }

        // Cap at `upto`, because a lagging voter may later return a task that was removed after
        // this page.
        self.removal_cursor = self.removal_cursor.max(removed.min(upto));
        Ok(removed_names)
    }
}

/// Returns the names of all tasks in the namespace.
pub(crate) async fn list_names(tasks: &Tasks) -> Result<BTreeSet<String>, TaskError> {
    let statuses = tasks.list().await?.into_iter();
    Ok(statuses.map(|status| status.name).collect())
}

fn into_change((name, task): (String, task::TaskRow)) -> TaskChange {
    TaskChange::Changed(Box::new(Status::new(name, &ObservedTask::from_row(task))))
}
