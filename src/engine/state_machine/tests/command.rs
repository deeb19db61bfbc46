//! Command classification: operator actions and required feature levels.

use std::collections::BTreeMap;

use super::super::job::{JobCommand, JobId, JobStep, Slot};
use super::super::level::{INITIAL, LEVEL, Raise};
use super::super::task::{ClaimId, Outcome, TaskCommand, TaskSpec, TaskStep};
use super::super::*;

fn task_command(step: TaskStep) -> Command {
    let op = Op::Task(TaskCommand {
        task: "t".into(),
        id: ClaimId::default(),
        by: "host".into(),
        read_version: Version::ZERO,
        at_ms: 0,
        step,
    });
    let group = GroupId::of_tasks("test");
    Command { group, op }
}

fn job_command(step: JobStep) -> Command {
    let op = Op::JobStep(JobCommand {
        job: JobId::default(),
        id: ClaimId::default(),
        by: "host".into(),
        read_version: Version::ZERO,
        at_ms: 0,
        step,
    });
    let group = GroupId::of_jobs("test");
    Command { group, op }
}

fn raise(level: u32) -> Command {
    let (group, op) = (GroupId::NETWORK, Op::Level(Raise(level)));
    Command { group, op }
}

#[test]
fn operator_steps_are_distinguished_from_worker_steps() {
    for (step, expected) in [
        (TaskStep::Create(TaskSpec::default()), true),
        (TaskStep::Reset, true),
        (TaskStep::Claim(TaskSpec::default()), false),
        (TaskStep::Finish(Outcome::SUCCESS), false),
    ] {
        assert_eq!(step.is_operator_action(), expected, "{step:?}");
        assert_eq!(task_command(step).is_operator_action(), expected);
    }
    let (slot, attempt) = (Slot::Now(Version::ZERO), 1);
    for (step, expected) in [
        (JobStep::Pause, true),
        (JobStep::Claim { slot, attempt }, false),
    ] {
        assert_eq!(step.is_operator_action(), expected, "{step:?}");
        assert_eq!(job_command(step).is_operator_action(), expected);
    }
}

#[test]
fn unsupported_level_fails_to_decode() {
    assert_eq!(Command::decode(&raise(LEVEL).encode()), Ok(raise(LEVEL)));
    assert!(Command::decode(&raise(LEVEL + 1).encode()).is_err());
    assert!(level::decode_row(&rows::pack(&Raise(LEVEL + 1))).is_err());
}

#[test]
fn level_never_decreases_and_initial_level_has_no_row() {
    let mut state = BTreeMap::new();
    apply(&mut state, Version::new(1), &raise(INITIAL)).unwrap();
    assert!(state.is_empty());
    apply(&mut state, Version::new(2), &raise(LEVEL)).unwrap();
    apply(&mut state, Version::new(3), &raise(INITIAL)).unwrap();
    assert_eq!(level::get(&state), Ok(LEVEL));
}
