mod oracle;
mod released;

use super::*;

fn schedule(text: &str, zone: &str) -> Schedule {
    Schedule::parse(text, TimeZone::get(zone).unwrap()).unwrap()
}

fn tick(text: &str) -> Tick {
    text.parse().unwrap()
}

fn instant(text: &str) -> Timestamp {
    text.parse().unwrap()
}

/// Asserts the ticks that follow `after`, each with its instant.
#[track_caller]
fn check(schedule: &Schedule, after: &str, expected: &[(&str, &str)]) {
    let upcoming = schedule.upcoming(tick(after)).take(expected.len());
    let upcoming: Vec<_> = upcoming
        .map(|(tick, due)| (tick.to_string(), due.to_string()))
        .collect();
    let upcoming: Vec<(&str, &str)> = upcoming.iter().map(|(t, d)| (&t[..], &d[..])).collect();
    assert_eq!(upcoming, expected);
}

#[test]
fn fixed_time_in_gap_runs_once_at_transition() {
    let sundays = schedule("0 0 2 * * SUN", "Europe/Berlin");
    check(
        &sundays,
        "2027-03-21T02:00:00",
        &[
            ("2027-03-28T02:00:00", "2027-03-28T01:00:00Z"),
            ("2027-04-04T02:00:00", "2027-04-04T00:00:00Z"),
        ],
    );
    let daily = schedule("0 30 2 * * *", "Europe/Berlin");
    for (now, last) in [
        ("2027-03-28T00:59:59Z", "2027-03-27T02:30:00"),
        ("2027-03-28T01:00:00Z", "2027-03-28T02:30:00"),
    ] {
        assert_eq!(daily.last_due(instant(now)), Some(tick(last)), "{now}");
    }
}

#[test]
fn fixed_times_in_one_gap_collapse_into_one_run() {
    let frequent = schedule("0 */10 1-3 * * *", "Europe/Berlin");
    check(
        &frequent,
        "2027-03-28T01:40:00",
        &[
            ("2027-03-28T01:50:00", "2027-03-28T00:50:00Z"),
            ("2027-03-28T02:00:00", "2027-03-28T01:00:00Z"),
            ("2027-03-28T03:00:00", "2027-03-28T01:00:00Z"),
            ("2027-03-28T03:10:00", "2027-03-28T01:10:00Z"),
        ],
    );
    let previous = frequent.previous(tick("2027-03-28T03:00:00"));
    assert_eq!(previous, Some(tick("2027-03-28T02:00:00")));
}

#[test]
fn periodic_schedule_has_no_ticks_in_gap() {
    for hours in ["*", "*/1", "0-23/1"] {
        check(
            &schedule(&format!("0 */30 {hours} * * *"), "Europe/Berlin"),
            "2027-03-28T01:00:00",
            &[
                ("2027-03-28T01:30:00", "2027-03-28T00:30:00Z"),
                ("2027-03-28T03:00:00", "2027-03-28T01:00:00Z"),
            ],
        );
    }
    check(
        &schedule("0 0 */2 * * *", "Europe/Berlin"),
        "2027-03-28T00:00:00",
        &[("2027-03-28T04:00:00", "2027-03-28T02:00:00Z")],
    );
}

#[test]
fn periodic_schedule_continues_through_fold() {
    let frequent = schedule("*/5 * * * * *", "Europe/Berlin");
    check(
        &frequent,
        "2027-10-31T02:59:50",
        &[
            ("2027-10-31T02:59:55", "2027-10-31T00:59:55Z"),
            ("2027-10-31T02:00:00-2", "2027-10-31T01:00:00Z"),
            ("2027-10-31T02:00:05-2", "2027-10-31T01:00:05Z"),
        ],
    );
    check(
        &frequent,
        "2027-10-31T02:59:50-2",
        &[
            ("2027-10-31T02:59:55-2", "2027-10-31T01:59:55Z"),
            ("2027-10-31T03:00:00", "2027-10-31T02:00:00Z"),
        ],
    );
    let from = instant("2027-10-30T23:59:59Z");
    let ticks = frequent.upcoming(frequent.tick_at(from).unwrap());
    let until = instant("2027-10-31T03:00:00Z");
    assert_eq!(ticks.take_while(|(_, due)| *due < until).count(), 3 * 720);
}

#[test]
fn fixed_time_in_fold_runs_only_in_first_pass() {
    let daily = schedule("0 30 2 * * *", "Europe/Berlin");
    check(
        &daily,
        "2027-10-30T02:30:00",
        &[
            ("2027-10-31T02:30:00", "2027-10-31T00:30:00Z"),
            ("2027-11-01T02:30:00", "2027-11-01T01:30:00Z"),
        ],
    );
    // It is 02:10 for the second time, so 02:30 has already been due.
    let now = instant("2027-10-31T01:10:00Z");
    assert_eq!(daily.last_due(now), Some(tick("2027-10-31T02:30:00")));
    let resumed = daily.next(daily.tick_at(now).unwrap());
    assert_eq!(resumed, Some(tick("2027-11-01T02:30:00")));
}

/// Some voters may run a release that does not support second-pass ticks.
#[test]
fn fixed_hours_have_no_second_pass_anywhere() {
    let daily = schedule("0 30 2 * * *", "Europe/Berlin");
    let hourly = schedule("0 30 * * * *", "Europe/Berlin");
    let now = instant("2027-10-31T01:10:00Z");
    assert_eq!(daily.tick_at(now), Some(tick("2027-10-31T02:59:59")));
    assert_eq!(hourly.tick_at(now), Some(tick("2027-10-31T02:10:00-2")));
    let second_pass = tick("2027-10-31T02:10:00-2");
    assert_eq!(daily.next(second_pass), Some(tick("2027-11-01T02:30:00")));
    assert_eq!(
        daily.previous(second_pass),
        Some(tick("2027-10-31T02:30:00"))
    );
}

#[test]
fn half_an_hour_is_skipped_and_repeated_on_lord_howe() {
    let frequent = schedule("0 */15 * * * *", "Australia/Lord_Howe");
    check(
        &frequent,
        "2027-04-04T01:30:00",
        &[
            ("2027-04-04T01:45:00", "2027-04-03T14:45:00Z"),
            ("2027-04-04T01:30:00-2", "2027-04-03T15:00:00Z"),
            ("2027-04-04T01:45:00-2", "2027-04-03T15:15:00Z"),
            ("2027-04-04T02:00:00", "2027-04-03T15:30:00Z"),
        ],
    );
    check(
        &frequent,
        "2027-10-03T01:30:00",
        &[
            ("2027-10-03T01:45:00", "2027-10-02T15:15:00Z"),
            ("2027-10-03T02:30:00", "2027-10-02T15:30:00Z"),
        ],
    );
    check(
        &schedule("0 15 2 * * *", "Australia/Lord_Howe"),
        "2027-10-02T02:15:00",
        &[("2027-10-03T02:15:00", "2027-10-02T15:30:00Z")],
    );
}

#[test]
fn new_york_transitions_use_local_rules() {
    let daily = schedule("0 30 2 * * *", "America/New_York");
    check(
        &daily,
        "2027-03-13T02:30:00",
        &[
            ("2027-03-14T02:30:00", "2027-03-14T07:00:00Z"),
            ("2027-03-15T02:30:00", "2027-03-15T06:30:00Z"),
        ],
    );
    check(
        &schedule("0 0 * * * *", "America/New_York"),
        "2027-11-07T00:00:00",
        &[
            ("2027-11-07T01:00:00", "2027-11-07T05:00:00Z"),
            ("2027-11-07T01:00:00-2", "2027-11-07T06:00:00Z"),
            ("2027-11-07T02:00:00", "2027-11-07T07:00:00Z"),
        ],
    );
}

/// Two hours are repeated, and ticks are ordered by their hour first.
#[test]
fn two_hour_fold_runs_its_ticks_once() {
    let hourly = schedule("0 0 * * * *", "Antarctica/Troll");
    check(
        &hourly,
        "2027-10-31T00:00:00",
        &[
            ("2027-10-31T01:00:00", "2027-10-30T23:00:00Z"),
            ("2027-10-31T02:00:00", "2027-10-31T00:00:00Z"),
            ("2027-10-31T03:00:00", "2027-10-31T03:00:00Z"),
        ],
    );
}

#[test]
fn every_counts_from_epoch_not_civil_time() {
    check(
        &schedule("@every 40m", "Europe/Berlin"),
        "2027-10-31T01:20:00",
        &[
            ("2027-10-31T02:00:00", "2027-10-31T00:00:00Z"),
            ("2027-10-31T02:40:00", "2027-10-31T00:40:00Z"),
            ("2027-10-31T02:20:00-2", "2027-10-31T01:20:00Z"),
            ("2027-10-31T03:00:00", "2027-10-31T02:00:00Z"),
        ],
    );
    // Day 0 was a Thursday.
    check(
        &schedule("@every 7d", "UTC"),
        "2027-01-01T00:00:00",
        &[("2027-01-07T00:00:00", "2027-01-07T00:00:00Z")],
    );
}

/// Checks the table in the docs.
#[test]
fn step_and_every_agree_across_transitions() {
    for text in ["0 */30 * * * *", "@every 30m"] {
        let frequent = schedule(text, "Europe/Berlin");
        check(
            &frequent,
            "2027-03-28T01:00:00",
            &[
                ("2027-03-28T01:30:00", "2027-03-28T00:30:00Z"),
                ("2027-03-28T03:00:00", "2027-03-28T01:00:00Z"),
            ],
        );
        check(
            &frequent,
            "2027-10-31T01:30:00",
            &[
                ("2027-10-31T02:00:00", "2027-10-31T00:00:00Z"),
                ("2027-10-31T02:30:00", "2027-10-31T00:30:00Z"),
                ("2027-10-31T02:00:00-2", "2027-10-31T01:00:00Z"),
                ("2027-10-31T02:30:00-2", "2027-10-31T01:30:00Z"),
                ("2027-10-31T03:00:00", "2027-10-31T02:00:00Z"),
            ],
        );
    }
}

#[test]
fn single_time_in_gap_has_one_tick() {
    let single = schedule("2027-03-28T02:30:00", "Europe/Berlin");
    assert!(single.is_single() && !schedule("@daily", "UTC").is_single());
    check(
        &single,
        "2027-01-01T00:00:00",
        &[("2027-03-28T02:30:00", "2027-03-28T01:00:00Z")],
    );
    let only = tick("2027-03-28T02:30:00");
    assert_eq!((single.next(only), single.previous(only)), (None, None));
    assert_eq!(single.last_due(instant("2027-03-28T00:59:59Z")), None);
    assert_eq!(single.last_due(instant("2027-03-28T01:00:00Z")), Some(only));
}

#[test]
fn impossible_date_has_no_tick() {
    for never in ["0 0 0 31 2 *", "0 0 * 31 2 *"] {
        assert_eq!(
            schedule(never, "Europe/Berlin").next(tick("2024-01-01T00:00:00")),
            None
        );
    }
}

#[test]
fn rare_tick_is_found_across_many_transitions() {
    for hours in ["0", "*"] {
        let leap_days = schedule(&format!("0 0 {hours} 29 2 *"), "Europe/Berlin");
        let next = leap_days.next(tick("2096-02-29T23:00:00"));
        assert_eq!(
            next,
            Some(tick("2104-02-29T00:00:00")),
            "2100 is not a leap year"
        );
        let previous = leap_days.previous(next.unwrap()).unwrap();
        assert!(previous.to_string().starts_with("2096-02-29"), "{previous}");
    }
}
