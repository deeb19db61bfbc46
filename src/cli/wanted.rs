//! Tasks as a manifest wants them.

use std::fmt;

use super::problem::{FAILED, Problem};
use super::say;
use super::task_steps::{create, set_metadata, spec_of};
use crate::state_machine::task::{TaskMetadata, TaskSpec};
use crate::task::steps::Steps;
use crate::task::{Status, TaskError, TaskLink};

pub(super) struct WantedTask {
    pub(super) namespace: String,
    pub(super) name: String,
    pub(super) spec: TaskSpec,
    pub(super) metadata: TaskMetadata,
}

/// What became of a task that was wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AppliedTask {
    Created,
    /// It has other labels and annotations now.
    Configured,
    Unchanged,
}

impl fmt::Display for AppliedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Created => "created",
            Self::Configured => "configured",
            Self::Unchanged => "unchanged",
        })
    }
}

impl WantedTask {
    /// What is to be done with a task that stands so.
    pub(super) fn compare(&self, status: Option<&Status>) -> Result<AppliedTask, Problem> {
        let Some(status) = status else {
            return Ok(AppliedTask::Created);
        };
        self.has_spec(status)?;
        Ok(if self.merged(status) == status.metadata {
            AppliedTask::Unchanged
        } else {
            AppliedTask::Configured
        })
    }

    /// Creates the task, or updates its labels. Others may do the same at the same time.
    pub(super) async fn apply<L: TaskLink>(&self, tasks: L) -> Result<AppliedTask, Problem> {
        let task = Steps::new(tasks, self.name.clone(), self.spec);
        loop {
            let status = task.status().await?;
            let applied = self.compare(status.as_ref())?;
            match status {
                None => match create(&task, self.spec, self.metadata.clone()).await {
                    Ok(_) => return Ok(applied),
                    Err(TaskError::Exists(_)) => {}
                    Err(error) => return Err(error.into()),
                },
                Some(status) if applied == AppliedTask::Configured => {
                    let updated = set_metadata(&task, self.merged(&status), status.version);
                    if updated.await?.is_some() {
                        return Ok(applied);
                    }
                }
                Some(_) => return Ok(applied),
            }
        }
    }

    /// Other tools add labels and annotations, too. Those stay.
    fn merged(&self, status: &Status) -> TaskMetadata {
        let mut merged = status.metadata.clone();
        merged.labels.extend(self.metadata.labels.clone());
        merged.annotations.extend(self.metadata.annotations.clone());
        merged
    }

    /// A task keeps its spec until it is deleted.
    fn has_spec(&self, status: &Status) -> Result<(), Problem> {
        if spec_of(status) == self.spec {
            return Ok(());
        }
        let (name, once) = (&self.name, say::once_in(&self.namespace));
        let message = format!(
            "{name} exists with another spec, so nothing was created: run `{once} delete {name}` \
             first"
        );
        Err(Problem::new(FAILED, message))
    }
}
