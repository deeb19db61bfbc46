//! Computes when a job is due.
//!
//! ```text
//! text --syntax--> times --civil (croner)--> civil times --clocks (jiff)--> instants
//! ```
//!
//! A tick is identified by its civil time in the job's zone. Invariant: ticks and their instants
//! have the same order.
//!
//! As in Debian's cron, the handling of daylight saving time depends on the hour field:
//!
//! - Fixed hours: a skipped time runs once, at the transition. A repeated time runs only in the
//!   first pass.
//! - `*` or a step: the schedule follows the clock. A skipped hour has no ticks, and a repeated
//!   hour has them twice.
//!
//! Start reading at [`Schedule::next`].

mod civil;
mod clocks;
mod dialects;
mod syntax;

use std::iter;

use croner::{Cron, Direction};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{TimeZone, TimeZoneDatabase};

use self::clocks::{SECOND, ZoneClock};
use self::syntax::Times;
use crate::engine::state_machine::job::{JobSpec, Tick};

pub(super) use dialects::{hints, refusal};
pub(super) use syntax::without_fraction;

/// Bounds the candidates examined in one search. There is at most one per second, and no transition
/// repeats more than a day.
const SEARCH_STEPS_MAX: usize = 2 * 24 * 60 * 60;

/// Converts Unix milliseconds to a timestamp, saturating at the maximum.
pub(super) fn timestamp(ms: u64) -> Timestamp {
    let ms = i64::try_from(ms).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX)
}

/// Looks up a time zone, first in the bundled database.
///
/// If another crate of a service enables jiff's default features, [`TimeZone::get`] reads only the
/// host's database, which may have other rules, or lack a name such as `US/Eastern`. It remains as
/// the fallback, because such a service may have stored a name that only its host knows.
pub(super) fn find_zone(name: &str) -> Result<TimeZone, jiff::Error> {
    let bundled = TimeZoneDatabase::bundled().get(name);
    bundled.or_else(|_| TimeZone::get(name))
}

/// A parsed schedule and its time zone.
#[derive(Debug, Clone)]
pub(crate) struct Schedule {
    times: Times,
    clock: ZoneClock,
}

impl Schedule {
    pub(crate) fn from_spec(spec: &JobSpec) -> Result<Self, String> {
        let zone = find_zone(&spec.zone).map_err(|error| error.to_string())?;
        Self::parse(&spec.schedule, zone)
    }

    /// Parses a schedule. The error is a message for the user.
    pub(crate) fn parse(text: &str, zone: TimeZone) -> Result<Self, String> {
        let clock = ZoneClock { zone };
        Ok(Self {
            times: syntax::parse(text, &clock)?,
            clock,
        })
    }

    /// Returns whether the schedule is a single date and time.
    pub(crate) fn is_single(&self) -> bool {
        matches!(self.times, Times::Single(_))
    }

    /// Returns the first tick after `after`.
    pub(crate) fn next(&self, after: Tick) -> Option<Tick> {
        self.find(after, Direction::Forward, |tick| *tick > after)
    }

    /// Returns the last tick before `before`.
    pub(crate) fn previous(&self, before: Tick) -> Option<Tick> {
        self.find(before, Direction::Backward, |tick| *tick < before)
    }

    /// Returns the last tick that is due by `now`.
    pub(crate) fn last_due(&self, now: Timestamp) -> Option<Tick> {
        let current = self.tick_at(now)?;
        self.find(current, Direction::Backward, |tick| *tick <= current)
    }

    /// Returns the instant at which a tick is due.
    pub(crate) fn due(&self, tick: Tick) -> Option<Timestamp> {
        self.clock.due(tick)
    }

    /// Returns when a tick is due, in Unix milliseconds.
    pub(crate) fn due_ms(&self, tick: Tick) -> Option<u64> {
        self.due(tick)?.as_millisecond().try_into().ok()
    }

    /// Returns `now` as a tick, whether or not the schedule contains it. All later ticks are in the
    /// future.
    pub(crate) fn tick_at(&self, now: Timestamp) -> Option<Tick> {
        let current = self.clock.tick_at(now)?;
        match self.times {
            Times::Fixed(_) => civil::to_tick(in_first_pass(current)?),
            _ => Some(current),
        }
    }

    /// Iterates over the ticks after `after`, with their due times.
    pub(crate) fn upcoming(&self, after: Tick) -> impl Iterator<Item = (Tick, Timestamp)> {
        let ticks = iter::successors(self.next(after), |tick| self.next(*tick));
        ticks.map_while(|tick| Some((tick, self.due(tick)?)))
    }

    /// Returns the tick nearest to `from` in `direction` that satisfies `predicate`.
    fn find(
        &self,
        from: Tick,
        direction: Direction,
        predicate: impl Fn(&Tick) -> bool,
    ) -> Option<Tick> {
        match &self.times {
            Times::Single(tick) => Some(*tick).filter(predicate),
            Times::Fixed(cron) => self.fixed_ticks(cron, from, direction).find(predicate),
            Times::Periodic(_) | Times::Every(_) => {
                self.periodic_ticks(from, direction).find(predicate)
            }
        }
    }

    /// Iterates over the ticks of a fixed-hour schedule in civil time, starting near `from`.
    fn fixed_ticks(
        &self,
        cron: &Cron,
        from: Tick,
        direction: Direction,
    ) -> impl Iterator<Item = Tick> {
        let mut at = in_first_pass(from);
        iter::from_fn(move || {
            let occurrence = civil::find(cron, at?, direction)?;
            let gap = self.clock.gap(occurrence);

            // All matches within a gap collapse into one run, named after the first.
            let tick = match &gap {
                Some(gap) => civil::find(cron, gap.from, Direction::Forward)?,
                None => occurrence,
            };

            at = match direction {
                Direction::Forward => gap
                    .map(|gap| gap.until)
                    .or_else(|| occurrence.checked_add(SECOND).ok()),
                Direction::Backward => tick.checked_sub(SECOND).ok(),
            };
            civil::to_tick(tick)
        })
    }

    /// Iterates over the ticks of a periodic schedule by instant, starting near `from`.
    fn periodic_ticks(&self, from: Tick, direction: Direction) -> impl Iterator<Item = Tick> {
        let mut at = self.clock.due(from);
        let instants = iter::from_fn(move || {
            let due = self.periodic_due(at?, direction)?;
            at = match direction {
                Direction::Forward => due.checked_add(SECOND).ok(),
                Direction::Backward => due.checked_sub(SECOND).ok(),
            };
            Some(due)
        });

        let ticks = instants.map_while(|due| Some((self.clock.tick_at(due)?, due)));
        ticks
            .take(SEARCH_STEPS_MAX)
            // Some repeated times have no ticks of their own, and map to a tick that is due at
            // another instant. See `ZoneClock::tick_at`.
            .filter(|(tick, due)| self.clock.due(*tick) == Some(*due))
            .map(|(tick, _)| tick)
    }

    /// Returns the nearest due instant of a periodic schedule in `direction`, including `at`.
    fn periodic_due(&self, at: Timestamp, direction: Direction) -> Option<Timestamp> {
        match &self.times {
            Times::Periodic(cron) => self.clock.find(cron, at, direction),
            Times::Every(seconds) => {
                let remainder = at.as_second().rem_euclid(*seconds);
                let due = match direction {
                    Direction::Forward if remainder > 0 => at.as_second() - remainder + seconds,
                    _ => at.as_second() - remainder,
                };
                Timestamp::from_second(due).ok()
            }
            Times::Fixed(_) | Times::Single(_) => None,
        }
    }
}

/// Returns the civil time of a tick for a fixed-hour schedule. Such a schedule has no second pass,
/// so a second-pass tick maps to the end of its hour.
fn in_first_pass(tick: Tick) -> Option<DateTime> {
    let at = civil::from_tick(tick)?;
    if tick.is_second_pass() {
        at.with().minute(59).second(59).build().ok()
    } else {
        Some(at)
    }
}

#[cfg(test)]
mod tests;
