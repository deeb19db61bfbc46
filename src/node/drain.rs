//! The one sequence of a graceful shutdown, for a service, `once serve` and a worker, up to the
//! point at which the node disconnects. `Network::shutdown` describes the steps, and the comments
//! here use its numbers.
//!
//! | Step | Runs in | Limit |
//! |---|---|---|
//! | 1. Refuse new work; a leader hands over | `begin`, `stay::hand_over` | |
//! | 2. Let begun work finish: see [`Origin`] | `finish_own_work` | [`DrainLimits::grace`] |
//! | 3. Interrupt what remains | `commit_results` | The end of the jobs' commands, and `REACTION_TIMEOUT` |
//! | 4. Commit values, outcomes and releases | `commit_and_free` | [`STALL_TIMEOUT`] without progress |
//! | 5. Free the leases | `commit_and_free` | As for step 4 |
//! | 6. Stay while other nodes need this voter | `stay::wait_while_needed` | [`StayLimits`] |
//!
//! The node's state shows the step to everything that must react to it. A node that is dropped runs
//! no sequence: its background commits keep it running until they end.
//!
//! Invariant: step 5 never overtakes a value or an initializer or action that is still running, so
//! it is skipped if one remains. The leases then expire, like those of a node that has crashed. So
//! does a lock or a reservation whose guard is alive: see `Lease::protect`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::OnceCell;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::readiness;
use super::stay::{self, STAY_TIMEOUT, StayLimits};
use crate::engine::client::{Call, Client};
use crate::engine::node_state::{DrainStep, Event, StateCell};
use crate::engine::peer::{Links, REACTION_TIMEOUT, Work, WorkSource};
use crate::engine::server::Server;

const DEFAULT_GRACE: Duration = Duration::from_secs(30);

/// How long a shutdown that had work tolerates the lack of a quorum before a stall begins to count.
const ELECTION_ALLOWANCE: Duration = Duration::from_secs(1);

/// Bounds steps 3 to 6.
pub(super) const FINISH_TIMEOUT: Duration = Duration::from_secs(20);

const _: () = assert!(
    STAY_TIMEOUT.as_millis() < FINISH_TIMEOUT.as_millis(),
    "a voter must stay longer for a stopping node than for a running one"
);

/// How long steps 4 and 5 continue without a response while the node has a quorum. Without one,
/// they continue for `REACTION_TIMEOUT`.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What a shutdown waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    /// A running initializer or action.
    Closure,
    /// A `Reservation` that the program holds.
    Reservation,
    /// A `Reservation` that was granted during the shutdown.
    LateReservation,
    /// The work of a job worker, or the command of `once run`. Unlike a closure, it can be made to
    /// end.
    Execution,
    /// The work of a worker that is stopping although its node is not, as after the `stop` of
    /// `work_until`.
    LastExecution,
    /// A lock that the program holds. The grace period does not wait for it, because it may be held
    /// for as long as the node runs, but it gets a moment to react to its loss.
    Lock,
    /// Requests that finish or undo work.
    Cleanup,
    /// A session that holds leases, or another task that may last as long as the node runs. It is
    /// therefore no work, but it winds down during a shutdown.
    Session,
}

/// The number of variants of [`Activity`].
const ACTIVITIES: usize = 8;

/// The activities that the grace period waits for.
const WORK: [Activity; 5] = [
    Activity::Closure,
    Activity::Reservation,
    Activity::LateReservation,
    Activity::Execution,
    Activity::LastExecution,
];

/// How long a shutdown waits. Nothing else differs between a service and `once serve`.
pub(crate) struct DrainLimits {
    /// The limit of step 2.
    pub(crate) grace: Duration,
    /// The limits of step 6, which is skipped if the grace period is zero.
    pub(crate) stay: StayLimits,
    /// Ends steps 2 and 6 early.
    pub(crate) hurry: CancellationToken,
}

impl DrainLimits {
    /// `chosen` is the grace period that the program has set. Only that lengthens the stay for
    /// nodes that are not stopping, which may never become idle.
    pub(super) fn of_service(chosen: Option<Duration>) -> Self {
        let grace = chosen.unwrap_or(DEFAULT_GRACE);
        Self {
            grace,
            stay: StayLimits {
                running: chosen.unwrap_or_default().max(STAY_TIMEOUT),
                stopping_observers: grace + FINISH_TIMEOUT,
            },
            hurry: CancellationToken::new(),
        }
    }
}

/// Where a call comes from, which decides whether it is part of work that has begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The call is inside an initializer or an action.
    Nested,
    /// The call is anywhere else. The calls of a reservation's holder look like any others, because
    /// a `Reservation` can move between tasks. While one is held, every call therefore counts as
    /// part of its work.
    TopLevel,
}

impl Origin {
    /// Returns the origin of the current call. Must be called on the task that makes that call.
    pub(crate) fn current() -> Self {
        match Call::depth() {
            0 => Self::TopLevel,
            _ => Self::Nested,
        }
    }
}

/// Counts a node's activities, and runs the sequence that waits for them.
pub(crate) struct Drain {
    state: Arc<StateCell>,
    links: Arc<Links>,
    client: Arc<Client>,
    server: Option<Arc<Server>>,
    /// One tracker for each [`Activity`], indexed by its discriminant.
    trackers: [TaskTracker; ACTIVITIES],
    /// Whether this node reports [`Work::Holding`] instead of being idle.
    is_holding: AtomicBool,
    /// Makes all callers of `run` share one run of the sequence.
    has_run: OnceCell<()>,
}

impl Drain {
    /// Creates the drain, which from then on reports this node's work to its peers.
    pub(super) fn new(
        state: Arc<StateCell>,
        links: Arc<Links>,
        client: Arc<Client>,
        server: Option<Arc<Server>>,
    ) -> Arc<Self> {
        let drain = Arc::new(Self {
            state,
            links,
            client,
            server,
            trackers: Default::default(),
            is_holding: AtomicBool::new(false),
            has_run: OnceCell::new(),
        });
        drain.links.set_work_source(&drain);
        drain
    }

    /// Returns a guard that a shutdown waits for.
    pub(crate) fn track(&self, activity: Activity) -> TaskTrackerToken {
        self.trackers[activity as usize].token()
    }

    /// Works like [`track`](Self::track), but the guard also ends with the grace period, even if
    /// its owner is not polled.
    #[cfg(feature = "jobs")]
    pub(crate) fn track_until_grace_ends(&self, activity: Activity) -> tokio_util::sync::DropGuard {
        let guard = self.track(activity);
        let state = self.state.clone();
        let dropped = CancellationToken::new();
        let drop_guard = dropped.clone().drop_guard();

        self.links.context.spawn(async move {
            let grace_ended = state.wait_until(|current| current.has_grace_ended());
            dropped.run_until_cancelled(grace_ended).await;
            drop(guard);
        });
        drop_guard
    }

    /// Makes this node report at least [`Work::Holding`] until its shutdown.
    pub(crate) fn mark_holding(&self) {
        self.is_holding.store(true, Ordering::Relaxed);
    }

    /// Works like [`track`](Self::track), unless a shutdown refuses a call of this origin.
    pub(crate) fn accept(&self, activity: Activity, origin: Origin) -> Option<TaskTrackerToken> {
        if activity == Activity::Reservation {
            return self.accept_reservation(origin);
        }

        // Take the guard before checking the state. A shutdown changes the state and then counts
        // the guards, so either it sees this guard or this call sees the shutdown.
        let guard = self.track(activity);
        self.accepts(origin).then_some(guard)
    }

    /// A reservation that is granted during the shutdown admits every call except another
    /// reservation. Otherwise the requests of a busy service would admit each other until the grace
    /// period ends, and the last ones would be cut short.
    fn accept_reservation(&self, origin: Origin) -> Option<TaskTrackerToken> {
        // Each case is checked before its guard exists, because a guard admits other calls, and
        // again afterward, for the same reason as in `accept`.
        if !self.state.get().is_stopping() {
            let guard = self.track(Activity::Reservation);
            if !self.state.get().is_stopping() {
                return Some(guard);
            }
        }

        let is_admitted = || {
            let is_part_of_begun_work = origin == Origin::Nested || self.has(Activity::Reservation);
            self.state.get().accepts_work(is_part_of_begun_work)
        };
        if !is_admitted() {
            return None;
        }
        let guard = self.track(Activity::LateReservation);
        is_admitted().then_some(guard)
    }

    /// Returns whether a call of this origin may begin.
    pub(crate) fn accepts(&self, origin: Origin) -> bool {
        let state = self.state.get();
        if !state.is_stopping() {
            return true;
        }

        let is_part_of_begun_work = origin == Origin::Nested
            || self.has(Activity::Reservation)
            || self.has(Activity::LateReservation);
        state.accepts_work(is_part_of_begun_work)
    }

    /// Takes step 1, from which on the node is `Draining` and not ready.
    pub(crate) fn begin(&self) {
        self.state.report(Event::Drain(DrainStep::Grace));
    }

    /// Runs the whole sequence, unless an earlier call has. It ends early if the node fails, which
    /// leaves nothing to drain.
    pub(crate) async fn run(&self, limits: &DrainLimits) {
        self.begin();

        let steps = self.has_run.get_or_init(|| self.run_steps(limits));
        let stopped = self.links.context.shutdown_token();
        stopped.run_until_cancelled(steps).await;
    }

    async fn run_steps(&self, limits: &DrainLimits) {
        let began_at = Instant::now();
        let raft = || self.server.as_ref()?.raft();

        let handover = async {
            if let Some(raft) = raft() {
                stay::hand_over(raft, &self.links, &limits.hurry).await;
            }
        };

        let work = async {
            self.finish_own_work(limits).await;

            self.state.report(Event::Drain(DrainStep::Staying));
            if let Some(raft) = raft().filter(|_| !limits.grace.is_zero()) {
                let staying = stay::wait_while_needed(raft, &self.links, began_at, limits.stay);
                let staying = timeout_at(began_at + limits.grace + FINISH_TIMEOUT, staying);
                limits.hurry.run_until_cancelled(staying).await;
            }
        };

        tokio::join!(biased; handover, work);
    }

    /// Runs steps 2 to 5, and warns if work remains.
    async fn finish_own_work(&self, limits: &DrainLimits) {
        // A tracker's `wait` returns only once it is closed. It still hands out guards.
        for tracker in &self.trackers {
            tracker.close();
        }

        // Work that ends just as an election begins must not be given up for lack of a quorum.
        let mut stalls_from = Instant::now();
        if WORK.iter().any(|activity| self.has(*activity)) {
            stalls_from += limits.grace.min(ELECTION_ALLOWANCE);
        }
        let grace = timeout(limits.grace, self.wait_for(&WORK));
        limits.hurry.run_until_cancelled(grace).await;

        self.state.report(Event::Drain(DrainStep::Committing));
        let _ = timeout(FINISH_TIMEOUT, self.commit_results(stalls_from)).await;

        let running = self.count(Activity::Closure);
        let reservations =
            self.count(Activity::Reservation) + self.count(Activity::LateReservation);
        if running + reservations > 0 {
            tracing::warn!(
                running,
                reservations,
                "the shutdown has cut work short: finish it first, or raise `shutdown_grace`"
            );
        }

        let locks = self.count(Activity::Lock);
        if locks > 0 {
            tracing::warn!(
                locks,
                "locks are still in use after the shutdown, so other processes must wait until they \
                 expire: drop them first"
            );
        }
    }

    /// Runs steps 3 to 5 until they stall.
    async fn commit_results(&self, stalls_from: Instant) {
        // A command that is being terminated commits nothing, which is no stall.
        self.wait_for(&[Activity::Execution]).await;

        tokio::select! {
            biased;
            () = self.commit_and_free() => {}
            () = wait_for_stall(&self.client, &self.state, stalls_from.max(Instant::now())) => {}
        }
    }

    /// Waits for steps 3 and 4, and then runs step 5 unless the module's invariant forbids it.
    async fn commit_and_free(&self) {
        let reactions = async {
            self.wait_for(&WORK).await;
            self.wait_for(&[Activity::Lock]).await;
        };
        let _ = timeout(REACTION_TIMEOUT, reactions).await;
        self.wait_for(&[Activity::Cleanup]).await;

        if !self.has(Activity::Closure) {
            self.state.report(Event::Drain(DrainStep::Freeing));
            self.wait_for(&[Activity::Session, Activity::Cleanup]).await;
        }
    }

    fn count(&self, activity: Activity) -> usize {
        self.trackers[activity as usize].len()
    }

    fn has(&self, activity: Activity) -> bool {
        self.count(activity) > 0
    }

    /// Waits until none of these activities remains. One may start another, so all are checked
    /// again after each wait.
    async fn wait_for(&self, activities: &[Activity]) {
        while let Some(activity) = activities.iter().find(|activity| self.has(**activity)) {
            self.trackers[*activity as usize].wait().await;
        }
    }
}

impl WorkSource for Drain {
    fn work(&self) -> Work {
        // A lease alone does not count as work, because it may be held for as long as the node
        // runs.
        let needs_quorum = [
            Activity::Closure,
            Activity::Reservation,
            Activity::Execution,
            Activity::Cleanup,
        ];

        match self.state.get() {
            state if state.has_drained() => Work::Idle,
            state if state.is_stopping() => Work::Finishing,
            _ if self.has(Activity::LastExecution) => Work::Finishing,
            _ if needs_quorum.iter().any(|it| self.has(*it)) => Work::Running,
            _ if self.is_holding.load(Ordering::Relaxed) => Work::Holding,
            _ => Work::Idle,
        }
    }

    fn is_ready(&self, committed: u64) -> BoxFuture<'_, bool> {
        match &self.server {
            Some(server) => readiness::is_ready_as_of(&self.state, server, committed).boxed(),
            None => std::future::ready(false).boxed(),
        }
    }
}

/// Waits until no command has had a response for too long, counting from no earlier than `from`.
async fn wait_for_stall(client: &Client, state: &StateCell, from: Instant) {
    loop {
        let stall_timeout = if state.get().has_quorum() {
            STALL_TIMEOUT
        } else {
            REACTION_TIMEOUT
        };
        let until = client.last_commit_at().map_or(from, |at| at.max(from)) + stall_timeout;

        if until <= Instant::now() {
            return;
        }
        sleep(POLL_INTERVAL.min(until - Instant::now())).await;
    }
}
