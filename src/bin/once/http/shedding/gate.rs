//! Limits the requests of one class that are in progress, and sheds the excess.
//!
//! A request that finds the gate full waits in a FIFO queue. As in CoDel, a queue that empties soon
//! is a burst and may delay requests for [`BURST_TIMEOUT`], while one that has not been empty for
//! that long is an overload. Waiting longer would then serve no more requests, so the timeout drops
//! to [`OVERLOAD_TIMEOUT`]. Clients learn of a refusal early, and those that pass still have
//! most of their own timeout left.
//!
//! A gate through which no request has passed recently is stalled rather than overloaded, usually
//! by an election. Its requests wait until their deadline, as those in progress do. The backlog
//! of a stall is a burst whose time starts with the first response. A queue gets that time only once
//! until it has emptied, or an overload with slow responses would be a series of stalls.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_once::internal::lock;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

const BURST_TIMEOUT: Duration = Duration::from_secs(1);
const OVERLOAD_TIMEOUT: Duration = Duration::from_millis(200);

/// After a gap this long between two responses, the backlog gets its time anew. It is below
/// `BURST_TIMEOUT`, because an election that just fits into that would leave no time to drain.
const PAUSE_MIN: Duration = Duration::from_millis(500);

/// Why a request did not pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum GateError {
    /// Other requests are being served, but too slowly for this one to get its turn.
    Overloaded,
    /// No request has been served recently.
    Stalled,
}

pub(super) struct Gate {
    /// Returns the current limit, which is at least 1.
    limit: Box<dyn Fn() -> usize + Send + Sync>,
    /// The most requests that wait out a stall. Each occupies a connection.
    stalled_max: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    in_progress: usize,
    /// The number of requests so far, which numbers them in order of arrival.
    arrivals: u64,
    /// The waiting requests, in order of arrival. A request passes when it is removed from here.
    queue: BTreeMap<u64, oneshot::Sender<()>>,
    /// When the queue was last empty.
    queue_started_at: Option<Instant>,
    /// When a request was last served.
    last_progress_at: Option<Instant>,
    /// When progress first resumed after a pause, since the queue was last empty.
    resumed_at: Option<Instant>,
}

impl State {
    fn has_progressed_within(&self, limit: Duration, now: Instant) -> bool {
        self.last_progress_at.is_some_and(|at| now - at < limit)
    }
}

/// A request's position in the queue, and then its right to proceed. Dropping it gives up either.
pub(super) struct Pass {
    gate: Arc<Gate>,
    arrival: u64,
    pub(super) was_queued: bool,
}

impl Gate {
    pub(super) fn new(
        limit: impl Fn() -> usize + Send + Sync + 'static,
        stalled_max: usize,
    ) -> Arc<Self> {
        Arc::new(Self {
            limit: Box::new(limit),
            stalled_max,
            state: Mutex::default(),
        })
    }

    /// Waits until a request may start, but not beyond `deadline`.
    pub(super) async fn enter(self: &Arc<Self>, deadline: Instant) -> Result<Pass, GateError> {
        let (pass, mut turn, mut next_check) = {
            let mut state = lock(&self.state);
            state.arrivals += 1;
            let pass = Pass {
                gate: self.clone(),
                arrival: state.arrivals,
                was_queued: !state.queue.is_empty() || state.in_progress >= (self.limit)(),
            };

            if !pass.was_queued {
                state.in_progress += 1;
                return Ok(pass);
            }

            let now = Instant::now();
            let (tx, rx) = oneshot::channel();
            state.queue.insert(pass.arrival, tx);

            let queue_started_at = *state.queue_started_at.get_or_insert(now);
            let is_burst = now - queue_started_at < BURST_TIMEOUT;
            let timeout = if is_burst {
                BURST_TIMEOUT
            } else {
                OVERLOAD_TIMEOUT
            };
            (pass, rx, now + timeout)
        };

        // A request that times out during or just after a stall keeps its position, and checks again
        // later. On an error, dropping the pass removes it from the queue.
        while timeout_at(next_check.min(deadline), &mut turn)
            .await
            .is_err()
        {
            next_check = self.check_stall(deadline)?;
        }

        Ok(pass)
    }

    /// Returns until when a request whose timeout has passed goes on waiting, or why it does not.
    fn check_stall(&self, deadline: Instant) -> Result<Instant, GateError> {
        let state = lock(&self.state);
        let now = Instant::now();
        let may_wait = now < deadline && state.queue.len() <= self.stalled_max;

        if !state.has_progressed_within(BURST_TIMEOUT, now) {
            return if may_wait {
                Ok(now + BURST_TIMEOUT)
            } else {
                Err(GateError::Stalled)
            };
        }

        match state.resumed_at.map(|at| at + BURST_TIMEOUT) {
            Some(burst_ends_at) if may_wait && now < burst_ends_at => Ok(burst_ends_at),
            _ => Err(GateError::Overloaded),
        }
    }
}

impl Pass {
    /// Leaves the gate, and records that the request was served.
    pub(super) fn finish(self) {
        let mut state = lock(&self.gate.state);
        let now = Instant::now();
        if !state.has_progressed_within(PAUSE_MIN, now) {
            state.resumed_at.get_or_insert(now);
        }
        state.last_progress_at = Some(now);

        // Dropping the pass takes the lock again.
        drop(state);
    }
}

impl Drop for Pass {
    fn drop(&mut self) {
        let mut state = lock(&self.gate.state);

        // A request that is no longer in the queue has passed, even if it has not noticed yet.
        let was_waiting = state.queue.remove(&self.arrival).is_some();
        if !was_waiting {
            state.in_progress -= 1;
        }

        // The limit may have changed, so any number of requests may pass.
        while state.in_progress < (self.gate.limit)()
            && let Some((_, turn)) = state.queue.pop_first()
        {
            state.in_progress += 1;
            // If the request has just left, dropping its pass undoes this.
            let _ = turn.send(());
        }

        if state.queue.is_empty() {
            state.queue_started_at = None;
            state.resumed_at = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::join_all;
    use tokio::time::{sleep, sleep_until};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Sends a request after `delay` that takes `work`. Returns its result and its wait.
    async fn request(
        gate: &Arc<Gate>,
        delay: Duration,
        work: Duration,
    ) -> (Result<(), GateError>, Duration) {
        sleep(delay).await;
        let start = Instant::now();
        let pass = gate.enter(start + 5 * SECOND).await;
        let waited = start.elapsed();
        if pass.is_ok() {
            sleep(work).await;
        }
        (pass.map(Pass::finish), waited)
    }

    #[tokio::test(start_paused = true)]
    async fn burst_of_under_a_second_is_served_whole() {
        let gate = Gate::new(|| 10, 0);
        let burst = (0..900).map(|_| request(&gate, Duration::ZERO, SECOND / 100));
        assert!(
            join_all(burst)
                .await
                .iter()
                .all(|(result, _)| result.is_ok())
        );
    }

    #[tokio::test(start_paused = true)]
    async fn overload_keeps_the_rate_and_is_refused_promptly() {
        // The gate serves 100 a second, and 1,000 arrive.
        let gate = Gate::new(|| 10, 0);
        let arrive = |n| {
            tokio::spawn({
                let gate = gate.clone();
                async move { request(&gate, n * SECOND / 1_000, SECOND / 10).await }
            })
        };
        let results = join_all((0..10_000).map(arrive)).await;
        let results: Vec<_> = results
            .into_iter()
            .skip(2_000)
            .map(Result::unwrap)
            .collect();
        let served = results.iter().filter(|(result, _)| result.is_ok()).count();
        assert!(served >= 800, "{served}");
        for (result, waited) in results {
            assert_ne!(result, Err(GateError::Stalled));
            assert!(waited <= OVERLOAD_TIMEOUT, "{waited:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn some_requests_wait_out_a_stall_until_their_deadline() {
        for (stall, expected) in [
            (SECOND * 5 / 2, (Ok(()), SECOND * 5 / 2)),
            (9 * SECOND, (Err(GateError::Stalled), 5 * SECOND)),
        ] {
            let gate = Gate::new(|| 1, 1);
            let pass = gate.enter(Instant::now()).await.unwrap();
            let (_, first, second) = tokio::join!(
                sleep(stall).map(|()| pass.finish()),
                request(&gate, Duration::ZERO, Duration::ZERO),
                request(&gate, SECOND * 11 / 10, Duration::ZERO),
            );
            assert_eq!(first, expected);
            assert_eq!(second, (Err(GateError::Stalled), OVERLOAD_TIMEOUT));
        }
    }

    /// Sends `per_second` requests for six seconds to a gate that admits ten at a time. Each takes
    /// `work`, which starts no earlier than the end of the stall. The gate has served a request just
    /// before. Returns each result and wait.
    async fn load_with_stall(
        per_second: u32,
        work: Duration,
        stall: Duration,
    ) -> Vec<(Result<(), GateError>, Duration)> {
        let gate = Gate::new(|| 10, usize::MAX);
        gate.enter(Instant::now()).await.unwrap().finish();

        let stall_ends_at = Instant::now() + stall;
        let arrive = |n| {
            let gate = gate.clone();
            tokio::spawn(async move {
                sleep(n * SECOND / per_second).await;
                let start = Instant::now();
                let pass = gate.enter(start + 5 * SECOND).await;
                let waited = start.elapsed();
                if pass.is_ok() {
                    sleep_until(stall_ends_at.max(Instant::now()) + work).await;
                }
                (pass.map(Pass::finish), waited)
            })
        };

        let results = join_all((0..6 * per_second).map(arrive)).await;
        results.into_iter().map(Result::unwrap).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn backlog_that_drains_within_a_second_of_a_stall_is_served_whole() {
        for stall in [SECOND * 13 / 10, 2 * SECOND, 3 * SECOND] {
            // The gate serves 2,000 a second.
            let results = load_with_stall(300, SECOND / 200, stall).await;
            let refused = results.iter().filter(|(result, _)| result.is_err());
            assert_eq!(refused.count(), 0, "{stall:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn backlog_of_a_stall_of_almost_a_second_is_served_whole() {
        // The gate serves 200 a second, so the backlog needs most of another second.
        let results = load_with_stall(100, SECOND / 20, SECOND * 94 / 100).await;
        let refused = results.iter().filter(|(result, _)| result.is_err());
        assert_eq!(refused.count(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn overload_that_outlasts_a_stall_by_a_second_is_refused_promptly() {
        // The gate serves 100 a second, and first responds after 2.1 s.
        let results = load_with_stall(300, SECOND / 10, 2 * SECOND).await;
        let later = &results[3 * 300..];

        let overloaded = later.iter().filter(|it| it.0 == Err(GateError::Overloaded));
        assert!(overloaded.count() > later.len() / 2);
        for (_, waited) in later {
            assert!(*waited <= OVERLOAD_TIMEOUT, "{waited:?}");
        }
    }

    /// Every batch of responses then follows a second without one.
    #[tokio::test(start_paused = true)]
    async fn overload_with_slow_responses_is_no_series_of_stalls() {
        let results = load_with_stall(300, SECOND * 11 / 10, Duration::ZERO).await;
        for (result, waited) in &results[3 * 300..] {
            assert_ne!(*result, Err(GateError::Stalled));
            assert!(*waited <= OVERLOAD_TIMEOUT + BURST_TIMEOUT, "{waited:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wait_after_a_stall_ends_after_a_second_or_at_the_limits_of_a_stall() {
        // The stall ends after 1.5 s, and the last request's timeout after 1.9 s.
        for (deadline_ms, stalled_max, refused_ms) in
            [(5_000, 2, 2_500), (2_200, 2, 2_200), (5_000, 1, 1_900)]
        {
            let gate = Gate::new(|| 2, stalled_max);
            let start = Instant::now();
            let first = gate.enter(start).await.unwrap();
            let second = gate.enter(start).await.unwrap();
            let mut backlog = Box::pin(join_all((0..2).map(|_| gate.enter(start + 9 * SECOND))));
            assert!((&mut backlog).now_or_never().is_none());

            let stall = async {
                sleep(SECOND * 3 / 2).await;
                first.finish();
                sleep(SECOND / 2).await;
                second.finish();
            };
            let last = async {
                sleep(SECOND * 9 / 10).await;
                let result = gate.enter(start + Duration::from_millis(deadline_ms)).await;
                (result.err(), start.elapsed().as_millis())
            };
            let ((), result) = tokio::join!(stall, last);
            assert_eq!(result, (Some(GateError::Overloaded), refused_ms));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn request_that_leaves_holds_nothing_whether_it_has_passed_or_not() {
        let (gate, deadline) = (Gate::new(|| 1, 0), Instant::now() + SECOND);
        let first = gate.enter(deadline).await.unwrap();
        assert!(gate.enter(deadline).now_or_never().is_none());
        let mut passed_unaware = Box::pin(gate.enter(deadline));
        assert!((&mut passed_unaware).now_or_never().is_none());
        drop((first, passed_unaware));
        let pass = gate.enter(deadline).await.unwrap();
        assert!(!pass.was_queued);
    }
}
