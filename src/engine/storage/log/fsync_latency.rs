//! Fsync latency tracking, and warnings for a slow or stalled disk.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::metrics::NodeMetrics;
use crate::sync::lock;

/// An fsync that takes this long is logged.
pub(crate) const SLOW_FSYNC_THRESHOLD: Duration = Duration::from_millis(100);

/// A disk that has not completed a write for this long counts as stalled.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// A disk that has not completed a write for this long counts as hung. Cloud disks stall for a few
/// seconds, often all together, and that must cause neither an election nor a failed health check.
pub(crate) const HANG_TIMEOUT: Duration = Duration::from_secs(10);

/// A write is never overdue before this, however fast the disk usually is.
pub(super) const OVERDUE_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// How often to check for a stall. It must be one second, because each check that finds one adds 1
/// to a metric in seconds.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest time between two warnings of one kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct FsyncLatency(Mutex<Samples>);

#[derive(Default)]
struct Samples {
    /// When the writer began its current batch, or `None` while it is waiting for one.
    busy_since: Option<Instant>,
    /// The duration of the last fsync.
    last: Option<Duration>,
    /// When the last fsync returned.
    last_ended_at: Option<Instant>,
    /// The count and the longest duration of the slow fsyncs since the last warning.
    slow: Option<(u64, Duration)>,
}

impl Samples {
    /// Returns how long a write may take on this disk, judging by the last one. A disk that is
    /// always slow therefore has no overdue writes.
    fn overdue_timeout(&self) -> Duration {
        let usual = self.last.unwrap_or_default();
        (2 * usual).clamp(OVERDUE_TIMEOUT_MIN, HANG_TIMEOUT)
    }
}

impl FsyncLatency {
    pub(super) fn set_busy(&self, is_busy: bool) {
        lock(&self.0).busy_since = is_busy.then(Instant::now);
    }

    pub(super) fn record(&self, elapsed: Duration) {
        let mut samples = lock(&self.0);
        samples.last = Some(elapsed);
        samples.last_ended_at = Some(Instant::now());
        if elapsed >= SLOW_FSYNC_THRESHOLD {
            let (count, longest) = samples.slow.unwrap_or_default();
            samples.slow = Some((count + 1, longest.max(elapsed)));
        }
    }

    /// Returns the duration of the last fsync, or of the running one if that is longer.
    pub(super) fn latest(&self) -> Option<Duration> {
        let samples = lock(&self.0);
        let running = samples.busy_since.map(|since| since.elapsed());
        samples.last.max(running)
    }

    pub(super) fn busy_since(&self) -> Option<Instant> {
        lock(&self.0).busy_since
    }

    /// Returns whether the running write takes much longer than this disk usually needs.
    pub(super) fn is_overdue(&self) -> bool {
        let samples = lock(&self.0);
        let running = samples.busy_since.map(|since| since.elapsed());
        running.is_some_and(|running| running >= samples.overdue_timeout())
    }

    /// Returns whether an fsync has returned so recently that the next one cannot be overdue yet.
    pub(super) fn has_just_synced(&self) -> bool {
        let samples = lock(&self.0);
        let age = samples.last_ended_at.map(|at| at.elapsed());
        age.is_some_and(|age| age < samples.overdue_timeout())
    }

    /// Returns how long the running write has taken, if the disk is stalled.
    pub(super) fn stalled_for(&self) -> Option<Duration> {
        let running = self.busy_since()?.elapsed();
        (running >= STALL_TIMEOUT).then_some(running)
    }

    /// Logs slow and stalled fsyncs; never returns. This runs outside the writer, which is blocked
    /// during a stall.
    pub(super) async fn run_warnings(&self, metrics: &NodeMetrics) {
        let mut next_slow_warning = Instant::now();
        let mut next_stall_warning = Instant::now();
        loop {
            sleep(CHECK_INTERVAL).await;
            let now = Instant::now();

            if let Some(stalled) = self.stalled_for() {
                metrics.store_stalled_seconds.increment();
                if now >= next_stall_warning {
                    next_stall_warning = now + WARNING_INTERVAL;
                    tracing::warn!(
                        seconds = stalled.as_secs(),
                        "the disk is stalled: an fsync of the log has not returned; do not stop \
                         another voter"
                    );
                }
            }

            if now < next_slow_warning {
                continue;
            }
            let slow = lock(&self.0).slow.take();
            if let Some((count, longest)) = slow {
                next_slow_warning = now + WARNING_INTERVAL;
                let longest_ms = longest.as_millis();
                tracing::warn!(count, longest_ms, "slow fsync: the disk delays writes");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn fsync_vouches_for_the_disk_until_the_next_one_could_be_overdue() {
        for (fsync, timeout) in [
            (TICK, OVERDUE_TIMEOUT_MIN),
            (Duration::from_secs(2), Duration::from_secs(4)),
            (Duration::from_secs(60), HANG_TIMEOUT),
        ] {
            let latency = FsyncLatency::default();
            assert!(!latency.has_just_synced() && !latency.is_overdue());

            latency.record(fsync);
            latency.set_busy(true);
            sleep(timeout - TICK).await;
            assert!(latency.has_just_synced(), "{fsync:?}");
            assert!(!latency.is_overdue(), "{fsync:?}");

            sleep(TICK).await;
            assert!(!latency.has_just_synced(), "{fsync:?}");
            assert!(latency.is_overdue(), "{fsync:?}");
        }
    }
}
