//! The connections of a port: at most a fixed number, each with a deadline for its current phase.
//!
//! Each connection holds a permit. While all permits are taken, new connections wait in the
//! kernel's backlog, where they cost no file descriptor, and the port frees permits for them:
//!
//! 1. Each response closes its connection, which no client notices as an error.
//! 2. The connection that has been idle the longest is evicted.
//! 3. If there is none, the client that has been sending or receiving the longest is evicted, after
//!    a grace period.
//! 4. Clients that have sent nothing come last and get five times that period, because an event
//!    loop opens all connections of a burst before it writes to the first.
//!
//! With the full grace period, each permit would serve only one connection of a flood per period,
//! and the backlog would drain slowly. Once the backlog has persisted for a whole period, however,
//! the clients in it have already had time to send, so the period shrinks.
//!
//! A connection is never evicted while the voter works on its request. `shedding/` and
//! `kube/watch_limit.rs` limit such requests to a fraction of the permits.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Poll, ready};

use futures::task::AtomicWaker;
use raft_once::internal::lock;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::phase::{Phase, Timeouts};
use crate::http::metrics::{HttpMetrics, Refusal};

/// How many times shorter the grace period is for idle connections, and during a standing backlog.
const SHORT_GRACE_DIVISOR: u32 = 10;

/// How many times longer the grace period is for clients that have sent nothing yet.
const UNUSED_GRACE_FACTOR: u32 = 5;

/// Hands out the connection permits of one port.
pub(super) struct Capacity {
    max: usize,
    timeouts: Timeouts,
    metrics: Arc<HttpMetrics>,
    state: Mutex<State>,
    /// Wakes `acquire` when a permit is freed, or when the victim is spared.
    changed: Notify,
}

/// Connections that may be evicted, by the start of their phase and their ID. The first entry has
/// therefore been in its phase the longest.
type Candidates = BTreeMap<(Instant, u64), Arc<AtomicWaker>>;

#[derive(Default)]
struct State {
    /// How many permits are held.
    occupied: usize,
    last_id: u64,

    /// Connections that are between requests, or past their last response.
    idle: Candidates,
    /// Connections whose clients are sending a request or receiving a response.
    transferring: Candidates,
    /// Connections whose clients have sent nothing yet.
    unused: Candidates,

    /// The connection that is being evicted. It is spared if it changes its phase first.
    victim: Option<u64>,
    /// The time since which connections have been waiting for a permit.
    backlog_since: Option<Instant>,
}

impl State {
    /// Returns the set for connections in `phase`, or `None` if they must not be evicted.
    fn candidates(&mut self, phase: Phase) -> Option<&mut Candidates> {
        match phase {
            Phase::Idle | Phase::Lingering => Some(&mut self.idle),
            Phase::Head | Phase::Body | Phase::Response => Some(&mut self.transferring),
            Phase::New => Some(&mut self.unused),
            Phase::Handling | Phase::Streaming => None,
        }
    }
}

impl Capacity {
    pub(super) fn new(max: usize, timeouts: Timeouts, metrics: Arc<HttpMetrics>) -> Arc<Self> {
        Arc::new(Self {
            max,
            timeouts,
            metrics,
            state: Mutex::default(),
            changed: Notify::new(),
        })
    }

    /// Waits for a free permit, evicting a connection if necessary. Only one task may call this.
    pub(super) async fn acquire(self: &Arc<Self>) -> Arc<ConnectionPermit> {
        loop {
            let next_check = {
                let mut state = lock(&self.state);
                if state.occupied < self.max {
                    return self.occupy(&mut state);
                }
                self.start_eviction(&mut state)
            };

            let _ = timeout_at(next_check, self.changed.notified()).await;
        }
    }

    /// Records that no connection is waiting for a permit.
    pub(super) fn on_backlog_drained(&self) {
        lock(&self.state).backlog_since = None;
    }

    fn occupy(self: &Arc<Self>, state: &mut State) -> Arc<ConnectionPermit> {
        state.occupied += 1;
        state.last_id += 1;
        self.metrics.connections.increment(1);

        let id = state.last_id;
        let now = Instant::now();
        let waker = Arc::<AtomicWaker>::default();
        state.unused.insert((now, id), waker.clone());

        Arc::new(ConnectionPermit {
            capacity: self.clone(),
            id,
            phase: Mutex::new((Phase::New, now)),
            waker,
        })
    }

    /// Starts to evict a connection whose grace period has passed. Returns when to retry.
    fn start_eviction(&self, state: &mut State) -> Instant {
        let now = Instant::now();
        let grace = self.timeouts.grace;
        let short_grace = grace / SHORT_GRACE_DIVISOR;
        let backlog_since = *state.backlog_since.get_or_insert(now);
        let backlog_age = now - backlog_since;

        // `acquire` needs only one permit, so one eviction at a time is enough.
        let mut next_check = now + short_grace;
        if state.victim.is_some() {
            return next_check;
        }

        let transferring_grace = if backlog_age >= grace {
            short_grace
        } else {
            grace
        };

        // Unused connections keep their full period unless they outnumber the slow clients. While
        // slow clients hold most permits, evicting those drains the backlog fast enough.
        let mut unused_grace = UNUSED_GRACE_FACTOR * grace;
        let is_unused_flood =
            backlog_age >= unused_grace && state.unused.len() > state.transferring.len();
        if is_unused_flood {
            unused_grace /= SHORT_GRACE_DIVISOR;
        }

        for (candidates, period) in [
            (&state.idle, short_grace),
            (&state.transferring, transferring_grace),
            (&state.unused, unused_grace),
        ] {
            let Some((&(since, id), waker)) = candidates.first_key_value() else {
                continue;
            };
            if since + period <= now {
                // The victim's own task closes the connection, in `ConnectionPermit::run`.
                state.victim = Some(id);
                waker.wake();
                break;
            }
            next_check = next_check.min(since + period);
        }

        next_check
    }
}

/// The permit of one connection, which also tracks its phase. Only the connection's task uses it.
pub(super) struct ConnectionPermit {
    capacity: Arc<Capacity>,
    id: u64,
    /// The current phase, and when it began.
    phase: Mutex<(Phase, Instant)>,
    /// Wakes the connection's task when it is chosen for eviction.
    waker: Arc<AtomicWaker>,
}

impl ConnectionPermit {
    /// Drives `connection` until it ends, exceeds the timeout of its phase, or is evicted.
    pub(super) async fn run(&self, connection: impl Future<Output = ()>) {
        let mut connection = pin!(connection);
        let mut timer = pin!(sleep_until(self.deadline()));

        let refusal = poll_fn(|cx| {
            // Poll the connection first. If this task runs late, the client's data may have arrived
            // in time, and the change of phase then saves it from a timeout or an eviction.
            if connection.as_mut().poll(cx).is_ready() {
                return Poll::Ready(None);
            }

            self.waker.register(cx.waker());
            if lock(&self.capacity.state).victim == Some(self.id) {
                return Poll::Ready(Some(Refusal::Evicted));
            }

            // The deadline changes with every phase. The timer is moved immediately only if it
            // would fire too late. If it is too early, it is moved when it fires, which is rare.
            let deadline = self.deadline();
            if deadline < timer.deadline() {
                timer.as_mut().reset(deadline);
            }
            loop {
                ready!(timer.as_mut().poll(cx));
                if timer.deadline() == deadline {
                    // A timeout after the last response is routine, and is not a refusal.
                    return Poll::Ready(match self.phase() {
                        Phase::Idle | Phase::Lingering => None,
                        _ => Some(Refusal::Timeout),
                    });
                }
                timer.as_mut().reset(deadline);
            }
        });

        if let Some(refusal) = refusal.await {
            self.capacity.metrics.record_refusal(refusal);
        }
    }

    pub(super) fn phase(&self) -> Phase {
        lock(&self.phase).0
    }

    /// Ends the current phase and starts `phase`, with a new timeout and grace period.
    pub(super) fn enter(&self, phase: Phase) {
        let now = Instant::now();
        let mut state = lock(&self.capacity.state);
        self.end_phase(&mut state);

        *lock(&self.phase) = (phase, now);
        if let Some(candidates) = state.candidates(phase) {
            candidates.insert((now, self.id), self.waker.clone());
        }
    }

    /// Enters `next` if the current phase is one of `current`.
    pub(super) fn advance(&self, current: &[Phase], next: Phase) {
        if current.contains(&self.phase()) {
            self.enter(next);
        }
    }

    /// Returns whether another connection is waiting for a permit.
    pub(super) fn is_contended(&self) -> bool {
        lock(&self.capacity.state).backlog_since.is_some()
    }

    fn deadline(&self) -> Instant {
        let (phase, since) = *lock(&self.phase);
        since + self.capacity.timeouts.of(phase)
    }

    fn end_phase(&self, state: &mut State) {
        let (phase, since) = *lock(&self.phase);
        if let Some(candidates) = state.candidates(phase) {
            candidates.remove(&(since, self.id));
        }

        // If this connection was the victim, the eviction is over, and `acquire` must look again.
        if state.victim == Some(self.id) {
            state.victim = None;
            self.capacity.changed.notify_one();
        }
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut state = lock(&self.capacity.state);
        self.end_phase(&mut state);
        state.occupied -= 1;
        self.capacity.metrics.connections.decrement(1);
        self.capacity.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::time::Duration;

    use tokio::task::JoinHandle;
    use tokio::time::{sleep, timeout};

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const TIMEOUTS: Timeouts = Timeouts {
        head: Duration::from_secs(10),
        request: Duration::from_secs(60),
        idle: Duration::from_secs(120),
        grace: SECOND,
    };

    fn capacity(max: usize) -> Arc<Capacity> {
        Capacity::new(max, TIMEOUTS, HttpMetrics::disabled())
    }

    /// Starts a connection that stays in `phase`.
    async fn connect(capacity: &Arc<Capacity>, phase: Phase) -> JoinHandle<()> {
        let permit = capacity.acquire().await;
        permit.enter(phase);
        tokio::spawn(async move { permit.run(pending()).await })
    }

    #[tokio::test(start_paused = true)]
    async fn every_phase_ends_at_its_own_timeout() {
        for (phase, seconds) in [
            (Phase::New, 10),
            (Phase::Body, 60),
            (Phase::Idle, 120),
            (Phase::Streaming, 3_660),
        ] {
            let (permit, start) = (capacity(1).acquire().await, Instant::now());
            let connection = async {
                permit.enter(Phase::Handling);
                sleep(10 * SECOND).await;
                permit.enter(phase);
                pending::<()>().await;
            };
            permit.run(connection).await;
            assert_eq!(start.elapsed(), (10 + seconds) * SECOND, "{phase:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn eviction_takes_idle_then_slow_then_unused_connections_and_no_others() {
        let capacity = capacity(4);
        let mut connections = Vec::new();
        for phase in [Phase::Handling, Phase::New, Phase::Body, Phase::Idle] {
            connections.push(connect(&capacity, phase).await);
            sleep(2 * SECOND).await;
        }
        for open in [4, 3, 2] {
            let is_open = connections.iter().map(|it| !it.is_finished());
            assert!(is_open.eq((0..4).map(|index| index < open)), "{open}");
            let start = Instant::now();
            connect(&capacity, Phase::Handling).await;
            assert_eq!(start.elapsed(), Duration::ZERO);
        }
        assert!(timeout(30 * SECOND, capacity.acquire()).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn grace_period_is_short_only_while_the_backlog_stands() {
        for (phase, grace) in [(Phase::Body, SECOND), (Phase::New, 5 * SECOND)] {
            let capacity = capacity(1);
            let wait = async || {
                let start = Instant::now();
                connect(&capacity, phase).await;
                start.elapsed()
            };
            let waits = [wait().await, wait().await, wait().await];
            assert_eq!(waits, [Duration::ZERO, grace, grace / 10]);
            capacity.on_backlog_drained();
            assert_eq!(wait().await, grace);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn victim_whose_request_has_arrived_is_spared() {
        let capacity = capacity(1);
        let permit = capacity.acquire().await;
        // Its task runs only after it has been chosen.
        assert!(timeout(6 * SECOND, capacity.acquire()).await.is_err());
        let mut has_responded = false;
        let connection = async {
            permit.enter(Phase::Handling);
            sleep(SECOND).await;
            has_responded = true;
        };
        permit.run(connection).await;
        assert!(has_responded);
    }
}
