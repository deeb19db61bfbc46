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
mod reservation_quota;
pub(crate) mod tasks;
mod time_bounds;

use std::sync::Arc;
use std::time::Duration;

use crate::engine::peer::Links;
use crate::engine::protocol::Response;
use crate::engine::raft::{Payload, Raft, WriteError};
use crate::engine::state_machine::{Command, Reply, level};
use crate::engine::storage::{StateReader, StorageError, VoterState};
use crate::id::{NodeId, Version};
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
    /// Commits a command in a form that all voters understand, which may be an older one until an
    /// operator finalizes the upgrade.
    pub(super) async fn write(&self, mut command: Command) -> Result<Reply, LeaderError> {
        if level::required_for(&command) > level::INITIAL {
            // Catch up first, because a previous leader may have raised the feature level.
            self.confirm_leadership().await?;
            command = level::downgrade(command, level::get(&self.rows()?)?);
        }

        Ok(self.raft.write(Payload(command.encode())).await?)
    }

    /// Returns whether the cluster's feature level supports this command, either as it is or
    /// downgraded.
    pub(super) async fn can_log(&self, command: &Command) -> Result<bool, LeaderError> {
        let is_supported = || {
            let level = level::get(&self.rows()?)?;
            Ok(level::required_for(&level::downgrade(command.clone(), level)) <= level)
        };

        if level::required_for(command) == level::INITIAL || is_supported()? {
            return Ok(true);
        }

        // Catch up and check again, because a previous leader may have raised the feature level.
        self.confirm_leadership().await?;
        is_supported()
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

    /// Returns the upper bound of the cluster time, which exceeds `now_ms` while two clocks
    /// disagree.
    pub(super) fn latest_ms(&self) -> Result<u64, LeaderError> {
        self.clock.latest_ms().ok_or(LeaderError::NotLeader)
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
