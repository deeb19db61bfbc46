//! The order of a graceful shutdown, up to the point at which the node disconnects:
//!
//! 1. **Refuse new work:** locks, reservations, initializers and actions.
//! 2. **Let begun work finish**, for the grace period. Calls inside it are not new work, and all
//!    leases stay valid because it may rely on any of them.
//! 3. **Report every lease and reservation as lost**, and give their holders a second to react.
//! 4. **Commit** the values, outcomes and releases, for as long as the cluster makes progress.
//! 5. **Free the leases** that the program still holds.
//!
//! The node's state shows the step to everything that must react to it.
//!
//! Invariant: step 5 never overtakes a value or an initializer or action that is still running, so
//! it is skipped if one remains. The leases then expire, like those of a node that has crashed.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::engine::client::{Call, Client};
use crate::engine::node_state::{DrainStep, Event, StateCell};

pub(super) const DEFAULT_GRACE: Duration = Duration::from_secs(1);

/// The wait of step 3.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Bounds steps 3 to 5.
const FINISH_TIMEOUT: Duration = Duration::from_secs(20);

/// How long those steps continue without a response: while the node has a quorum, and otherwise.
const STALL_TIMEOUT: Duration = Duration::from_secs(3);
const OUTAGE_TIMEOUT: Duration = Duration::from_secs(1);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What a shutdown waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    /// A running initializer or action.
    Closure,
    /// A `Reservation` in the program's hands.
    Reservation,
    /// Requests that finish or undo work.
    Cleanup,
    /// A session that holds leases.
    Session,
}

const WORK: [Activity; 2] = [Activity::Closure, Activity::Reservation];

/// Whether a call belongs to work that had begun before the shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// It is inside an initializer or an action.
    Nested,
    /// It may come from the holder of a `Reservation`, whose calls look like any others. Refusing
    /// it would fail that work, and admitting it costs little: a lock, or a plain initializer.
    Unknown,
    New,
}

impl Origin {
    /// Returns the origin of the current call, which is `self` unless it is nested.
    pub(crate) fn unless_nested(self) -> Self {
        match Call::depth() {
            0 => self,
            _ => Self::Nested,
        }
    }
}

pub(crate) struct Drain {
    pub(super) grace: Duration,
    state: Arc<StateCell>,
    /// By [`Activity`].
    trackers: [TaskTracker; 4],
}

impl Drain {
    pub(super) fn new(grace: Duration, state: Arc<StateCell>) -> Self {
        Self {
            grace,
            state,
            trackers: Default::default(),
        }
    }

    /// Returns a guard that a shutdown waits for.
    pub(crate) fn track(&self, activity: Activity) -> TaskTrackerToken {
        self.trackers[activity as usize].token()
    }

    /// Works like [`track`](Self::track), unless a shutdown refuses a call of this origin.
    pub(crate) fn accept(&self, activity: Activity, origin: Origin) -> Option<TaskTrackerToken> {
        // A shutdown changes the state and then counts, so either it sees the guard or this sees it.
        let guard = self.track(activity);
        self.accepts(origin).then_some(guard)
    }

    pub(crate) fn accepts(&self, origin: Origin) -> bool {
        let state = self.state.get();
        let is_part_of_begun_work = match origin {
            Origin::Nested => true,
            Origin::Unknown => self.count(Activity::Reservation) > 0,
            Origin::New => false,
        };
        state.accepts_work(is_part_of_begun_work)
    }

    /// Takes steps 2 to 5. The caller has taken the first.
    pub(super) async fn run(&self, client: &Client) {
        self.trackers.iter().for_each(|tracker| _ = tracker.close());
        // Work that ends early leaves the rest of its second to an election.
        let has_work = WORK.iter().any(|activity| self.count(*activity) > 0);
        let stalls_from = Instant::now() + self.grace.min(DEFAULT_GRACE) * u32::from(has_work);
        let _ = timeout(self.grace, self.wait_for(&WORK)).await;

        self.state.report(Event::Drain(DrainStep::Committing));
        tokio::select! {
            biased;
            () = self.finish() => {}
            () = wait_for_stall(client, &self.state, stalls_from.max(Instant::now())) => {}
            () = sleep(FINISH_TIMEOUT) => {}
        }
        let [running, reservations] = WORK.map(|activity| self.count(activity));
        if running + reservations > 0 {
            tracing::warn!(
                running,
                reservations,
                "the shutdown has cut work short: finish it first, or raise `shutdown_grace`"
            );
        }
    }

    async fn finish(&self) {
        let _ = timeout(HANDOVER_TIMEOUT, self.wait_for(&WORK)).await;
        self.wait_for(&[Activity::Cleanup]).await;
        if self.count(Activity::Closure) == 0 {
            self.state.report(Event::Drain(DrainStep::Freeing));
            self.wait_for(&[Activity::Session, Activity::Cleanup]).await;
        }
    }

    fn count(&self, activity: Activity) -> usize {
        self.trackers[activity as usize].len()
    }

    /// Waits until none of these remains. One may start another, so all are checked again.
    async fn wait_for(&self, activities: &[Activity]) {
        while let Some(activity) = activities.iter().find(|it| self.count(**it) > 0) {
            self.trackers[*activity as usize].wait().await;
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
