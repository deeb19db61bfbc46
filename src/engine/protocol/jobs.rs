//! Wire messages for job queries.

use std::sync::Arc;

use crate::codec::{Decode, Encode};
use crate::engine::state_machine::job::{
    self, Action, ExecutionRow, JobId, JobRow, JobStep, OutputRow, QueuedNotification,
    SPEC_BYTES_MAX, Slot,
};
use crate::engine::state_machine::task::{ClaimId, HistoryRow, check_actor};
use crate::id::{GroupId, Version};

/// A query to the leader about the jobs of a namespace. Job commands are sent as commits instead.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum JobsQuery {
    /// Gets a job, after ending the attempts of unresponsive workers and completing a stop.
    Get { job: JobId },
    /// Lists jobs, starting at `from`.
    Page { from: JobId },
    /// A heartbeat of the worker that holds `claim`.
    Renew {
        job: JobId,
        slot: Slot,
        claim: ClaimId,
    },
    /// Lists the audit history of operator actions.
    History,
    /// A worker's heartbeat, with the programs that it can run. The response is the cluster time.
    WorkerHeartbeat {
        worker: String,
        programs: Vec<String>,
    },
    /// Gets a job by name.
    GetByName { name: String },
    /// Lists the executions of a job that were claimed before a version, latest first.
    Executions { job: JobId, before: Version },
    /// Gets the job that the command with this ID created.
    GetByCreation { by: ClaimId },
    /// Gets the parts of a job that are stored outside its row.
    Details { job: JobId },
    /// Lists the undelivered failure notifications of the jobs `from` to `to`.
    Notifications { from: JobId, to: JobId },
    /// A `Page` of at most `limit` jobs.
    ShortPage { from: JobId, limit: u16 },
}

/// A job with the liveness of its workers.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ObservedJob {
    pub(crate) job: Arc<JobRow>,
    /// The time since the last heartbeat of each running execution.
    pub(crate) heartbeat_ages_ms: Vec<(Slot, u64)>,
}

/// The live workers of a namespace, and the cluster time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct JobWorkers {
    /// `false` shortly after an election or an outage, when some workers may not have reported yet.
    pub(crate) is_complete: bool,
    pub(crate) count: u32,
    /// The programs that the workers allow: see `JobRules::programs_allowed`.
    pub(crate) programs: Vec<String>,
    /// Milliseconds since the Unix epoch.
    pub(crate) now_ms: u64,
}

impl JobWorkers {
    /// The maximum number of programs reported, both per worker and in total.
    pub(crate) const PROGRAMS_MAX: usize = 64;

    /// A wildcard that matches every program.
    #[cfg(any(test, feature = "jobs"))]
    pub(crate) const ALL_PROGRAMS: &str = "*";

    /// Returns the programs that a worker advertises. An overlong list becomes the wildcard, which
    /// only affects whether a job is shown as having no worker.
    #[cfg(feature = "jobs")]
    pub(crate) fn advertised_programs(programs: Vec<String>) -> Vec<String> {
        if Self::is_within_limits(&programs) {
            programs
        } else {
            vec![Self::ALL_PROGRAMS.into()]
        }
    }

    fn is_within_limits(programs: &[String]) -> bool {
        let bytes: usize = programs.iter().map(String::len).sum();
        programs.len() <= Self::PROGRAMS_MAX && bytes <= SPEC_BYTES_MAX
    }

    /// Returns whether some worker may be able to run a job with this program, or a job without
    /// one. Returns `true` while the list of workers is incomplete.
    #[cfg(any(test, feature = "jobs"))]
    pub(crate) fn can_run(&self, program: Option<&str>) -> bool {
        let is_match =
            |allowed: &String| allowed == Self::ALL_PROGRAMS || Some(allowed.as_str()) == program;
        let has_worker =
            self.count > 0 && (program.is_none() || self.programs.iter().any(is_match));
        has_worker || !self.is_complete
    }
}

/// The parts of a job that are stored outside its row.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct JobDetails {
    /// The job's own failure action.
    pub(crate) on_failure: Option<Action>,
    /// The namespace's failure action, for jobs without their own.
    pub(crate) default_on_failure: Option<Action>,
    /// The output of successful executions.
    pub(crate) outputs: Vec<OutputRow>,
}

/// Failure notifications that have not been delivered, by job ID.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct NotificationPage {
    pub(crate) queued: Vec<QueuedNotification>,
    /// The first job of the next page.
    pub(crate) next: Option<JobId>,
    /// The cluster time, in milliseconds since the Unix epoch.
    pub(crate) now_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum JobsResponse {
    Job {
        /// The namespace version that the response reflects.
        version: Version,
        observed: Option<Box<ObservedJob>>,
        workers: JobWorkers,
    },
    Page {
        version: Version,
        jobs: Vec<ObservedJob>,
        workers: JobWorkers,
        /// The first job of the next page, if there is one.
        next: Option<JobId>,
    },
    /// Whether the claim still holds the slot.
    Renewed(bool),
    /// The claim came too early. Retry after `wait_ms`.
    RetryAfter {
        wait_ms: u64,
    },
    /// The jobs that changed after a version.
    Changes(job::ChangedJobs),
    History(Vec<HistoryRow>),
    Executions(Vec<ExecutionRow>),
    /// The cluster time, in milliseconds since the Unix epoch.
    Time(u64),
    Details(Box<JobDetails>),
    /// A page of undelivered notifications. It is never `None`, but the `Option` is part of the
    /// wire format.
    Notifications(Option<NotificationPage>),
}

impl JobsQuery {
    /// Returns the start and the limit of the page that this query requests, if it does.
    pub(crate) fn as_page(&self) -> Option<(JobId, usize)> {
        match *self {
            Self::Page { from } => Some((from, usize::MAX)),
            Self::ShortPage { from, limit } => Some((from, limit.into())),
            _ => None,
        }
    }

    /// Rejects a query that a well-behaved node would never send for this group.
    pub(crate) fn validate(&self, group: GroupId) -> Result<(), &'static str> {
        if !group.is_jobs() {
            return Err("there are no jobs in this group");
        }

        match self {
            Self::WorkerHeartbeat { worker, programs } => {
                if JobWorkers::is_within_limits(programs) {
                    check_actor(worker)
                } else {
                    Err("a worker may advertise at most 64 programs, totaling 8 KiB")
                }
            }
            _ => Ok(()),
        }
    }
}

/// Validates a job command from another node. Only the leader may expire or abandon an attempt.
pub(super) fn validate_proposal(command: &job::JobCommand) -> Result<(), &'static str> {
    match command.step {
        JobStep::Expire { .. } | JobStep::Abandon { .. } => {
            Err("only the leader may expire job attempts")
        }
        _ => command.check(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn validate_heartbeat(worker: &str, programs: Vec<String>) -> Result<(), &'static str> {
        let worker = worker.into();
        JobsQuery::WorkerHeartbeat { worker, programs }.validate(GroupId::of_jobs("shop"))
    }

    fn programs(count: usize, bytes: usize) -> Vec<String> {
        vec!["x".repeat(bytes); count]
    }

    #[test]
    fn query_requires_job_group() {
        assert!(
            JobsQuery::History
                .validate(GroupId::of_jobs("shop"))
                .is_ok()
        );
        assert!(
            JobsQuery::History
                .validate(GroupId::of_tasks("shop"))
                .is_err()
        );
    }

    #[test]
    fn worker_requires_valid_name_and_bounded_program_list() {
        assert!(validate_heartbeat("host", programs(JobWorkers::PROGRAMS_MAX, 1)).is_ok());
        assert!(validate_heartbeat("host", programs(JobWorkers::PROGRAMS_MAX + 1, 1)).is_err());
        assert!(validate_heartbeat("host", programs(1, SPEC_BYTES_MAX)).is_ok());
        assert!(validate_heartbeat("host", programs(1, SPEC_BYTES_MAX + 1)).is_err());
        assert!(validate_heartbeat("host\n", Vec::new()).is_err());
    }

    #[cfg(feature = "jobs")]
    #[test]
    fn overlong_program_list_is_advertised_as_wildcard() {
        assert_eq!(
            JobWorkers::advertised_programs(programs(2, 1)),
            programs(2, 1)
        );
        let long = programs(JobWorkers::PROGRAMS_MAX + 1, 1);
        assert_eq!(
            JobWorkers::advertised_programs(long),
            [JobWorkers::ALL_PROGRAMS]
        );
    }

    #[test]
    fn expiry_steps_from_other_nodes_are_rejected() {
        let check = |by: &str, step| {
            validate_proposal(&job::JobCommand {
                job: JobId::NONE,
                id: ClaimId([1; 16]),
                by: by.into(),
                read_version: Version::ZERO,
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
