//! What nodes ask the leader about jobs.

use std::sync::Arc;

use crate::codec::{Decode, Encode};
use crate::engine::state_machine::job::{
    self, Action, ExecutionRow, JobId, JobRow, JobStep, OutputRow, QueuedNotification,
    SPEC_BYTES_MAX, Slot,
};
use crate::engine::state_machine::task::{ClaimId, HistoryRow, check_who};
use crate::id::{GroupId, Version};

/// What the leader is asked about the jobs of a namespace, beside steps to commit.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum JobsQuery {
    /// How does this job stand? A silent worker is expired first, where another may go on.
    Look { job: JobId },
    /// The jobs from this one on.
    Page { from: JobId },
    /// The worker with this claim is at work.
    Renew {
        job: JobId,
        slot: Slot,
        claim: ClaimId,
    },
    /// What have operators done?
    History,
    /// This worker is there, and runs these programs. What time is it?
    Attend {
        worker: String,
        programs: Vec<String>,
    },
    /// How does the job with this name stand?
    LookUp { name: String },
    /// The executions of a job that were claimed before a version, latest first.
    Executions { job: JobId, before: Version },
    /// How does the job stand that was created by this command?
    LookUpMade { by: ClaimId },
    /// What belongs to a job beside its row?
    More { job: JobId },
    /// Lists the undelivered failure notifications of the jobs `from` to `to`. Feature level 3.
    Notifications { from: JobId, to: JobId },
}

/// A job, and for how long the leader has not heard from its workers.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct JobSeen {
    pub(crate) job: Arc<JobRow>,
    /// Of each execution that runs.
    pub(crate) silent_ms: Vec<(Slot, u64)>,
}

/// What the leader knows beside the jobs of a namespace: its workers, and the time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct JobWorkers {
    /// `false`: the leader is new, or was without a majority a moment ago. Then some workers may
    /// not have reported yet.
    pub(crate) are_known: bool,
    pub(crate) count: u32,
    /// What their commands may be; see [`JobRules::programs_allowed`](crate::JobRules).
    pub(crate) programs: Vec<String>,
    /// In milliseconds since 1970.
    pub(crate) now_ms: u64,
}

impl JobWorkers {
    /// The most programs that are told of one worker, and of all.
    pub(crate) const PROGRAMS_MAX: usize = 64;

    /// In place of a program: all of them.
    #[cfg(any(test, feature = "jobs"))]
    pub(crate) const ALL_PROGRAMS: &str = "*";

    /// What a worker tells of the programs that it allows. Of a long list it tells "all". This only
    /// decides whether a job shows that no worker runs it.
    #[cfg(feature = "jobs")]
    pub(crate) fn told(programs: Vec<String>) -> Vec<String> {
        if Self::is_short(&programs) {
            programs
        } else {
            vec![Self::ALL_PROGRAMS.into()]
        }
    }

    fn is_short(programs: &[String]) -> bool {
        let bytes: usize = programs.iter().map(String::len).sum();
        programs.len() <= Self::PROGRAMS_MAX && bytes <= SPEC_BYTES_MAX
    }

    /// Some worker runs a job with this program, or without one, as far as is known.
    #[cfg(any(test, feature = "jobs"))]
    pub(crate) fn can_run(&self, program: Option<&str>) -> bool {
        let runs = |known: &String| known == Self::ALL_PROGRAMS || Some(known.as_str()) == program;
        let can = self.count > 0 && (program.is_none() || self.programs.iter().any(runs));
        can || !self.are_known
    }
}

/// What belongs to a job beside its row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct JobMore {
    /// What is done when it fails.
    pub(crate) on_failure: Option<Action>,
    /// The same for all jobs of the namespace that have nothing of their own.
    pub(crate) of_all: Option<Action>,
    /// What its executions have said that have succeeded.
    pub(crate) outputs: Vec<OutputRow>,
}

/// Failure notifications that have not been delivered, by job ID.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct NotificationPage {
    pub(crate) queued: Vec<QueuedNotification>,
    /// The first job of the next page.
    pub(crate) next: Option<JobId>,
    /// The leader's time, in milliseconds since 1970.
    pub(crate) now_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum JobsAnswer {
    Seen {
        /// As of which version.
        version: Version,
        seen: Option<Box<JobSeen>>,
        workers: JobWorkers,
    },
    Page {
        version: Version,
        jobs: Vec<JobSeen>,
        workers: JobWorkers,
        /// Where to go on, if there are more.
        next: Option<JobId>,
    },
    /// Whether the slot is still run under this claim.
    Renewed(bool),
    /// A claim comes too soon after an attempt that failed.
    NotYet {
        wait_ms: u64,
    },
    /// The jobs that have changed after a version.
    Changes(job::ChangedJobs),
    History(Vec<HistoryRow>),
    Executions(Vec<ExecutionRow>),
    /// The leader's, in milliseconds since 1970.
    Time(u64),
    More(Box<JobMore>),
    /// `None`: the cluster's feature level has no queue.
    Notifications(Option<NotificationPage>),
}

impl JobsQuery {
    /// Why no honest node asks it of this group.
    pub(crate) fn check(&self, group: GroupId) -> Result<(), &'static str> {
        if !group.is_jobs() {
            return Err("there are no jobs in this group");
        }
        match self {
            Self::Attend { worker, programs } => {
                if JobWorkers::is_short(programs) {
                    check_who(worker)
                } else {
                    Err("a worker tells 64 programs at most, of 8 KiB together")
                }
            }
            _ => Ok(()),
        }
    }
}

/// Why no honest node proposes this step: only a leader says who is silent.
pub(super) fn check_proposed(command: &job::JobCommand) -> Result<(), &'static str> {
    match command.step {
        JobStep::Expire { .. } | JobStep::Abandon { .. } => Err("only a leader judges jobs"),
        _ => command.check(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn attend(worker: &str, programs: Vec<String>) -> Result<(), &'static str> {
        let worker = worker.into();
        JobsQuery::Attend { worker, programs }.check(GroupId::of_jobs("shop"))
    }

    fn programs(count: usize, bytes: usize) -> Vec<String> {
        vec!["x".repeat(bytes); count]
    }

    #[test]
    fn a_query_needs_a_group_of_jobs() {
        assert!(JobsQuery::History.check(GroupId::of_jobs("shop")).is_ok());
        assert!(JobsQuery::History.check(GroupId::of_tasks("shop")).is_err());
    }

    #[test]
    fn a_worker_needs_a_valid_name_and_a_short_list_of_programs() {
        assert!(attend("host", programs(JobWorkers::PROGRAMS_MAX, 1)).is_ok());
        assert!(attend("host", programs(JobWorkers::PROGRAMS_MAX + 1, 1)).is_err());
        assert!(attend("host", programs(1, SPEC_BYTES_MAX)).is_ok());
        assert!(attend("host", programs(1, SPEC_BYTES_MAX + 1)).is_err());
        assert!(attend("host\n", Vec::new()).is_err());
    }

    #[cfg(feature = "jobs")]
    #[test]
    fn a_worker_with_a_long_list_tells_that_it_runs_all_programs() {
        assert_eq!(JobWorkers::told(programs(2, 1)), programs(2, 1));
        let long = programs(JobWorkers::PROGRAMS_MAX + 1, 1);
        assert_eq!(JobWorkers::told(long), [JobWorkers::ALL_PROGRAMS]);
    }

    #[test]
    fn a_step_that_judges_is_refused_from_other_nodes() {
        let check = |by: &str, step| {
            check_proposed(&job::JobCommand {
                job: JobId::NONE,
                id: ClaimId([1; 16]),
                by: by.into(),
                seen: Version::ZERO,
                at_ms: 0,
                step,
            })
        };
        let slot = Slot::Now(Version::ZERO);
        assert!(check("host", JobStep::Expire { slot }).is_err());
        assert!(check("host", JobStep::Abandon { slot }).is_err());
        assert!(check("host", JobStep::Pause).is_ok());
        assert!(check("host\n", JobStep::Pause).is_err());
    }
}
