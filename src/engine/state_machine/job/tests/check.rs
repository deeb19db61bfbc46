//! Validation of job commands, testing each limit from both sides.

use super::super::spec::{ARGUMENTS_MAX, NO_TIMEOUT_MS, TIMEOUT_MS_MAX, TIMEOUT_MS_MIN};
use super::super::*;
use super::model::{JobFixture, at_least_once, slot, spec, tick};
use crate::codec;
use crate::engine::state_machine::task::Policy;

fn is_valid(step: JobStep) -> bool {
    JobFixture::default().command(1, step).check().is_ok()
}

/// Returns whether a typical job is valid after `change`.
fn is_valid_with(change: impl FnOnce(&mut JobSpec)) -> bool {
    let mut spec = spec(Policy::AtMostOnce, true);
    change(&mut spec);
    is_valid(JobStep::Create(spec.into()))
}

fn is_valid_on_failure(action: Action) -> bool {
    is_valid(JobStep::SetOnFailure(Some(action.into())))
}

fn program(arguments: usize) -> Action {
    Action::Command(vec!["true".into(); arguments])
}

fn call(headers: usize) -> Action {
    Action::Call(HttpCall {
        method: "POST".into(),
        url: "https://example.com/".into(),
        headers: vec![("a".into(), "b".into()); headers],
        body: String::new(),
    })
}

#[test]
fn schedule_and_zone_lengths_are_bounded() {
    for (bytes, expected) in [(0, false), (1, true), (128, true), (129, false)] {
        let text = || "x".repeat(bytes);
        assert_eq!(is_valid_with(|job| job.schedule = text()), expected);
        assert_eq!(is_valid_with(|job| job.zone = text()), expected);
    }
}

#[test]
fn name_cannot_resemble_flag_path_or_number() {
    for name in ["report", "2nd-report_v1.2", &"x".repeat(63)] {
        assert!(
            is_valid_with(|job| job.extension.name = name.into()),
            "{name}"
        );
    }
    for name in ["-x", "..", "a/b", "42", &"x".repeat(64)] {
        assert!(
            !is_valid_with(|job| job.extension.name = name.into()),
            "{name}"
        );
    }
}

#[test]
fn timeout_is_bounded_and_optional_only_for_commands() {
    for (timeout_ms, expected) in [
        (TIMEOUT_MS_MIN - 1, [false, false]),
        (TIMEOUT_MS_MIN, [true, true]),
        (TIMEOUT_MS_MAX, [true, true]),
        (TIMEOUT_MS_MAX + 1, [false, false]),
        (NO_TIMEOUT_MS, [false, true]),
    ] {
        let actual = [call(0), program(1)].map(|action| {
            is_valid_with(|job| (job.base.action, job.base.timeout_ms) = (action, timeout_ms))
        });
        assert_eq!(actual, expected, "{timeout_ms}");
    }
}

#[test]
fn retry_limit_matches_tasks() {
    assert!(is_valid_with(|job| job.policy = at_least_once(3)));
    assert!(!is_valid_with(|job| job.policy = at_least_once(u32::MAX)));
}

#[test]
fn action_needs_program_and_bounds_arguments_and_headers() {
    for (action, expected) in [
        (program(0), false),
        (program(ARGUMENTS_MAX), true),
        (program(ARGUMENTS_MAX + 1), false),
        (call(ARGUMENTS_MAX), true),
        (call(ARGUMENTS_MAX + 1), false),
    ] {
        assert_eq!(is_valid_with(|job| job.action = action.clone()), expected);
        assert_eq!(is_valid_on_failure(action), expected);
    }
}

#[test]
fn spec_and_on_failure_action_sizes_are_bounded() {
    // From 251 bytes on, a string's varint length prefix is longer, so measure with a long string.
    let long = "x".repeat(1_000);
    for (bytes, expected) in [(SPEC_BYTES_MAX, true), (SPEC_BYTES_MAX + 1, false)] {
        let fill = |job: &mut JobSpec| {
            job.description = long.clone();
            job.description = "x".repeat(long.len() + bytes - job.bytes());
        };
        assert_eq!(is_valid_with(fill), expected);
        let action = |length| Action::Command(vec!["x".repeat(length)]);
        let overhead = codec::encode(0, &action(long.len())).len() - long.len();
        assert_eq!(is_valid_on_failure(action(bytes - overhead)), expected);
    }
}

#[test]
fn output_and_failure_reason_are_bounded() {
    for (bytes, expected) in [(ERROR_BYTES_MAX, true), (ERROR_BYTES_MAX + 1, false)] {
        let (slot, output) = (slot(1), "x".repeat(bytes));
        let (code, failure) = (0, Failure::Error(output.clone()));
        let (outcome, retry) = (Outcome::Failed(failure.clone()), Retry::Never);
        assert_eq!(is_valid(JobStep::Succeed { slot, code, output }), expected);
        assert_eq!(is_valid(JobStep::Finish { slot, outcome }), expected);
        let fail = JobStep::Fail {
            slot,
            failure,
            retry,
        };
        assert_eq!(is_valid(fail), expected);
    }
}

#[test]
fn ticks_must_be_valid_and_skip_range_ordered() {
    let from_bits = |bits: u64| codec::decode::<Tick>(0, &codec::encode(0, &bits)).unwrap();
    let (too_early, too_late) = (from_bits(0), from_bits(u64::MAX));
    for (after, expected) in [(tick(1), true), (too_early, false), (too_late, false)] {
        let (slot, attempt) = (Slot::Tick(after), 1);
        assert_eq!(is_valid(JobStep::Claim { slot, attempt }), expected);
        assert_eq!(is_valid(JobStep::ResumeFrom { after }), expected);
        assert_eq!(is_valid_with(|job| job.after = after), expected);
    }
    for (first, last, expected) in [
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
            reason: SkipReason::Late,
        };
        assert_eq!(is_valid(JobStep::Skip(skipped)), expected);
    }
}

#[test]
fn delivery_error_is_bounded() {
    for (bytes, expected) in [(ERROR_BYTES_MAX, true), (ERROR_BYTES_MAX + 1, false)] {
        let error = || "x".repeat(bytes);
        let retry = DeliveryResult::Retry {
            error: error(),
            after_ms: 0,
        };
        for result in [retry, DeliveryResult::GiveUp { error: error() }] {
            let notify = NotifyCommand {
                kind: FailureKind::Failed,
                queued_version: Version::ZERO,
                step: NotifyStep::Settle {
                    result,
                    cooldown_ms: 0,
                },
            };
            assert_eq!(is_valid(JobStep::Notify(notify)), expected);
        }
    }
}
