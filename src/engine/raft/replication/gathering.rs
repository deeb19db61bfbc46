//! Decides how long the next batch of proposals waits for more.
//!
//! Clients that write in a loop return a millisecond or two after their round has completed. If the
//! next round starts with the first of them, they stay split into several groups, each of which pays
//! for its own round. After a round, the next batch therefore waits until about as many proposals
//! are queued as that round had and as arrived during it.
//!
//! Requests that arrive at a fixed rate never return, so waiting only delays them. If a batch does
//! not fill in time, the next few rounds therefore do not wait.
//!
//! Without this wait, 16 clients commit 12 to 15% fewer claims, and 64 in the leader 5% fewer (the
//! load of `peers --baseline`, with those clients). 64 or more remote clients gain nothing.

use std::time::Duration;

use tokio::time::Instant;

use crate::engine::raft::config::BATCH_DELAY_MAX;

/// How long after a round its writers may take to return.
const RETURN_DELAY: Duration = Duration::from_millis(2);

/// A large batch gets more time, both to commit and to return, because the CPU needs about this
/// long for each of its proposals.
const TIME_PER_PROPOSAL: Duration = Duration::from_micros(20);

/// A batch does not wait if it expects fewer proposals than this.
const EXPECTED_MIN: usize = 4;

/// A batch waits for at most this many proposals, because a larger one gains little by growing.
const EXPECTED_MAX: usize = 160;

/// How many rounds do not wait after a batch has failed to fill.
const BACKOFF_ROUNDS: u32 = 16;

#[derive(Default)]
pub(crate) struct Gathering {
    /// The size that the next batch waits for, and until when.
    target: Option<(usize, Instant)>,
    /// The rounds that remain before batches wait again.
    backoff_rounds: u32,
}

/// Returns how long a round of this size may take before the next one starts anyway.
pub(crate) fn round_timeout(size: usize) -> Duration {
    // Round down to whole milliseconds. A timer rounds up, which would add a full millisecond for a
    // lone proposal.
    let extra_ms = (2 * processing_time(size)).as_millis();
    BATCH_DELAY_MAX + Duration::from_millis(extra_ms as u64)
}

fn processing_time(size: usize) -> Duration {
    TIME_PER_PROPOSAL * size.min(EXPECTED_MAX) as u32
}

impl Gathering {
    /// Records that a round of `completed` proposals was applied, while `queued` more had arrived.
    pub(crate) fn on_applied(&mut self, completed: usize, queued: usize, now: Instant) {
        self.backoff_rounds = self.backoff_rounds.saturating_sub(1);

        // Expect only nine tenths of the writers, so that the target shrinks when some leave.
        let expected = ((completed + queued) * 9 / 10).min(EXPECTED_MAX);
        let should_wait = expected >= EXPECTED_MIN && self.backoff_rounds == 0;
        self.target = if should_wait {
            Some((expected, now + RETURN_DELAY + processing_time(completed)))
        } else {
            None
        };
    }

    /// Returns the size that the next batch should wait for, and until when.
    pub(crate) fn take_target(&mut self, now: Instant) -> Option<(usize, Instant)> {
        self.target.take().filter(|(_, until)| now < *until)
    }

    /// Records that a batch did not fill in time.
    pub(crate) fn on_missed(&mut self) {
        self.backoff_rounds = BACKOFF_ROUNDS;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target_after(gathering: &mut Gathering, completed: usize, queued: usize) -> Option<usize> {
        let now = Instant::now();
        gathering.on_applied(completed, queued, now);
        gathering.take_target(now).map(|(size, _)| size)
    }

    #[test]
    fn batch_waits_for_most_recent_writers_but_not_for_a_few() {
        let gathering = &mut Gathering::default();
        assert_eq!(target_after(gathering, 1, 0), None);
        assert_eq!(target_after(gathering, 2, 2), None);
        assert_eq!(target_after(gathering, 30, 30), Some(54));
        assert_eq!(target_after(gathering, 4_000, 0), Some(EXPECTED_MAX));
    }

    #[test]
    fn write_after_a_pause_does_not_wait() {
        let (mut gathering, now) = (Gathering::default(), Instant::now());
        gathering.on_applied(64, 0, now);
        assert_eq!(gathering.take_target(now + 2 * RETURN_DELAY), None);
    }

    #[test]
    fn miss_suspends_waiting_for_some_rounds() {
        let gathering = &mut Gathering::default();
        gathering.on_missed();
        let without_wait = (0..100).take_while(|_| target_after(gathering, 64, 0).is_none());
        assert_eq!(without_wait.count() as u32, BACKOFF_ROUNDS - 1);
    }

    #[test]
    fn large_round_gets_more_time_up_to_a_limit() {
        assert_eq!(round_timeout(1), BATCH_DELAY_MAX);
        assert!(round_timeout(64) > BATCH_DELAY_MAX);
        assert!(round_timeout(4_000) < Duration::from_millis(10));
    }
}
