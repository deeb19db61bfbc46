//! Golden test: all releases must compute the same ticks, or a tick could run twice or not at all.
//! See `codec/released.rs`.
//!
//! Each line has a schedule, a zone and a civil time, then a colon and the next ticks with their
//! due times. All dates are in the past, so future changes to time zone rules cannot affect them.

use jiff::tz::TimeZone;

use super::super::Schedule;
use crate::codec::released::{Line, check};

const TICKS: usize = 3;

fn ticks(schedule: &str, zone: &str, after: &str) -> String {
    let schedule = Schedule::parse(schedule, TimeZone::get(zone).unwrap()).unwrap();
    let upcoming = schedule.upcoming(after.parse().unwrap()).take(TICKS);
    let upcoming = upcoming.map(|(tick, due)| format!("{tick} = {due}"));
    match upcoming.collect::<Vec<_>>() {
        ticks if ticks.is_empty() => "none".into(),
        ticks => ticks.join(", "),
    }
}

#[test]
fn workers_of_all_releases_find_the_same_ticks() {
    let text = include_str!("../released.txt");
    let lines = text.lines().map(|line| -> Line {
        let (case, _) = line.split_once(": ").unwrap();
        let parts: Vec<&str> = case.split(" | ").collect();
        let [schedule, zone, after] = parts[..] else {
            panic!("{case}: expected a schedule, a zone and a time")
        };
        (case.into(), ticks(schedule, zone, after))
    });
    let lines: Vec<Line> = lines.collect();
    assert!(lines.len() >= 50);
    check("src/job/schedule/released.txt", text, &lines);
}
