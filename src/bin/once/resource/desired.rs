//! Reconciles a task with the desired state from a manifest, using optimistic concurrency.

use std::fmt;
use std::time::SystemTime;

use raft_once::internal::{TaskClient, TaskMetadata, TaskService, TaskServiceError, TaskSpec};
use raft_once::task::{Status, TaskError};

use super::kube_fields::KubeFields;
use crate::error::CliError;
use crate::output::console;
use crate::task_steps::{expiry_warning, ttl_of};

/// A task as a manifest describes it.
pub(crate) struct DesiredTask {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) spec: TaskSpec,
    pub(crate) metadata: TaskMetadata,
    /// The state that the manifest records, if it was exported from a task that had started.
    pub(crate) started_state: Option<String>,
}

/// The result of applying a desired task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AppliedTask {
    Created,
    /// Its TTL, labels or annotations changed.
    Configured {
        warning: Option<String>,
    },
    Unchanged,
}

impl fmt::Display for AppliedTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Created => "created",
            Self::Configured { .. } => "configured",
            Self::Unchanged => "unchanged",
        })
    }
}

impl DesiredTask {
    /// Determines what applying this would do to a task with `status`, or to a missing task.
    pub(super) fn compare(&self, status: Option<&Status>) -> Result<AppliedTask, CliError> {
        let Some(status) = status else {
            // A new task is always pending, so it must not have started where it was exported.
            return match &self.started_state {
                Some(state) => Err(CliError::usage(started_task_refusal(
                    &self.namespace,
                    &self.name,
                    state,
                ))),
                None => Ok(AppliedTask::Created),
            };
        };
        self.check_spec(status)?;

        let desired = self.merged_status(status);
        if desired == *status {
            return Ok(AppliedTask::Unchanged);
        }
        let warning = expiry_warning(&desired, SystemTime::now());
        Ok(AppliedTask::Configured { warning })
    }

    /// Fails if this cluster cannot bring a task with `status` to the desired state.
    pub(crate) fn check(&self, status: Option<&Status>) -> Result<(), CliError> {
        self.compare(status)?;

        // Local state accepts a new task with metadata of any size, but a voter does not.
        if status.is_none()
            && let Err(reason) = self.metadata.check()
        {
            return Err(CliError::usage(format!("{}: {reason}", self.name)));
        }
        Ok(())
    }

    /// Creates or updates the task, retrying if another process changes it concurrently.
    pub(crate) async fn apply<L: TaskService>(&self, tasks: L) -> Result<AppliedTask, CliError>
    where
        CliError: From<L::Error>,
    {
        let task = TaskClient::new(tasks, self.name.clone(), self.spec);
        loop {
            let status = task.status().await?;
            let applied = self.compare(status.as_ref())?;

            match status {
                None => match task.create(self.metadata.clone()).await {
                    Ok(_) => return Ok(applied),
                    // Another process has just created the task, so compare with that one.
                    Err(error) if matches!(error.as_task_error(), Some(TaskError::Exists(_))) => {}
                    Err(error) => return Err(error.into()),
                },
                Some(status) if applied != AppliedTask::Unchanged => {
                    let desired = self.merged_status(&status);
                    if task.update(&status, &desired).await?.is_some() {
                        return Ok(applied);
                    }
                }
                Some(_) => return Ok(applied),
            }
        }
    }

    /// Merges the desired state into `status`. Labels and annotations that other tools added are
    /// kept.
    fn merged_status(&self, status: &Status) -> Status {
        let mut desired = status.clone();
        desired.ttl = ttl_of(self.spec);

        let metadata = &mut desired.metadata;
        metadata.labels.extend(self.metadata.labels.clone());
        metadata
            .annotations
            .extend(self.metadata.annotations.clone());

        // A new TTL is a change of the spec, which raises the object's `metadata.generation`.
        let mut fields = KubeFields::of(metadata);
        if desired.ttl != status.ttl {
            fields.spec_changes = fields.spec_changes.saturating_add(1);
        }
        fields.store(metadata);
        desired
    }

    /// Fails if the existing task has another spec; scripts rely on this conflict. The exception is
    /// the TTL of a task that has run, because deleting that task to resolve the conflict would run
    /// it again.
    fn check_spec(&self, status: &Status) -> Result<(), CliError> {
        let is_ttl_allowed = status.executed() || status.ttl == ttl_of(self.spec);
        if status.policy == self.spec.policy && is_ttl_allowed {
            return Ok(());
        }

        let name = &self.name;
        let delete = console::task_hint(&self.namespace, "delete", name);
        let advice = if status.executed() {
            format!("only its TTL can change, and after `{delete}` it would run again")
        } else {
            format!("run `{delete}` first")
        };
        let message = format!("{name} exists with another spec, so nothing was created: {advice}");
        Err(CliError::failed(message))
    }
}

/// Explains why a task whose manifest records the started `state` is not created, and what to do.
pub(crate) fn started_task_refusal(namespace: &str, name: &str, state: &str) -> String {
    let run = console::task_hint(namespace, "run", name);
    format!(
        "{name} has the state {state:?} in its manifest, but would be created as pending and run \
         again, so nothing was created. If it is done, record that with `{run} -- true` and its \
         original --ttl and retry options. That command needs the cluster's ticket, or it records \
         the task only on this machine. To let it run again, remove its `status`"
    )
}
