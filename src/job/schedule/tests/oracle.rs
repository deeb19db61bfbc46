//! Differential test: compares random schedules around time zone transitions with a brute-force
//! search, minute by minute.

use std::collections::BTreeMap;

use jiff::SignedDuration;
use jiff::civil::DateTime;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use super::super::*;

const DAYS: i32 = 2;
const MINUTE: SignedDuration = SignedDuration::from_mins(1);

/// Time zones, each with the instant one day before a transition.
const TRANSITIONS: [(&str, &str); 14] = [
    ("Europe/Berlin", "2027-03-27T01:00:00Z"),
    ("Europe/Berlin", "2027-10-30T01:00:00Z"),
    ("America/New_York", "2027-03-13T07:00:00Z"),
    ("America/New_York", "2027-11-06T06:00:00Z"),
    ("Australia/Lord_Howe", "2027-04-02T15:00:00Z"),
    ("Australia/Lord_Howe", "2027-10-01T15:30:00Z"),
    ("Antarctica/Troll", "2027-03-27T01:00:00Z"),
    ("Antarctica/Troll", "2027-10-30T01:00:00Z"),
    // A whole day was skipped.
    ("Pacific/Apia", "2011-12-29T10:00:00Z"),
    // An hour was repeated from 00:01, so the fold spans two clock hours.
    ("America/St_Johns", "2010-11-06T02:31:00Z"),
    // The last half hour of a day was repeated.
    ("Asia/Pyongyang", "2015-08-13T15:00:00Z"),
    ("Asia/Pyongyang", "2018-05-03T15:00:00Z"),
    ("America/Caracas", "2007-12-08T07:00:00Z"),
    ("UTC", "2027-01-01T00:00:00Z"),
];

/// The minutes and hours that a schedule matches, and whether it follows the clock across
/// transitions.
struct Shape {
    minutes: Vec<i8>,
    hours: Vec<i8>,
    is_periodic: bool,
}

impl Shape {
    fn matches(&self, at: DateTime) -> bool {
        self.minutes.contains(&at.minute()) && self.hours.contains(&at.hour())
    }
}

fn random_shape(rng: &mut StdRng) -> (String, Shape) {
    let list = |rng: &mut StdRng, max: i8| {
        let count = rng.random_range(1..4);
        let numbers: Vec<i8> = (0..count).map(|_| rng.random_range(0..=max)).collect();
        let text: Vec<String> = numbers.iter().map(|number| number.to_string()).collect();
        (text.join(","), numbers)
    };
    let steps = |step: i8, max: i8| {
        (
            format!("*/{step}"),
            (0..=max).step_by(step as usize).collect(),
        )
    };
    let (minutes_text, minutes) = if rng.random_bool(0.5) {
        steps(*[5, 7, 15, 30].choose(rng).unwrap(), 59)
    } else {
        list(rng, 59)
    };
    let (hours_text, hours) = match rng.random_range(0..3) {
        0 => steps(rng.random_range(1..4), 23),
        // The hours in which transitions happen.
        1 => ("0-3,23".into(), vec![0, 1, 2, 3, 23]),
        _ => list(rng, 4),
    };
    let is_periodic = hours_text.contains('*');
    let shape = Shape {
        minutes,
        hours,
        is_periodic,
    };
    (format!("0 {minutes_text} {hours_text} * * *"), shape)
}

/// Returns the instant and civil time of each minute of two days.
fn timeline(zone: &TimeZone, from: Timestamp) -> Vec<(Timestamp, DateTime)> {
    let minutes = (0..DAYS * 24 * 60).map(|n| from + MINUTE * n);
    minutes.map(|at| (at, zone.to_datetime(at))).collect()
}

/// Returns the ticks of a periodic schedule by testing every minute.
fn brute_force(
    timeline: &[(Timestamp, DateTime)],
    matches: impl Fn(Timestamp, DateTime) -> bool,
) -> Vec<(Tick, Timestamp)> {
    let mut first_pass = BTreeMap::new();
    let repeated: Vec<DateTime> = timeline
        .iter()
        .filter(|(at, civil)| first_pass.insert(*civil, *at).is_some())
        .map(|(_, civil)| *civil)
        .collect();
    let is_within_one_hour = repeated.last().is_some_and(|last| {
        last.minute() == 59 && repeated.iter().all(|civil| civil.hour() == last.hour())
    });
    let mut visited = Vec::new();
    let mut ticks = Vec::new();
    for (at, civil) in timeline {
        let is_second_pass = visited.contains(civil);
        if repeated.contains(civil) {
            visited.push(*civil);
        }
        let tick = civil::to_tick(*civil).unwrap();
        if !matches(*at, *civil) {
            continue;
        }
        if !is_second_pass {
            ticks.push((tick, *at));
        } else if is_within_one_hour {
            ticks.push((tick.second_pass(), *at));
        }
    }
    ticks
}

/// Returns the ticks of a fixed-hour schedule by testing every minute. A time in a gap runs at the
/// transition.
fn brute_force_fixed(timeline: &[(Timestamp, DateTime)], shape: &Shape) -> Vec<(Tick, Timestamp)> {
    let mut ticks: Vec<(Tick, Timestamp)> = Vec::new();
    let mut next = timeline[0].1;
    for (at, civil) in timeline {
        let skipped = iter::successors(Some(next), |minute| Some(*minute + MINUTE));
        let mut skipped = skipped.take_while(|minute| minute < civil);
        if let Some(first) = skipped.find(|minute| shape.matches(*minute)) {
            ticks.push((civil::to_tick(first).unwrap(), *at));
        }
        if *civil >= next {
            if shape.matches(*civil) {
                ticks.push((civil::to_tick(*civil).unwrap(), *at));
            }
            next = *civil + MINUTE;
        }
    }
    ticks
}

/// Asserts that every query on `schedule` agrees with the expected `ticks`.
fn check(
    schedule: &Schedule,
    ticks: &[(Tick, Timestamp)],
    from: Timestamp,
    until: Timestamp,
    context: &str,
) {
    assert!(
        ticks.is_sorted_by(|a, b| a.0 < b.0 && a.1 <= b.1),
        "{context}"
    );
    let before = schedule.tick_at(from - SECOND).unwrap();
    let upcoming = schedule
        .upcoming(before)
        .take_while(|(_, due)| *due <= until);
    assert_eq!(upcoming.collect::<Vec<_>>(), ticks, "{context}");
    for pair in ticks.windows(2) {
        assert_eq!(schedule.previous(pair[1].0), Some(pair[0].0), "{context}");
    }
    // Probe one second before, at and after minute boundaries.
    for n in 0..DAYS * 24 * 6 {
        let now = from + MINUTE * (10 * n) + SECOND * (n % 3 - 1);
        let due_count = ticks.partition_point(|(_, due)| *due <= now);
        let at = schedule.tick_at(now).unwrap();
        if let Some((next, _)) = ticks.get(due_count) {
            assert_eq!(schedule.next(at), Some(*next), "{context} at {now}");
        }
        if due_count > 0 {
            assert_eq!(
                schedule.last_due(now),
                Some(ticks[due_count - 1].0),
                "{context} at {now}"
            );
        }
    }
}

#[test]
fn random_schedules_agree_with_brute_force() {
    let mut rng = StdRng::seed_from_u64(1);
    for (name, from) in TRANSITIONS {
        let zone = TimeZone::get(name).unwrap();
        let from: Timestamp = from.parse().unwrap();
        let timeline = timeline(&zone, from);
        let until = timeline.last().unwrap().0;
        for _ in 0..8 {
            let (text, shape) = random_shape(&mut rng);
            let schedule = Schedule::parse(&text, zone.clone()).unwrap();
            let ticks = if shape.is_periodic {
                brute_force(&timeline, |_, civil| shape.matches(civil))
            } else {
                brute_force_fixed(&timeline, &shape)
            };
            check(&schedule, &ticks, from, until, &format!("{text} in {name}"));
        }
        for minutes in [7, 40, 90, 24 * 60] {
            let schedule = Schedule::parse(&format!("@every {minutes}m"), zone.clone()).unwrap();
            let ticks = brute_force(&timeline, |at, _| at.as_second() % (minutes * 60) == 0);
            check(
                &schedule,
                &ticks,
                from,
                until,
                &format!("@every {minutes}m in {name}"),
            );
        }
    }
}
