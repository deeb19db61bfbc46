//! Croner searches in civil time alone, as if there were no zones.

use croner::{Cron, Direction};
use jiff::civil::DateTime;

use crate::engine::state_machine::job::Tick;

/// The first time of a schedule from this one on, or the last one until this one.
pub(super) fn find(cron: &Cron, from: DateTime, direction: Direction) -> Option<DateTime> {
    let found = match direction {
        Direction::Forward => cron.find_next_occurrence(&from, true),
        Direction::Backward => cron.find_previous_occurrence(&from, true),
    };
    found.ok()
}

/// The civil time of a tick, whichever pass it is of.
pub(super) fn of_tick(tick: Tick) -> Option<DateTime> {
    let (year, month, day, hour, minute, second) = tick.fields();
    let [month, day, hour, minute, second] = [month, day, hour, minute, second].map(|n| n as i8);
    DateTime::new(year as i16, month, day, hour, minute, second, 0).ok()
}

/// The tick of the first pass.
pub(super) fn to_tick(at: DateTime) -> Option<Tick> {
    let [month, day, hour, minute, second] =
        [at.month(), at.day(), at.hour(), at.minute(), at.second()].map(|n| n as u8);
    Tick::new(at.year().try_into().ok()?, month, day, hour, minute, second)
}
