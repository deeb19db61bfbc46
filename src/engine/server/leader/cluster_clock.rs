//! The cluster clock: the wall time that the leader uses for TTLs and schedules.
//!
//! Voters periodically measure their offsets from each other and take the median over a quorum. A
//! voter uses its own clock only while that is within a second of the median, so a single wrong
//! clock shifts the cluster time by no more than that.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::time_bounds::{ClockReading, QuorumReadings};
use crate::clock::Clock;
use crate::engine::protocol::{Request, RequestBody, Response};
use crate::engine::server::{STEP_TIMEOUT, Server};
use crate::engine::state_machine::expiring::TimeBounds;
use crate::id::NodeId;
use crate::sync::lock;

/// How often voters compare their clocks.
const SYNC_INTERVAL: Duration = Duration::from_secs(10);

/// The backoff after a failed comparison. It is short because a leader without a cluster time
/// cannot serve tasks and jobs.
const SYNC_BACKOFF: Duration = Duration::from_millis(200);

/// The clock skew above which the local clock is ignored and a warning is logged, in milliseconds.
/// It exceeds the error of a comparison, which is at most half of `STEP_TIMEOUT`.
pub(crate) const SKEW_TOLERANCE_MS: u64 = 1_000;

/// The jump of the local clock above which the time is unknown, in milliseconds.
pub(crate) const SKEW_MS_MAX: u64 = 60_000;

pub(crate) struct ClusterClock {
    clock: Clock,
    last_sample: Mutex<Option<ClockSample>>,
    /// The last clock readings, and the set of voters from whose quorum they were taken.
    last_readings: Mutex<Option<(QuorumReadings, Vec<NodeId>)>>,
    /// Notified when the local clock has jumped since the last comparison.
    jumped: Arc<Notify>,
}

/// The result of one comparison of the clocks.
#[derive(Clone, Copy)]
struct ClockSample {
    /// When the clocks were compared.
    at: Instant,
    /// The local time at `at`, in milliseconds since the Unix epoch.
    local_ms: u64,
    /// The quorum's median time at `at`.
    cluster_ms: u64,
    /// How much later the true time may be. It is nonzero if two clocks disagree and nothing shows
    /// which one is right.
    uncertainty_ms: u64,
}

impl ClusterClock {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            last_sample: Mutex::default(),
            last_readings: Mutex::default(),
            jumped: Arc::default(),
        }
    }

    fn sample(&self) -> Option<ClockSample> {
        *lock(&self.last_sample)
    }

    /// Returns the cluster time in milliseconds since the Unix epoch.
    ///
    /// Returns `None` before the first comparison, and after a large jump of the local clock until
    /// the next one. A jump means that the clock was set or the machine was suspended; `Instant`
    /// reflects neither.
    pub(crate) fn now_ms(&self) -> Option<u64> {
        let local = self.clock.now_ms();
        let sample = self.sample()?;

        // A jump is how far the wall clock has diverged from the monotonic one since the sample.
        let jump_ms = local.abs_diff(sample.local_ms + sample.elapsed_ms());
        if jump_ms > SKEW_TOLERANCE_MS {
            self.jumped.notify_one();
        }

        let expected = sample.now_ms();
        if jump_ms > SKEW_MS_MAX {
            None
        } else if local.abs_diff(expected) <= SKEW_TOLERANCE_MS {
            Some(local)
        } else {
            Some(expected)
        }
    }

    /// Returns how far the local clock is ahead of the quorum's, once they have been compared.
    pub(crate) fn skew_ms(&self) -> Option<i64> {
        Some(offset(self.clock.now_ms(), self.sample()?.now_ms()))
    }

    /// Returns the upper bound of the cluster time. TTLs start from this time, because rerunning an
    /// action too early is worse than retaining its record too long.
    pub(super) fn latest_ms(&self) -> Option<u64> {
        Some(self.now_ms()?.saturating_add(self.sample()?.uncertainty_ms))
    }

    /// Returns the stricter bounds by which map entries expire: see `time_bounds`. Like `now_ms`,
    /// it returns `None` until the clocks have been compared.
    pub(super) fn bounds(&self) -> Option<TimeBounds> {
        let readings = lock(&self.last_readings).as_ref()?.0;
        let bounds = readings.bounds(self.clock.now_ms());
        if bounds.is_none() {
            self.jumped.notify_one();
        }
        bounds
    }

    /// Records the offsets of a quorum's clocks from the local one, whose own offset is included.
    /// Returns their median.
    fn record_offsets(&self, offsets_ms: Vec<i64>) -> i64 {
        let local = self.clock.now_ms();

        // The previous sample breaks a tie between two clocks, unless it was uncertain itself.
        let trusted = self.sample().filter(|sample| sample.uncertainty_ms == 0);
        let previous_ms = trusted.map(|sample| offset(sample.now_ms(), local));
        let (median_ms, uncertainty_ms) = median_offset(offsets_ms, previous_ms);

        let sample = ClockSample {
            at: Instant::now(),
            local_ms: local,
            cluster_ms: local.saturating_add_signed(median_ms),
            uncertainty_ms,
        };
        *lock(&self.last_sample) = Some(sample);
        median_ms
    }
}

impl ClockSample {
    fn elapsed_ms(self) -> u64 {
        self.at.elapsed().as_millis() as u64
    }

    fn now_ms(self) -> u64 {
        self.cluster_ms + self.elapsed_ms()
    }
}

/// Returns how many milliseconds `remote` is ahead of `local`.
fn offset(remote: u64, local: u64) -> i64 {
    remote.checked_signed_diff(local).unwrap_or(i64::MAX)
}

/// Returns the median offset and its uncertainty.
///
/// With an even count, picks the middle offset that is closer to `previous_ms`, or the earlier one
/// if there is no previous offset. In the latter case the uncertainty is the distance between the
/// two, if that is so large that one clock must be wrong.
fn median_offset(mut offsets_ms: Vec<i64>, previous_ms: Option<i64>) -> (i64, u64) {
    offsets_ms.sort_unstable();
    let middle = offsets_ms.len() / 2;
    let Some(&late) = offsets_ms.get(middle) else {
        return (0, 0);
    };
    let early = if offsets_ms.len().is_multiple_of(2) {
        offsets_ms[middle - 1]
    } else {
        late
    };

    match previous_ms {
        Some(previous) if previous.abs_diff(late) < previous.abs_diff(early) => (late, 0),
        None if early.abs_diff(late) > SKEW_TOLERANCE_MS => (early, early.abs_diff(late)),
        _ => (early, 0),
    }
}

/// Compares the clocks periodically, and immediately when the local clock jumps or the leader
/// contact changes.
pub(crate) async fn run_clock_sync(server: Weak<Server>) {
    let mut reported_ms = 0;
    loop {
        let Some(this) = server.upgrade() else { return };
        let mut contact = this.leader_contact();
        contact.mark_unchanged();
        let measured_ms = sync_clock(&this).await;

        let jumped = this
            .voter
            .get()
            .map_or_default(|voter| voter.leader.clock.jumped.clone());
        if let Some(ahead_ms) = measured_ms {
            let seconds = ahead_ms.unsigned_abs() / 1_000;
            this.metrics.clock_skew_seconds.set(seconds);

            if ahead_ms.abs_diff(reported_ms) > SKEW_TOLERANCE_MS {
                reported_ms = ahead_ms;
                log_skew(ahead_ms);
            }
        }

        // Do not keep the server alive during the wait.
        drop(this);

        let delay = if measured_ms.is_some() {
            SYNC_INTERVAL
        } else {
            SYNC_BACKOFF
        };
        tokio::select! {
            () = sleep(delay) => {}
            () = jumped.notified(), if measured_ms.is_some() => {}
            changed = contact.changed() => if changed.is_err() { return },
        }
    }
}

/// Logs a change of the skew. `ahead_ms` is how far the cluster time is ahead of the local clock.
fn log_skew(ahead_ms: i64) {
    let seconds = ahead_ms.unsigned_abs() / 1_000;
    if ahead_ms.unsigned_abs() <= SKEW_TOLERANCE_MS {
        tracing::warn!("the clock of this voter agrees with the others again");
    } else if ahead_ms > 0 {
        tracing::warn!(
            seconds,
            "the clock of this voter is behind the other voters; check NTP"
        );
    } else {
        tracing::warn!(
            seconds,
            "the clock of this voter is ahead of the other voters; check NTP"
        );
    }
}

/// Measures how far the cluster time is ahead of the local clock. Returns `None` if no quorum
/// responds.
async fn sync_clock(server: &Server) -> Option<i64> {
    let voter = server.voter.get()?;
    let members = voter.raft.members();
    let voters: Vec<NodeId> = members.target_voters().map(|member| member.id).collect();
    let others = voters.iter().filter(|id| **id != server.local_id);
    let cluster_clock = &voter.leader.clock;

    // Discard the readings if the voters have changed, because a quorum of the previous voters may
    // have been a single clock.
    lock(&cluster_clock.last_readings).take_if(|(_, previous)| *previous != voters);

    let local = ClockReading::local(server.clock.now_ms());
    let measurements = join_all(others.map(|id| measure_offset(server, *id))).await;
    let (mut offsets_ms, mut readings): (Vec<_>, Vec<_>) =
        measurements.into_iter().flatten().unzip();
    if voters.contains(&server.local_id) {
        readings.push(local);
    }
    // The local clock has no offset from itself.
    offsets_ms.push(0);

    // The two counts differ only on a node that is not among `voters`. Its own clock counts toward
    // the cluster time, but not toward the bounds.
    let is_quorum = !voters.is_empty() && offsets_ms.len() > voters.len() / 2;
    if readings.len() > voters.len() / 2 {
        let readings = QuorumReadings::new(local, readings);
        *lock(&cluster_clock.last_readings) = Some((readings, voters));
    }

    is_quorum.then(|| cluster_clock.record_offsets(offsets_ms))
}

/// Measures how far another voter's clock is ahead, assuming symmetric latency (Cristian's
/// algorithm). Also returns the reading itself.
async fn measure_offset(server: &Server, voter: NodeId) -> Option<(i64, ClockReading)> {
    let request = Request::new(RequestBody::Clock, 0, Instant::now() + STEP_TIMEOUT);

    let sent_ms = server.clock.now_ms();
    let sent_at = Instant::now();
    let response = timeout(STEP_TIMEOUT, server.requests.send(voter, &request, None)).await;
    let received_at = Instant::now();
    let round_trip = received_at - sent_at;

    // `timeout` still returns a response that arrived while this process was stopped. The whole
    // pause would count as latency, and prolong every TTL until the next comparison.
    if round_trip > STEP_TIMEOUT {
        return None;
    }

    let one_way_ms = round_trip.as_millis() as u64 / 2;
    let Ok(Response::Clock(time_ms)) = response else {
        return None;
    };

    let reading = ClockReading {
        time_ms,
        sent_at,
        received_at,
    };
    Some((offset(time_ms, sent_ms + one_way_ms), reading))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::task::Poll;

    use super::*;
    use crate::node::tests::tuned::{START_MS, TunedCluster, clock_from};

    const DAY: i64 = 24 * 3_600_000;

    #[test]
    fn one_wrong_clock_is_outvoted() {
        assert_eq!(median_offset(vec![0, 3, 33 * DAY], None), (3, 0));
        assert_eq!(
            median_offset(vec![-33 * DAY, 0, -33 * DAY - 5], None),
            (-33 * DAY, 0)
        );
        // With one of three voters down, the previous offset decides, or else the earlier time.
        assert_eq!(median_offset(vec![0, -DAY], None), (-DAY, DAY as u64));
        assert_eq!(median_offset(vec![0, -DAY], Some(-2)), (0, 0));
        assert_eq!(median_offset(vec![0, DAY], Some(DAY)), (DAY, 0));
        assert_eq!(median_offset(vec![0, 3], None), (0, 0));
        assert_eq!(median_offset(vec![0], None), (0, 0));
    }

    #[test]
    fn later_of_two_clocks_is_upper_bound_until_third_decides() {
        let cluster_clock = ClusterClock::new(Clock::new(|| 5_000_000_000));
        let latest = || cluster_clock.latest_ms().map(|ms| ms / 1_000);
        for _ in 0..2 {
            cluster_clock.record_offsets(vec![0, -DAY]);
            assert_eq!(latest(), Some(5_000_000), "the local clock may be right");
            assert!(cluster_clock.now_ms() < Some(5_000_000_000 - DAY as u64 + 1_000));
        }
        cluster_clock.record_offsets(vec![0, -DAY, -DAY]);
        assert_eq!(latest(), Some(5_000_000 - DAY as u64 / 1_000));
    }

    #[tokio::test(start_paused = true)]
    async fn time_is_unknown_after_clock_jump_until_next_sync() {
        let local = Arc::new(AtomicU64::new(5_000_000));
        let clock = local.clone();
        let cluster_clock = ClusterClock::new(Clock::new(move || clock.load(Ordering::Relaxed)));
        assert_eq!(cluster_clock.now_ms(), None);
        assert_eq!(cluster_clock.record_offsets(vec![0, 10, 20]), 10);
        assert_eq!(cluster_clock.now_ms(), Some(5_000_000));
        local.store(5_000_000 + 33 * DAY as u64, Ordering::Relaxed);
        sleep(Duration::from_secs(7)).await;
        assert_eq!(cluster_clock.now_ms(), None);
        cluster_clock.jumped.notified().await;
        // The other clocks did not jump.
        assert_eq!(
            cluster_clock.record_offsets(vec![0, -33 * DAY, -33 * DAY]),
            -33 * DAY
        );
        assert_eq!(cluster_clock.now_ms(), Some(5_000_000));
        // Both other clocks jumped too, so all three were wrong before.
        assert_eq!(cluster_clock.record_offsets(vec![0, 1, 2]), 1);
        assert_eq!(cluster_clock.now_ms(), Some(5_000_000 + 33 * DAY as u64));
    }

    #[tokio::test(start_paused = true)]
    async fn cluster_time_advances_between_syncs() {
        let cluster_clock = ClusterClock::new(clock_from(START_MS));
        cluster_clock.record_offsets(vec![0, DAY, DAY]);
        sleep(Duration::from_secs(100)).await;
        assert_eq!(
            cluster_clock.now_ms(),
            Some(START_MS + DAY as u64 + 100_000)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn tie_is_broken_by_previous_offset() {
        for (last, chosen) in [(DAY, DAY), (2, 0), (DAY / 2, 0)] {
            let cluster_clock = ClusterClock::new(clock_from(START_MS));
            cluster_clock.record_offsets(vec![0, last, last]);
            assert_eq!(
                cluster_clock.record_offsets(vec![0, DAY]),
                chosen,
                "after {last}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn local_clock_is_used_only_within_the_tolerance() {
        let local = Arc::new(AtomicU64::new(START_MS));
        let clock = local.clone();
        let cluster_clock = ClusterClock::new(Clock::new(move || clock.load(Ordering::Relaxed)));
        cluster_clock.record_offsets(vec![0, SKEW_TOLERANCE_MS as i64]);
        for (skew_ms, used_ms) in [(1_000, 1_000), (1_001, 0), (SKEW_MS_MAX, 0)] {
            local.store(START_MS + skew_ms, Ordering::Relaxed);
            assert_eq!(cluster_clock.now_ms(), Some(START_MS + used_ms));
            assert_eq!(cluster_clock.latest_ms(), cluster_clock.now_ms());
            assert_eq!(cluster_clock.skew_ms(), Some(skew_ms as i64));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn bounds_outlast_a_failed_sync_only_while_the_voters_are_the_same() {
        let voters = TunedCluster::voters("abc").await;
        let server = voters.server('a');
        let cluster_clock = &server.voter.get().unwrap().leader.clock;
        voters.isolate('a');
        assert_eq!(sync_clock(server).await, None);
        assert!(cluster_clock.bounds().is_some());
        // As if the readings were from before the cluster grew.
        lock(&cluster_clock.last_readings).as_mut().unwrap().1 = vec![server.local_id];
        assert_eq!(sync_clock(server).await, None);
        assert_eq!(cluster_clock.bounds(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn response_that_waited_through_a_pause_is_discarded() {
        let voters = TunedCluster::voters("abc").await;
        voters.set_delay(Duration::from_millis(20));
        let other = voters.server('b').local_id;
        for (pause, is_used) in [(STEP_TIMEOUT / 2, true), (30 * STEP_TIMEOUT, false)] {
            let mut measuring = Box::pin(measure_offset(voters.server('a'), other));
            assert!(futures::poll!(&mut measuring).is_pending());
            sleep(pause).await;
            let Poll::Ready(measured) = futures::poll!(measuring) else {
                panic!("the response has not arrived");
            };
            assert_eq!(measured.is_some(), is_used, "after {pause:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sync_measures_offset_and_requires_a_quorum() {
        let behind = clock_from(START_MS - DAY as u64);
        let right = clock_from(START_MS);
        let clock = |name| if name == 'a' { &behind } else { &right };
        let voters = TunedCluster::with("abc", |name, node| node.clock(clock(name).clone())).await;
        // Network latency must not count as clock skew.
        voters.set_delay(Duration::from_millis(20));
        let ahead_ms = sync_clock(voters.server('a')).await.unwrap();
        assert!(ahead_ms.abs_diff(DAY) < 5, "{ahead_ms}");
        voters.isolate('a');
        assert_eq!(sync_clock(voters.server('a')).await, None);
    }

    #[tokio::test(start_paused = true)]
    async fn two_of_five_clocks_yield_no_bounds() {
        let voters = TunedCluster::voters("abcde").await;
        let server = voters.server('a');
        let cluster_clock = &server.voter.get().unwrap().leader.clock;
        "cde".chars().for_each(|name| voters.isolate(name));
        *lock(&cluster_clock.last_readings) = None;
        assert_eq!(sync_clock(server).await, None);
        assert_eq!(cluster_clock.bounds(), None);
    }
}
