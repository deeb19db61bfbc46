//! Who may tell of a failure, and when.

use std::collections::BTreeMap;

use super::*;
use crate::engine::state_machine::job::{
    FirstSpec, JobReply, JobStep, Tick, apply, on_failure as action_of, outputs, table,
};
use crate::engine::state_machine::task::{Outcome, Policy};

const NOW_MS: u64 = 1_704_067_200_000;

struct Story {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    at: u64,
    now_ms: u64,
}

impl Story {
    /// A job with the number 1, that does this when it fails.
    fn new(action: Option<&Action>) -> Self {
        let mut story = Self {
            rows: BTreeMap::new(),
            at: 0,
            now_ms: NOW_MS,
        };
        let spec = FirstSpec {
            schedule: "* * * * * *".into(),
            zone: "UTC".into(),
            after: tick(0),
            policy: Policy::AtMostOnce,
            is_recurring: true,
            timeout_ms: 30_000,
            description: String::new(),
            action: command("true"),
        };
        let spec = std::sync::Arc::new(spec.into());
        let step = match action {
            Some(action) => JobStep::CreateWith(spec, action.clone().into()),
            None => JobStep::Create(spec),
        };
        assert_eq!(story.ask(1, step).refused, None);
        story
    }

    fn group() -> GroupId {
        GroupId::of_jobs("tests")
    }

    fn ask(&mut self, id: u8, step: JobStep) -> JobReply {
        self.at += 1;
        let command = JobCommand {
            job: match step {
                JobStep::SetOnFailure(_) => ALL_JOBS,
                _ => JobId::of(Version::new(1)),
            },
            id: ClaimId([id; 16]),
            by: "host".into(),
            seen: Version::new(self.at - 1),
            at_ms: self.now_ms,
            step,
        };
        assert_eq!(command.check(), Ok(()));
        apply(
            &mut self.rows,
            Self::group(),
            Version::new(self.at),
            &command,
        )
        .unwrap()
    }

    fn run(&mut self, id: u8, second: u8, outcome: Outcome) {
        let slot = slot(second);
        assert_eq!(
            self.ask(id, JobStep::Claim { slot, attempt: 1 }).refused,
            None
        );
        assert_eq!(
            self.ask(id, JobStep::Finish { slot, outcome }).refused,
            None
        );
    }

    fn tell(&mut self, id: u8, second: u8) -> bool {
        let slot = slot(second);
        self.ask(id, JobStep::TellFailure { slot })
            .refused
            .is_none()
    }

    fn action(&self, job: JobId) -> Option<Action> {
        action_of(&self.rows, Self::group(), job).unwrap()
    }
}

fn tick(second: u8) -> Tick {
    Tick::new(2024, 1, 1, 0, 0, second).unwrap()
}

fn slot(second: u8) -> Slot {
    Slot::Tick(tick(second))
}

fn command(program: &str) -> Action {
    Action::Command(vec![program.into()])
}

#[test]
fn one_worker_tells_of_a_failure_once_and_of_the_next_after_a_pause() {
    let mut story = Story::new(None);
    story.run(2, 1, Outcome::SUCCESS);
    assert!(!story.tell(10, 1), "it has succeeded");
    story.run(3, 2, Outcome::failed("x"));
    assert!(story.tell(11, 2));
    assert!(story.tell(11, 2), "the answer was lost");
    assert!(!story.tell(12, 2), "another worker");
    story.run(4, 3, Outcome::failed("x"));
    assert!(!story.tell(13, 3), "too soon");
    story.now_ms += TOLD_PAUSE_MS;
    assert!(!story.tell(14, 2), "told already");
    assert!(!story.tell(14, 3), "an old one, which a new worker finds");
    story.run(5, 4, Outcome::failed("x"));
    assert!(story.tell(15, 4));
}

#[test]
fn job_changes_what_is_done_when_it_fails_and_all_others_have_another() {
    let mut story = Story::new(Some(&command("one")));
    let id = JobId::of(Version::new(1));
    assert_eq!(story.action(id), Some(command("one")));
    let spec = table::get(&story.rows, Story::group(), id)
        .unwrap()
        .unwrap()
        .spec
        .clone();
    let change = |to: Option<&str>| {
        let action = to.map(|program| command(program).into());
        JobStep::ChangeWith(spec.clone(), action)
    };
    story.ask(2, change(Some("two")));
    assert_eq!(story.action(id), Some(command("two")));
    story.ask(3, change(None));
    assert_eq!(story.action(id), None);
    let set = |program: &str| JobStep::SetOnFailure(Some(command(program).into()));
    assert_eq!(story.ask(4, set("all")).refused, None);
    assert_eq!(story.ask(5, set("others")).refused, None);
    // The first one comes once more, and too late.
    story.at -= 2;
    let late = story.ask(4, set("all"));
    assert_eq!(late.refused, Some(JobRefusal::Changed));
    assert_eq!(story.action(ALL_JOBS), Some(command("others")));
    story.at += 1;
    story.ask(6, change(Some("two")));
    story.ask(7, JobStep::Delete);
    assert_eq!(story.action(id), None);
}

#[test]
fn output_of_the_last_successes_is_kept_and_goes_with_the_job() {
    let mut story = Story::new(None);
    for second in 1..60 {
        let slot = slot(second);
        story.ask(second, JobStep::Claim { slot, attempt: 1 });
        let (code, output) = (0, format!("{second} files"));
        story.ask(second, JobStep::Succeed { slot, code, output });
    }
    let id = JobId::of(Version::new(1));
    let kept = outputs(&story.rows, Story::group(), id).unwrap();
    assert_eq!(kept.len(), 59);
    assert_eq!(kept[58].text, "59 files");
    let before = story.rows.len();
    story.ask(100, JobStep::Delete);
    assert!(story.rows.len() < before - 59);
    assert_eq!(outputs(&story.rows, Story::group(), id).unwrap(), []);
}
