//! The error type of task operations.

use super::ClaimId;
use super::status::Status;
use crate::engine::node_state::{DISK_FULL, NETWORK_DOWN, OfflineCause, impl_from_request_error};
use crate::engine::peer::Denied;

/// Error returned when a task operation failed or its outcome is unknown.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TaskError {
    /// A name or another argument is invalid. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// No leader responded within the write timeout. For [`claim`](super::Task::claim) and
    /// [`run`](super::Task::run), nothing was claimed. Any other operation may still commit, and is
    /// safe to retry.
    #[error(
        "{0}; nothing was started here: find the cause with `once status` or Network::state, then \
         try again"
    )]
    Offline(OfflineCause),
    /// The voters reject this node, for example because of a wrong secret or a revoked ticket.
    /// Retrying does not help. No action was started, but another change may have committed.
    #[error("the voters reject this node: {0}")]
    Refused(String),
    /// The claim timed out but may still commit, blocking other claimants. The action was not
    /// started. Call [`claim_as`](super::Task::claim_as) with the same ID to learn the result.
    #[error(
        "the cluster did not confirm claim {0} in time, so the task may be claimed; nothing \
         was started here: claim again with this id, or reset the task when it shows as \
         abandoned"
    )]
    InDoubt(ClaimId),
    /// The task was never created, was deleted, or has expired.
    #[error("there is no such task: it was never created, was deleted, or its TTL has expired")]
    Missing,
    /// The task already exists.
    #[error("the task already exists: reset it to run it again, or delete it first")]
    Exists(Box<Status>),
    /// This handle starts a task at most once, which is the default. But the task was created with
    /// [`Policy::AtLeastOnce`](super::Policy::AtLeastOnce), and waits for another attempt. Nothing
    /// was started here.
    #[error(
        "the task {:?} was created as at-least-once and has already been started, so this \
         at-most-once call starts no second attempt: add .at_least_once() if the action may run \
         again, or else check what it has done and delete the task",
        .0.name
    )]
    AlreadyStarted(Box<Status>),
    /// The namespace has reached its task limit, and none of its tasks has expired.
    #[error(
        "the namespace is full: it holds 10,000 tasks; delete some, use another namespace, or \
         create tasks with a TTL so short that fewer remain; for a stream of events, claim keys of \
         an expiring map instead"
    )]
    Full,
    /// The voters' disks are nearly full, so they take no new task. Nothing was started. Existing
    /// tasks can still be claimed, finished and deleted.
    #[error("{}", DISK_FULL)]
    DiskFull,
    /// The claim no longer belongs to the task's latest attempt, because another attempt was
    /// claimed or the task was reset. The outcome was not recorded.
    #[error("the outcome was not recorded: the task was reset, or another host has taken it over")]
    Superseded,
    /// The task already has a final outcome, because an operator resolved it or its last attempt
    /// expired.
    #[error("the outcome was not recorded: the task already has an outcome")]
    Ended(Box<Status>),
    /// Only an abandoned task can be resolved.
    #[error(
        "the task is not abandoned: if its host has just died, wait 15 seconds; otherwise \
         reset or delete the task"
    )]
    NotAbandoned(Box<Status>),
    /// Every retry conflicted with a concurrent change to the task, or 100,000 calls wait for
    /// admission on this node: see
    /// [`NetworkStatus::overload`](crate::admin::NetworkStatus::overload). Nothing was changed.
    #[error("too many concurrent changes to this task, or this node is overloaded; try again")]
    Busy,
    /// The action panicked with this message. The attempt is recorded as failed if a quorum is
    /// reachable.
    #[error("the action panicked: {0}")]
    Panicked(String),
    /// This node's ticket does not permit the operation. Nothing was changed.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The node was shut down.
    #[error("{}", NETWORK_DOWN)]
    NetworkDown,
}

debug_is_display!(TaskError);

impl TaskError {
    /// Returns whether the same call may succeed later. That is `false` for `InDoubt`, after which
    /// only [`claim_as`](super::Task::claim_as) with its ID may.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Offline(_) | Self::Busy)
    }
}

impl_from_request_error!(TaskError, Self::Busy, Self::DiskFull);

/// Converts a validation failure into `TaskError::Invalid`.
pub(super) fn invalid(reason: &'static str) -> TaskError {
    TaskError::Invalid(reason.into())
}
