//! A lower and an upper bound on the time, which hold even if the clock of one of several voters is
//! wrong by any amount.
//!
//! An entry of an expiring map must not expire early, so its TTL starts at the upper bound and ends
//! when the lower bound reaches the deadline. The cluster clock is too coarse for a TTL of seconds,
//! because it trusts the leader's own clock whenever that is within a second of the others.
//!
//! The leader reads the clocks of at least a quorum, sorts the readings, and takes the middle one
//! as both bounds, or the middle two if their number is even. Suppose that A shows 100.0 s, B shows
//! 100.1 s, and C is a minute ahead:
//!
//! | Voters that respond | Lower bound | Upper bound | A TTL of 10 s lasts |
//! |---|---|---|---|
//! | A, B and C | 100.1 | 100.1 | 10 s |
//! | A and C | 100.0 | 160.0 | 70 s |
//!
//! With all three, C is outvoted. Without B, nothing shows which clock is wrong, so the bounds span
//! both, and the entry lasts too long rather than too short. In general, at least two readings are
//! at or after the lower bound, and at most one of them is wrong, so some correct clock has reached
//! it. By the same argument, some correct clock has not passed the upper bound.
//!
//! Until the next comparison, both bounds advance with the leader's monotonic clock. The round trip
//! of a reading widens them, because the voter may have read its clock at any moment of it.

use tokio::time::Instant;

use crate::engine::state_machine::expiring::TimeBounds;
use crate::few;

/// The forward jump of the local clock above which there are no bounds, in milliseconds. It limits
/// how much a jump can prolong a TTL.
const JUMP_MS_MAX: u64 = 60_000;

/// A voter's wall time, which it read at some moment between `sent_at` and `received_at`.
#[derive(Debug, Clone, Copy)]
pub(super) struct ClockReading {
    pub(super) time_ms: u64,
    pub(super) sent_at: Instant,
    pub(super) received_at: Instant,
}

impl ClockReading {
    pub(super) fn local(time_ms: u64) -> Self {
        let now = Instant::now();
        Self {
            time_ms,
            sent_at: now,
            received_at: now,
        }
    }

    /// Returns the earliest time that the voter's clock can show at `now`.
    fn earliest_ms(&self, now: Instant) -> u64 {
        let elapsed_ms = (now - self.received_at).as_millis() as u64;
        self.time_ms.saturating_add(elapsed_ms)
    }

    /// Returns the latest time that the voter's clock can show at `now`. This adds a millisecond
    /// each for the truncated reading and the truncated duration.
    fn latest_ms(&self, now: Instant) -> u64 {
        let elapsed_ms = (now - self.sent_at).as_millis() as u64;
        self.time_ms.saturating_add(elapsed_ms + 2)
    }
}

/// The readings that determine the bounds until the clocks are compared again.
#[derive(Debug, Clone, Copy)]
pub(super) struct QuorumReadings {
    /// The leader's own reading, which reveals a later jump of its clock.
    local: ClockReading,
    /// The reading that gives the lower bound.
    early: ClockReading,
    /// The reading that gives the upper bound.
    late: ClockReading,
}

impl QuorumReadings {
    /// Selects the middle ones of a quorum's `readings`, which must not be empty. `local` must have
    /// been taken before the others were requested, and is among them if this node is a voter.
    pub(super) fn new(local: ClockReading, mut readings: Vec<ClockReading>) -> Self {
        let now = Instant::now();
        few::sort_by_key(&mut readings, |reading| reading.earliest_ms(now));
        let early = readings[(readings.len() - 1) / 2];

        few::sort_by_key(&mut readings, |reading| reading.latest_ms(now));
        let late = readings[readings.len() / 2];

        Self { local, early, late }
    }

    /// Returns the bounds when the local clock shows `local_ms`, or `None` if that clock has jumped
    /// so far that the clocks must be compared again.
    pub(super) fn bounds(&self, local_ms: u64) -> Option<TimeBounds> {
        let now = Instant::now();

        // If the wall clock has advanced more than the monotonic one, either the machine was
        // suspended and that time has really passed, or the clock was set forward and it has not.
        // Adding the difference to the upper bound alone keeps both bounds true in either case.
        let missed_ms = local_ms.saturating_sub(self.local.latest_ms(now));
        if missed_ms > JUMP_MS_MAX {
            return None;
        }

        Some(TimeBounds {
            earliest_ms: self.early.earliest_ms(now),
            latest_ms: self.late.latest_ms(now).saturating_add(missed_ms),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const NOW: u64 = 1_000_000_000;

    fn readings(local_ms: u64, others_ms: &[u64]) -> QuorumReadings {
        let local = ClockReading::local(local_ms);
        let others = others_ms.iter().copied().map(ClockReading::local);
        QuorumReadings::new(local, others.chain([local]).collect())
    }

    fn bounds(readings: &QuorumReadings, local_ms: u64) -> Option<(u64, u64)> {
        let bounds = readings.bounds(local_ms)?;
        Some((bounds.earliest_ms, bounds.latest_ms))
    }

    #[tokio::test(start_paused = true)]
    async fn one_wrong_clock_of_three_has_no_effect() {
        for wrong in [0, NOW - 900, NOW + 900, u64::MAX] {
            let expected = Some((NOW, NOW + 2));
            assert_eq!(bounds(&readings(wrong, &[NOW, NOW]), wrong), expected);
            assert_eq!(bounds(&readings(NOW, &[wrong, NOW]), NOW), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn two_clocks_that_disagree_span_the_bounds() {
        for (local, other) in [(NOW, NOW + 900), (NOW + 900, NOW)] {
            let readings = readings(local, &[other]);
            assert_eq!(bounds(&readings, local), Some((NOW, NOW + 902)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn round_trip_widens_the_bounds() {
        let local = ClockReading::local(0);
        tokio::time::advance(Duration::from_millis(300)).await;
        let slow = ClockReading {
            time_ms: NOW,
            sent_at: local.sent_at,
            received_at: Instant::now(),
        };
        let readings = QuorumReadings::new(local, vec![local, slow, slow]);
        tokio::time::advance(Duration::from_millis(700)).await;
        assert_eq!(bounds(&readings, 1_000), Some((NOW + 700, NOW + 1_002)));
    }

    #[tokio::test(start_paused = true)]
    async fn suspension_or_forward_jump_raises_only_the_upper_bound() {
        let readings = readings(NOW, &[NOW, NOW]);
        assert_eq!(bounds(&readings, NOW + 5_000), Some((NOW, NOW + 5_000)));
        assert_eq!(bounds(&readings, NOW - 5_000), Some((NOW, NOW + 2)));
        assert_eq!(bounds(&readings, NOW + 2 * JUMP_MS_MAX), None);
    }
}
