//! Older copies of voters' disks, and what each held before a voter started with it.

use std::sync::Arc;

use crate::admin::NodeId;
use crate::engine::storage::{
    Disk, Log, LogConfig, LogPosition, LogWriterMode, SimDisk, StateConfig, Vote, VoterState,
};

/// An older copy of a voter's disk.
pub(super) struct Backup {
    pub(super) disk: SimDisk,
    pub(super) id: NodeId,
}

/// What the oracle knows about a copy that is in use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Rollback {
    pub(super) id: NodeId,
    /// The copy's contents before its first start.
    pub(super) contents: Contents,
    /// Whether it has been refused, after which nothing excuses it.
    pub(super) is_refused: bool,
    /// Whether it was able to find a quorum without a witness.
    pub(super) is_undetectable: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Contents {
    pub(super) records: u64,
    vote: Option<Vote>,
    last: Option<LogPosition>,
}

impl Contents {
    pub(super) fn of(disk: &SimDisk) -> Option<Self> {
        let disk: Arc<dyn Disk> = Arc::new(disk.copy());
        let log = Log::open(disk.clone(), LogConfig::default(), LogWriterMode::Task).ok()?;
        let state = VoterState::open(&disk, StateConfig::default()).ok()?;
        Some(Self {
            records: log.synced_sequence(),
            vote: log.vote(),
            // The log moves up to the state at startup.
            last: log.last().max(state.applied().ok()?.at),
        })
    }
}

impl Rollback {
    /// Returns whether the copy has voted or accepted entries.
    pub(super) fn has_taken_part(&self, vote: Option<Vote>, last: Option<LogPosition>) -> bool {
        // A former leader marks its own vote as uncommitted at startup.
        let choice = |vote: Option<Vote>| vote.map(|vote| (vote.term, vote.node));
        choice(vote) != choice(self.contents.vote) || last > self.contents.last
    }

    /// Returns whether `copy` has become the voter's disk, so that the original is outdated.
    pub(super) fn has_taken_over(&self, copy: &SimDisk) -> bool {
        let now = Contents::of(copy);
        self.is_undetectable && now.is_some_and(|now| now.records > self.contents.records)
    }
}
