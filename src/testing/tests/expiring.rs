//! Histories of an expiring map that the checker must accept or reject.

use crate::testing::expiring::Response::Absent;
use crate::testing::expiring::{
    ClockAssumptions, Coverage, ExpiringHistory, Request, Response, Rule,
};

const CORRECT: ClockAssumptions = ClockAssumptions {
    is_ttl_guaranteed: true,
    correct_until_ms: u64::MAX,
    slack_ms: 50,
};

const READ: Request = Request::Read {
    has_correct_clock: true,
};

const LINEARIZABLE: Request = Request::ReadLinearizable {
    has_correct_clock: true,
};

/// A call's start and end in milliseconds, handle, request and response.
type Row = (u64, u64, u32, Request, Response);

/// Value 1 wins version 5, with a deadline between 100 and 110.
const FIRST: Row = (0, 10, 1, claim(1), entry(5, 1));

/// Value 2 wins version 9 after `FIRST` has expired.
const SECOND: Row = (120, 130, 1, claim(2), entry(9, 2));

const fn claim(value: u64) -> Request {
    Request::Claim { value, ttl_ms: 100 }
}

const fn entry(version: u64, value: u64) -> Response {
    Response::Entry { version, value }
}

/// Checks calls on one key, which are listed in the order in which they start.
fn check(clocks: ClockAssumptions, rows: &[Row]) -> Result<Coverage, Rule> {
    let events = rows.iter().enumerate();
    let events = events.flat_map(|(id, row)| [(row.0, id, false), (row.1, id, true)]);
    let mut events: Vec<_> = events.collect();
    events.sort_unstable();
    let mut history = ExpiringHistory::default();
    for (ms, id, is_end) in events {
        let (_, _, handle, request, response) = rows[id];
        if is_end {
            history.finish(ms, id, response);
        } else {
            assert_eq!(history.invoke(ms, handle, 0, request), id);
        }
    }
    history.check(clocks).map_err(|broken| broken.rule)
}

fn broken_rule(rows: &[Row]) -> Option<Rule> {
    check(CORRECT, rows).err()
}

#[test]
fn expiry_and_second_claim_are_accepted_and_counted() {
    let lost = (20, 30, 2, claim(3), entry(5, 1));
    let expired = (90, 100, 2, LINEARIZABLE, Absent);
    let expected = Coverage {
        entries: 2,
        reclaimed: 1,
        seen_expired: 1,
    };
    assert_eq!(
        check(CORRECT, &[FIRST, lost, expired, SECOND]),
        Ok(expected)
    );
}

#[test]
fn value_must_be_proposed_before_it_is_seen() {
    let too_soon = (20, 30, 2, READ, entry(9, 2));
    assert_eq!(broken_rule(&[FIRST, too_soon]), Some(Rule::NotProposed));
    let rule = broken_rule(&[FIRST, too_soon, SECOND]);
    assert_eq!(rule, Some(Rule::NotProposed));
}

#[test]
fn value_of_another_key_is_rejected() {
    let mut history = ExpiringHistory::default();
    history.invoke(0, 1, 7, claim(1));
    let read = history.invoke(1, 1, 8, READ);
    history.finish(2, read, entry(5, 1));
    let broken = history.check(CORRECT).unwrap_err();
    assert_eq!((broken.rule, broken.call), (Rule::NotProposed, read));
    assert!(history.describe(&broken).contains("key 8"));
}

#[test]
fn two_winners_of_one_version_are_rejected() {
    let rival = (1, 9, 2, claim(2), entry(5, 2));
    assert_eq!(broken_rule(&[FIRST, rival]), Some(Rule::TwoWinners));
}

#[test]
fn later_entry_with_lower_version_is_rejected() {
    let lower = (120, 130, 2, claim(2), entry(4, 2));
    assert!(broken_rule(&[FIRST, lower]).is_some());
    let wrong = ClockAssumptions {
        is_ttl_guaranteed: false,
        ..CORRECT
    };
    assert_eq!(check(wrong, &[FIRST, lower]), Err(Rule::WentBack));
}

#[test]
fn entry_that_ends_before_its_ttl_is_rejected() {
    let wrong = ClockAssumptions {
        is_ttl_guaranteed: false,
        ..CORRECT
    };
    for (handle, request, response) in [
        (2, claim(2), entry(9, 2)),
        (2, LINEARIZABLE, Absent),
        (1, READ, Absent),
    ] {
        let ending_at = |end| [FIRST, (50, end, handle, request, response)];
        assert_eq!(broken_rule(&ending_at(99)), Some(Rule::ExpiredEarly));
        assert_eq!(broken_rule(&ending_at(100)), None);
        assert!(check(wrong, &ending_at(99)).is_ok());
    }
}

#[test]
fn concurrent_winners_within_one_ttl_are_rejected() {
    let rival = (1, 9, 2, claim(2), entry(6, 2));
    assert_eq!(broken_rule(&[FIRST, rival]), Some(Rule::ExpiredEarly));
}

#[test]
fn concurrent_or_stale_read_may_miss_an_entry() {
    assert_eq!(
        broken_rule(&[FIRST, (5, 20, 2, LINEARIZABLE, Absent)]),
        None
    );
    assert_eq!(broken_rule(&[FIRST, (20, 30, 2, READ, Absent)]), None);
}

#[test]
fn entry_that_outlasts_its_ttl_is_rejected_while_clocks_are_correct() {
    let skewed = ClockAssumptions {
        correct_until_ms: 200,
        ..CORRECT
    };
    for request in [claim(2), READ, LINEARIZABLE] {
        let starting_at = |start| [FIRST, (start, 200, 2, request, entry(5, 1))];
        assert_eq!(broken_rule(&starting_at(161)), Some(Rule::ExpiredLate));
        assert_eq!(broken_rule(&starting_at(160)), None);
        assert!(check(skewed, &starting_at(161)).is_ok());
    }
    let has_correct_clock = false;
    let read = (
        900,
        910,
        2,
        Request::Read { has_correct_clock },
        entry(5, 1),
    );
    assert_eq!(broken_rule(&[FIRST, read]), None);
}

#[test]
fn only_a_local_read_on_another_handle_may_go_back() {
    for later in [SECOND, (120, 130, 1, READ, Absent)] {
        let old = |handle, request| [FIRST, later, (140, 150, handle, request, entry(5, 1))];
        assert_eq!(broken_rule(&old(1, READ)), Some(Rule::WentBack));
        assert_eq!(broken_rule(&old(2, LINEARIZABLE)), Some(Rule::WentBack));
        assert_eq!(broken_rule(&old(2, claim(3))), Some(Rule::WentBack));
        assert_eq!(broken_rule(&old(2, READ)), None);
    }
}

#[test]
fn proposal_that_takes_effect_after_returning_is_rejected() {
    let won_again = (120, 130, 2, Request::LateCopy, entry(9, 1));
    let rule = broken_rule(&[FIRST, won_again]);
    assert_eq!(rule, Some(Rule::TookEffectAgain));
    let (value, ttl_ms, version_max) = (1, 100, 6);
    for (request, response) in [
        (claim(2), entry(5, 1)),
        (
            Request::Init { value: 2, ttl_ms },
            Response::Value { version_max, value },
        ),
    ] {
        let lost = (20, 30, 2, request, response);
        let rows = [FIRST, lost, (120, 130, 3, READ, entry(9, 2))];
        assert_eq!(broken_rule(&rows), Some(Rule::TookEffectAgain));
    }
}

#[test]
fn retried_claim_may_win_again_or_lose_after_its_entry_has_expired() {
    let seen = (20, 30, 2, READ, entry(5, 1));
    let won = (0, 200, 3, claim(1), entry(9, 1));
    assert_eq!(broken_rule(&[won, seen]), None);
    let lost = (0, 200, 3, claim(1), entry(9, 2));
    assert_eq!(broken_rule(&[lost, seen, SECOND]), None);
}
