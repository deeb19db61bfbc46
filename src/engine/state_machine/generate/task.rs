//! Random task commands, rows and replies.

use rand::RngExt;
use rand::rngs::StdRng;

use super::{maybe, number, version};
use crate::engine::state_machine::task::{
    AttemptEnd, AttemptResult, AttemptRow, BaseTask, ClaimId, Failure, MetadataRow, Outcome,
    Policy, TaskCommand, TaskMetadata, TaskName, TaskOrigin, TaskRefusal, TaskReply, TaskRow,
    TaskSpec, TaskStep,
};
use crate::id::Version;

/// Generates a task name that is usually valid.
pub(crate) fn name(rng: &mut StdRng) -> TaskName {
    match rng.random_range(0..6) {
        0 => "x".repeat(rng.random_range(0..300)),
        1 => String::from_utf8_lossy(&rng.random::<[u8; 5]>()).into_owned(),
        n => format!("task {n}"),
    }
}

pub(crate) fn claim(rng: &mut StdRng) -> ClaimId {
    ClaimId([rng.random_range(0..4); 16])
}

fn policy(rng: &mut StdRng) -> Policy {
    if rng.random() {
        Policy::AtMostOnce
    } else {
        Policy::AtLeastOnce {
            retries_max: rng.random_range(0..5),
            backoff_first_ms: number(rng),
            backoff_max_ms: rng.random_range(0..100_000),
        }
    }
}

fn spec(rng: &mut StdRng) -> TaskSpec {
    TaskSpec {
        policy: policy(rng),
        ttl_ms: maybe(rng, number),
    }
}

fn outcome(rng: &mut StdRng) -> Outcome {
    match rng.random_range(0..4) {
        0 => Outcome::Succeeded { code: rng.random() },
        1 => Outcome::Failed(Failure::Exit(rng.random())),
        2 => Outcome::Failed(Failure::Signal(rng.random())),
        _ => Outcome::Failed(Failure::Error(name(rng))),
    }
}

fn metadata(rng: &mut StdRng) -> TaskMetadata {
    let mut texts = || {
        (0..rng.random_range(0..3))
            .map(|_| (name(rng), name(rng)))
            .collect()
    };
    TaskMetadata {
        labels: texts(),
        annotations: texts(),
    }
}

pub(crate) fn command(rng: &mut StdRng) -> TaskCommand {
    TaskCommand {
        task: name(rng),
        id: claim(rng),
        by: name(rng),
        read_version: version(rng),
        at_ms: number(rng),
        step: match rng.random_range(0..13) {
            0 => TaskStep::Create(spec(rng)),
            1 | 2 => TaskStep::Claim(spec(rng)),
            3 => TaskStep::Finish(outcome(rng)),
            4 => TaskStep::Expire,
            5 => TaskStep::Resolve(outcome(rng)),
            6 => TaskStep::Reset,
            7 => TaskStep::Delete,
            8 => TaskStep::CreateWith(spec(rng), metadata(rng)),
            9 => TaskStep::SetMetadata(metadata(rng)),
            10 => TaskStep::Release(outcome(rng)),
            11 => TaskStep::Update(spec(rng).ttl_ms, metadata(rng)),
            _ => TaskStep::RemoveIfExpired,
        },
    }
}

/// Generates a command that is valid at log index `index`.
pub(crate) fn valid_command(rng: &mut StdRng, index: u64) -> TaskCommand {
    TaskCommand {
        task: format!("task {}", rng.random_range(0..3)),
        by: "host".into(),
        read_version: Version::new(index - 1),
        ..command(rng)
    }
}

pub(crate) fn task(rng: &mut StdRng) -> TaskRow {
    let metadata_row = MetadataRow {
        metadata: metadata(rng),
        id: claim(rng),
        changed: version(rng),
    };
    let base = base_task(rng);
    TaskRow {
        base,
        extension: metadata_row,
    }
}

fn base_task(rng: &mut StdRng) -> BaseTask {
    BaseTask {
        generation: Version::new(version(rng).as_u64().max(1)),
        changed: version(rng),
        spec: spec(rng),
        origin: TaskOrigin {
            id: claim(rng),
            by: name(rng),
            at_ms: number(rng),
        },
        attempt: maybe(rng, |rng| AttemptRow {
            number: rng.random(),
            claim: claim(rng),
            executor: name(rng),
            at_ms: number(rng),
            version: version(rng),
            end: maybe(rng, |rng| AttemptEnd {
                at_ms: number(rng),
                result: match rng.random_range(0..3) {
                    0 => AttemptResult::Ended(outcome(rng)),
                    1 => AttemptResult::Expired,
                    _ => AttemptResult::Resolved {
                        id: claim(rng),
                        outcome: outcome(rng),
                        by: name(rng),
                    },
                },
            }),
        }),
    }
}

pub(crate) fn reply(rng: &mut StdRng) -> TaskReply {
    TaskReply {
        refusal: maybe(rng, |rng| {
            [
                TaskRefusal::Missing,
                TaskRefusal::Exists,
                TaskRefusal::Full,
                TaskRefusal::Changed,
                TaskRefusal::Running,
                TaskRefusal::Ended,
                TaskRefusal::Superseded,
                TaskRefusal::NotRunning,
            ][rng.random_range(0..8)]
        }),
        task: maybe(rng, task),
    }
}
