//! What is in commands, answers and rows: each kind of each part. See `codec/released.rs`, and
//! `history.rs` for whole commands and what they do.

use std::sync::Arc;

use super::super::job::{
    Action, Call, ExecutionRow, FirstSpec, JobId, JobOptions, JobRow, JobSpec, Overlap,
    RequestedRun, Slot, Tick, Why,
};
use super::super::task::{
    AttemptRow, ClaimId, Failure, FirstTask, HistoryAction, HistoryRow, Notes, Outcome, Policy,
    TaskMetadata, TaskRow,
};
use super::super::{Proposal, Record, job, lease, task};
use crate::codec::released::{Line, check, part};
use crate::id::{NodeId, ProposalId, Version};

pub(crate) const NOW_MS: u64 = 1_704_067_200_000;

pub(crate) fn claim(id: u8) -> ClaimId {
    ClaimId([id; 16])
}

pub(crate) fn record(value: &str) -> Arc<Record> {
    let (node, value) = (NodeId::from_u64(300), value.as_bytes());
    let proposal = Proposal {
        id: ProposalId::new([1; 16], node, [2; 16], value),
        value: value.into(),
        proposed_at_ms: NOW_MS,
    };
    let version = Version::new(70_000);
    Record { proposal, version }.into()
}

/// It has run once, and an operator has resolved it.
pub(crate) fn task() -> TaskRow {
    let resolved = task::AttemptResult::Resolved {
        id: claim(3),
        outcome: Outcome::SUCCESS,
        by: "operator".into(),
    };
    let base = FirstTask {
        generation: Version::new(300),
        changed: Version::new(302),
        spec: task::TaskSpec {
            policy: Policy::at_least_once(),
            ttl_ms: Some(60_000),
        },
        made: task::TaskOrigin {
            id: claim(1),
            by: "web-1".into(),
            at_ms: NOW_MS,
        },
        attempt: Some(AttemptRow {
            number: 1,
            claim: claim(2),
            executor: "web-2".into(),
            at_ms: NOW_MS + 1,
            version: Version::new(301),
            end: Some(task::AttemptEnd {
                at_ms: NOW_MS + 2,
                how: resolved,
            }),
        }),
    };
    let more = Notes {
        metadata: TaskMetadata {
            labels: [("app".into(), "web".into())].into(),
            annotations: [("note".into(), "of two words".into())].into(),
        },
        id: claim(4),
        changed: Version::new(303),
    };
    TaskRow { base, more }
}

pub(crate) fn history() -> Vec<HistoryRow> {
    let kinds = [
        HistoryAction::Reset,
        HistoryAction::Deleted,
        HistoryAction::Resolved,
        HistoryAction::Created,
        HistoryAction::Paused,
        HistoryAction::Resumed,
        HistoryAction::RunNow,
        HistoryAction::Changed,
    ];
    let entry = |kind| HistoryRow {
        version: Version::new(300),
        at_ms: NOW_MS,
        by: "operator".into(),
        task: "a".into(),
        generation: Version::new(1),
        kind,
        id: claim(1),
        made: claim(2),
    };
    kinds.map(entry).into()
}

pub(crate) fn tick(second: u8) -> Tick {
    Tick::new(2024, 1, 31, 23, 59, second).unwrap()
}

/// One for each way in which an execution ends, and one that runs.
pub(crate) fn executions() -> Vec<ExecutionRow> {
    let failure = || Failure::Error("HTTP 503".into());
    let retry = job::Retry::After { pause_ms: 7_000 };
    let never = job::Retry::Never;
    let ends = [
        None,
        Some(job::ExecutionResult::Ended(Outcome::SUCCESS)),
        Some(job::ExecutionResult::Expired),
        Some(job::ExecutionResult::Missed),
        Some(job::ExecutionResult::Failed {
            failure: failure(),
            retry,
        }),
        Some(job::ExecutionResult::Failed {
            failure: failure(),
            retry: never,
        }),
        Some(job::ExecutionResult::Abandoned),
        Some(job::ExecutionResult::Skipped {
            ticks: 3,
            why: Why::Late,
        }),
        Some(job::ExecutionResult::Skipped {
            ticks: 300,
            why: Why::Overlap,
        }),
    ];
    let execution = |(second, how): (u8, Option<job::ExecutionResult>)| ExecutionRow {
        slot: Slot::Tick(tick(second)),
        attempt: 1,
        claim: claim(second),
        worker: "voter-a".into(),
        at_ms: NOW_MS,
        version: Version::new(300),
        end: how.map(|how| job::ExecutionEnd {
            took_ms: 251,
            version: Version::new(301),
            how,
        }),
    };
    (0..).zip(ends).map(execution).collect()
}

pub(crate) fn job() -> Arc<JobRow> {
    let base = FirstSpec {
        schedule: "*/5 * * * *".into(),
        zone: "Europe/Zurich".into(),
        after: tick(0),
        policy: Policy::AtMostOnce,
        is_recurring: true,
        timeout_ms: 30_000,
        description: "a report".into(),
        action: Action::Call(Call {
            method: "POST".into(),
            url: "https://example.com/".into(),
            headers: vec![("accept".into(), "*/*".into())],
            body: "{}".into(),
        }),
    };
    let more = JobOptions {
        name: "report".into(),
        overlap: Overlap::Forbid,
        start_within_ms: Some(7_200_000),
    };
    let asked = RequestedRun {
        version: Version::new(305),
        is_taken: true,
    };
    let job = JobRow {
        id: JobId::of(Version::new(299)),
        spec: JobSpec { base, more }.into(),
        made: job::JobOrigin {
            id: claim(1),
            by: "operator".into(),
            at_ms: NOW_MS,
        },
        changed: Version::new(306),
        operations: vec![claim(1), claim(2)],
        operated: Version::new(305),
        is_paused: true,
        is_over: false,
        last: tick(9).second_pass(),
        asked: Some(asked),
        executions: executions(),
    };
    job.into()
}

pub(crate) fn session() -> lease::SessionId {
    lease::SessionId {
        node: NodeId::from_u64(300),
        boot: [1; 16],
        random: [2; 16],
    }
}

pub(crate) fn lease() -> lease::LeaseRow {
    lease::LeaseRow {
        changed: Version::new(300),
        held: Some(lease::HeldLease {
            session: session(),
            claim: claim(1),
            holder: "replica-a".into(),
        }),
    }
}

fn of_tasks() -> Vec<Line> {
    use task::TaskRefusal::*;
    let outcomes = vec![
        Outcome::Succeeded { code: 3 },
        Outcome::Failed(Failure::Exit(-1)),
        Outcome::Failed(Failure::Signal(9)),
        Outcome::Failed(Failure::Error("why".into())),
    ];
    let refusals = vec![
        Missing, Exists, Full, Changed, Running, Ended, Superseded, NotRunning,
    ];
    let ends = vec![
        task::AttemptResult::Ended(Outcome::SUCCESS),
        task::AttemptResult::Expired,
    ];
    vec![
        part("task", task()),
        part("task without labels", TaskRow::from(task().base)),
        part("ends of attempts", ends),
        part("outcomes", outcomes),
        part(
            "policies",
            vec![Policy::AtMostOnce, Policy::at_least_once()],
        ),
        part("refusals of steps of a task", refusals),
        part("history", history()),
    ]
}

fn of_jobs() -> Vec<Line> {
    use job::JobRefusal::*;
    let refusals = vec![
        Missing,
        Full,
        Changed,
        Paused,
        Running,
        Ended,
        Superseded,
        Early,
        CommandsNotAllowed,
        NameTaken,
    ];
    let command = Action::Command(vec!["true".into(), "--now".into()]);
    let slots = vec![Slot::Tick(tick(1)), Slot::Now(Version::new(300))];
    vec![
        part("job", JobRow::clone(&job())),
        part("action, a command", command),
        part(
            "overlaps",
            vec![Overlap::Allow, Overlap::Forbid, Overlap::Skip],
        ),
        part("slots of a job", slots),
        part("refusals of steps of a job", refusals),
        part("refusal of a step of a job, level 2", NotFinalized),
    ]
}

#[test]
fn parts_of_commands_answers_and_rows_stay_as_they_are() {
    let mut lines = of_tasks();
    lines.extend(of_jobs());
    lines.push(part("lease", lease()));
    lines.push(part("record", Record::clone(&record("value"))));
    let text = include_str!("../released.txt");
    check("src/engine/state_machine/released.txt", text, &lines);
}
