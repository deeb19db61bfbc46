//! What a leader needs to answer others: its log, its state, its clock, and whom it has heard of.

pub(crate) mod cluster_clock;
pub(crate) mod jobs;
pub(crate) mod leases;
pub(crate) mod liveness;
pub(crate) mod members;
pub(crate) mod tasks;

use std::sync::Arc;
use std::time::Duration;

use crate::engine::peer::Links;
use crate::engine::protocol::Response;
use crate::engine::raft::{Payload, Raft, WriteError};
use crate::engine::state_machine::{Command, Reply, level};
use crate::engine::storage::{StateReader, StorageFailed, VoterState};
use crate::id::{NodeId, Version};
use crate::limits::JobRules;
use cluster_clock::{AgreedTime, WRONG_MS};
use liveness::Heard;

/// A voter that leads, as far as it knows.
pub(crate) struct Leader {
    pub(super) me: NodeId,
    pub(super) raft: Arc<Raft>,
    pub(super) links: Arc<Links>,
    pub(super) state: VoterState,
    pub(super) heard: Heard,
    pub(super) time: AgreedTime,
    pub(super) job_rules: JobRules,
}

/// Why a leader has no answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failed {
    /// Another voter leads.
    NotLeader,
    /// The command may be committed now or later.
    Unclear,
    Storage(StorageFailed),
}

impl From<StorageFailed> for Failed {
    fn from(error: StorageFailed) -> Self {
        Self::Storage(error)
    }
}

impl From<WriteError> for Failed {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::NotLeader => Self::NotLeader,
            WriteError::Unclear => Self::Unclear,
        }
    }
}

impl Leader {
    /// Logs a command in the form that all voters know. Before an operator has finalized an upgrade,
    /// that may be an older one.
    pub(super) async fn write(&self, mut command: Command) -> Result<Reply, Failed> {
        if level::of(&command) > level::FIRST {
            // Another leader may have raised the level, and this one has not applied that yet.
            self.confirm().await?;
            command = level::known_form(command, level::get(&self.rows()?)?);
        }
        Ok(self.raft.write(Payload(command.encode())).await?)
    }

    /// Returns whether the cluster's feature level has a form of this command.
    pub(super) async fn can_log(&self, command: &Command) -> Result<bool, Failed> {
        let is_known = || {
            let level = level::get(&self.rows()?)?;
            Ok(level::of(&level::known_form(command.clone(), level)) <= level)
        };
        if level::of(command) == level::FIRST || is_known()? {
            return Ok(true);
        }
        // Another leader may have raised the level, and this one has not applied that yet.
        self.confirm().await?;
        is_known()
    }

    pub(super) fn committed(&self, reply: Reply) -> Response {
        let leader = self.me;
        Response::Committed { reply, leader }
    }

    /// Confirms that this voter leads. All that was committed before the call is applied here then.
    pub(super) async fn confirm(&self) -> Result<Version, Failed> {
        let index = self.raft.read_index().await.ok_or(Failed::NotLeader)?;
        // `None`: this voter stops.
        self.raft
            .wait_until_applied(index)
            .await
            .ok_or(Failed::NotLeader)?;
        Ok(Version::new(index))
    }

    /// The time of the majority, in milliseconds since 1970.
    pub(super) fn now_ms(&self) -> Result<u64, Failed> {
        // The asker tries again, and the clocks are compared as soon as the voters are linked.
        self.time.now_ms().ok_or(Failed::NotLeader)
    }

    /// The latest that it can be, while one of two clocks is wrong.
    pub(super) fn latest_ms(&self) -> Result<u64, Failed> {
        self.time.latest_ms().ok_or(Failed::NotLeader)
    }

    /// How much is left of the pause after an attempt that ended at `ended_ms`. `None`: nothing.
    ///
    /// A new leader counts `silent` only since it leads. Without the clock, a long pause would
    /// begin again with each leader. The clocks of two leaders can differ, so the clock counts
    /// late.
    pub(super) fn rest_of_pause(
        &self,
        pause: Duration,
        silent: Duration,
        ended_ms: u64,
    ) -> Result<Option<Duration>, Failed> {
        let ended_ms = ended_ms.saturating_add(2 * WRONG_MS);
        let by_clock = Duration::from_millis(self.now_ms()?.saturating_sub(ended_ms));
        let rest = pause.saturating_sub(silent.max(by_clock));
        Ok((!rest.is_zero()).then_some(rest))
    }

    pub(super) fn rows(&self) -> Result<StateReader, Failed> {
        Ok(self.state.read()?)
    }

    pub(super) fn term(&self) -> u64 {
        self.raft.status().borrow().term
    }
}
