//! Cron searches in civil time, ignoring time zones.

use croner::{Cron, Direction};
use jiff::civil::DateTime;

use crate::engine::state_machine::job::Tick;

/// Returns the nearest match of `cron` in `direction`, including `from` itself.
pub(super) fn find(cron: &Cron, from: DateTime, direction: Direction) -> Option<DateTime> {
    let occurrence = match direction {
        Direction::Forward => cron.find_next_occurrence(&from, true),
        Direction::Backward => cron.find_previous_occurrence(&from, true),
    };
    occurrence.ok()
}

/// Returns the civil time of a tick, ignoring which pass of a repeated hour it belongs to.
pub(super) fn from_tick(tick: Tick) -> Option<DateTime> {
    let (year, month, day, hour, minute, second) = tick.fields();
    let [month, day, hour, minute, second] = [month, day, hour, minute, second].map(|n| n as i8);
    DateTime::new(year as i16, month, day, hour, minute, second, 0).ok()
}

/// Returns the tick for a civil time, in the first pass if the time is repeated.
pub(super) fn to_tick(at: DateTime) -> Option<Tick> {
    let [month, day, hour, minute, second] =
        [at.month(), at.day(), at.hour(), at.minute(), at.second()].map(|n| n as u8);
    Tick::new(at.year().try_into().ok()?, month, day, hour, minute, second)
}
