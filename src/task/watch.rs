//! What changes in a namespace, as a stream.

use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;

use futures::stream::{BoxStream, StreamExt, try_unfold};

use super::status::Status;
use super::{TaskError, Tasks};
use crate::engine::protocol::{Response, Seen, StateQuery, TasksAnswer};
use crate::engine::state_machine::task;
use crate::id::Version;
use crate::subscription::{PlaceWatcher, stream_of};

/// Something that has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TaskChange {
    /// A task is new, or stands otherwise than before.
    Changed(Box<Status>),
    /// The task of this name was deleted or forgotten.
    Removed(String),
}

/// A stream of what changes in a namespace: see [`Tasks::watch`].
///
/// Several changes of one task may become one, the last; none is lost. That a task is abandoned is
/// no change, but something that the leader says when it is asked: see
/// [`Task::status`](super::Task::status) and [`Task::wait`](super::Task::wait). While this node is
/// offline the stream waits, and then goes on.
///
/// # Errors
///
/// It ends after [`TaskError::NetworkDown`], when the network is shut down, and after
/// [`TaskError::Denied`].
pub struct Watch(BoxStream<'static, Result<TaskChange, TaskError>>);

stream_of!(Watch: Result<TaskChange, TaskError>);

/// What changes in a namespace.
pub(crate) struct TaskChanges {
    tasks: Tasks,
    /// Everything up to here was read.
    pub(crate) read: Version,
    /// The last removal that was looked into.
    pub(crate) removed: Version,
    /// All that the stream has told of and that is not removed.
    told: BTreeSet<String>,
    /// What was read, and is not told yet.
    pub(crate) untold: VecDeque<TaskChange>,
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
            read: Version::ZERO,
            removed: Version::ZERO,
            told: BTreeSet::new(),
            untold: VecDeque::new(),
        }
    }

    pub(crate) async fn next(&mut self) -> Result<TaskChange, TaskError> {
        let tasks = self.tasks.clone();
        let mut watcher = PlaceWatcher::new(tasks.hold(), None);
        loop {
            if let Some(change) = self.untold.pop_front() {
                match &change {
                    TaskChange::Changed(status) => self.told.insert(status.name.clone()),
                    TaskChange::Removed(name) => self.told.remove(name),
                };
                return Ok(change);
            }
            watcher.found(self.read().await).await?;
        }
    }

    /// Reads what has changed. Continues with a version if nothing has changed up to there.
    pub(crate) async fn read(&mut self) -> Result<ControlFlow<(), Version>, TaskError> {
        let (group, after) = (self.tasks.hold().group(), self.read);
        let query = StateQuery::TaskChanges { group, after };
        match self.tasks.hold().read_seen(query).await? {
            Response::Tasks(TasksAnswer::Changes(task::ChangedTasks {
                mut tasks,
                upto,
                removed,
            })) if upto > self.read => {
                let gone = self.find_removed(removed, upto).await?;
                self.read = upto;
                // Their ttl may be over.
                tasks.retain(|(name, _)| !gone.contains(name));
                // In the order of the log: a client that breaks off asks for all that is after the
                // last version that it has heard of.
                let before = tasks.partition_point(|(_, task)| task.version() < removed);
                let behind = tasks.split_off(before);
                self.untold.extend(tasks.into_iter().map(changed));
                self.untold
                    .extend(gone.into_iter().map(TaskChange::Removed));
                self.untold.extend(behind.into_iter().map(changed));
                Ok(ControlFlow::Break(()))
            }
            _ => Ok(ControlFlow::Continue(self.read)),
        }
    }

    /// What of all that was told of is not there any more.
    async fn find_removed(
        &mut self,
        removed: Version,
        upto: Version,
    ) -> Result<Vec<String>, TaskError> {
        let mut gone = Vec::new();
        if removed <= self.removed {
            return Ok(gone);
        }
        if !self.told.is_empty() {
            let there = names(&self.tasks).await?;
            gone.extend(self.told.difference(&there).cloned());
        }
        // What was removed after this page may be told of by somebody who does not know that yet.
        self.removed = self.removed.max(removed.min(upto));
        Ok(gone)
    }
}

pub(crate) async fn names(tasks: &Tasks) -> Result<BTreeSet<String>, TaskError> {
    let all = tasks.list().await?.into_iter();
    Ok(all.map(|status| status.name).collect())
}

fn changed((name, task): (String, task::TaskRow)) -> TaskChange {
    TaskChange::Changed(Box::new(Status::of(name, &Seen::now(task))))
}
