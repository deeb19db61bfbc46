use jiff::tz::TimeZone;

use super::super::Schedule;

fn schedule(text: &str, zone: &str) -> Schedule {
    Schedule::parse(text, TimeZone::get(zone).unwrap()).unwrap_or_else(|error| panic!("{error}"))
}

fn error(text: &str) -> String {
    match Schedule::parse(text, TimeZone::UTC) {
        Ok(_) => panic!("{text:?} was accepted"),
        Err(error) => error,
    }
}

/// Returns the first `count` ticks after midnight on the date `from`.
fn ticks(text: &str, from: &str, count: usize) -> Vec<String> {
    let after = format!("{from}T00:00:00").parse().unwrap();
    let parsed = schedule(text, "UTC");
    let upcoming = parsed.upcoming(after).take(count);
    upcoming.map(|(tick, _)| tick.to_string()).collect()
}

#[track_caller]
fn check_ticks(text: &str, from: &str, expected: &[&str]) {
    assert_eq!(ticks(text, from, expected.len()), expected, "{text}");
}

#[track_caller]
fn check_same(texts: &[&str]) {
    for text in texts {
        assert_eq!(
            ticks(text, "2027-01-01", 100),
            ticks(texts[0], "2027-01-01", 100),
            "{text}"
        );
    }
}

/// 2027-01-01 is a Friday.
#[test]
fn documented_syntax_yields_documented_ticks() {
    for (text, expected) in [
        (
            "0 0 12 * * MON-FRI",
            ["2027-01-01T12:00:00", "2027-01-04T12:00:00"],
        ),
        (
            "*/20 * * * * *",
            ["2027-01-01T00:00:20", "2027-01-01T00:00:40"],
        ),
        (
            "0 5-59/20 9 * * *",
            ["2027-01-01T09:05:00", "2027-01-01T09:25:00"],
        ),
        (
            "0 0 * * * *",
            ["2027-01-01T01:00:00", "2027-01-01T02:00:00"],
        ),
        (
            "0 0 9 * * FRI-MON",
            ["2027-01-01T09:00:00", "2027-01-02T09:00:00"],
        ),
        (
            "0 0 9,17 * * *",
            ["2027-01-01T09:00:00", "2027-01-01T17:00:00"],
        ),
        (
            "0 0 9 L * *",
            ["2027-01-31T09:00:00", "2027-02-28T09:00:00"],
        ),
        (
            "0 0 9 1,L * *",
            ["2027-01-01T09:00:00", "2027-01-31T09:00:00"],
        ),
        // The 15th of May is a Saturday, the 15th of August a Sunday.
        (
            "0 0 9 15W 5,8 *",
            ["2027-05-14T09:00:00", "2027-08-16T09:00:00"],
        ),
        (
            "0 0 9 LW * *",
            ["2027-01-29T09:00:00", "2027-02-26T09:00:00"],
        ),
        (
            "0 0 9 * * FRI#2",
            ["2027-01-08T09:00:00", "2027-02-12T09:00:00"],
        ),
        (
            "0 0 9 * * FRIL",
            ["2027-01-29T09:00:00", "2027-02-26T09:00:00"],
        ),
        (
            "0 0 9 13 * FRI",
            ["2027-01-01T09:00:00", "2027-01-08T09:00:00"],
        ),
        (
            "0 0 9 13 * +FRI",
            ["2027-08-13T09:00:00", "2028-10-13T09:00:00"],
        ),
        (
            "0 0 9 ? * SUN-SUN",
            ["2027-01-03T09:00:00", "2027-01-10T09:00:00"],
        ),
        (
            "0 30 9 1 jan,jul *",
            ["2027-01-01T09:30:00", "2027-07-01T09:30:00"],
        ),
        (
            "30 9 * * 1-5",
            ["2027-01-01T09:30:00", "2027-01-04T09:30:00"],
        ),
    ] {
        check_ticks(text, "2027-01-01", &expected);
    }
}

#[test]
fn sunday_is_0_and_7_and_monday_is_1() {
    check_same(&["0 0 9 * * SUN", "0 0 9 * * 0", "0 0 9 * * 7"]);
    check_same(&["0 0 9 * * MON", "0 0 9 * * 1"]);
    check_ticks("0 0 9 * * MON", "2027-01-01", &["2027-01-04T09:00:00"]);
}

#[test]
fn shorthands_equal_their_expansions() {
    check_same(&["@yearly", "@annually", "0 0 0 1 1 *"]);
    check_same(&["@monthly", "0 0 0 1 * *"]);
    check_same(&["@weekly", "0 0 0 * * SUN"]);
    check_same(&[
        "@daily",
        "@midnight",
        "@Daily",
        " @daily ",
        "0 0 0 * * *",
        "@every 24h",
    ]);
    check_same(&["@hourly", "0 0 * * * *", "@every 1h", "@every 60m"]);
    check_same(&["@every 90s", "@every 1m30s", "@every 1.5m"]);
    check_ticks("@every 5m", "2027-01-01", &["2027-01-01T00:05:00"]);
}

#[test]
fn ranges_wrap_around() {
    for same in [
        ["0 0 9 * * FRI-MON", "0 0 9 * * 0,1,5,6"],
        ["0 0 9 * * SAT-SUN", "0 0 9 * * 0,6"],
        ["0 0 9 * * 7-2", "0 0 9 * * SUN-TUE"],
        ["0 0 9 * * 6-0", "0 0 9 * * 6-7"],
        ["0 0 9 13 * +FRI-SUN", "0 0 9 13 * +5-7"],
        ["0 0 22-2 * * *", "0 0 0,1,2,22,23 * * *"],
        ["0 0 22-2/2 * * *", "0 0 0,2,22 * * *"],
        ["0 0 9 1 NOV-feb *", "0 0 9 1 1,2,11,12 *"],
        ["0 55-5 9 * * *", "0 0-5,55-59 9 * * *"],
        ["58-1 0 9 * * *", "0,1,58,59 0 9 * * *"],
        ["0 0 9 30-2 * *", "0 0 9 1,2,30,31 * *"],
    ] {
        check_same(&same);
    }
}

#[test]
fn five_fields_run_at_second_0() {
    check_same(&["30 9 * * *", "0 30 9 * * *"]);
}

#[test]
fn single_time_uses_job_zone_or_explicit_offset() {
    for (text, zone, expected) in [
        (
            "2027-01-01T09:00:00",
            "Europe/Berlin",
            "2027-01-01T08:00:00Z",
        ),
        ("2027-01-01T09:00", "UTC", "2027-01-01T09:00:00Z"),
        (
            "2027-01-01 09:00",
            "America/New_York",
            "2027-01-01T14:00:00Z",
        ),
        (
            "2027-01-01T09:00:00Z",
            "Europe/Berlin",
            "2027-01-01T09:00:00Z",
        ),
        (
            "2027-01-01 09:00+02:00",
            "Europe/Berlin",
            "2027-01-01T07:00:00Z",
        ),
        ("2027-01-01T09:00:30-0330", "UTC", "2027-01-01T12:30:30Z"),
        (
            "2027-10-31T02:30:00+02:00",
            "Europe/Berlin",
            "2027-10-31T00:30:00Z",
        ),
        (
            "2027-10-31T02:30:00+01:00",
            "Europe/Berlin",
            "2027-10-31T01:30:00Z",
        ),
    ] {
        let single = schedule(text, zone);
        let after = "2026-12-31T00:00:00".parse().unwrap();
        let runs: Vec<_> = single
            .upcoming(after)
            .map(|(_, due)| due.to_string())
            .collect();
        assert_eq!(runs, [expected], "{text} in {zone}");
        assert!(single.is_single());
    }
    let troll = TimeZone::get("Antarctica/Troll").unwrap();
    let ambiguous = Schedule::parse("2027-10-31T01:30:00Z", troll).unwrap_err();
    assert!(ambiguous.contains("use UTC"), "{ambiguous}");
}

#[test]
fn invalid_schedule_is_rejected_with_explanation() {
    for (text, expected) in [
        ("", "0 fields"),
        ("0 0 12 * * * 2024", "7 fields"),
        ("60 0 12 * * *", "leap second"),
        ("2016-12-31T23:59:60Z", "leap second"),
        ("2027-02-29T09:00:00", "no such date"),
        ("2027-01-01", "write it as 2027-01-01T09:00:00"),
        ("2027-01-01T09:00:00.5Z", "write it as"),
        ("CRON_TZ=Europe/Berlin 0 2 * * *", "the field timezone"),
        ("2027-01-01T09:00:00+99", "write it as"),
        ("2027-01-01T09:00:00-2", "write it as"),
        ("0 0 12 * 1JAN *", "not one of JAN"),
        ("0 0 12 * MON *", "not one of JAN"),
        ("0 0 JAN * * *", "letters"),
        ("@reboot", "a service of the machine"),
        ("@fortnightly", "not one of @yearly"),
        ("@every", "needs a duration"),
        ("@every 5", "invalid duration"),
        ("@every 8d", "from 1s to 7d"),
        ("@every 500ms", "from 1s to 7d"),
        ("@every 1500ms", "whole seconds"),
        ("é 0 12 * * *", "six fields"),
    ] {
        let error = error(text);
        assert!(error.contains(expected), "{text}: {error}");
    }
}

#[test]
fn out_of_range_values_and_misplaced_modifiers_are_rejected() {
    for text in [
        "0 60 9 * * *",
        "0 0 24 * * *",
        "0 0 24-2 * * *",
        "0 0 22-2/0 * * *",
        "0 0 22-+2 * * *",
        "0 0 9 32 * *",
        "0 0 9 0 * *",
        "0 0 9 * 13 *",
        "0 0 9 * * 8",
        "0 0 9 * * 1,L",
        "0 0 9 * * 5#FRI",
        "0 0 9 * * */FRI",
        "0 0 9 * * 1,",
        "0 0 9 * * SUN6",
        "0 0 9 * * FRI#6",
        "@daily 5",
    ] {
        error(text);
    }
}

/// JavaScript's `toISOString()` always writes fractional seconds.
#[test]
fn fractional_seconds_are_not_stored() {
    for (text, stored) in [
        ("2027-01-01T09:00:00.000Z", "2027-01-01T09:00:00Z"),
        ("2027-01-01 09:00:00.5+02:00", "2027-01-01 09:00:00+02:00"),
        ("2027-01-01T09:00:00.125", "2027-01-01T09:00:00"),
        ("2027-01-01T09:00.5Z", "2027-01-01T09:00.5Z"),
        ("2027-01-01T09:00:00.Z", "2027-01-01T09:00:00.Z"),
        ("@every 1.5m", "@every 1.5m"),
    ] {
        assert_eq!(super::without_fraction(text), stored);
    }
}
