//! The order of a graceful shutdown, up to the point at which the node disconnects:
//!
//! 1. **Refuse new work:** locks, reservations, initializers and actions.
//! 2. **Let begun work finish**, for the grace period. The calls that it makes are not new work
//!    (see [`Origin`]), and all leases stay valid because it may rely on any of them.
//! 3. **Report every lease and reservation as lost**, and give their holders a second to react.
//! 4. **Commit** the values, outcomes and releases, for as long as the cluster makes progress.
//! 5. **Free the leases** that the program still holds.
//! 6. **Stay in the quorum**, if this is a voter, while other nodes finish their work. They may be
//!    stopping too: see `peer::work`.
//!
//! The node's state shows the step to everything that must react to it.
//!
//! Invariant: step 5 never overtakes a value or an initializer or action that is still running, so
//! it is skipped if one remains. The leases then expire, like those of a node that has crashed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::engine::client::{Call, Client};
use crate::engine::node_state::{DrainStep, Event, State, StateCell};
use crate::engine::peer::{self, Links, Work, WorkSource};

pub(super) const DEFAULT_GRACE: Duration = Duration::from_secs(1);

/// How long the holders of lost leases get to react, in step 3.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Bounds steps 3 to 6.
const FINISH_TIMEOUT: Duration = Duration::from_secs(20);

/// How long steps 3 to 5 continue without a response while the node has a quorum.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);

/// How long steps 3 to 5 continue without a response while the node has no quorum.
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(1);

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
    /// Requests that finish or undo work.
    Cleanup,
    /// The background check for a second type name, which is not worth another node's wait.
    TypeCheck,
    /// A session that holds leases.
    Session,
    /// The executions of a job worker, or the command of `once run`. Their owner ends them before
    /// it shuts the node down, so only other nodes wait for them.
    Execution,
    /// An `Execution` whose owner is stopping.
    LastExecution,
}

/// The number of variants of [`Activity`].
const ACTIVITIES: usize = 8;

/// The activities that the grace period waits for.
const WORK: [Activity; 3] = [
    Activity::Closure,
    Activity::Reservation,
    Activity::LateReservation,
];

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

/// Counts a node's activities, so that a shutdown can wait for them.
pub(crate) struct Drain {
    pub(super) grace: Duration,
    state: Arc<StateCell>,
    /// One tracker for each [`Activity`], indexed by its discriminant.
    trackers: [TaskTracker; ACTIVITIES],
}

impl Drain {
    /// Creates the drain, which from then on reports this node's work to its peers.
    pub(super) fn new(grace: Duration, state: Arc<StateCell>, links: &Links) -> Arc<Self> {
        let drain = Arc::new(Self {
            grace,
            state,
            trackers: Default::default(),
        });
        links.set_work_source(&drain);
        drain
    }

    /// Returns a guard that a shutdown waits for.
    pub(crate) fn track(&self, activity: Activity) -> TaskTrackerToken {
        self.trackers[activity as usize].token()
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

    /// Runs steps 2 to 6. The caller has already taken step 1.
    pub(super) async fn run(&self, client: &Client, links: &Links) {
        let grace_ends_at = Instant::now() + self.grace;
        self.finish_own_work(client).await;

        self.state.report(Event::Drain(DrainStep::Staying));
        if links.local.is_voter() && !self.grace.is_zero() {
            let waiting = peer::wait_for_work_of_peers(links, grace_ends_at);
            let _ = timeout_at(grace_ends_at + FINISH_TIMEOUT, waiting).await;
        }
    }

    /// Runs steps 2 to 5, and warns if work remains.
    async fn finish_own_work(&self, client: &Client) {
        // A tracker's `wait` returns only once it is closed. It still hands out guards.
        for tracker in &self.trackers {
            tracker.close();
        }

        // Work that ends just as an election begins must not be given up for lack of a quorum, so
        // stalls count only from the end of the default grace period.
        let mut stalls_from = Instant::now();
        if WORK.iter().any(|activity| self.has(*activity)) {
            stalls_from += self.grace.min(DEFAULT_GRACE);
        }
        let _ = timeout(self.grace, self.wait_for(&WORK)).await;

        self.state.report(Event::Drain(DrainStep::Committing));
        tokio::select! {
            biased;
            () = self.commit_and_free() => {}
            () = wait_for_stall(client, &self.state, stalls_from.max(Instant::now())) => {}
            () = sleep(FINISH_TIMEOUT) => {}
        }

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
    }

    /// Waits for steps 3 and 4, and then runs step 5 unless the module's invariant forbids it.
    async fn commit_and_free(&self) {
        let _ = timeout(HANDOVER_TIMEOUT, self.wait_for(&WORK)).await;
        self.wait_for(&[Activity::Cleanup, Activity::TypeCheck])
            .await;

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
            State::Draining(DrainStep::Staying, _) | State::Stopped(_) => Work::Idle,
            State::Draining(..) => Work::Finishing,
            State::Running(_) if self.has(Activity::LastExecution) => Work::Finishing,
            State::Running(_) if needs_quorum.iter().any(|it| self.has(*it)) => Work::Running,
            State::Running(_) => Work::Idle,
        }
    }
}

/// Waits until no command has had a response for too long, counting from no earlier than `from`.
async fn wait_for_stall(client: &Client, state: &StateCell, from: Instant) {
    loop {
        let stall_timeout = if state.get().has_quorum() {
            STALL_TIMEOUT
        } else {
            OUTAGE_TIMEOUT
        };
        let until = client.last_commit_at().map_or(from, |at| at.max(from)) + stall_timeout;

        if until <= Instant::now() {
            return;
        }
        sleep(POLL_INTERVAL.min(until - Instant::now())).await;
    }
}
