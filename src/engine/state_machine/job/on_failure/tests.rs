//! On-failure actions, report deduplication and stored output.

use std::collections::BTreeMap;

use super::*;
use crate::engine::state_machine::job::{
    BaseSpec, JobReply, JobStep, Tick, apply, on_failure as action_of, outputs, table,
};
use crate::engine::state_machine::task::{Outcome, Policy};

const NOW_MS: u64 = 1_704_067_200_000;

struct Fixture {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    version: u64,
    now_ms: u64,
}

impl Fixture {
    /// Creates job 1 with this on-failure action.
    fn new(action: Option<&Action>) -> Self {
        let mut fixture = Self {
            rows: BTreeMap::new(),
            version: 0,
            now_ms: NOW_MS,
        };
        let spec = BaseSpec {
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
        assert_eq!(fixture.submit(1, step).refusal, None);
        fixture
    }

    fn group() -> GroupId {
        GroupId::of_jobs("tests")
    }

    fn submit(&mut self, id: u8, step: JobStep) -> JobReply {
        self.version += 1;
        let command = JobCommand {
            job: match step {
                JobStep::SetOnFailure(_) => ALL_JOBS,
                _ => JobId::from_version(Version::new(1)),
            },
            id: ClaimId([id; 16]),
            by: "host".into(),
            read_version: Version::new(self.version - 1),
            at_ms: self.now_ms,
            step,
        };
        assert_eq!(command.check(), Ok(()));
        apply(
            &mut self.rows,
            Self::group(),
            Version::new(self.version),
            &command,
        )
        .unwrap()
    }

    fn run(&mut self, id: u8, second: u8, outcome: Outcome) {
        let slot = slot(second);
        assert_eq!(
            self.submit(id, JobStep::Claim { slot, attempt: 1 }).refusal,
            None
        );
        assert_eq!(
            self.submit(id, JobStep::Finish { slot, outcome }).refusal,
            None
        );
    }

    fn claim_report(&mut self, id: u8, second: u8) -> bool {
        let slot = slot(second);
        self.submit(id, JobStep::ClaimFailureReport { slot })
            .refusal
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
fn failure_is_reported_once_and_rate_limited() {
    let mut fixture = Fixture::new(None);
    fixture.run(2, 1, Outcome::SUCCESS);
    assert!(!fixture.claim_report(10, 1), "the execution succeeded");
    fixture.run(3, 2, Outcome::failed("x"));
    assert!(fixture.claim_report(11, 2));
    assert!(fixture.claim_report(11, 2), "a retry after a lost response");
    assert!(!fixture.claim_report(12, 2), "another worker");
    fixture.run(4, 3, Outcome::failed("x"));
    assert!(!fixture.claim_report(13, 3), "too soon");
    fixture.now_ms += REPORT_INTERVAL_MS;
    assert!(!fixture.claim_report(14, 2), "already reported");
    assert!(
        !fixture.claim_report(14, 3),
        "an old failure that a new worker finds"
    );
    fixture.run(5, 4, Outcome::failed("x"));
    assert!(fixture.claim_report(15, 4));
}

#[test]
fn job_action_and_default_action_change_independently() {
    let mut fixture = Fixture::new(Some(&command("one")));
    let id = JobId::from_version(Version::new(1));
    assert_eq!(fixture.action(id), Some(command("one")));
    let spec = table::get(&fixture.rows, Fixture::group(), id)
        .unwrap()
        .unwrap()
        .spec
        .clone();
    let change = |program: Option<&str>| {
        let action = program.map(|program| command(program).into());
        JobStep::ChangeWith(spec.clone(), action)
    };
    fixture.submit(2, change(Some("two")));
    assert_eq!(fixture.action(id), Some(command("two")));
    fixture.submit(3, change(None));
    assert_eq!(fixture.action(id), None);
    let set = |program: &str| JobStep::SetOnFailure(Some(command(program).into()));
    assert_eq!(fixture.submit(4, set("all")).refusal, None);
    assert_eq!(fixture.submit(5, set("others")).refusal, None);
    // A late duplicate of the first command.
    fixture.version -= 2;
    let late = fixture.submit(4, set("all"));
    assert_eq!(late.refusal, Some(JobRefusal::Changed));
    assert_eq!(fixture.action(ALL_JOBS), Some(command("others")));
    fixture.version += 1;
    fixture.submit(6, change(Some("two")));
    fixture.submit(7, JobStep::Delete);
    assert_eq!(fixture.action(id), None);
}

#[test]
fn recent_output_is_stored_and_deleted_with_job() {
    let mut fixture = Fixture::new(None);
    for second in 1..60 {
        let slot = slot(second);
        fixture.submit(second, JobStep::Claim { slot, attempt: 1 });
        let (code, output) = (0, format!("{second} files"));
        fixture.submit(second, JobStep::Succeed { slot, code, output });
    }
    let id = JobId::from_version(Version::new(1));
    let stored = outputs(&fixture.rows, Fixture::group(), id).unwrap();
    assert_eq!(stored.len(), 59);
    assert_eq!(stored[58].text, "59 files");
    let before = fixture.rows.len();
    fixture.submit(100, JobStep::Delete);
    assert!(fixture.rows.len() < before - 59);
    assert_eq!(outputs(&fixture.rows, Fixture::group(), id).unwrap(), []);
}
