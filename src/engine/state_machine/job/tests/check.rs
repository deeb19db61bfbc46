//! Which commands for jobs a leader takes: each bound from both sides.

use super::super::spec::{ARGUMENTS_MAX, NO_TIMEOUT_MS, TIMEOUT_MS_MAX, TIMEOUT_MS_MIN};
use super::super::*;
use super::model::{Story, at_least_once, slot, spec, tick};
use crate::codec;
use crate::engine::state_machine::task::Policy;

fn is_taken(step: JobStep) -> bool {
    Story::default().command(1, step).check().is_ok()
}

/// Whether a usual job is taken after this change.
fn is_taken_with(change: impl FnOnce(&mut JobSpec)) -> bool {
    let mut spec = spec(Policy::AtMostOnce, true);
    change(&mut spec);
    is_taken(JobStep::Create(spec.into()))
}

fn is_taken_on_failure(action: Action) -> bool {
    is_taken(JobStep::SetOnFailure(Some(action.into())))
}

fn program(words: usize) -> Action {
    Action::Command(vec!["true".into(); words])
}

fn call(headers: usize) -> Action {
    Action::Call(Call {
        method: "POST".into(),
        url: "https://example.com/".into(),
        headers: vec![("a".into(), "b".into()); headers],
        body: String::new(),
    })
}

#[test]
fn schedule_and_zone_are_neither_empty_nor_long() {
    for (bytes, is_good) in [(0, false), (1, true), (128, true), (129, false)] {
        let text = || "x".repeat(bytes);
        assert_eq!(is_taken_with(|job| job.schedule = text()), is_good);
        assert_eq!(is_taken_with(|job| job.zone = text()), is_good);
    }
}

#[test]
fn name_is_taken_for_no_option_path_or_number() {
    for name in ["report", "2nd-report_v1.2", &"x".repeat(63)] {
        assert!(is_taken_with(|job| job.more.name = name.into()), "{name}");
    }
    for name in ["-x", "..", "a/b", "42", &"x".repeat(64)] {
        assert!(!is_taken_with(|job| job.more.name = name.into()), "{name}");
    }
}

#[test]
fn timeout_has_bounds_and_only_a_command_needs_none() {
    for (timeout_ms, expected) in [
        (TIMEOUT_MS_MIN - 1, [false, false]),
        (TIMEOUT_MS_MIN, [true, true]),
        (TIMEOUT_MS_MAX, [true, true]),
        (TIMEOUT_MS_MAX + 1, [false, false]),
        (NO_TIMEOUT_MS, [false, true]),
    ] {
        let taken = [call(0), program(1)].map(|action| {
            is_taken_with(|job| (job.base.action, job.base.timeout_ms) = (action, timeout_ms))
        });
        assert_eq!(taken, expected, "{timeout_ms}");
    }
}

#[test]
fn retries_have_the_bound_of_tasks() {
    assert!(is_taken_with(|job| job.policy = at_least_once(3)));
    assert!(!is_taken_with(|job| job.policy = at_least_once(u32::MAX)));
}

#[test]
fn action_has_a_program_and_not_too_many_arguments_or_headers() {
    for (action, is_good) in [
        (program(0), false),
        (program(ARGUMENTS_MAX), true),
        (program(ARGUMENTS_MAX + 1), false),
        (call(ARGUMENTS_MAX), true),
        (call(ARGUMENTS_MAX + 1), false),
    ] {
        assert_eq!(is_taken_with(|job| job.action = action.clone()), is_good);
        assert_eq!(is_taken_on_failure(action), is_good);
    }
}

#[test]
fn job_and_what_is_done_when_it_fails_have_a_largest_size() {
    // A text takes more bytes to tell its length from 251 on.
    let long = "x".repeat(1_000);
    for (bytes, is_good) in [(SPEC_BYTES_MAX, true), (SPEC_BYTES_MAX + 1, false)] {
        let fill = |job: &mut JobSpec| {
            job.description = long.clone();
            job.description = "x".repeat(long.len() + bytes - job.bytes());
        };
        assert_eq!(is_taken_with(fill), is_good);
        let action = |length| Action::Command(vec!["x".repeat(length)]);
        let frame = codec::encode(0, &action(long.len())).len() - long.len();
        assert_eq!(is_taken_on_failure(action(bytes - frame)), is_good);
    }
}

#[test]
fn output_and_reason_of_a_failure_have_a_bound() {
    for (bytes, is_good) in [(ERROR_BYTES_MAX, true), (ERROR_BYTES_MAX + 1, false)] {
        let (slot, output) = (slot(1), "x".repeat(bytes));
        let (code, failure) = (0, Failure::Error(output.clone()));
        let (outcome, retry) = (Outcome::Failed(failure.clone()), Retry::Never);
        assert_eq!(is_taken(JobStep::Succeed { slot, code, output }), is_good);
        assert_eq!(is_taken(JobStep::Finish { slot, outcome }), is_good);
        let fail = JobStep::Fail {
            slot,
            failure,
            retry,
        };
        assert_eq!(is_taken(fail), is_good);
    }
}

#[test]
fn ticks_are_civil_times_and_skipped_ones_are_in_order() {
    let of_peer = |bits: u64| codec::decode::<Tick>(0, &codec::encode(0, &bits)).unwrap();
    let (too_early, too_late) = (of_peer(0), of_peer(u64::MAX));
    for (after, is_good) in [(tick(1), true), (too_early, false), (too_late, false)] {
        let (slot, attempt) = (Slot::Tick(after), 1);
        assert_eq!(is_taken(JobStep::Claim { slot, attempt }), is_good);
        assert_eq!(is_taken(JobStep::ResumeFrom { after }), is_good);
        assert_eq!(is_taken_with(|job| job.after = after), is_good);
    }
    for (first, last, is_good) in [
        (tick(1), tick(1), true),
        (tick(1), tick(2), true),
        (tick(2), tick(1), false),
        (too_early, tick(1), false),
        (tick(1), too_late, false),
    ] {
        let skipped = SkippedTicks {
            first,
            last,
            ticks: 1,
            why: Why::Late,
        };
        assert_eq!(is_taken(JobStep::Skip(skipped)), is_good);
    }
}
