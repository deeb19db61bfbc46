//! Wire messages for task queries.

use crate::codec::{Decode, Encode};
use crate::engine::state_machine::task::{
    self, ClaimId, HistoryRow, TaskName, TaskRow, TaskStep, check_name,
};
use crate::id::{GroupId, NodeId, Version};

/// The maximum length of a page cursor, which need not be a valid task name.
const FROM_BYTES_MAX: usize = 1_024;

/// A query to the leader about the tasks of a namespace. Task commands are sent as commits instead.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum TasksQuery {
    /// Gets a task, after removing it if its TTL has passed or expiring an unresponsive executor.
    Get { task: TaskName },
    /// Lists tasks, starting at `from`.
    Page { from: TaskName },
    /// Lists the audit history of operator actions.
    History,
    /// A heartbeat of the executor that holds `claim`.
    Renew { task: TaskName, claim: ClaimId },
    /// A heartbeat that also reports the executor's process.
    Report {
        task: TaskName,
        claim: ClaimId,
        process: Process,
    },
    /// Gets the time by which the leader judges TTLs.
    Time,
    /// A `Page` that reads at most `limit` rows.
    ShortPage { from: TaskName, limit: u16 },
}

/// The process that an executor runs, for display only.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Process {
    pub pid: u32,
    /// The command line, possibly truncated.
    pub command: String,
}

impl Process {
    /// The maximum length of a reported command line, in bytes.
    pub const COMMAND_BYTES_MAX: usize = 256;
}

/// A task with the liveness of its executor.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct ObservedTask {
    pub(crate) task: TaskRow,
    pub(crate) heartbeat_age_ms: u64,
    /// The process that the executor last reported, while the task is running.
    pub(crate) process: Option<Process>,
}

impl ObservedTask {
    /// Wraps a stored task without liveness information, as if its executor had just sent a
    /// heartbeat.
    pub fn from_row(task: TaskRow) -> Self {
        Self {
            task,
            heartbeat_age_ms: 0,
            process: None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum TasksResponse {
    Task {
        /// The namespace version that the response reflects.
        version: Version,
        observed: Option<Box<ObservedTask>>,
    },
    Page {
        tasks: Vec<(TaskName, ObservedTask)>,
        /// The first task of the next page, if there is one.
        next: Option<TaskName>,
        /// The namespace version that the response reflects.
        version: Version,
    },
    History {
        history: Vec<HistoryRow>,
        /// The leader that served the query.
        leader: NodeId,
    },
    /// Whether the task still runs under this claim.
    Renewed(bool),
    /// The backoff after a failed attempt has not passed. Retry the claim after `wait_ms`.
    RetryAfter { wait_ms: u64 },
    /// The tasks that changed after a version.
    Changes(task::ChangedTasks),
    /// The names that changed after a version and have no task now.
    Removals(Vec<TaskName>),
    Time {
        now_ms: u64,
        /// The namespace version at that time.
        version: Version,
    },
}

impl TasksQuery {
    pub(crate) fn is_heartbeat(&self) -> bool {
        matches!(self, Self::Renew { .. } | Self::Report { .. })
    }

    /// Returns the start and the limit of the page that this query requests, if it does.
    pub(crate) fn as_page(&self) -> Option<(&str, usize)> {
        match self {
            Self::Page { from } => Some((from, usize::MAX)),
            Self::ShortPage { from, limit } => Some((from, usize::from(*limit))),
            _ => None,
        }
    }

    /// Rejects a query that a well-behaved node would never send for this group.
    pub(crate) fn validate(&self, group: GroupId) -> Result<(), &'static str> {
        if !group.is_tasks() {
            return Err("there are no tasks in this group");
        }

        match self {
            Self::Report { process, .. } if process.command.len() > Process::COMMAND_BYTES_MAX => {
                Err("a reported command line may be at most 256 bytes")
            }
            Self::Get { task } | Self::Renew { task, .. } | Self::Report { task, .. } => {
                check_name(task)
            }
            Self::Page { from } | Self::ShortPage { from, .. } if from.len() > FROM_BYTES_MAX => {
                Err("the page cursor is too long")
            }
            Self::Page { .. } | Self::ShortPage { .. } | Self::History | Self::Time => Ok(()),
        }
    }
}

/// Validates a task command from another node. Only the leader may expire an attempt or a task.
pub(super) fn validate_proposal(command: &task::TaskCommand) -> Result<(), &'static str> {
    match command.step {
        TaskStep::Expire | TaskStep::RemoveIfExpired => Err("only the leader may expire tasks"),
        _ => command.check(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::state_machine::task::{Outcome, TaskSpec};

    fn step(task: &str, step: TaskStep) -> task::TaskCommand {
        task::TaskCommand {
            task: task.into(),
            id: ClaimId([1; 16]),
            by: "host".into(),
            read_version: Version::ZERO,
            at_ms: 0,
            step,
        }
    }

    #[test]
    fn expiry_steps_from_other_nodes_are_rejected() {
        for leader_step in [TaskStep::Expire, TaskStep::RemoveIfExpired] {
            assert!(validate_proposal(&step("t", leader_step)).is_err());
        }
        for client_step in [
            TaskStep::Claim(TaskSpec::default()),
            TaskStep::Finish(Outcome::SUCCESS),
        ] {
            assert!(validate_proposal(&step("t", client_step.clone())).is_ok());
            assert!(validate_proposal(&step("", client_step)).is_err());
        }
    }

    #[test]
    fn query_requires_valid_name_and_task_group() {
        let group = GroupId::of_tasks("t");
        let get = |task: &str| TasksQuery::Get { task: task.into() };
        assert!(get("t").validate(group).is_ok());
        assert!(get("t\n").validate(group).is_err());
        assert!(get("t").validate(GroupId::from_bytes([1; 32])).is_err());
        let map = GroupId::of_map("t", "u64");
        assert!(TasksQuery::History.validate(map).is_err());
    }

    #[test]
    fn command_line_and_page_cursor_are_bounded() {
        let is_ok = |query: TasksQuery| query.validate(GroupId::of_tasks("t")).is_ok();
        let report = |bytes| TasksQuery::Report {
            task: "t".into(),
            claim: ClaimId([1; 16]),
            process: Process {
                pid: 1,
                command: "x".repeat(bytes),
            },
        };
        assert!(is_ok(report(Process::COMMAND_BYTES_MAX)));
        assert!(!is_ok(report(Process::COMMAND_BYTES_MAX + 1)));
        let page = |bytes| TasksQuery::Page {
            from: "x".repeat(bytes),
        };
        assert!(is_ok(page(FROM_BYTES_MAX)));
        assert!(!is_ok(page(FROM_BYTES_MAX + 1)));
    }
}
