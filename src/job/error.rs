//! The error type of job operations.

use super::new_job::JobError;
use crate::engine::node_state::{DISK_FULL, OfflineCause, impl_from_request_error};
use crate::engine::peer::Denied;
use crate::engine::protocol::LEVEL_TOO_LOW;
use crate::engine::state_machine::job::JobRefusal;

/// The reason a job operation failed or has an unknown outcome.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JobsError {
    /// The request is invalid. The error names the field and the cause.
    #[error("{0}")]
    Invalid(JobError),
    /// No leader responded, or confirmed the change, within the network's write timeout. The change
    /// may still commit, so read the job before you retry creating or running it.
    #[error("{0}; a requested change may still commit, so check the job before you retry")]
    Offline(OfflineCause),
    /// The voters reject this node, for example because of a wrong secret or a revoked ticket.
    /// Retrying does not help, but an earlier attempt may have committed.
    #[error("the voters reject this node: {0}")]
    Refused(String),
    /// The job does not exist.
    #[error("no such job: it was never created, or was deleted")]
    Missing,
    /// The namespace is at its limit, and no finished job can be evicted.
    #[error(
        "the namespace is full: it holds 10,000 jobs or 16 MiB, and none of them ended more than \
         two minutes ago; delete some, or use another namespace"
    )]
    Full,
    /// The voters' disks are nearly full, so they take no new job. Existing jobs keep running.
    #[error("{}", DISK_FULL)]
    DiskFull,
    /// Another job has this name. Nothing was changed.
    #[error(
        "another job has this name: apply the document to change that job, or use another name"
    )]
    NameTaken,
    /// A manual run has already been requested, and no worker has started it yet.
    #[error("a run has already been requested, and no worker has started it yet")]
    AlreadyRequested,
    /// The leader's clock has just jumped by hours.
    #[error("the leader's clock has just jumped by hours: try again")]
    ClockJumped,
    /// Concurrent changes to the job exhausted the retries. Nothing was changed.
    #[error("too many concurrent changes to this job; nothing was changed: try again")]
    Busy,
    /// This node's ticket does not permit the operation. Nothing was changed.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The network was shut down.
    #[error("this node was shut down")]
    NetworkDown,
}

debug_is_display!(JobsError);

impl_from_request_error!(
    JobsError,
    Self::Offline(OfflineCause::Overloaded),
    Self::DiskFull
);

impl JobsError {
    pub(super) fn invalid(field: &str, message: impl Into<String>) -> Self {
        Self::Invalid(JobError::new(field, message))
    }

    /// Converts the refusal of an operator's command. `programs` lists the job's programs for the
    /// message.
    pub(super) fn from_refusal(refusal: JobRefusal, programs: &str) -> Self {
        match refusal {
            JobRefusal::Full => Self::Full,
            JobRefusal::Running => Self::AlreadyRequested,
            JobRefusal::ClockSkew => Self::ClockJumped,
            JobRefusal::NameTaken => Self::NameTaken,
            JobRefusal::Changed => Self::Busy,
            JobRefusal::CommandsNotAllowed => {
                let path_advice = if programs.starts_with('/') {
                    ""
                } else {
                    ". Write the full path in both places, as in /usr/bin/env"
                };
                let message = format!(
                    "the voters do not allow jobs to run {programs}: add it to the list of each \
                     voter, as in `once serve --allow-commands={programs},..`, or use an \
                     api{path_advice}"
                );
                Self::invalid("command", message)
            }
            JobRefusal::NotFinalized => Self::Refused(LEVEL_TOO_LOW.into()),
            JobRefusal::Missing
            | JobRefusal::Paused
            | JobRefusal::Ended
            | JobRefusal::Superseded => Self::Missing,
        }
    }
}
