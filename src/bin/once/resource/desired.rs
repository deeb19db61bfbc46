//! Tasks as a manifest wants them.

use std::fmt;
use std::time::SystemTime;

use raft_once::Network;
use raft_once::internal::state_machine::task::{TaskMetadata, TaskSpec};
use raft_once::internal::task::steps::Steps;
use raft_once::internal::task::{TaskLink, TaskLinkError};
use raft_once::task::{Status, TaskError};

use super::kube_fields::KubeFields;
use crate::error::{FAILED, Problem};
use crate::output::console;
use crate::task_steps::{
    TTL_NEEDS_UPGRADE, can_change_ttl, create, expiry_warning, ttl_of, update,
};

pub(crate) struct WantedTask {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) spec: TaskSpec,
    pub(crate) metadata: TaskMetadata,
}

/// What became of a task that was wanted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AppliedTask {
    Created,
    /// It has another TTL, or other labels and annotations.
    Configured {
        warning: Option<String>,
    },
    Unchanged,
}

impl AppliedTask {
    pub(crate) fn warning(&self) -> Option<&str> {
        match self {
            Self::Configured { warning } => warning.as_deref(),
            Self::Created | Self::Unchanged => None,
        }
    }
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

impl WantedTask {
    /// What is to be done with a task that stands so.
    pub(super) fn compare(&self, status: Option<&Status>) -> Result<AppliedTask, Problem> {
        let Some(status) = status else {
            return Ok(AppliedTask::Created);
        };
        self.check_spec(status)?;
        let desired = self.desired(status);
        Ok(if desired == *status {
            AppliedTask::Unchanged
        } else {
            let warning = expiry_warning(&desired, SystemTime::now());
            AppliedTask::Configured { warning }
        })
    }

    /// Fails if this cluster cannot give a task with this status what is wanted.
    pub(crate) async fn check(
        &self,
        status: Option<&Status>,
        network: &Network,
    ) -> Result<(), Problem> {
        self.compare(status)?;
        let changes_ttl = status.is_some_and(|status| status.ttl != ttl_of(self.spec));
        if changes_ttl && !can_change_ttl(network).await? {
            let name = &self.name;
            let message = format!(
                "{name} exists with another TTL, so nothing was created; {TTL_NEEDS_UPGRADE}"
            );
            return Err(Problem::new(FAILED, message));
        }
        Ok(())
    }

    /// Creates the task, or updates it. Others may do the same at the same time.
    pub(crate) async fn apply<L: TaskLink>(&self, tasks: L) -> Result<AppliedTask, Problem>
    where
        Problem: From<L::Error>,
    {
        let task = Steps::new(tasks, self.name.clone(), self.spec);
        loop {
            let status = task.status().await?;
            let applied = self.compare(status.as_ref())?;
            match status {
                None => match create(&task, self.spec, self.metadata.clone()).await {
                    Ok(_) => return Ok(applied),
                    Err(error) if matches!(error.as_task_error(), Some(TaskError::Exists(_))) => {}
                    Err(error) => return Err(error.into()),
                },
                Some(status) if applied != AppliedTask::Unchanged => {
                    let desired = self.desired(&status);
                    if update(&task, &status, &desired).await?.is_some() {
                        return Ok(applied);
                    }
                }
                Some(_) => return Ok(applied),
            }
        }
    }

    /// Other tools add labels and annotations, too. Those stay.
    fn desired(&self, status: &Status) -> Status {
        let mut desired = status.clone();
        desired.ttl = ttl_of(self.spec);
        let metadata = &mut desired.metadata;
        metadata.labels.extend(self.metadata.labels.clone());
        metadata
            .annotations
            .extend(self.metadata.annotations.clone());
        let mut fields = KubeFields::of(metadata);
        let changes_ttl = desired.ttl != status.ttl;
        fields.spec_changes = fields.spec_changes.saturating_add(changes_ttl.into());
        fields.store(metadata);
        desired
    }

    /// Scripts rely on a conflict for any other spec. The exception is the TTL of a task that has
    /// run, because deleting that task to resolve the conflict would run it again.
    fn check_spec(&self, status: &Status) -> Result<(), Problem> {
        let allows_ttl = status.executed() || status.ttl == ttl_of(self.spec);
        if status.policy == self.spec.policy && allows_ttl {
            return Ok(());
        }
        let (name, once) = (&self.name, console::once_in(&self.namespace));
        let advice = if status.executed() {
            format!("only its TTL can change, and after `{once} delete {name}` it would run again")
        } else {
            format!("run `{once} delete {name}` first")
        };
        let message = format!("{name} exists with another spec, so nothing was created: {advice}");
        Err(Problem::new(FAILED, message))
    }
}
