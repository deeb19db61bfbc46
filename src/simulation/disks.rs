//! Disks that are away for a while: in their place there is an empty one, as when a volume is not
//! mounted, or an old copy. Nobody may count on a voter with such a disk.

use std::collections::BTreeMap;
use std::sync::Arc;

use rand::RngExt;

use super::world::{Away, Instead, World};
use crate::NodeId;
use crate::engine::storage::{Log, LogConfig, LogWriter, SimDisk};

/// What the log on a disk says: the number of its records, and what it knows of those of others.
fn records(disk: &SimDisk) -> Option<(u64, BTreeMap<NodeId, u64>)> {
    let copy = Arc::new(disk.copy());
    let log = Log::open(copy, LogConfig::default(), LogWriter::Task).ok()?;
    Some((log.synced(), log.peers()))
}

/// There is a vote or an entry on this disk.
pub(super) fn has_log(disk: &SimDisk) -> bool {
    records(disk).is_some_and(|(synced, _)| synced > 0)
}

impl World {
    fn is_up(&self, n: usize) -> bool {
        self.voters[n].life.is_some() && !self.voters[n].disk.is_to_fail()
    }

    pub(super) fn back_up(&mut self, n: usize) -> bool {
        let voter = &mut self.voters[n];
        let is_possible = voter.life.is_some() && voter.away.is_none();
        if is_possible {
            voter.backup = Some(voter.disk.copy());
        }
        is_possible
    }

    /// Starts a voter with another disk. All others are up, and have begun a network.
    pub(super) async fn take_disk(&mut self, n: usize, instead: Instead) -> Result<bool, String> {
        let others: Vec<usize> = (0..self.voters.len()).filter(|other| *other != n).collect();
        if self.plan.changes_members {
            // Who knows of whose records depends on who was a voter when.
            let is_empty = instead == Instead::Empty;
            if !is_empty || !self.has_begun || !self.may_lose_disk(n).await {
                return Ok(false);
            }
        }
        let are_all_there = (0..self.voters.len()).all(|n| self.is_up(n))
            && self.voters.iter().all(|voter| voter.away.is_none());
        if others.is_empty() || !are_all_there || !self.has_begun {
            return Ok(false);
        }
        let disk = match (&self.voters[n].backup, instead) {
            (_, Instead::Empty) => SimDisk::new(self.chance.random()),
            (Some(backup), Instead::Copy) if self.all_know_more(n, backup, &others) => {
                backup.copy()
            }
            _ => return Ok(false),
        };
        self.crash(n, false);
        let voter = &mut self.voters[n];
        let disk = std::mem::replace(&mut voter.disk, disk);
        voter.away = Some(Away { disk, instead });
        self.power_up(n).await?;
        Ok(true)
    }

    /// An old copy is refused by voters that know of later records. The others cannot know.
    fn all_know_more(&self, n: usize, backup: &SimDisk, others: &[usize]) -> bool {
        let Some(id) = self.voters[n]
            .life
            .as_ref()
            .map(|life| life.network.node_id())
        else {
            return false;
        };
        let Some((had, _)) = records(backup) else {
            return false;
        };
        others.iter().all(|other| {
            let known = records(&self.voters[*other].disk);
            known.is_some_and(|(_, peers)| peers.get(&id).is_some_and(|known| *known > had))
        })
    }

    /// What voters know of each other's records has no sync of its own: a power cut could lose it.
    pub(super) fn may_lose_power(&self) -> bool {
        let mut away = self.voters.iter().filter_map(|voter| voter.away.as_ref());
        !away.any(|away| away.instead == Instead::Copy)
    }

    /// The disks that were away are back in their places.
    pub(super) async fn return_disks(&mut self) -> Result<bool, String> {
        let mut has_returned = false;
        for n in 0..self.voters.len() {
            // It was replaced, or is about to be: the old disk is thrown away.
            if self.voters[n].away.is_some() && self.plan.changes_members && self.has_joined(n) {
                self.voters[n].away = None;
                self.count("disk replaced");
            }
            if let Some(away) = self.voters[n].away.take() {
                self.crash(n, false);
                self.voters[n].disk = away.disk.kill();
                self.power_up(n).await?;
                has_returned = true;
            }
        }
        Ok(has_returned)
    }

    /// A voter that takes part with an empty disk. What a copy could do wrong the history shows.
    pub(super) fn find_stranger(&self) -> Option<String> {
        if self.plan.changes_members {
            return None;
        }
        let is_empty = |away: &Away| away.instead == Instead::Empty;
        let voters = self.voters.iter().enumerate();
        let mut empty = voters.filter(|(_, voter)| voter.away.as_ref().is_some_and(is_empty));
        empty.find_map(|(n, voter)| {
            let status = voter.life.as_ref()?.network.status();
            (status.term > 0).then(|| format!("voter {n} takes part with an empty disk"))
        })
    }
}
