//! Disk swap faults: a voter temporarily starts with an empty disk, as with an unmounted volume, or
//! with a rolled-back copy. No quorum may rely on such a voter.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt;

use super::world::{DetachedDisk, Substitute, World};
use crate::NodeId;
use crate::engine::storage::{Log, LogConfig, LogWriterMode, SimDisk};

/// Reads from a disk how many log records it has fsynced, and the counts that it knows for its
/// peers.
fn synced_counts(disk: &SimDisk) -> Option<(u64, BTreeMap<NodeId, u64>)> {
    let copy = Arc::new(disk.copy());
    let log = Log::open(copy, LogConfig::default(), LogWriterMode::Task).ok()?;
    Some((log.synced_sequence(), log.peers()))
}

/// Returns whether the disk contains a vote or a log entry.
pub(super) fn has_log(disk: &SimDisk) -> bool {
    synced_counts(disk).is_some_and(|(synced, _)| synced > 0)
}

impl World {
    fn is_up(&self, n: usize) -> bool {
        self.voters[n].incarnation.is_some() && !self.voters[n].disk.has_write_fault()
    }

    /// Copies a running voter's disk for a later rollback. Returns whether it did.
    pub(super) fn back_up(&mut self, n: usize) -> bool {
        let voter = &mut self.voters[n];
        let is_possible = voter.incarnation.is_some() && voter.detached.is_none();
        if is_possible {
            voter.backup = Some(voter.disk.copy());
        }
        is_possible
    }

    /// Restarts a voter with a substitute disk. Does nothing unless the cluster has bootstrapped
    /// and all voters are up.
    pub(super) async fn swap_disk(
        &mut self,
        n: usize,
        substitute: Substitute,
    ) -> Result<bool, String> {
        let others: Vec<usize> = (0..self.voters.len()).filter(|other| *other != n).collect();
        if self.plan.changes_members {
            // With membership changes, rollback detection depends on who was a voter at the time,
            // so only empty disks are used.
            let is_empty = substitute == Substitute::Empty;
            if !is_empty || !self.is_bootstrapped || !self.may_lose_disk(n).await {
                return Ok(false);
            }
        }
        let are_all_up = (0..self.voters.len()).all(|n| self.is_up(n))
            && self.voters.iter().all(|voter| voter.detached.is_none());
        if others.is_empty() || !are_all_up || !self.is_bootstrapped {
            return Ok(false);
        }
        let disk = match (&self.voters[n].backup, substitute) {
            (_, Substitute::Empty) => SimDisk::new(self.rng.random()),
            (Some(backup), Substitute::Copy) if self.is_rollback_detectable(n, backup, &others) => {
                backup.copy()
            }
            _ => return Ok(false),
        };
        self.crash(n, false);
        let voter = &mut self.voters[n];
        let disk = std::mem::replace(&mut voter.disk, disk);
        voter.detached = Some(DetachedDisk { disk, substitute });
        self.power_up(n).await?;
        Ok(true)
    }

    /// Returns whether all other voters know of later records than `backup` contains. Only such
    /// voters can detect the rollback.
    fn is_rollback_detectable(&self, n: usize, backup: &SimDisk, others: &[usize]) -> bool {
        let Some(id) = self.voters[n]
            .incarnation
            .as_ref()
            .map(|incarnation| incarnation.network.node_id())
        else {
            return false;
        };
        let Some((backup_count, _)) = synced_counts(backup) else {
            return false;
        };
        others.iter().all(|other| {
            let counts = synced_counts(&self.voters[*other].disk);
            counts.is_some_and(|(_, peers)| {
                peers
                    .get(&id)
                    .is_some_and(|peer_count| *peer_count > backup_count)
            })
        })
    }

    /// Returns whether power cuts are allowed. They are not while a rolled-back disk is in use,
    /// because the peers' record counts have no fsync of their own and could be lost.
    pub(super) fn may_lose_power(&self) -> bool {
        let mut detached = self
            .voters
            .iter()
            .filter_map(|voter| voter.detached.as_ref());
        !detached.any(|detached| detached.substitute == Substitute::Copy)
    }

    /// Gives every voter its own disk back. Returns whether any disk was restored.
    pub(super) async fn restore_disks(&mut self) -> Result<bool, String> {
        let mut has_restored = false;
        for n in 0..self.voters.len() {
            // The substitute has replaced the voter or is about to, so discard the old disk.
            if self.voters[n].detached.is_some() && self.plan.changes_members && self.has_joined(n)
            {
                self.voters[n].detached = None;
                self.count("disk replaced");
            }
            if let Some(detached) = self.voters[n].detached.take() {
                self.crash(n, false);
                self.voters[n].disk = detached.disk.kill();
                self.power_up(n).await?;
                has_restored = true;
            }
        }
        Ok(has_restored)
    }

    /// Reports a voter that has joined with an empty disk. Corruption from a rolled-back disk shows
    /// up in the history instead.
    pub(super) fn check_empty_disks(&self) -> Option<String> {
        if self.plan.changes_members {
            return None;
        }
        let is_empty = |detached: &DetachedDisk| detached.substitute == Substitute::Empty;
        let voters = self.voters.iter().enumerate();
        let mut empty = voters.filter(|(_, voter)| voter.detached.as_ref().is_some_and(is_empty));
        empty.find_map(|(n, voter)| {
            let status = voter.incarnation.as_ref()?.network.status();
            (status.term > 0).then(|| format!("voter {n} joined with an empty disk"))
        })
    }
}
