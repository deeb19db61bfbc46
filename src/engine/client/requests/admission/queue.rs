//! A queue of requests that wait for admission: FIFO, unless that serves only callers who are about
//! to give up.
//!
//! Under sustained overload, the head of a FIFO queue has waited for nearly its caller's timeout.
//! Every request would start just before it is abandoned, and none would succeed. LIFO avoids that,
//! but starves callers that FIFO would have served in time.
//!
//! A caller's timeout is often a wrapper around its future, which this queue cannot see, so it
//! infers the timeout from the callers that leave near its head, or soon after passing it. If one
//! leaves after 3 s, then for the next second the queue prefers requests that have waited at most
//! 0.6 s. Older ones stay queued, and are served when no younger one is left.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

/// A request is skipped once it has waited for the inferred timeout divided by this. The remaining
/// time is left for the rest of its call.
const TIMEOUT_DIVISOR: u32 = 5;

/// How long the queue uses an inferred timeout. After that it is FIFO again.
const INFERRED_TIMEOUT_TTL: Duration = Duration::from_secs(1);

/// The time of arrival, and a sequence number that breaks ties.
pub(super) type Position = (Instant, u64);

pub(super) struct Queue<T> {
    entries: BTreeMap<Position, T>,
    arrivals: u64,
    /// When a caller near the head last left, and how long it had waited.
    inferred_timeout: Option<(Instant, Duration)>,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            arrivals: 0,
            inferred_timeout: None,
        }
    }
}

impl<T> Queue<T> {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    pub(super) fn contains(&self, position: Position) -> bool {
        self.entries.contains_key(&position)
    }

    pub(super) fn longest_wait(&self, now: Instant) -> Duration {
        let head = self.entries.keys().next();
        head.map_or(Duration::ZERO, |(arrived_at, _)| now - *arrived_at)
    }

    pub(super) fn push(&mut self, entry: T, now: Instant) -> Position {
        self.arrivals += 1;
        self.entries.insert((now, self.arrivals), entry);
        (now, self.arrivals)
    }

    /// Removes an entry whose caller has given up.
    pub(super) fn remove(&mut self, position: Position, now: Instant) -> Option<T> {
        if self.contains(position) {
            self.record_departure(now - position.0, now);
        }
        self.entries.remove(&position)
    }

    /// Records that a caller has given up `waited` after its call began, in this queue or later.
    pub(super) fn record_departure(&mut self, waited: Duration, now: Instant) {
        // Only a timeout that is close to the wait at the head is evidence about the others.
        let longest_wait = self.longest_wait(now);
        let is_near_head = (longest_wait / 2..=2 * longest_wait).contains(&waited);
        if !self.is_empty() && is_near_head {
            self.inferred_timeout = Some((now, waited));
        }
    }

    pub(super) fn pop_oldest(&mut self) -> Option<T> {
        self.entries.pop_first().map(|(_, entry)| entry)
    }

    /// Removes the oldest entry whose caller has time left, or else the newest.
    pub(super) fn pop(&mut self, now: Instant) -> Option<T> {
        let inferred = self
            .inferred_timeout
            .filter(|(at, _)| now - *at < INFERRED_TIMEOUT_TTL);
        let cutoff = inferred.and_then(|(_, waited)| now.checked_sub(waited / TIMEOUT_DIVISOR));
        let Some(cutoff) = cutoff else {
            return self.pop_oldest();
        };

        // Entries that arrived before the cutoff have too little time left.
        match self.entries.range((cutoff, 0)..).next() {
            Some((&position, _)) => self.entries.remove(&position),
            None => self.entries.pop_last().map(|(_, entry)| entry),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a queue with the entries 0 to 29, which arrived at intervals of 100 ms, their
    /// positions, and the time after the last interval.
    fn filled() -> (Queue<u32>, Vec<Position>, Instant) {
        let (mut queue, start) = (Queue::default(), Instant::now());
        let at = |n: u32| start + n * Duration::from_millis(100);
        let positions = (0..30).map(|n| queue.push(n, at(n))).collect();
        (queue, positions, at(30))
    }

    fn pop(queue: &mut Queue<u32>, now: Instant) -> u32 {
        queue.pop(now).unwrap()
    }

    #[test]
    fn order_is_fifo_while_callers_near_the_head_stay() {
        let (mut queue, positions, now) = filled();
        assert_eq!(queue.remove(positions[25], now), Some(25));
        assert_eq!([pop(&mut queue, now), pop(&mut queue, now)], [0, 1]);
    }

    #[test]
    fn callers_that_are_about_to_leave_come_last_until_none_leaves() {
        let (mut queue, positions, now) = filled();
        queue.remove(positions[0], now);
        let order: Vec<_> = (0..8).map(|_| pop(&mut queue, now)).collect();
        assert_eq!(order, [24, 25, 26, 27, 28, 29, 23, 22]);
        assert_eq!(pop(&mut queue, now + INFERRED_TIMEOUT_TTL), 1);
    }
}
