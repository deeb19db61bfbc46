//! Paces the writers of the memtable by its fill and by the speed of its flushes.
//!
//! A flush of random keys rewrites an index block for nearly every key, so it takes seconds in a
//! large state, and its rows stay in memory until it ends. A full memtable would then stop all
//! writes. As it fills, these things happen instead:
//!
//! | Fill | Effect |
//! |---|---|
//! | 50 to 75% | a snapshot begins to flush it |
//! | 75%, the high-water mark | the removal of a backlog of expired entries pauses |
//! | during the flush | if the writes outrun it, apply slows down gradually |
//!
//! Rows that are being flushed do not count toward the limit, so the memory is at most twice that.
//!
//! # Adding a rule
//!
//! A rule that paces background work, here or elsewhere, must gain 5% of the rate or a fifth of the
//! highest latency, and its comment gives the figure. Measure it with the workload `tails` of
//! benches/peers, switching the rule off and on in turns of 8 to 45 s. Use a map of about a million
//! entries and an eighth of the usual memtable, so that a flush touches as many pages per key as
//! with ten million. The figures in the comments are estimates that were taken in this way on a
//! VM with two cores.
//!
//! A rule that protects a full memtable needs a simulated test instead, because that machine's CPU
//! cannot outrun a flush. There are two: the sweep's pause above the high-water mark, and the
//! gradual delay of apply.
//!
//! Do not pace a thread by lowering its priority, because a sandbox may kill a process that changes
//! one.

use std::time::Duration;

use tokio::time::Instant;

/// From this fill on, a snapshot is due on every voter.
pub(crate) const HIGH_WATER_PERCENT: u64 = 75;

/// The memtable's limit grows with the state, up to a multiple of the configured one. A longer
/// flush needs more room, and a larger one changes more keys in each block that it rewrites.
const BYTES_PER_STORED_ROW: u64 = 16;
const GROWTH_MAX: usize = 3;

/// After a flush, a large state waits for this multiple of its duration before the next one, unless
/// the memtable fills first. Larger flushes write fewer bytes per key, which raises the rate of
/// claims in `peers --only tails` by 39%.
const COOLDOWN_FACTOR: u32 = 4;

/// The least time of a flush in which new rows may take half of the limit.
const HALF_TIME_MIN: Duration = Duration::from_millis(250);

/// That time also grows with the state. After a restart there is no last flush to go by, and a time
/// that is far too short lets new rows take nearly all of the limit and then crawl.
const HALF_TIME_PER_STORED_ROW: Duration = Duration::from_nanos(250);

/// The current and the last flush.
#[derive(Clone, Copy, Default)]
pub(super) struct Flushes {
    /// When the current flush began, and its size.
    pub(super) running: Option<(Instant, usize)>,
    /// When the last large flush ended, and its duration.
    pub(super) last: Option<(Instant, Duration)>,
}

/// How much room the memtable has, at one moment.
pub(crate) struct Pressure {
    bytes: usize,
    bytes_max: usize,
    has_grown: bool,
    half_time_min: Duration,
    flushes: Flushes,
}

impl Pressure {
    pub(super) fn new(bytes: usize, configured: usize, stored_rows: u64, flushes: Flushes) -> Self {
        let scaled = usize::try_from(stored_rows * BYTES_PER_STORED_ROW).unwrap_or(usize::MAX);
        let bytes_max = scaled.clamp(configured, configured.saturating_mul(GROWTH_MAX));

        Self {
            bytes,
            bytes_max,
            has_grown: bytes_max > configured,
            half_time_min: HALF_TIME_MIN.max(HALF_TIME_PER_STORED_ROW.mul_f64(stored_rows as f64)),
            flushes,
        }
    }

    /// Returns whether the memtable must be flushed before the next commit.
    pub(crate) fn is_full(&self) -> bool {
        self.unfrozen_bytes() > self.bytes_max
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes as u64
    }

    /// Returns the memtable's size as a share of its limit. During a flush it can exceed 100.
    pub(crate) fn percent(&self) -> u64 {
        self.bytes as u64 * 100 / self.bytes_max.max(1) as u64
    }

    /// Returns whether the next flush should wait, because the last one was costly and recent.
    pub(crate) fn is_in_cooldown(&self) -> bool {
        let Some((ended_at, took)) = self.flushes.last else {
            return false;
        };
        self.has_grown && ended_at.elapsed() < COOLDOWN_FACTOR * took
    }

    /// Returns how long apply should wait for the current flush, unless that ends earlier.
    ///
    /// At time `t` of a flush, new rows may take `t / (t + h)` of the limit. That share never
    /// reaches the whole, so apply keeps moving however long the flush takes. With `h` a third of
    /// the last flush, a load that needs three quarters of the limit never waits.
    ///
    /// This gains nothing unless the memtable would fill during a flush. It then replaces one stall
    /// for the rest of the flush with many short waits, as the tests below show.
    pub(crate) fn apply_delay(&self) -> Duration {
        let Some((started_at, _)) = self.flushes.running else {
            return Duration::ZERO;
        };

        let taken = self.unfrozen_bytes();
        let left = self.bytes_max.saturating_sub(taken).max(1);
        let half_time = (self.last_flush() / 3).max(self.half_time_min);

        // The time of the flush at which that share reaches `taken`.
        let due = half_time.mul_f64(taken as f64 / left as f64);
        due.saturating_sub(started_at.elapsed())
    }

    fn unfrozen_bytes(&self) -> usize {
        let frozen = self.flushes.running.map_or(0, |(_, size)| size);
        self.bytes.saturating_sub(frozen)
    }

    pub(super) fn last_flush(&self) -> Duration {
        self.flushes.last.map_or(Duration::ZERO, |(_, took)| took)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{advance, sleep};

    use super::*;

    const MIB: usize = 1024 * 1024;
    const SECOND: Duration = Duration::from_secs(1);

    fn after_flush_of(took: Duration) -> Flushes {
        Flushes {
            running: None,
            last: Some((Instant::now(), took)),
        }
    }

    /// Applies 128 KiB at every `interval` during a flush of half of the memtable, which takes
    /// `slowdown` times as long as the last. Returns the longest delay.
    async fn longest_delay(interval: Duration, slowdown: u32) -> Duration {
        let (started_at, mut bytes) = (Instant::now(), 32 * MIB);
        let flushes = Flushes {
            running: Some((started_at, bytes)),
            ..after_flush_of(3 * SECOND)
        };
        let mut longest = Duration::ZERO;
        while started_at.elapsed() < slowdown * 3 * SECOND {
            let pressure = Pressure::new(bytes, 64 * MIB, 0, flushes);
            assert!(!pressure.is_full());
            longest = longest.max(pressure.apply_delay());
            sleep(pressure.apply_delay().max(interval)).await;
            bytes += 128 * 1024;
        }
        longest
    }

    #[tokio::test(start_paused = true)]
    async fn apply_waits_only_if_it_outruns_the_flush_and_then_briefly() {
        let ms = Duration::from_millis;
        assert_eq!(longest_delay(ms(9), 1).await, ms(0));
        assert!((ms(10)..ms(40)).contains(&longest_delay(ms(1), 1).await));
        assert!((ms(40)..ms(250)).contains(&longest_delay(ms(1), 3).await));
    }

    #[tokio::test(start_paused = true)]
    async fn rows_that_are_being_flushed_do_not_count_toward_the_limit() {
        let flushes = Flushes {
            running: Some((Instant::now(), 64 * MIB)),
            last: None,
        };
        let with_new = |mib: usize| Pressure::new((64 + mib) * MIB, 64 * MIB, 0, flushes);
        advance(SECOND).await;
        assert!(with_new(48).apply_delay().is_zero());
        assert!(!with_new(64).is_full() && with_new(65).is_full());
    }

    /// Ten million expiring entries, and batches of 256 claims as fast as apply takes them.
    #[tokio::test(start_paused = true)]
    async fn first_flush_of_a_large_state_slows_apply_gradually_too() {
        let (started_at, mut bytes) = (Instant::now(), 100 * MIB);
        let flushes = Flushes {
            running: Some((started_at, bytes)),
            last: None,
        };
        while started_at.elapsed() < 90 * SECOND {
            let delay = Pressure::new(bytes, 64 * MIB, 40_000_000, flushes).apply_delay();
            assert!(delay < SECOND, "{delay:?} at {:?}", started_at.elapsed());
            sleep(delay).await;
            bytes += 128 * 1024;
        }
    }

    #[test]
    fn limit_grows_with_the_state_up_to_a_bound() {
        let percent = |rows| Pressure::new(48 * MIB, 64 * MIB, rows, Flushes::default()).percent();
        assert_eq!(
            [0, 4 << 20, 8 << 20, 1 << 40].map(percent),
            [75, 75, 37, 25]
        );
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_large_state_has_a_cooldown_after_a_flush() {
        let flushes = after_flush_of(SECOND);
        let is_in_cooldown = |rows| Pressure::new(0, 64 * MIB, rows, flushes).is_in_cooldown();
        advance(3 * SECOND).await;
        assert!(is_in_cooldown(10_000_000) && !is_in_cooldown(1_000_000));
        advance(SECOND).await;
        assert!(!is_in_cooldown(10_000_000));
    }
}
