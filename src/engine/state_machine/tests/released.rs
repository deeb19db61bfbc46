//! Golden encodings of every variant of the parts of commands, replies and rows. See
//! `codec/released.rs`, and `history.rs` for whole commands and their effects.

use std::sync::Arc;

use super::super::job::{
    Action, BaseSpec, ExecutionRow, HttpCall, JobId, JobOptions, JobRow, JobSpec, Overlap,
    RequestedRun, SkipReason, Slot, Tick,
};
use super::super::task::{
    AttemptRow, BaseTask, ClaimId, Failure, HistoryAction, HistoryRow, MetadataRow, Outcome,
    Policy, TaskMetadata, TaskRow,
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

/// Returns a task with one attempt, which an operator has resolved.
pub(crate) fn task() -> TaskRow {
    let resolved = task::AttemptResult::Resolved {
        id: claim(3),
        outcome: Outcome::SUCCESS,
        by: "operator".into(),
    };
    let base = BaseTask {
        generation: Version::new(300),
        changed: Version::new(302),
        spec: task::TaskSpec {
            policy: Policy::at_least_once(),
            ttl_ms: Some(60_000),
        },
        origin: task::TaskOrigin {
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
                result: resolved,
            }),
        }),
    };
    let metadata_row = MetadataRow {
        metadata: TaskMetadata {
            labels: [("app".into(), "web".into())].into(),
            annotations: [("note".into(), "of two words".into())].into(),
        },
        id: claim(4),
        changed: Version::new(303),
    };
    TaskRow {
        base,
        extension: metadata_row,
    }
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
        origin_id: claim(2),
    };
    kinds.map(entry).into()
}

pub(crate) fn tick(second: u8) -> Tick {
    Tick::new(2024, 1, 31, 23, 59, second).unwrap()
}

/// Returns one running execution and one for each kind of result.
pub(crate) fn executions() -> Vec<ExecutionRow> {
    let failure = || Failure::Error("HTTP 503".into());
    let retry = job::Retry::After { delay_ms: 7_000 };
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
            reason: SkipReason::Late,
        }),
        Some(job::ExecutionResult::Skipped {
            ticks: 300,
            reason: SkipReason::Overlap,
        }),
    ];
    let execution = |(second, result): (u8, Option<job::ExecutionResult>)| ExecutionRow {
        slot: Slot::Tick(tick(second)),
        attempt: 1,
        claim: claim(second),
        worker: "voter-a".into(),
        at_ms: NOW_MS,
        version: Version::new(300),
        end: result.map(|result| job::ExecutionEnd {
            duration_ms: 251,
            version: Version::new(301),
            result,
        }),
    };
    (0..).zip(ends).map(execution).collect()
}

pub(crate) fn job() -> Arc<JobRow> {
    let base = BaseSpec {
        schedule: "*/5 * * * *".into(),
        zone: "Europe/Zurich".into(),
        after: tick(0),
        policy: Policy::AtMostOnce,
        is_recurring: true,
        timeout_ms: 30_000,
        description: "a report".into(),
        action: Action::Call(HttpCall {
            method: "POST".into(),
            url: "https://example.com/".into(),
            headers: vec![("accept".into(), "*/*".into())],
            body: "{}".into(),
        }),
    };
    let options = JobOptions {
        name: "report".into(),
        overlap: Overlap::Forbid,
        start_within_ms: Some(7_200_000),
    };
    let manual_run = RequestedRun {
        version: Version::new(305),
        is_claimed: true,
    };
    let job = JobRow {
        id: JobId::from_version(Version::new(299)),
        spec: JobSpec {
            base,
            extension: options,
        }
        .into(),
        origin: job::JobOrigin {
            id: claim(1),
            by: "operator".into(),
            at_ms: NOW_MS,
        },
        changed: Version::new(306),
        operations: vec![claim(1), claim(2)],
        operator_version: Version::new(305),
        is_paused: true,
        is_exhausted: false,
        last_tick: tick(9).second_pass(),
        manual_run: Some(manual_run),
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

fn task_lines() -> Vec<Line> {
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

fn job_lines() -> Vec<Line> {
    use job::JobRefusal::*;
    let refusals = vec![
        Missing,
        Full,
        Changed,
        Paused,
        Running,
        Ended,
        Superseded,
        ClockSkew,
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
fn encodings_match_released_bytes() {
    let mut lines = task_lines();
    lines.extend(job_lines());
    lines.push(part("lease", lease()));
    lines.push(part("record", Record::clone(&record("value"))));
    let text = include_str!("../released.txt");
    check("src/engine/state_machine/released.txt", text, &lines);
}
