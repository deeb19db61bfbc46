//! What nodes ask the leader about tasks.

use crate::codec::{Decode, Encode};
use crate::engine::state_machine::task::{
    self, ClaimId, HistoryRow, TaskName, TaskRow, TaskStep, check_name,
};
use crate::id::{GroupId, NodeId, Version};

/// A page of tasks begins with a name of up to so many bytes, whether there can be such a task or
/// not.
const FROM_BYTES_MAX: usize = 1_024;

/// What the leader is asked about the tasks of a namespace, beside steps to commit.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum TasksQuery {
    /// How does this task stand? An ended task past its time to live is removed first, and a silent
    /// executor expired.
    Look { task: TaskName },
    /// The tasks from this name on.
    Page { from: TaskName },
    /// What have operators done?
    History,
    /// The executor with this claim is at work.
    Renew { task: TaskName, claim: ClaimId },
    /// The same, and what runs there.
    Report {
        task: TaskName,
        claim: ClaimId,
        process: Process,
    },
}

/// A process on the machine of an executor, for people.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Process {
    pub pid: u32,
    /// Its command line, or the begin of it.
    pub command: String,
}

impl Process {
    /// The longest command line that is told, in bytes.
    pub const COMMAND_BYTES_MAX: usize = 256;
}

/// A task, and for how long the leader has not heard from its executor.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Seen {
    pub(crate) task: TaskRow,
    pub(crate) silent_ms: u64,
    /// What the executor has reported last, while the task runs.
    pub(crate) process: Option<Process>,
}

impl Seen {
    /// As the log has it: the executor was heard of just now, or nothing says otherwise.
    pub fn now(task: TaskRow) -> Self {
        Self {
            task,
            silent_ms: 0,
            process: None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum TasksAnswer {
    Seen {
        /// As of which version.
        version: Version,
        seen: Option<Box<Seen>>,
    },
    Page {
        tasks: Vec<(TaskName, Seen)>,
        /// Where to go on, if there are more.
        next: Option<TaskName>,
        /// As of which version.
        version: Version,
    },
    History {
        history: Vec<HistoryRow>,
        /// The leader that says so.
        leader: NodeId,
    },
    /// Whether the task still runs under this claim.
    Renewed(bool),
    /// A claim comes too soon after an attempt that failed.
    NotYet { wait_ms: u64 },
    /// The tasks that have changed after a version.
    Changes(task::ChangedTasks),
}

impl TasksQuery {
    /// Why no honest node asks it of this group.
    pub(crate) fn check(&self, group: GroupId) -> Result<(), &'static str> {
        if !group.is_tasks() {
            return Err("there are no tasks in this group");
        }
        match self {
            Self::Report { process, .. } if process.command.len() > Process::COMMAND_BYTES_MAX => {
                Err("a command line is told up to 256 bytes")
            }
            Self::Look { task } | Self::Renew { task, .. } | Self::Report { task, .. } => {
                check_name(task)
            }
            Self::Page { from } if from.len() > FROM_BYTES_MAX => Err("no name is so long"),
            Self::Page { .. } => Ok(()),
            Self::History => Ok(()),
        }
    }
}

/// Why no honest node proposes this step: only a leader says who is silent.
pub(super) fn check_proposed(command: &task::TaskCommand) -> Result<(), &'static str> {
    match command.step {
        TaskStep::Expire | TaskStep::Judge => Err("only a leader judges tasks"),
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
            seen: Version::ZERO,
            at_ms: 0,
            step,
        }
    }

    #[test]
    fn a_step_that_judges_is_refused_from_other_nodes() {
        for judged in [TaskStep::Expire, TaskStep::Judge] {
            assert!(check_proposed(&step("t", judged)).is_err());
        }
        for asked in [
            TaskStep::Claim(TaskSpec::default()),
            TaskStep::Finish(Outcome::SUCCESS),
        ] {
            assert!(check_proposed(&step("t", asked.clone())).is_ok());
            assert!(check_proposed(&step("", asked)).is_err());
        }
    }

    #[test]
    fn a_query_needs_a_valid_name_and_a_group_of_tasks() {
        let group = GroupId::of_tasks("t");
        let look = |task: &str| TasksQuery::Look { task: task.into() };
        assert!(look("t").check(group).is_ok());
        assert!(look("t\n").check(group).is_err());
        assert!(look("t").check(GroupId::from_bytes([1; 32])).is_err());
        let map = GroupId::of_map("t", "u64");
        assert!(TasksQuery::History.check(map).is_err());
    }

    #[test]
    fn a_command_line_and_the_start_of_a_page_are_bounded() {
        let is_ok = |query: TasksQuery| query.check(GroupId::of_tasks("t")).is_ok();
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
