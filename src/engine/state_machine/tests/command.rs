//! What is asked of a command before it is logged: who does it, and which level it needs.

use std::collections::BTreeMap;

use super::super::job::{JobCommand, JobId, JobStep, Slot};
use super::super::level::{FIRST, LEVEL, Raise, known_form};
use super::super::task::{ClaimId, Outcome, TaskCommand, TaskSpec, TaskStep};
use super::super::*;

fn of_task(step: TaskStep) -> Command {
    let op = Op::Task(TaskCommand {
        task: "t".into(),
        id: ClaimId::default(),
        by: "host".into(),
        seen: Version::ZERO,
        at_ms: 0,
        step,
    });
    let group = GroupId::of_tasks("test");
    Command { group, op }
}

fn of_job(step: JobStep) -> Command {
    let op = Op::JobStep(JobCommand {
        job: JobId::default(),
        id: ClaimId::default(),
        by: "host".into(),
        seen: Version::ZERO,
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
fn steps_of_operators_are_told_from_those_of_workers() {
    for (step, is_of_operator) in [
        (TaskStep::Create(TaskSpec::default()), true),
        (TaskStep::Reset, true),
        (TaskStep::Claim(TaskSpec::default()), false),
        (TaskStep::Finish(Outcome::SUCCESS), false),
    ] {
        assert_eq!(step.is_of_operator(), is_of_operator, "{step:?}");
        assert_eq!(of_task(step).is_of_operator(), is_of_operator);
    }
    let (slot, attempt) = (Slot::Now(Version::ZERO), 1);
    for (step, is_of_operator) in [
        (JobStep::Pause, true),
        (JobStep::Claim { slot, attempt }, false),
    ] {
        assert_eq!(step.is_of_operator(), is_of_operator, "{step:?}");
        assert_eq!(of_job(step).is_of_operator(), is_of_operator);
    }
}

#[test]
fn network_of_the_first_level_logs_newer_steps_in_their_older_form() {
    let (slot, code, output) = (Slot::Now(Version::ZERO), 3, "7 files".into());
    let (outcome, failed) = (Outcome::Succeeded { code }, Outcome::failed("not begun"));
    for (newer, older) in [
        (
            of_task(TaskStep::Release(failed.clone())),
            of_task(TaskStep::Finish(failed)),
        ),
        (
            of_job(JobStep::Succeed { slot, code, output }),
            of_job(JobStep::Finish { slot, outcome }),
        ),
    ] {
        assert_eq!(known_form(newer.clone(), FIRST), older);
        assert_eq!(known_form(newer.clone(), LEVEL), newer);
    }
}

#[test]
fn level_above_that_of_this_build_is_not_read() {
    assert_eq!(Command::decode(&raise(LEVEL).encode()), Ok(raise(LEVEL)));
    assert!(Command::decode(&raise(LEVEL + 1).encode()).is_err());
    assert!(level::of_row(&rows::pack(&Raise(LEVEL + 1))).is_err());
}

#[test]
fn level_is_never_lowered_and_the_first_has_no_row() {
    let mut state = BTreeMap::new();
    apply(&mut state, Version::new(1), &raise(FIRST)).unwrap();
    assert!(state.is_empty(), "the first release knows no such row");
    apply(&mut state, Version::new(2), &raise(LEVEL)).unwrap();
    apply(&mut state, Version::new(3), &raise(FIRST)).unwrap();
    assert_eq!(level::get(&state), Ok(LEVEL));
}
