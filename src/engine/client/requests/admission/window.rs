//! How many commands a node may have in flight: a congestion window that follows latency.
//!
//! No constant would do. 128 commands are a second of work for a starved leader, and would cap a
//! link with a round trip of 300 ms at 430 commands a second. The window therefore doubles with
//! each round trip in which responses are timely, and shrinks to a quarter with each in which they
//! are late. A response is late if it takes longer than [`LATENCY_TARGET`] and also several times
//! the *baseline*, which is the lowest recent latency and stands for the link and the disk.
//!
//! Under sustained overload the window oscillates, and the baseline depends on that. Each trough
//! lowers the latency to a quarter of the limit, so the next limit is at most 3.5 / 4 of the last.
//! If the window settled instead, the baseline would include the queue and the limit would creep
//! upward.
//!
//! On a busy machine, scheduling makes most responses several times slower than the fastest,
//! however few are in flight. A smaller window would then lower only the throughput. A response is
//! therefore not late either if it takes less than twice the *typical* latency of a light load.
//!
//! A large command [weighs](Window::weight) as much as many small ones, so the window also bounds
//! the bytes in flight, to about 8 MiB.

use std::time::Duration;

use tokio::time::Instant;

/// The size of a new window, and of one that has hardly been used for a period.
const INITIAL: f32 = 128.0;

/// Every node keeps at least this window, so a busy node cannot starve the others.
pub(super) const MIN: f32 = 16.0;
const MAX: f32 = 8_192.0;

/// The bytes of a value that count as one more command.
const BYTES_PER_COMMAND: usize = 1_024;

/// A response within this time is never late. It is far below the timeouts of requests and leases,
/// and above a busy machine's scheduling delays.
const LATENCY_TARGET: Duration = Duration::from_millis(250);

/// A response is late only if it takes more than this multiple of the baseline. A write can take
/// twice the baseline without any overload, by just missing an fsync.
const BASELINE_FACTOR: f32 = 2.5;

/// Concurrent writes take up to three fsyncs where a lone one, which sets the baseline, takes one.
/// This multiple therefore applies instead, as far as it adds at most [`QUEUE_DELAY_MAX`].
const FSYNC_BASELINE_FACTOR: f32 = 3.5;

/// On a long link, the baseline is the round trip, and all time beyond it is spent in a queue.
const QUEUE_DELAY_MAX: Duration = Duration::from_secs(1);

/// The window grows only while the latency is below this share of the limit. Commands are committed
/// in batches, so a whole window's responses can be barely on time, and doubling it would
/// overshoot.
const GROWTH_SHARE: f32 = 0.75;

/// Up to this many requests in flight are a light load. The smallest window permits that many,
/// spread over three lanes.
const LIGHT_LOAD_MAX: usize = 3 * MIN as usize;

/// The typical latency includes other nodes' queues, so it can raise the limit only this far.
const TYPICAL_LIMIT_MAX: Duration = Duration::from_millis(750);

/// The baseline covers the last one to two periods that had a response.
const PERIOD: Duration = Duration::from_secs(5);

pub(super) struct Window {
    size: f32,
    /// Whether no response has been late since the window was last unused. The window then
    /// quadruples per round trip, so that a burst on a long link needs few round trips.
    is_starting: bool,

    period_started_at: Instant,
    /// The most requests in flight in this period.
    peak: usize,
    /// The lowest latency in this period.
    lowest_latency: Option<Duration>,
    /// The lowest latency in the last earlier period that had a response.
    previous_lowest_latency: Option<Duration>,

    /// A moving average of the latency under light load. It decays with each period, so that it
    /// fades while the load is heavy.
    typical_latency: Duration,
    last_heavy_load_at: Option<Instant>,
}

impl Window {
    pub(super) fn new() -> Self {
        Self {
            size: INITIAL,
            is_starting: true,
            period_started_at: Instant::now(),
            peak: 0,
            lowest_latency: None,
            previous_lowest_latency: None,
            typical_latency: Duration::ZERO,
            last_heavy_load_at: None,
        }
    }

    pub(super) fn size(&self) -> usize {
        self.size as usize
    }

    /// Returns how many commands one with a value of `bytes` counts as. It is at most half of the
    /// window, so that a single large value does not hold back the small ones.
    pub(super) fn weight(&self, bytes: usize) -> usize {
        (1 + bytes / BYTES_PER_COMMAND).min(self.size().div_ceil(2))
    }

    /// Records that a request was admitted, after which `in_flight` await a response.
    pub(super) fn on_admitted(&mut self, in_flight: usize, now: Instant) {
        let elapsed = now - self.period_started_at;
        if elapsed >= PERIOD {
            self.start_period(elapsed, now);
        }

        self.peak = self.peak.max(in_flight);
        if in_flight > LIGHT_LOAD_MAX {
            self.last_heavy_load_at = Some(now);
        }
    }

    /// Ends a period that has lasted for `elapsed`, and starts the next.
    fn start_period(&mut self, elapsed: Duration, now: Instant) {
        // Only the part of the window that was used shows what the cluster can serve, so keep at
        // most twice that. After an idle period, start over.
        let used = if elapsed < 2 * PERIOD { self.peak } else { 0 };
        self.size = self.size.min(2.0 * used as f32);
        if used < MIN as usize {
            self.size = INITIAL;
            self.is_starting = true;
        }

        self.typical_latency -= self.typical_latency / 8;
        if let Some(lowest) = self.lowest_latency.take() {
            self.previous_lowest_latency = Some(lowest);
        }

        self.period_started_at = now;
        self.peak = 0;
    }

    /// Records a response. `is_limiting` is whether calls are waiting for this window.
    ///
    /// A full window yields `size` responses per round trip, so each step is multiplied by `size`:
    /// adding 1 doubles the window per round trip, adding 3 quadruples it, and subtracting 0.75
    /// leaves a quarter.
    pub(super) fn on_response(
        &mut self,
        weight: usize,
        sent_at: Instant,
        now: Instant,
        is_limiting: bool,
    ) {
        let latency = now - sent_at;
        let had_light_load = self.last_heavy_load_at.is_none_or(|at| at < sent_at);
        if had_light_load {
            self.typical_latency = (15 * self.typical_latency + latency) / 16;
        }
        self.lowest_latency = Some(self.lowest_latency.map_or(latency, |it| it.min(latency)));

        let limit = self.latency_limit();
        if latency > limit {
            self.shrink(weight);
        } else if is_limiting && latency <= limit.mul_f32(GROWTH_SHARE) {
            let is_fast = self.is_starting && latency <= limit / 2;
            let step = if is_fast { 3.0 } else { 1.0 };
            self.size = (self.size + step * weight as f32).min(MAX);
        }
    }

    /// Records a command that has ended without a response.
    pub(super) fn on_failure(&mut self, weight: usize, elapsed: Duration) {
        if elapsed > self.latency_limit() {
            self.shrink(weight);
        }
    }

    fn shrink(&mut self, weight: usize) {
        self.size = (self.size - 0.75 * weight as f32).max(MIN);
        self.is_starting = false;
    }

    /// Returns the latency above which a response is late.
    fn latency_limit(&self) -> Duration {
        let recent = [self.lowest_latency, self.previous_lowest_latency];
        let baseline = recent.into_iter().flatten().min().unwrap_or_default();
        let typical_limit = (2 * self.typical_latency).clamp(LATENCY_TARGET, TYPICAL_LIMIT_MAX);
        let fsync_limit = (baseline.mul_f32(FSYNC_BASELINE_FACTOR)).min(baseline + QUEUE_DELAY_MAX);

        let baseline_limit = baseline.mul_f32(BASELINE_FACTOR).max(fsync_limit);
        baseline_limit.max(typical_limit)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Keeps the window full for a minute, against a FIFO server behind a link whose round trip is
    /// a function of the time. Returns the rate and the highest latency of the last 30 seconds.
    fn saturate(per_second: u32, round_trip: impl Fn(Duration) -> Duration) -> (u32, Duration) {
        let (mut window, start) = (Window::new(), Instant::now());
        let (mut now, mut busy_until, mut in_flight) = (start, start, VecDeque::new());
        let (mut responses, mut highest) = (0, Duration::ZERO);
        while now - start < Duration::from_secs(60) {
            while in_flight.len() < window.size() {
                busy_until = busy_until.max(now) + Duration::from_secs(1) / per_second;
                in_flight.push_back((now, busy_until + round_trip(now - start)));
                window.on_admitted(in_flight.len(), now);
            }
            let (sent_at, answered_at) = in_flight.pop_front().unwrap();
            now = now.max(answered_at);
            window.on_response(1, sent_at, now, true);
            if now - start >= Duration::from_secs(30) {
                (responses, highest) = (responses + 1, highest.max(now - sent_at));
            }
        }
        (responses / 30, highest)
    }

    #[test]
    fn large_command_weighs_up_to_half_of_the_window() {
        let window = Window::new();
        let weights = [100, 10 * 1_024, 1 << 20].map(|bytes| window.weight(bytes));
        assert_eq!(weights, [1, 11, window.size() / 2]);
    }

    #[test]
    fn latency_stays_bounded_while_the_server_is_kept_busy() {
        for per_second in [500, 5_000, 20_000] {
            let (rate, highest) = saturate(per_second, |_| Duration::from_millis(2));
            assert!(rate >= per_second * 95 / 100, "{rate} of {per_second}");
            assert!(highest <= 5 * LATENCY_TARGET / 2, "{highest:?}");
        }
    }

    #[test]
    fn long_link_is_filled_even_if_it_was_short_before() {
        for short_for in [0, 10].map(Duration::from_secs) {
            let round_trip = |at| Duration::from_millis(if at < short_for { 1 } else { 800 });
            let (rate, _) = saturate(10_000, round_trip);
            assert!(rate >= 9_000, "{rate} after {short_for:?}");
        }
    }

    #[test]
    fn delays_of_a_busy_machine_do_not_shrink_the_window() {
        let round_trip = |at: Duration| {
            let is_lucky = at.as_millis() % 4_000 < 400;
            Duration::from_millis(if is_lucky { 20 } else { 400 })
        };
        let (rate, _) = saturate(5_000, round_trip);
        assert!(rate >= 3_500, "{rate}");
    }

    #[test]
    fn limit_allows_three_slow_fsyncs_but_no_long_queue_behind_a_long_link() {
        let limit_ms = |baseline_ms| {
            let (mut window, now) = (Window::new(), Instant::now());
            window.on_response(1, now, now + Duration::from_millis(baseline_ms), false);
            (1_000.0 * window.latency_limit().as_secs_f64()).round()
        };
        let limits = [1, 300, 600, 800].map(limit_ms);
        assert_eq!(limits, [250.0, 1_050.0, 1_600.0, 2_000.0]);
    }

    #[test]
    fn window_of_an_earlier_burst_is_not_reused() {
        let (mut window, now) = (Window::new(), Instant::now());
        (0..10_000).for_each(|_| window.on_response(1, now, now, true));
        assert_eq!(window.size(), MAX as usize);
        window.on_admitted(1, now + PERIOD);
        assert_eq!(window.size(), INITIAL as usize);
    }
}
