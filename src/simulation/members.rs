//! Operators who change the voters and replace lost disks while all else goes wrong.

use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::time::{Instant, sleep, timeout};

use super::disks::has_log;
use super::plan::NAMES;
use super::world::{World, addr};
use crate::engine::storage::SimDisk;
use crate::{MemberRole, MemberStatus, MembersError, Network};

/// How long an operator waits for a change.
const PATIENCE: Duration = Duration::from_secs(20);

/// What nobody waits for any more has ended at the leader after so long.
const LATE_WORK: Duration = Duration::from_secs(3);

/// How long it may take to repair a network once all is well.
const REPAIR: Duration = Duration::from_secs(120);

fn list(names: &[usize]) -> Vec<(&'static str, String)> {
    let voters = names.iter().map(|n| (NAMES[*n], addr(*n).to_string()));
    voters.collect()
}

impl World {
    /// An operator at some node names 1, 3 or 5 machines.
    pub(super) fn change_voters(&mut self) -> bool {
        let mut machines: Vec<usize> = (0..self.voters.len()).collect();
        machines.shuffle(&mut self.chance);
        machines.truncate([1, 3, 3, 3, 5, 5][self.chance.random_range(0..6)]);
        let voters = list(&machines);
        self.operate(move |network| {
            let voters = voters.clone();
            async move { network.set_voters(voters).await.map(drop) }
        })
    }

    /// An operator takes the disk of a voter for lost, whether it is or not.
    pub(super) fn replace_disk(&mut self) -> bool {
        let away = self.voters.iter().position(|voter| voter.away.is_some());
        let n = away.unwrap_or_else(|| self.chance.random_range(0..self.voters.len()));
        self.operate(move |network| async move { network.replace_voter(NAMES[n]).await.map(drop) })
    }

    /// The operator asks one node after another until one of them has an answer.
    fn operate<F>(&mut self, act: impl Fn(Network) -> F + Send + 'static) -> bool
    where
        F: Future<Output = Result<(), MembersError>> + Send + 'static,
    {
        let mut networks = self.networks();
        if !self.plan.changes_members || !self.has_begun || networks.is_empty() {
            return false;
        }
        // Most operators see to it that all is well before they begin.
        if self.chance_of(0.7) {
            self.heal_links();
        }
        networks.shuffle(&mut self.chance);
        let ask_all = async move {
            for network in networks {
                match timeout(PATIENCE, act(network)).await {
                    Ok(Ok(())) => return true,
                    Ok(Err(MembersError::Refused(_))) => return false,
                    _ => {}
                }
            }
            false
        };
        self.changes.spawn(ask_all);
        true
    }

    /// Notes which changes have ended.
    pub(super) fn note_changes(&mut self) {
        while let Some(changed) = self.changes.try_join_next() {
            self.changed_at = Instant::now();
            if changed.is_ok_and(|changed| changed) {
                self.count("members changed");
            }
        }
    }

    /// Whether the network would live on without the disk of this voter, as the promise P3 asks:
    /// all voters are up, there are others, and nobody changes them.
    pub(super) async fn may_lose_disk(&mut self, n: usize) -> bool {
        self.note_changes();
        if !self.changes.is_empty() || self.changed_at.elapsed() < LATE_WORK {
            return false;
        }
        let Some(life) = &self.voters[n].life else {
            return false;
        };
        let (id, network) = (life.network.node_id(), life.network.clone());
        let voters = network.status().voters.into_iter();
        let voters: Vec<_> = voters.map(|voter| (voter.name, voter.addr)).collect();
        // This also finishes a change that was left half done.
        let members = timeout(PATIENCE, network.set_voters(voters)).await;
        let Ok(Ok(members)) = members else {
            return false;
        };
        let is_voter =
            |member: &&MemberStatus| matches!(member.role, MemberRole::Leader | MemberRole::Voter);
        let voters: Vec<_> = members.iter().filter(is_voter).collect();
        voters.len() >= 3
            && voters.iter().all(|voter| voter.error.is_none())
            && voters.iter().any(|voter| voter.node_id == id)
    }

    /// The network has removed this disk: an operator empties the directory and starts anew.
    pub(super) fn empty_disk(&mut self, n: usize) {
        self.count("removed");
        self.voters[n].disk = SimDisk::new(self.chance.random());
        self.voters[n].away = None;
    }

    /// Whether the disk in the place of another one has a vote by now, or may have.
    pub(super) fn has_joined(&self, n: usize) -> bool {
        let voter = &self.voters[n];
        let life = voter.life.as_ref();
        life.is_some_and(|life| life.network.status().term > 0) || has_log(&voter.disk)
    }

    /// All is well: operators bring back the voters of the first start. The other machines end.
    pub(super) async fn repair(&mut self) -> Result<(), String> {
        while self.changes.join_next().await.is_some() {}
        let voters: Vec<usize> = (0..self.plan.voters).collect();
        let began = Instant::now();
        let mut last = String::new();
        loop {
            // A guest cannot ask.
            for network in self.networks() {
                match restore(&network, &voters).await {
                    Ok(()) => {
                        for n in self.plan.voters..self.voters.len() {
                            self.crash(n, false);
                        }
                        return Ok(());
                    }
                    Err(why) => last = why,
                }
            }
            if began.elapsed() >= REPAIR {
                let found = self.describe();
                return Err(format!("the voters cannot be repaired: {last}; {found}"));
            }
            sleep(Duration::from_millis(100)).await;
            // Removed voters come back as new ones.
            self.end_failed();
            for n in 0..self.voters.len() {
                if self.voters[n].life.is_none() {
                    self.power_up(n).await?;
                }
            }
        }
    }
}

async fn restore(network: &Network, voters: &[usize]) -> Result<(), String> {
    let failed = |error: &dyn std::fmt::Display| error.to_string();
    let set = timeout(PATIENCE, network.set_voters(list(voters))).await;
    set.map_err(|error| failed(&error))?
        .map_err(|error| failed(&error))?;
    for n in voters {
        let replaced = timeout(PATIENCE, network.replace_voter(NAMES[*n])).await;
        replaced
            .map_err(|error| failed(&error))?
            .map_err(|error| failed(&error))?;
    }
    Ok(())
}
