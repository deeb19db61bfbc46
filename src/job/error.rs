//! Why something about a job could not be done.

use super::new_job::JobError;
use crate::engine::client::from_no_answer;
use crate::engine::peer::Denied;
use crate::engine::state_machine::job::JobRefusal;

/// Why something about a job was not done, or is not known to be.
///
/// Exhaustive, so that a `match` handles every case.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum JobsError {
    /// The job was not created: the field that is wrong, and what is wrong with it.
    #[error("{0}")]
    Refused(JobError),
    /// No leader could be asked, or confirmed it, within the network's write timeout. It may be
    /// committed yet: look before asking again to create a job or to run one.
    #[error(
        "no majority of the voters answers. If you asked for a change, it may still happen: look at the \
         job before you try again"
    )]
    Offline,
    /// There is no such job.
    #[error("there is no such job: nobody created it, or it was deleted")]
    Missing,
    /// The namespace holds as many jobs as it may, and no ended job can make room.
    #[error(
        "the namespace is full: it holds 10,000 jobs or 16 MiB, and none of them ended more than two \
         minutes ago; delete some, or use another namespace"
    )]
    Full,
    /// Another job has this name. Nothing was done.
    #[error(
        "another job has this name: apply the document to change that job, or use another name"
    )]
    NameTaken,
    /// Somebody has asked already for the job to be run now, and no worker has begun yet.
    #[error("somebody has already asked for this run, and no worker has started it yet")]
    AlreadyRequested,
    /// The clock of the leader has jumped by hours just now.
    #[error("the clock of the leader has jumped by hours just now: try again")]
    ClockJumped,
    /// The job changes all the time; nothing was done.
    #[error("other programs change this job all the time; nothing was done: try again")]
    Busy,
    /// The ticket of this node does not allow it. Nothing was done.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The network was shut down.
    #[error("the network was shut down")]
    NetworkDown,
}

debug_is_display!(JobsError);

from_no_answer!(JobsError);

impl JobsError {
    /// An older release could not read it.
    pub(super) fn not_finalized() -> Self {
        Self::Refused(JobError {
            field: "onFailure".into(),
            message: "some voters run an older release, or may go back to one: end the upgrade with `once \
                      upgrade --finalize`"
                .into(),
        })
    }

    /// Of what an operator asks for. `programs` are those of the job.
    pub(super) fn of(refusal: JobRefusal, programs: &str) -> Self {
        match refusal {
            JobRefusal::Full => Self::Full,
            JobRefusal::Running => Self::AlreadyRequested,
            JobRefusal::Early => Self::ClockJumped,
            JobRefusal::NameTaken => Self::NameTaken,
            JobRefusal::Changed => Self::Busy,
            JobRefusal::CommandsNotAllowed => Self::Refused(JobError {
                field: "command".into(),
                message: format!(
                    "the voters do not allow jobs to run {programs}: add it to the list of each voter, as \
                     in `once serve --allow-commands={programs},..`, or use an api{}",
                    if programs.starts_with('/') {
                        ""
                    } else {
                        ". Write the full path in both places, as in /usr/bin/env"
                    }
                ),
            }),
            JobRefusal::NotFinalized => Self::not_finalized(),
            JobRefusal::Missing
            | JobRefusal::Paused
            | JobRefusal::Ended
            | JobRefusal::Superseded => Self::Missing,
        }
    }
}
