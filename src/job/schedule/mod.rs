//! When a job is due.
//!
//! ```text
//! text --syntax--> times --civil (croner)--> civil times --clocks (jiff)--> instants
//! ```
//!
//! A tick is named by the civil time of the job's zone. Ticks and their instants have one order.
//! What happens when clocks change depends on the hours, as in Debian's cron:
//!
//! - Fixed hours: a skipped time runs once, when the clocks are set forward. A repeated time runs the
//!   first time.
//! - `*` or a step: the schedule goes on with the clocks. A skipped hour has no ticks, and a repeated
//!   hour has them twice.
//!
//! Begin with [`Schedule::next`].

mod civil;
mod clocks;
mod dialects;
mod syntax;

use std::iter;

use croner::{Cron, Direction};
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use self::clocks::Clocks;
use self::syntax::Times;
use crate::engine::state_machine::job::{JobSpec, Tick};

const SECOND: SignedDuration = SignedDuration::from_secs(1);

/// The most ticks that are looked at to find one, one a second: no change of clocks repeats more
/// than a day.
const REPEATED_MAX: usize = 2 * 24 * 60 * 60;

/// The moment so many milliseconds after 1970, or the last one that there is.
pub(super) fn timestamp(ms: u64) -> Timestamp {
    let ms = i64::try_from(ms).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX)
}

/// A schedule in a zone.
#[derive(Debug, Clone)]
pub(crate) struct Schedule {
    times: Times,
    clocks: Clocks,
}

impl Schedule {
    /// That of a job.
    pub(crate) fn of(spec: &JobSpec) -> Result<Self, String> {
        let zone = TimeZone::get(&spec.zone).map_err(|error| error.to_string())?;
        Self::parse(&spec.schedule, zone)
    }

    /// Reads a schedule; the error says what is wrong with it.
    pub(crate) fn parse(text: &str, zone: TimeZone) -> Result<Self, String> {
        let clocks = Clocks::new(zone);
        Ok(Self {
            times: syntax::read(text, &clocks)?,
            clocks,
        })
    }

    /// It is a date and time, and no more than one tick.
    pub(crate) fn is_single(&self) -> bool {
        matches!(self.times, Times::Single(_))
    }

    /// The text as it is stored: older releases read it, too.
    pub(crate) fn stored(text: &str) -> String {
        syntax::without_fraction(text)
    }

    /// Why no new job may have this text, though it can be read: other tools read it differently.
    pub(crate) fn refusal(text: &str) -> Option<String> {
        dialects::refusal(text)
    }

    /// What people may not expect of a text, for them to read.
    pub(crate) fn hint(text: &str) -> Option<String> {
        let hints = dialects::hints(text);
        (!hints.is_empty()).then(|| hints.join("; "))
    }

    /// The first tick after this one.
    pub(crate) fn next(&self, after: Tick) -> Option<Tick> {
        self.find(after, Direction::Forward, |tick| *tick > after)
    }

    /// The last tick before this one.
    pub(crate) fn previous(&self, before: Tick) -> Option<Tick> {
        self.find(before, Direction::Backward, |tick| *tick < before)
    }

    /// The last tick that is due by now.
    pub(crate) fn last_due(&self, now: Timestamp) -> Option<Tick> {
        let come = self.tick_at(now)?;
        self.find(come, Direction::Backward, |tick| *tick <= come)
    }

    /// When a tick is due.
    pub(crate) fn due(&self, tick: Tick) -> Option<Timestamp> {
        self.clocks.due(tick)
    }

    /// The last time that has come, whether the schedule has it or not: all ticks after it are in
    /// the future.
    pub(crate) fn tick_at(&self, now: Timestamp) -> Option<Tick> {
        let come = self.clocks.tick_at(now)?;
        match self.times {
            Times::Fixed(_) => civil::to_tick(in_first_pass(come)?),
            _ => Some(come),
        }
    }

    /// The ticks after this one, with when they are due.
    pub(crate) fn upcoming(&self, after: Tick) -> impl Iterator<Item = (Tick, Timestamp)> {
        let ticks = iter::successors(self.next(after), |tick| self.next(*tick));
        ticks.map_while(|tick| Some((tick, self.due(tick)?)))
    }

    fn find(
        &self,
        from: Tick,
        direction: Direction,
        is_wanted: impl Fn(&Tick) -> bool,
    ) -> Option<Tick> {
        match &self.times {
            Times::Single(tick) => Some(*tick).filter(is_wanted),
            Times::Fixed(cron) => self.fixed_ticks(cron, from, direction).find(is_wanted),
            Times::Running(_) | Times::Every(_) => {
                self.running_ticks(from, direction).find(is_wanted)
            }
        }
    }

    /// Ticks in civil time, from about this one on.
    fn fixed_ticks(
        &self,
        cron: &Cron,
        from: Tick,
        direction: Direction,
    ) -> impl Iterator<Item = Tick> {
        let mut at = in_first_pass(from);
        iter::from_fn(move || {
            let found = civil::find(cron, at?, direction)?;
            let skipped = self.clocks.skipped(found);
            // All that are skipped at once are one run, with the name of the first.
            let tick = match &skipped {
                Some(skipped) => civil::find(cron, skipped.from, Direction::Forward)?,
                None => found,
            };
            at = match direction {
                Direction::Forward => skipped
                    .map(|skipped| skipped.until)
                    .or_else(|| found.checked_add(SECOND).ok()),
                Direction::Backward => tick.checked_sub(SECOND).ok(),
            };
            civil::to_tick(tick)
        })
    }

    /// Ticks by their instants, from about this one on.
    fn running_ticks(&self, from: Tick, direction: Direction) -> impl Iterator<Item = Tick> {
        let mut at = self.clocks.due(from);
        let instants = iter::from_fn(move || {
            let due = self.running_due(at?, direction)?;
            at = match direction {
                Direction::Forward => due.checked_add(SECOND).ok(),
                Direction::Backward => due.checked_sub(SECOND).ok(),
            };
            Some(due)
        });
        let ticks = instants.map_while(|due| Some((self.clocks.tick_at(due)?, due)));
        ticks
            .take(REPEATED_MAX)
            // Some repeated times have no ticks of their own.
            .filter(|(tick, due)| self.clocks.due(*tick) == Some(*due))
            .map(|(tick, _)| tick)
    }

    /// The first instant of a running schedule from this one on, or the last one until this one.
    fn running_due(&self, at: Timestamp, direction: Direction) -> Option<Timestamp> {
        match &self.times {
            Times::Running(cron) => self.clocks.find(cron, at, direction),
            Times::Every(seconds) => {
                let behind = at.as_second().rem_euclid(*seconds);
                let due = match direction {
                    Direction::Forward if behind > 0 => at.as_second() - behind + seconds,
                    _ => at.as_second() - behind,
                };
                Timestamp::from_second(due).ok()
            }
            Times::Fixed(_) | Times::Single(_) => None,
        }
    }
}

/// The civil time of a tick, for fixed hours. They have no second pass: the whole hour has come
/// before.
fn in_first_pass(tick: Tick) -> Option<DateTime> {
    let at = civil::of_tick(tick)?;
    if tick.is_second_pass() {
        at.with().minute(59).second(59).build().ok()
    } else {
        Some(at)
    }
}

#[cfg(test)]
mod tests;
