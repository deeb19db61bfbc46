//! Why something about a task could not be done.

use super::ClaimId;
use super::status::Status;
use crate::engine::client::from_no_answer;
use crate::engine::peer::Denied;

/// Why something about a task was not done, or is not known to be.
///
/// Exhaustive, so that a `match` handles every case.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum TaskError {
    /// A name, or what was asked for, is out of bounds. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// No leader could be asked within the network's write timeout. Of a
    /// [`claim`](super::Task::claim) or a [`run`](super::Task::run): nothing was claimed. Anything
    /// else may be committed yet; to ask for it again is harmless.
    #[error(
        "no majority of the voters answers; nothing was started here: find the cause with \
         `once status` or Network::status, then try again"
    )]
    Offline,
    /// The claim was not confirmed within the network's write timeout, and may be committed yet.
    /// Nothing was started here, and if it is committed, nothing else is: claim with the same id
    /// ([`claim_as`](super::Task::claim_as)) to learn it.
    #[error(
        "the cluster did not confirm claim {0} in time, so the task may be claimed; nothing \
         was started here: claim again with this id, or reset the task when it shows as \
         abandoned"
    )]
    InDoubt(ClaimId),
    /// There is no such task: it was never created, or was deleted or forgotten.
    #[error("there is no such task: nobody created it, or it was deleted, or its ttl is over")]
    Missing,
    /// The task is there already.
    #[error("the task exists already: reset it to run it again, or delete it first")]
    Exists(Box<Status>),
    /// The namespace holds as many tasks as it may, and none is over.
    #[error(
        "the namespace is full: it holds 10,000 tasks; delete some, give tasks a ttl, or use \
         another namespace"
    )]
    Full,
    /// The claim is not that of the task's last attempt: another one was claimed, or the task was
    /// reset. The outcome was not recorded.
    #[error(
        "the outcome was not recorded: somebody has reset the task, or another host has taken \
         it over"
    )]
    Superseded,
    /// The task has another outcome, which stays: an operator has resolved it, or its last attempt
    /// was given up.
    #[error("the outcome was not recorded: the task has an outcome already")]
    Ended(Box<Status>),
    /// Only an abandoned task can be resolved.
    #[error(
        "the task is not abandoned: if its host has just died, wait 15 seconds; otherwise \
         reset or delete the task"
    )]
    NotAbandoned(Box<Status>),
    /// The task changes all the time; nothing was done.
    #[error("other programs change this task all the time; try again")]
    Busy,
    /// The action panicked, with this message. It is recorded as failed, if that could be recorded.
    #[error("the action panicked: {0}")]
    Panicked(String),
    /// The ticket of this node does not allow it. Nothing was done.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The network was shut down, for good: open a new one.
    #[error("the network was shut down; start a new one and open the tasks there")]
    NetworkDown,
}

debug_is_display!(TaskError);

from_no_answer!(TaskError);

/// Of a bound that is not kept.
pub(super) fn invalid(reason: &'static str) -> TaskError {
    TaskError::Invalid(reason.into())
}
