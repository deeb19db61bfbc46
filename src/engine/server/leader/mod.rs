//! The context shared by the leader's request handlers: Raft, the state, the cluster clock and the
//! liveness tracker.

mod claims;
pub(crate) mod cluster_clock;
pub(crate) mod expiry;
pub(crate) mod jobs;
pub(crate) mod lease_turns;
pub(crate) mod leases;
pub(crate) mod liveness;
pub(crate) mod liveness_monitor;
pub(crate) mod members;
pub(super) mod new_data;
mod reservation_quota;
pub(crate) mod tasks;
mod time_bounds;

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;

use crate::engine::peer::Links;
use crate::engine::protocol::Response;
use crate::engine::raft::{Payload, Raft, WriteError};
use crate::engine::state_machine::level::{self, FLOOR, Raise};
use crate::engine::state_machine::{Command, Op, Reply};
use crate::engine::storage::{StateReader, StorageError, VoterState};
use crate::id::{GroupId, NodeId, Version};
use crate::limits::JobRules;
use cluster_clock::{ClusterClock, SKEW_MS_MAX};
use lease_turns::LeaseTurns;
use liveness::LivenessTracker;
use reservation_quota::ReservationQuota;

/// A voter acting as the leader. It may have been deposed without knowing; `confirm_leadership`
/// checks.
pub(crate) struct Leader {
    pub(super) local_id: NodeId,
    pub(super) raft: Arc<Raft>,
    pub(super) links: Arc<Links>,
    pub(super) state: VoterState,

    pub(super) liveness: LivenessTracker,
    pub(super) lease_turns: LeaseTurns,
    pub(super) reservation_quota: ReservationQuota,

    pub(super) clock: ClusterClock,
    pub(super) job_rules: JobRules,

    /// Held during the raise to the floor, so that a burst of commands logs only one.
    pub(super) raising_to_floor: Mutex<()>,
}

/// The reason why the leader could not complete a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LeaderError {
    /// This voter is not the leader, or cannot act as one yet.
    NotLeader,
    /// The command may have committed, or may commit later.
    Indeterminate,
    Storage(StorageError),
}

impl From<StorageError> for LeaderError {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}

impl From<WriteError> for LeaderError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::NotLeader => Self::NotLeader,
            WriteError::Indeterminate => Self::Indeterminate,
        }
    }
}

impl Leader {
    /// Commits a command, after the raise to the floor if the command needs it.
    pub(super) async fn write(&self, command: Command) -> Result<Reply, LeaderError> {
        if level::needs_floor(&command.op) {
            self.raise_to_floor().await?;
        }

        Ok(self.raft.write(Payload(command.encode())).await?)
    }

    /// Commits the raise to [`FLOOR`], unless this voter has applied it.
    ///
    /// It does not matter which members are connected, because the handshake admits none that lacks
    /// the floor. If a previous leader has already logged the raise, the second one has no effect.
    pub(super) async fn raise_to_floor(&self) -> Result<(), LeaderError> {
        if self.links.required_level() >= FLOOR {
            return Ok(());
        }

        let _raising = self.raising_to_floor.lock().await;
        if level::get(&self.rows()?)? < FLOOR {
            let group = GroupId::NETWORK;
            let op = Op::Level(Raise(FLOOR));
            let raise = Payload(Command { group, op }.encode());
            self.raft.write(raise).await?;
        }
        Ok(())
    }

    pub(super) fn committed(&self, reply: Reply) -> Response {
        let leader = self.local_id;
        Response::Committed { reply, leader }
    }

    /// Confirms leadership with a ReadIndex, and waits until everything committed before the call
    /// is applied. Returns the read index.
    pub(super) async fn confirm_leadership(&self) -> Result<Version, LeaderError> {
        let index = self.raft.read_index().await.ok_or(LeaderError::NotLeader)?;

        // `None` means that this voter is stopping.
        self.raft
            .wait_until_applied(index)
            .await
            .ok_or(LeaderError::NotLeader)?;
        Ok(Version::new(index))
    }

    /// Confirms leadership, and waits until everything in this leader's log is applied, including
    /// what was not yet committed.
    pub(super) async fn apply_whole_log(&self) -> Result<(), LeaderError> {
        let last = self.raft.log.last().map_or(0, |at| at.index);
        self.confirm_leadership().await?;

        let applied = self.raft.wait_until_applied(last).await;
        applied.ok_or(LeaderError::NotLeader)
    }

    /// Confirms leadership for a heartbeat, which must not wait until other clients' commands are
    /// applied.
    ///
    /// It suffices that this leader has applied any entry of its own term. The state then reflects
    /// every command that any leader has acknowledged, because this leader applies a command before
    /// it responds, and the entries of earlier leaders precede those of its term.
    pub(super) async fn confirm_term(&self) -> Result<(), LeaderError> {
        let term = self.term();
        let index = self.raft.read_index().await.ok_or(LeaderError::NotLeader)?;

        let applied_term = self.state.applied()?.at.map(|at| at.term);
        if applied_term == Some(term) && self.term() == term {
            return Ok(());
        }

        let applied = self.raft.wait_until_applied(index).await;
        applied.ok_or(LeaderError::NotLeader)
    }

    /// Returns the cluster time in milliseconds since the Unix epoch.
    pub(super) fn now_ms(&self) -> Result<u64, LeaderError> {
        // `NotLeader` makes the client retry. The clocks are compared as soon as the voters are
        // connected.
        self.clock.now_ms().ok_or(LeaderError::NotLeader)
    }

    /// Returns what remains of the backoff after an attempt that ended at `ended_ms`, or `None` if
    /// it has passed.
    ///
    /// `elapsed` is monotonic but restarts with each leader, so on its own it would restart a long
    /// backoff after every election. The cluster clock covers that case. Its elapsed time is
    /// reduced by the maximum skew between two leaders, so that the backoff never ends early.
    pub(super) fn remaining_backoff(
        &self,
        backoff: Duration,
        elapsed: Duration,
        ended_ms: u64,
    ) -> Result<Option<Duration>, LeaderError> {
        let ended_ms = ended_ms.saturating_add(2 * SKEW_MS_MAX);
        let wall_elapsed = Duration::from_millis(self.now_ms()?.saturating_sub(ended_ms));
        let remaining = backoff.saturating_sub(elapsed.max(wall_elapsed));
        Ok((!remaining.is_zero()).then_some(remaining))
    }

    pub(super) fn rows(&self) -> Result<StateReader, LeaderError> {
        Ok(self.state.read()?)
    }

    pub(super) fn term(&self) -> u64 {
        self.raft.status().borrow().term
    }
}
