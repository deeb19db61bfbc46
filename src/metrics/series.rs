//! The metric types. Each keeps a local value for `Network::status`, and mirrors it to the
//! application's `metrics` recorders.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::facade::{CounterPair, GaugePair, HistogramPair, Key};

/// A monotonic counter.
pub(crate) struct Counter {
    value: AtomicU64,
    exported: CounterPair,
}

impl Counter {
    pub(super) fn new(key: &Key) -> Self {
        Self {
            value: AtomicU64::new(0),
            exported: CounterPair::register(key),
        }
    }

    pub(crate) fn increment(&self) {
        self.add(1);
    }

    pub(crate) fn add(&self, amount: u64) {
        self.value.fetch_add(amount, Ordering::Relaxed);
        self.exported.increment(amount);
    }

    pub(crate) fn get(&self) -> u64 {
        self.value.load(Ordering::Relaxed)
    }
}

/// A current value. A gauge that counts live items is updated under their lock, so it never drifts.
pub(crate) struct Gauge {
    value: AtomicU64,
    exported: GaugePair,
}

impl Gauge {
    pub(super) fn new(key: &Key) -> Self {
        Self {
            value: AtomicU64::new(0),
            exported: GaugePair::register(key),
        }
    }

    // Export deltas instead of absolute values. Deltas commute, so the sum stays correct under
    // concurrent updates and when a node restarts under the same name.
    pub(crate) fn add(&self, amount: usize) {
        self.value.fetch_add(amount as u64, Ordering::Relaxed);
        self.exported.increment(amount as f64);
    }

    pub(crate) fn sub(&self, amount: usize) {
        self.value.fetch_sub(amount as u64, Ordering::Relaxed);
        self.exported.decrement(amount as f64);
    }

    pub(crate) fn set(&self, value: u64) {
        let previous = self.value.swap(value, Ordering::Relaxed);
        self.exported.increment(value as f64 - previous as f64);
    }

    pub(crate) fn get(&self) -> u64 {
        self.value.load(Ordering::Relaxed)
    }
}

/// Withdraws this node's contribution from the exported gauge.
impl Drop for Gauge {
    fn drop(&mut self) {
        self.exported.decrement(*self.value.get_mut() as f64);
    }
}

/// The number of buckets: one for each power of two up to 2^31, and one for larger values.
const BUCKETS: usize = 33;

/// Returns the largest size that a bucket counts.
fn upper_bound_of(bucket: usize) -> u64 {
    if bucket == BUCKETS - 1 {
        u64::MAX
    } else {
        1 << bucket
    }
}

/// A histogram of sizes, with power-of-two buckets.
pub(crate) struct Sizes {
    /// Bucket `i` counts the sizes up to `2^i` that fit no earlier bucket.
    buckets: [AtomicU64; BUCKETS],
    sum: AtomicU64,
    max: AtomicU64,
    exported: HistogramPair,
}

impl Sizes {
    pub(super) fn new(key: &Key) -> Self {
        Self {
            buckets: [const { AtomicU64::new(0) }; BUCKETS],
            sum: AtomicU64::new(0),
            max: AtomicU64::new(0),
            exported: HistogramPair::register(key),
        }
    }

    pub(crate) fn record(&self, size: usize) {
        self.observe(size as u64);
        self.exported.record(size as f64);
    }

    /// Records a size locally, without exporting it.
    fn observe(&self, size: u64) {
        // The bucket is the base-2 logarithm, rounded up: sizes 5 to 8 are in bucket 3.
        let bucket = size.saturating_sub(1).bit_width() as usize;
        self.buckets[bucket.min(BUCKETS - 1)].fetch_add(1, Ordering::Relaxed);

        self.sum.fetch_add(size, Ordering::Relaxed);
        self.max.fetch_max(size, Ordering::Relaxed);
    }

    pub(super) fn get(&self) -> Histogram {
        let counts = self.buckets.each_ref().map(|n| n.load(Ordering::Relaxed));

        let non_empty = counts.iter().enumerate().filter(|(_, count)| **count > 0);
        let buckets = non_empty.map(|(bucket, count)| (upper_bound_of(bucket), *count));
        Histogram {
            count: counts.iter().sum(),
            sum: self.sum.load(Ordering::Relaxed),
            max: self.max.load(Ordering::Relaxed),
            buckets: buckets.collect(),
        }
    }
}

/// A histogram of durations. It keeps microseconds, and reports seconds, as Prometheus expects.
pub(crate) struct Latencies(Sizes);

impl Latencies {
    pub(super) fn new(key: &Key) -> Self {
        Self(Sizes::new(key))
    }

    pub(crate) fn record(&self, elapsed: Duration) {
        self.0.observe(elapsed.as_micros() as u64);
        self.0.exported.record(elapsed.as_secs_f64());
    }

    pub(super) fn get(&self) -> Histogram {
        self.0.get()
    }
}

/// A histogram of the sizes or durations that this node has observed since it started. In a field
/// whose name ends in `_us`, the unit is microseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize)]
#[non_exhaustive]
pub struct Histogram {
    /// The number of observations.
    pub count: u64,
    /// The sum of all observations.
    pub sum: u64,
    /// The largest observation.
    pub max: u64,
    /// The non-empty buckets as `(upper bound, count)`. Each bound is a power of two, and its
    /// bucket counts the observations above half of it. Observations above 2^31 are counted at
    /// `u64::MAX`.
    pub buckets: Vec<(u64, u64)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &'static str) -> Key {
        Key {
            name,
            description: None,
            labels: Vec::new(),
        }
    }

    #[test]
    fn sizes_fall_into_power_of_two_buckets() {
        let sizes = Sizes::new(&key("sizes"));
        for size in [0, 1, 2, 3, 4, 5, 8, 9, 1 << 31, (1 << 31) + 1, usize::MAX] {
            sizes.record(size);
        }
        let histogram = sizes.get();
        assert_eq!(histogram.count, 11);
        assert_eq!(histogram.max, u64::MAX);
        let expected = [
            (1, 2),
            (2, 1),
            (4, 2),
            (8, 2),
            (16, 1),
            (1 << 31, 1),
            (u64::MAX, 2),
        ];
        assert_eq!(histogram.buckets, expected);
    }

    #[test]
    fn gauge_tracks_additions_and_subtractions() {
        let gauge = Gauge::new(&key("gauge"));
        gauge.add(3);
        gauge.sub(1);
        assert_eq!(gauge.get(), 2);
    }
}
