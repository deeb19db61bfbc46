//! Maps between ticks and instants in a time zone, across daylight saving transitions. A gap skips
//! civil times. A fold repeats them, in a first and a second pass.

use croner::{Cron, Direction};
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp};

use super::civil;
use crate::engine::state_machine::job::Tick;

pub(super) const SECOND: SignedDuration = SignedDuration::from_secs(1);

#[derive(Debug, Clone)]
pub(super) struct ZoneClock {
    pub(super) zone: TimeZone,
}

/// The civil times that a transition skips: `from..until`.
pub(super) struct Gap {
    pub(super) from: DateTime,
    pub(super) until: DateTime,
    /// The instant of the transition.
    at: Timestamp,
}

impl ZoneClock {
    /// Returns the latest tick that is not in the future at `now`.
    ///
    /// Ticks are ordered by hour first, so the second pass of a fold has its own ticks only if the
    /// fold is the end of a single clock hour. Otherwise, as in Antarctica/Troll (two hours), the
    /// result stays at the end of the first pass.
    pub(super) fn tick_at(&self, now: Timestamp) -> Option<Tick> {
        let local = self.zone.to_datetime(now);
        let tick = civil::to_tick(local)?;

        // Outside a fold, and in its first pass, the tick is simply the civil time.
        let AmbiguousOffset::Fold { before, after } =
            self.zone.to_ambiguous_timestamp(local).offset()
        else {
            return Some(tick);
        };
        if self.zone.to_offset(now) == before {
            return Some(tick);
        }

        // In the second pass, find the last civil time before the clock was set back.
        let first_pass = before.to_timestamp(local).ok()?;
        let Some(transition) = self.last_transition(first_pass, now) else {
            return Some(tick);
        };
        let last = before.to_datetime(transition) - SECOND;

        let is_end_of_hour = (last.minute(), last.second()) == (59, 59);
        if is_end_of_hour && before.duration_since(after) <= SignedDuration::from_hours(1) {
            Some(tick.second_pass())
        } else {
            civil::to_tick(last)
        }
    }

    /// Returns when a tick is due. A tick in a gap is due at the transition.
    pub(super) fn due(&self, tick: Tick) -> Option<Timestamp> {
        let at = civil::from_tick(tick)?;
        let ambiguous = self.zone.to_ambiguous_timestamp(at);
        match ambiguous.offset() {
            AmbiguousOffset::Gap { .. } => self.gap(at).map(|gap| gap.at),
            AmbiguousOffset::Fold { after, .. } if tick.is_second_pass() => {
                after.to_timestamp(at).ok()
            }
            _ => ambiguous.earlier().ok(),
        }
    }

    /// Returns the gap that contains a civil time, if any.
    pub(super) fn gap(&self, civil: DateTime) -> Option<Gap> {
        let offset = self.zone.to_ambiguous_timestamp(civil).offset();
        let AmbiguousOffset::Gap { before, after } = offset else {
            return None;
        };

        // Interpreted with the new offset, the time falls before the transition.
        let at = self.next_transition(after.to_timestamp(civil).ok()?)?;
        Some(Gap {
            from: before.to_datetime(at),
            until: after.to_datetime(at),
            at,
        })
    }

    /// Returns the nearest instant in `direction`, including `at`, whose civil time matches `cron`.
    pub(super) fn find(
        &self,
        cron: &Cron,
        mut at: Timestamp,
        direction: Direction,
    ) -> Option<Timestamp> {
        loop {
            let offset = self.zone.to_offset(at);
            let occurrence = civil::find(cron, offset.to_datetime(at), direction)?;
            let occurrence = offset.to_timestamp(occurrence).ok()?;

            // A match beyond a transition used the wrong offset, so search again from the
            // transition.
            at = match direction {
                Direction::Forward => match self.next_transition(at) {
                    Some(transition) if occurrence >= transition => transition,
                    _ => return Some(occurrence),
                },
                Direction::Backward => match self.last_transition(occurrence, at) {
                    Some(transition) => transition.checked_sub(SECOND).ok()?,
                    None => return Some(occurrence),
                },
            };
        }
    }

    fn next_transition(&self, after: Timestamp) -> Option<Timestamp> {
        let transition = self.zone.following(after).next();
        transition.map(|transition| transition.timestamp())
    }

    /// Returns the last transition between two instants. `TimeZone::preceding` is unsuitable,
    /// because it omits the last transition that does not follow the zone's yearly rule.
    fn last_transition(&self, after: Timestamp, until: Timestamp) -> Option<Timestamp> {
        let transitions = self
            .zone
            .following(after)
            .map(|transition| transition.timestamp());
        transitions
            .take_while(|transition| *transition <= until)
            .last()
    }
}
