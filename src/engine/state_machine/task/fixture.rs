//! A test fixture for tasks that checks all row invariants after each command.

use std::collections::BTreeMap;

use super::table::HISTORY_MAX;
use super::*;
use crate::engine::state_machine::rows::{self, TASK, TASK_HISTORY, TASK_TOTALS};

pub(super) type State = BTreeMap<Vec<u8>, Vec<u8>>;

pub(super) fn namespace() -> GroupId {
    GroupId::of_tasks("test")
}

pub(super) fn id(n: u8) -> ClaimId {
    ClaimId([n; 16])
}

pub(super) fn policy(retries_max: u32) -> Policy {
    Policy::AtLeastOnce {
        retries_max,
        backoff_first_ms: 10,
        backoff_max_ms: 40,
    }
}

/// A namespace to which commands are applied in sequence.
#[derive(Default)]
pub(super) struct TaskFixture {
    pub(super) state: State,
    pub(super) version: u64,
    pub(super) now_ms: u64,
}

impl TaskFixture {
    pub(super) fn command(&self, n: u8, step: TaskStep) -> TaskCommand {
        TaskCommand {
            task: "t".into(),
            id: id(n),
            by: format!("host-{n}"),
            read_version: Version::new(self.version),
            at_ms: self.now_ms,
            step,
        }
    }

    pub(super) fn apply(&mut self, command: &TaskCommand) -> TaskReply {
        self.version += 1;
        let version = Version::new(self.version);
        let reply = apply(&mut self.state, namespace(), version, command).unwrap();
        check_state(&self.state, version);
        reply
    }

    pub(super) fn task(&self) -> Option<TaskRow> {
        get(&self.state, namespace(), "t").unwrap()
    }

    pub(super) fn history(&self) -> Vec<HistoryRow> {
        history(&self.state, namespace()).unwrap()
    }

    /// Applies a step with an up-to-date `read_version`.
    pub(super) fn submit(&mut self, n: u8, step: TaskStep) -> TaskReply {
        self.apply(&self.command(n, step))
    }

    pub(super) fn claim(&mut self, n: u8, policy: Policy) -> TaskReply {
        let spec = TaskSpec {
            policy,
            ttl_ms: Some(100),
        };
        self.submit(n, TaskStep::Claim(spec))
    }

    pub(super) fn finish(&mut self, n: u8, success: bool) -> TaskReply {
        self.submit(n, TaskStep::Finish(outcome(success)))
    }
}

pub(super) fn outcome(success: bool) -> Outcome {
    if success {
        Outcome::SUCCESS
    } else {
        Outcome::Failed(Failure::Exit(1))
    }
}

pub(super) fn phase(reply: &TaskReply) -> Option<TaskPhase> {
    reply.task.as_ref().map(TaskRow::phase)
}

/// Asserts the invariants that hold for all rows after any command.
pub(super) fn check_state(state: &State, version: Version) {
    let group = namespace();
    let mut tasks = Vec::new();
    let mut rebuilt = State::new();
    for (key, value) in state {
        if key[0] == TASK {
            let name = String::from_utf8(rows::key_suffix(key).to_vec()).unwrap();
            let task: TaskRow = rows::unpack(value).unwrap();
            assert_eq!(check_task(&task, version), Ok(()), "{task:?}");
            table::put(&mut rebuilt, group, &name, None, &task).unwrap();
            tasks.push((name, task));
        }
    }
    // The indexes must equal those rebuilt from the tasks alone. History and totals also reflect
    // removed tasks.
    let is_derived = |key: &[u8]| ![TASK_HISTORY, TASK_TOTALS].contains(&key[0]);
    let derived_rows = |state: &State| {
        let derived = state.iter().filter(|(key, _)| is_derived(key));
        derived
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect::<State>()
    };
    assert_eq!(derived_rows(state), derived_rows(&rebuilt));
    let totals = table::totals(state, group).unwrap();
    assert_eq!(totals.tasks, tasks.len() as u64);
    assert!(totals.tasks <= TASKS_MAX && totals.removed <= version);
    assert!(history(state, group).unwrap().len() <= HISTORY_MAX);
}

/// Checks that a log up to `version` could have produced this task.
pub(super) fn check_task(task: &TaskRow, version: Version) -> Result<(), &'static str> {
    let last_attempt = task.attempt.as_ref();
    let claimed_at = last_attempt.map_or(task.generation, |attempt| attempt.version);
    if task.generation > claimed_at || claimed_at > task.changed || task.changed > version {
        return Err("the task's versions are out of order");
    }
    match last_attempt {
        Some(attempt) if attempt.number == 0 => Err("the attempt number is zero"),
        Some(attempt) if attempt.number > task.spec.policy.retries() + 1 => {
            Err("the attempt number exceeds the retry limit")
        }
        _ => Ok(()),
    }
}

pub(super) fn removed(state: &State) -> Version {
    table::totals(state, namespace()).unwrap().removed
}
