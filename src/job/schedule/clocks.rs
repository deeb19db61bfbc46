//! What the clocks of a zone show, and when: they skip times, and show others twice.

use croner::{Cron, Direction};
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{SignedDuration, Timestamp};

use super::civil;
use crate::engine::state_machine::job::Tick;

const SECOND: SignedDuration = SignedDuration::from_secs(1);

#[derive(Debug, Clone)]
pub(super) struct Clocks {
    zone: TimeZone,
}

/// A time that the clocks do not show: `from`, and all until `until`.
pub(super) struct SkippedTime {
    pub(super) from: DateTime,
    pub(super) until: DateTime,
    /// When the clocks are set forward.
    at: Timestamp,
}

impl Clocks {
    pub(super) fn new(zone: TimeZone) -> Self {
        Self { zone }
    }

    /// The last tick that has come. All ticks after it are in the future.
    ///
    /// The second pass has ticks of its own only if it is the end of one clock hour, since ticks
    /// are ordered by their hour first. Where it is not, as in Antarctica/Troll (two hours), this
    /// stays at the end of the first pass.
    pub(super) fn tick_at(&self, now: Timestamp) -> Option<Tick> {
        let shown = self.zone.to_datetime(now);
        let tick = civil::to_tick(shown)?;
        let AmbiguousOffset::Fold { before, after } =
            self.zone.to_ambiguous_timestamp(shown).offset()
        else {
            return Some(tick);
        };
        if self.zone.to_offset(now) == before {
            return Some(tick);
        }
        let first_pass = before.to_timestamp(shown).ok()?;
        let Some(change) = self.last_change(first_pass, now) else {
            return Some(tick);
        };
        let last = before.to_datetime(change) - SECOND;
        let is_end_of_hour = (last.minute(), last.second()) == (59, 59);
        if is_end_of_hour && before.duration_since(after) <= SignedDuration::from_hours(1) {
            Some(tick.second_pass())
        } else {
            civil::to_tick(last)
        }
    }

    /// When a tick is due. What the clocks skip is due when they are set forward.
    pub(super) fn due(&self, tick: Tick) -> Option<Timestamp> {
        let at = civil::of_tick(tick)?;
        let ambiguous = self.zone.to_ambiguous_timestamp(at);
        match ambiguous.offset() {
            AmbiguousOffset::Gap { .. } => self.skipped(at).map(|skipped| skipped.at),
            AmbiguousOffset::Fold { after, .. } if tick.is_second_pass() => {
                after.to_timestamp(at).ok()
            }
            _ => ambiguous.earlier().ok(),
        }
    }

    /// The skipped time that this one is part of.
    pub(super) fn skipped(&self, civil: DateTime) -> Option<SkippedTime> {
        let offset = self.zone.to_ambiguous_timestamp(civil).offset();
        let AmbiguousOffset::Gap { before, after } = offset else {
            return None;
        };
        // By the clocks of afterwards it is before the change.
        let at = self.next_change(after.to_timestamp(civil).ok()?)?;
        Some(SkippedTime {
            from: before.to_datetime(at),
            until: after.to_datetime(at),
            at,
        })
    }

    /// The first instant from this one on at which the clocks show a time of a schedule, or the
    /// last one until this one.
    pub(super) fn find(
        &self,
        cron: &Cron,
        mut at: Timestamp,
        direction: Direction,
    ) -> Option<Timestamp> {
        loop {
            let offset = self.zone.to_offset(at);
            let found = civil::find(cron, offset.to_datetime(at), direction)?;
            let found = offset.to_timestamp(found).ok()?;
            // Beyond a change the offset is another one.
            at = match direction {
                Direction::Forward => match self.next_change(at) {
                    Some(change) if found >= change => change,
                    _ => return Some(found),
                },
                Direction::Backward => match self.last_change(found, at) {
                    Some(change) => change.checked_sub(SECOND).ok()?,
                    None => return Some(found),
                },
            };
        }
    }

    /// When the clocks are changed next.
    fn next_change(&self, after: Timestamp) -> Option<Timestamp> {
        let change = self.zone.following(after).next();
        change.map(|change| change.timestamp())
    }

    /// The last change between two instants. (`TimeZone::preceding` leaves out the last change that
    /// is not by a zone's yearly rule.)
    fn last_change(&self, after: Timestamp, until: Timestamp) -> Option<Timestamp> {
        let changes = self.zone.following(after).map(|change| change.timestamp());
        changes.take_while(|change| *change <= until).last()
    }
}
