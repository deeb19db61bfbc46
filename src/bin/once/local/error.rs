//! The error of task operations that may run against SQLite.

use raft_once::internal::{MaybeOffline, TaskServiceError};
use raft_once::task::TaskError;

use crate::error::CliError;

/// Why a task operation failed.
#[derive(Debug)]
pub(crate) enum TaskStoreError {
    /// An error that a cluster can return, too.
    Task(TaskError),
    /// The state directory or its database failed. Carries the message and the exit code.
    Local(CliError),
}

impl TaskServiceError for TaskStoreError {
    fn as_task_error(&self) -> Option<&TaskError> {
        match self {
            Self::Task(error) => Some(error),
            Self::Local(_) => None,
        }
    }
}

impl MaybeOffline for TaskStoreError {
    fn is_offline(&self) -> bool {
        matches!(self, Self::Task(TaskError::Offline(_)))
    }
}

impl From<TaskError> for TaskStoreError {
    fn from(error: TaskError) -> Self {
        Self::Task(error)
    }
}

impl From<TaskStoreError> for CliError {
    fn from(error: TaskStoreError) -> Self {
        match error {
            TaskStoreError::Task(error) => error.into(),
            TaskStoreError::Local(error) => error,
        }
    }
}
