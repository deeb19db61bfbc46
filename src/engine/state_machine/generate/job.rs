//! Random job commands, rows and replies.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt;
use rand::rngs::StdRng;

use super::task::{claim, name};
use super::{list, maybe, number, version};
use crate::engine::state_machine::job::{
    self as machine, Action, BaseSpec, HttpCall, JobCommand, JobId, JobOptions, JobRefusal,
    JobReply, JobRow, JobSpec, JobStep, Overlap, Retry, SkipReason, SkippedTicks, Slot, Tick,
};
use crate::engine::state_machine::task::{Failure, Outcome, Policy};
use crate::id::{GroupId, Version};

fn tick(rng: &mut StdRng) -> Tick {
    Tick::from_unix_ms(1_700_000_000_000 + 1_000 * rng.random_range(0..9))
        .expect("the time is in range")
}

pub(crate) fn slot(rng: &mut StdRng) -> Slot {
    match rng.random_range(0..4) {
        0 => Slot::Now(Version::new(rng.random_range(0..9))),
        _ => Slot::Tick(tick(rng)),
    }
}

pub(crate) fn id(rng: &mut StdRng) -> JobId {
    JobId::from_version(Version::new(rng.random_range(0..4)))
}

fn spec(rng: &mut StdRng) -> JobSpec {
    let options = JobOptions {
        name: ["", "a", "b"][rng.random_range(0..3)].into(),
        overlap: [Overlap::Allow, Overlap::Forbid, Overlap::Skip][rng.random_range(0..3)],
        start_within_ms: maybe(rng, |rng| rng.random_range(1_000..100_000)),
    };
    let base = BaseSpec {
        schedule: "0 0 12 * * *".into(),
        zone: "UTC".into(),
        after: Tick::from_unix_ms(1_699_999_999_000).expect("the time is in range"),
        policy: if rng.random() {
            Policy::AtMostOnce
        } else {
            Policy::at_least_once()
        },
        is_recurring: rng.random(),
        timeout_ms: rng.random_range(100..10_000),
        description: name(rng),
        action: if rng.random() {
            Action::Command(vec![name(rng)])
        } else {
            Action::Call(HttpCall {
                method: "POST".into(),
                url: name(rng),
                headers: list(rng, |rng| (name(rng), name(rng))),
                body: name(rng),
            })
        },
    };
    JobSpec {
        base,
        extension: options,
    }
}

pub(crate) fn command(rng: &mut StdRng) -> JobCommand {
    JobCommand {
        job: id(rng),
        id: claim(rng),
        by: name(rng),
        read_version: version(rng),
        at_ms: number(rng),
        step: match rng.random_range(0..15) {
            0..2 => JobStep::Create(spec(rng).into()),
            2 => JobStep::Pause,
            3 => JobStep::ResumeFrom { after: tick(rng) },
            4 => JobStep::Delete,
            5 => JobStep::RunNow,
            6..8 => JobStep::Claim {
                slot: slot(rng),
                attempt: rng.random_range(0..3),
            },
            8 => JobStep::Finish {
                slot: slot(rng),
                outcome: if rng.random() {
                    Outcome::SUCCESS
                } else {
                    Outcome::Failed(Failure::Error("HTTP 503".into()))
                },
            },
            9 => JobStep::Expire { slot: slot(rng) },
            10 => JobStep::Change(spec(rng).into()),
            11 => JobStep::Fail {
                slot: slot(rng),
                failure: Failure::Error("HTTP 404".into()),
                retry: if rng.random() {
                    Retry::Never
                } else {
                    Retry::After { delay_ms: 1_000 }
                },
            },
            12 => JobStep::Abandon { slot: slot(rng) },
            13 => JobStep::FinalizeFailures,
            _ => {
                let a = tick(rng);
                let b = tick(rng);
                JobStep::Skip(SkippedTicks {
                    first: a.min(b),
                    last: a.max(b),
                    ticks: rng.random_range(1..9),
                    reason: [SkipReason::Late, SkipReason::Overlap][rng.random_range(0..2)],
                })
            }
        },
    }
}

/// Generates a command that is valid at log index `index`.
pub(crate) fn valid_command(rng: &mut StdRng, index: u64) -> JobCommand {
    JobCommand {
        by: "host".into(),
        read_version: Version::new(index - 1),
        at_ms: 1_700_000_000_000,
        ..command(rng)
    }
}

/// Generates a reachable job by applying random commands.
pub(crate) fn job(rng: &mut StdRng) -> Arc<JobRow> {
    let mut rows = BTreeMap::new();
    let group = GroupId::of_jobs("any");
    for index in 1.. {
        let command = valid_command(rng, index);
        let reply = machine::apply(&mut rows, group, Version::new(index), &command);
        let job = reply.expect("in-memory rows are readable").job;
        if let Some(job) = job.filter(|_| rng.random_range(0..9) == 0) {
            return job;
        }
    }
    unreachable!("the range is unbounded")
}

pub(crate) fn reply(rng: &mut StdRng) -> JobReply {
    JobReply {
        refusal: maybe(rng, |rng| {
            [
                JobRefusal::Missing,
                JobRefusal::Full,
                JobRefusal::Changed,
                JobRefusal::Paused,
                JobRefusal::Running,
                JobRefusal::Ended,
                JobRefusal::Superseded,
                JobRefusal::ClockSkew,
            ][rng.random_range(0..8)]
        }),
        job: maybe(rng, job),
    }
}
