//! Disk swap faults: a voter temporarily starts with an empty disk, as with an unmounted volume, or
//! with a [rolled-back copy](super::rollbacks). No quorum may rely on such a voter.

use std::sync::Arc;

use rand::RngExt;

use super::world::{DetachedDisk, Substitute, World};
use crate::engine::storage::{Log, LogConfig, LogWriterMode, SimDisk};

/// Returns whether the disk contains a vote or a log entry.
pub(super) fn has_log(disk: &SimDisk) -> bool {
    let log = Log::open(
        Arc::new(disk.copy()),
        LogConfig::default(),
        LogWriterMode::Task,
    );
    log.is_ok_and(|log| log.synced_sequence() > 0)
}

impl World {
    /// Restarts a voter with an empty disk. Returns whether it did.
    pub(super) async fn unmount(&mut self, n: usize) -> Result<bool, String> {
        // Voters that are all empty could have `bootstrap`. `lost_disks` covers the others.
        let has_own_disk = |other: usize| other != n && self.voters[other].detached.is_none();
        let is_last = !(0..self.plan.voters).any(has_own_disk) && !self.plan.changes_members;
        if is_last || !self.is_bootstrapped || self.voters[n].detached.is_some() {
            return Ok(false);
        }
        // An operator may replace the voter, after which its own disk is gone.
        if self.plan.changes_members && !self.may_lose_disk(n).await {
            return Ok(false);
        }
        self.crash(n, false);
        let voter = &mut self.voters[n];
        let disk = std::mem::replace(&mut voter.disk, SimDisk::new(self.rng.random()));
        let substitute = Substitute::Empty;
        voter.detached = Some(DetachedDisk { disk, substitute });
        self.power_up(n).await?;
        Ok(true)
    }

    /// Gives every voter its own disk back. Returns whether any disk was restored.
    pub(super) async fn restore_disks(&mut self) -> Result<bool, String> {
        let mut has_restored = false;
        for n in 0..self.voters.len() {
            // If the substitute has replaced the voter's disk or is about to, discard that.
            let has_taken_over = match self.voters[n].detached.as_ref().map(|it| it.substitute) {
                Some(Substitute::Empty) => self.plan.changes_members && self.has_joined(n),
                Some(Substitute::Copy(rollback)) => rollback.has_taken_over(&self.voters[n].disk),
                None => false,
            };
            if has_taken_over {
                (self.voters[n].detached, self.voters[n].backup) = (None, None);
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

    /// Reports a voter that has joined with an empty disk.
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
