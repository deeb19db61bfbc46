//! Golden tests: the commands, replies and rows of released builds must never change.
//!
//! Each file in `fixtures` has one line per command with its reply, followed by one line per
//! resulting row. Never edit these files. A new kind of command gets its own fixture.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::super::job::{Action, JobId, Slot, Tick};
use super::super::task::{ClaimId, Failure, Outcome, Policy};
use super::super::*;
use crate::id::{NodeId, StoreId};

const FIRST: &str = include_str!("../fixtures/history-1.txt");
const SECOND: &str = include_str!("../fixtures/history-2.txt");
const THIRD: &str = include_str!("../fixtures/history-3.txt");
const FOURTH: &str = include_str!("../fixtures/history-4.txt");
const FIFTH: &str = include_str!("../fixtures/history-5.txt");
const SIXTH: &str = include_str!("../fixtures/history-6.txt");
const NOTIFICATIONS: &str = include_str!("../fixtures/history-notifications.txt");
const EXPIRING: &str = include_str!("../fixtures/history-expiring.txt");

const NOW_MS: u64 = 1_704_067_200_000;

fn proposal(value: &str) -> Proposal {
    let (node, value) = (NodeId::from_u64(300), value.as_bytes());
    Proposal {
        id: ProposalId::new([1; 16], node, [2; 16], value),
        value: value.into(),
        proposed_at_ms: NOW_MS,
    }
}

fn slot_commands() -> Vec<Command> {
    let name = CellName::new("cell-0", "u64").unwrap();
    let (cell, map) = (name.group(), GroupId::of_map(StoreId::from("map"), "u64"));
    let set = |group, slot: &str, value, name: Option<&CellName>| {
        let op = Op::Set {
            slot: slot.into(),
            proposal: proposal(value),
            name: name.map(|name| name.clone().into()),
        };
        Command { group, op }
    };
    let touch = |group, slot: &str| {
        let (slot, id) = (slot.into(), proposal("x").id);
        let op = Op::Touch { slot, id };
        Command { group, op }
    };
    vec![
        set(cell, "", "first", Some(&name)),
        set(GroupId::of_once(StoreId::from("b"), "u64"), "", "b", None),
        set(cell, "", "second", None),
        touch(cell, ""),
        set(map, "slot 1", "first", None),
        set(map, "slot 2", "other", None),
        set(map, "slot 1", "second", None),
        touch(map, "slot 2"),
        // Invalid: a map slot cannot be empty.
        touch(map, ""),
    ]
}

fn task_commands(first_index: u64) -> Vec<Command> {
    use super::super::task::{TaskCommand as Task, TaskSpec, TaskStep};
    let at_least_once = TaskSpec {
        policy: Policy::at_least_once(),
        ttl_ms: Some(60_000),
    };
    let failed = Outcome::Failed(Failure::Exit(3));
    let killed = Outcome::Failed(Failure::Signal(9));
    let steps = [
        ("a", 1, TaskStep::Create(TaskSpec::default())),
        ("a", 2, TaskStep::Claim(TaskSpec::default())),
        ("b", 3, TaskStep::Claim(at_least_once)),
        ("b", 4, TaskStep::Claim(at_least_once)),
        ("b", 3, TaskStep::Expire),
        ("b", 5, TaskStep::Claim(at_least_once)),
        ("b", 5, TaskStep::Finish(Outcome::Succeeded { code: 3 })),
        ("a", 6, TaskStep::Resolve(killed)),
        ("c", 7, TaskStep::Claim(TaskSpec::default())),
        ("c", 7, TaskStep::Finish(failed)),
        ("c", 8, TaskStep::Reset),
        ("a", 9, TaskStep::Delete),
        ("b", 10, TaskStep::RemoveIfExpired),
    ];
    let command = |((task, id, step), index): ((&str, u8, TaskStep), u64)| Command {
        group: GroupId::of_tasks("default"),
        op: Op::Task(Task {
            task: task.into(),
            id: ClaimId([id; 16]),
            by: format!("host-{id}"),
            read_version: Version::new(index - 1),
            at_ms: NOW_MS,
            step,
        }),
    };
    steps.into_iter().zip(first_index..).map(command).collect()
}

fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for byte in bytes {
        write!(text, "{byte:02x}").unwrap();
    }
    text
}

/// Jobs with names and options, and leases.
#[expect(clippy::too_many_lines, reason = "one case after the other")]
fn job_and_lease_commands() -> Vec<Command> {
    use super::super::job::{
        BaseSpec, JobCommand as Job, JobOptions, JobSpec, JobStep, Overlap, Retry, SkipReason,
        SkippedTicks,
    };
    use super::super::lease::{Acquire, LeaseCommand as Lease, LeaseStep, SessionId};
    let tick = |second| Tick::new(2024, 1, 1, 0, 0, second).unwrap();
    let spec = |name: &str, overlap| {
        let base = BaseSpec {
            schedule: "@every 1s".into(),
            zone: "UTC".into(),
            after: tick(0),
            policy: Policy::AtMostOnce,
            is_recurring: true,
            timeout_ms: u64::MAX,
            description: String::new(),
            action: Action::Command(vec!["true".into()]),
        };
        let options = JobOptions {
            name: name.into(),
            overlap,
            start_within_ms: Some(7_200_000),
        };
        JobStep::Create(
            JobSpec {
                base,
                extension: options,
            }
            .into(),
        )
    };
    let JobStep::Create(other) = spec("other", Overlap::Skip) else {
        unreachable!("the step is a creation")
    };
    let slot = |second| Slot::Tick(tick(second));
    let claim = |second| JobStep::Claim {
        slot: slot(second),
        attempt: 1,
    };
    let fail = |second, retry| JobStep::Fail {
        slot: slot(second),
        failure: Failure::Exit(3),
        retry,
    };
    let job = |id: u8, step| {
        Op::JobStep(Job {
            job: JobId::from_version(Version::new(1)),
            id: ClaimId([id; 16]),
            by: "host".into(),
            read_version: Version::new(100),
            at_ms: NOW_MS,
            step,
        })
    };
    let skip = JobStep::Skip(SkippedTicks {
        first: tick(3),
        last: tick(5),
        ticks: 3,
        reason: SkipReason::Late,
    });
    let second_pass = Slot::Tick(tick(9).second_pass());
    let jobs = [
        job(1, spec("report", Overlap::Forbid)),
        job(2, spec("report", Overlap::Allow)),
        job(3, claim(1)),
        job(3, fail(1, Retry::After { delay_ms: 7_000 })),
        job(4, claim(2)),
        job(4, JobStep::Abandon { slot: slot(2) }),
        job(4, fail(2, Retry::Never)),
        job(5, skip),
        job(6, JobStep::Change(other)),
        job(7, JobStep::Pause),
        job(8, JobStep::ResumeFrom { after: tick(1) }),
        job(
            9,
            JobStep::Claim {
                slot: second_pass,
                attempt: 1,
            },
        ),
    ];
    let session = SessionId {
        node: NodeId::from_u64(300),
        boot: [1; 16],
        random: [2; 16],
    };
    let acquire = |name: &str, id: u8| {
        LeaseStep::Acquire(Acquire {
            name: name.into(),
            claim: ClaimId([id; 16]),
            holder: "replica-a".into(),
            ttl_ms: 15_000,
            read_version: Version::new(100),
        })
    };
    let release = LeaseStep::Release {
        name: "a".into(),
        claim: ClaimId([1; 16]),
    };
    let leases = [
        acquire("a", 1),
        acquire("b", 2),
        release,
        LeaseStep::End,
        acquire("c", 3),
    ];
    let jobs = jobs.map(|op| Command {
        group: GroupId::of_jobs("default"),
        op,
    });
    let leases = leases.map(|step| Command {
        group: GroupId::of_leases("default"),
        op: Op::Lease(Lease { session, step }),
    });
    jobs.into_iter().chain(leases).collect()
}

/// Tasks with labels and annotations.
fn metadata_commands() -> Vec<Command> {
    use super::super::task::{TaskCommand as Task, TaskMetadata, TaskSpec, TaskStep};
    let metadata = |label: &str| TaskMetadata {
        labels: [("app".into(), label.into())].into(),
        annotations: [("note".into(), "of two words".into())].into(),
    };
    let steps = [
        TaskStep::CreateWith(TaskSpec::default(), metadata("web")),
        TaskStep::Claim(TaskSpec::default()),
        TaskStep::SetMetadata(metadata("db")),
        TaskStep::Finish(Outcome::SUCCESS),
        TaskStep::Reset,
        TaskStep::SetMetadata(TaskMetadata::default()),
    ];
    let ids = [1, 2, 3, 2, 4, 5];
    let commands = steps.into_iter().zip(ids).map(|(step, id)| Command {
        group: GroupId::of_tasks("default"),
        op: Op::Task(Task {
            task: "a".into(),
            id: ClaimId([id; 16]),
            by: format!("host-{id}"),
            read_version: Version::new(100),
            at_ms: NOW_MS,
            step,
        }),
    });
    commands.collect()
}

/// A job whose failures are finalized.
fn finalize_failure_commands() -> Vec<Command> {
    use super::super::job::{BaseSpec, JobCommand as Job, JobStep};
    let tick = |second| Tick::new(2024, 1, 1, 0, 0, second).unwrap();
    let slot = |second| Slot::Tick(tick(second));
    let claim = |slot| JobStep::Claim { slot, attempt: 1 };
    let spec = BaseSpec {
        schedule: "* * * * * *".into(),
        zone: "UTC".into(),
        after: tick(0),
        policy: Policy::AtLeastOnce {
            retries_max: 0,
            backoff_first_ms: 1_000,
            backoff_max_ms: 300_000,
        },
        is_recurring: true,
        timeout_ms: 30_000,
        description: String::new(),
        action: Action::Command(vec!["true".into()]),
    };
    let (failed, second) = (Outcome::Failed(Failure::Exit(3)), slot(2));
    let steps = [
        (1, JobStep::Create(Arc::new(spec.into()))),
        (2, claim(slot(1))),
        (2, JobStep::Expire { slot: slot(1) }),
        (3, claim(second)),
        (
            3,
            JobStep::Finish {
                slot: second,
                outcome: failed,
            },
        ),
        (4, JobStep::FinalizeFailures),
    ];
    let command = |(id, step): (u8, JobStep)| Command {
        group: GroupId::of_jobs("default"),
        op: Op::JobStep(Job {
            job: JobId::from_version(Version::new(1)),
            id: ClaimId([id; 16]),
            by: "host".into(),
            read_version: Version::new(100),
            at_ms: NOW_MS,
            step,
        }),
    };
    steps.into_iter().map(command).collect()
}

/// A raised feature level, and released claims.
fn level_2_task_commands() -> Vec<Command> {
    use super::super::level::Raise;
    use super::super::task::{TaskCommand as Task, TaskSpec, TaskStep};
    let retried = TaskSpec {
        policy: Policy::at_least_once(),
        ttl_ms: None,
    };
    let failed = || Outcome::Failed(Failure::Exit(126));
    let steps = [
        ("a", 1, TaskStep::Claim(TaskSpec::default())),
        ("a", 1, TaskStep::Release(failed())),
        ("b", 2, TaskStep::Create(retried)),
        ("b", 3, TaskStep::Claim(retried)),
        ("b", 3, TaskStep::Release(failed())),
        ("b", 4, TaskStep::Claim(retried)),
        ("b", 4, TaskStep::Finish(failed())),
        ("b", 5, TaskStep::Claim(retried)),
        ("b", 5, TaskStep::Release(failed())),
    ];
    let commands = steps
        .into_iter()
        .map(|(task, id, step): (&str, u8, TaskStep)| Command {
            group: GroupId::of_tasks("default"),
            op: Op::Task(Task {
                task: task.into(),
                id: ClaimId([id; 16]),
                by: format!("host-{id}"),
                read_version: Version::new(100),
                at_ms: NOW_MS,
                step,
            }),
        });
    let raise = [2, 1].map(|level| Command {
        group: GroupId::NETWORK,
        op: Op::Level(Raise(level)),
    });
    raise.into_iter().chain(commands).collect()
}

/// On-failure actions, and the output of successful executions.
fn level_2_job_commands() -> Vec<Command> {
    use super::super::job::{BaseSpec, JobCommand as Job, JobStep};
    let tick = |second| Tick::new(2024, 1, 1, 0, 0, second).unwrap();
    let slot = |second| Slot::Tick(tick(second));
    let claim = |second| JobStep::Claim {
        slot: slot(second),
        attempt: 1,
    };
    let spec = Arc::new(
        BaseSpec {
            schedule: "* * * * * *".into(),
            zone: "UTC".into(),
            after: tick(0),
            policy: Policy::AtMostOnce,
            is_recurring: true,
            timeout_ms: 30_000,
            description: String::new(),
            action: Action::Command(vec!["true".into()]),
        }
        .into(),
    );
    let action = |program: &str| Arc::new(Action::Command(vec![program.into()]));
    let (code, output) = (0, "0 files".to_owned());
    let succeed = JobStep::Succeed {
        slot: slot(1),
        code,
        output,
    };
    let fail = JobStep::Finish {
        slot: slot(2),
        outcome: Outcome::Failed(Failure::Exit(3)),
    };
    let steps = [
        (1, JobStep::CreateWith(Arc::clone(&spec), action("tell"))),
        (2, claim(1)),
        (2, succeed),
        (3, claim(2)),
        (3, fail),
        (4, JobStep::ClaimFailureReport { slot: slot(2) }),
        (5, JobStep::ClaimFailureReport { slot: slot(2) }),
        (6, JobStep::SetOnFailure(Some(action("tell-all")))),
        (7, JobStep::ChangeWith(spec, None)),
    ];
    let command = |(id, step): (u8, JobStep)| Command {
        group: GroupId::of_jobs("default"),
        op: Op::JobStep(Job {
            job: match step {
                JobStep::SetOnFailure(_) => JobId::NONE,
                _ => JobId::from_version(Version::new(1)),
            },
            id: ClaimId([id; 16]),
            by: "host".into(),
            read_version: Version::new(100),
            at_ms: NOW_MS,
            step,
        }),
    };
    steps.into_iter().map(command).collect()
}

/// Level 3: a failure queues a notification, and workers take each step on it.
fn notification_commands() -> Vec<Command> {
    use super::super::job::{DeliveryResult, FailureKind, JobStep, NotifyCommand, NotifyStep};
    let raise = Command {
        group: GroupId::NETWORK,
        op: Op::Level(level::Raise(3)),
    };
    // The job is created at version 1, and fails at version 6.
    let mut commands = level_2_job_commands();
    commands.truncate(5);
    commands.insert(1, raise);
    let error = || "HTTP 503".to_owned();
    let settle = |result| NotifyStep::Settle {
        result,
        cooldown_ms: 0,
    };
    let steps = [
        (4, NotifyStep::Claim { attempt: 1 }),
        (
            4,
            settle(DeliveryResult::Retry {
                error: error(),
                after_ms: 0,
            }),
        ),
        (5, NotifyStep::Claim { attempt: 2 }),
        (5, settle(DeliveryResult::GiveUp { error: error() })),
        (6, NotifyStep::Discard { attempts: 1 }),
        (4, settle(DeliveryResult::Delivered)),
    ];
    let template = commands[0].clone();
    let Op::JobStep(job) = &template.op else {
        unreachable!("the first command creates a job")
    };
    let abandon = JobStep::Abandon {
        slot: Slot::Tick(Tick::new(2024, 1, 1, 0, 0, 3).unwrap()),
    };
    let claim = JobStep::Claim {
        slot: Slot::Tick(Tick::new(2024, 1, 1, 0, 0, 3).unwrap()),
        attempt: 1,
    };
    let notify = |kind, queued, step| {
        let queued = Version::new(queued);
        JobStep::Notify(NotifyCommand {
            kind,
            queued_version: queued,
            step,
        })
    };
    let steps = steps.map(|(id, step)| (id, notify(FailureKind::Failed, 6, step)));
    // This notification stays claimed, so that its rows are in the fixture.
    let claimed = notify(FailureKind::Abandoned, 14, NotifyStep::Claim { attempt: 1 });
    for (id, step) in steps
        .into_iter()
        .chain([(7, claim), (7, abandon), (8, claimed)])
    {
        let op = Op::JobStep(job::JobCommand {
            id: ClaimId([id; 16]),
            step,
            ..job.clone()
        });
        commands.push(Command { op, ..template });
    }
    commands
}

/// Level 3: entries that are lost against, purged, left as a tombstone, claimed late and replaced.
fn expiring_commands() -> Vec<Command> {
    use super::expiring::{claim, command, expire};
    let later_ms = NOW_MS + 60_000;
    vec![
        command(NOW_MS, claim(1, 10, 60_000, 0)),
        command(NOW_MS, claim(2, 11, 60_000, 0)),
        command(NOW_MS, claim(3, 12, 60_000, 0)),
        command(later_ms - 1, claim(2, 13, 60_000, 3)),
        command(later_ms, expire(&[1, 2])),
        command(later_ms, claim(2, 13, 60_000, 3)),
        command(later_ms, claim(3, 14, 60_000, 3)),
    ]
}

/// Strips the job commands of builds before 0.1.0 from a fixture. No release wrote them, so this
/// also asserts that they fail to decode instead of being misread.
fn without_prerelease_jobs(fixture: &str) -> String {
    let jobs = hex(GroupId::of_jobs("default").as_bytes());
    let (job_lines, other_lines): (Vec<&str>, Vec<&str>) =
        fixture.lines().partition(|line| line.contains(&jobs));
    let commands = job_lines.iter().filter_map(|line| {
        let (_at, fields) = line.split_once(' ').filter(|(index, _)| index.len() < 3)?;
        fields.split(' ').next()
    });
    let commands: Vec<Vec<u8>> = commands.map(unhex).collect();
    assert_eq!(commands.len(), 14);
    assert!(commands.iter().all(|bytes| Command::decode(bytes).is_err()));
    other_lines.join("\n")
}

fn unhex(text: &str) -> Vec<u8> {
    let digits = (0..text.len()).step_by(2);
    let bytes = digits.map(|index| u8::from_str_radix(&text[index..index + 2], 16).unwrap());
    bytes.collect()
}

/// Applies the commands and compares their encodings, replies and rows with the fixture.
fn check(commands: &[Command], expected: &str) {
    let (mut rows, mut lines) = (BTreeMap::new(), Vec::new());
    for (command, index) in commands.iter().zip(1..) {
        let bytes = command.encode();
        assert_eq!(Command::decode(&bytes).as_ref(), Ok(command));
        let reply = apply(&mut rows, Version::new(index), command).unwrap();
        let reply = codec::encode(1, &reply);
        lines.push(format!("{index} {} {}", hex(&bytes), hex(&reply)));
    }
    lines.extend(
        rows.iter()
            .map(|(key, value)| format!("{} {}", hex(key), hex(value))),
    );
    let expected: Vec<&str> = expected.lines().collect();
    for (number, line) in lines.iter().enumerate() {
        let actual = lines.join("\n");
        assert_eq!(
            Some(&line.as_str()),
            expected.get(number),
            "line {number} of:\n{actual}\n"
        );
    }
    assert_eq!(lines.len(), expected.len());
}

#[test]
fn released_commands_replies_and_rows_match_fixtures() {
    let mut commands = slot_commands();
    commands.extend(task_commands(commands.len() as u64 + 1));
    check(&commands, &without_prerelease_jobs(FIRST));
    check(&job_and_lease_commands(), SECOND);
    check(&metadata_commands(), THIRD);
    check(&finalize_failure_commands(), FOURTH);
    check(&level_2_task_commands(), FIFTH);
    check(&level_2_job_commands(), SIXTH);
    check(&notification_commands(), NOTIFICATIONS);
    check(&expiring_commands(), EXPIRING);
}
