//! The membership workload: operators change voters and replace lost disks while faults are
//! injected.

use std::time::Duration;

use rand::RngExt;
use rand::seq::SliceRandom;
use tokio::time::{Instant, sleep, timeout};

use super::disks::has_log;
use super::plan::{NAMES, VoterClocks};
use super::world::{World, addr};
use crate::Network;
use crate::admin::{AdminError, MemberRole, MemberStatus};
use crate::engine::raft::MembersRefused;
use crate::engine::storage::SimDisk;

/// How long an operator waits for a change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(20);

/// How long the leader may keep working on a change after its caller has given up.
const SETTLE_DELAY: Duration = Duration::from_secs(3);

/// How long restoring the original voters may take after healing.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(120);

fn voter_list(names: &[usize]) -> Vec<(&'static str, String)> {
    let voters = names.iter().map(|n| (NAMES[*n], addr(*n).to_string()));
    voters.collect()
}

impl World {
    /// Starts an operator that sets the voters to 1, 3 or 5 random machines.
    pub(super) fn change_voters(&mut self) -> bool {
        let mut machines: Vec<usize> = (0..self.voters.len()).collect();
        machines.shuffle(&mut self.rng);
        // A single voter has no other clock to compare its own with.
        let has_wrong_clock = self.plan.expiry == Some(VoterClocks::OneWrong);
        let fewest = if has_wrong_clock { 3 } else { 1 };
        machines.truncate([fewest, 3, 3, 3, 5, 5][self.rng.random_range(0..6)]);
        let voters = voter_list(&machines);
        self.spawn_operator(move |network| {
            let voters = voters.clone();
            async move { network.set_voters(voters).await.map(drop) }
        })
    }

    /// Starts an operator that replaces a voter, whether or not its disk is actually lost.
    pub(super) fn replace_voter(&mut self) -> bool {
        let detached = self
            .voters
            .iter()
            .position(|voter| voter.detached.is_some());
        let n = detached.unwrap_or_else(|| self.rng.random_range(0..self.voters.len()));
        self.spawn_operator(move |network| async move {
            network.replace_voter(NAMES[n]).await.map(drop)
        })
    }

    /// Spawns an operator that tries `action` on one node after another until it succeeds or is
    /// refused.
    fn spawn_operator<F>(&mut self, action: impl Fn(Network) -> F + Send + 'static) -> bool
    where
        F: Future<Output = Result<(), AdminError>> + Send + 'static,
    {
        let mut networks = self.networks();
        if !self.plan.changes_members || !self.is_bootstrapped || networks.is_empty() {
            return false;
        }
        // Most operators repair the network before they start.
        if self.with_probability(0.7) {
            self.heal_links();
        }
        networks.shuffle(&mut self.rng);
        let try_each_node = async move {
            for network in networks {
                match timeout(CHANGE_TIMEOUT, action(network)).await {
                    Ok(Ok(())) => return true,
                    Ok(Err(AdminError::Members(_))) => return false,
                    _ => {}
                }
            }
            false
        };
        self.changes.spawn(try_each_node);
        true
    }

    /// Collects the membership changes that have finished.
    pub(super) fn collect_changes(&mut self) {
        while let Some(changed) = self.changes.try_join_next() {
            self.changed_at = Instant::now();
            if changed.is_ok_and(|changed| changed) {
                self.count("members changed");
            }
        }
    }

    /// Returns whether the cluster is guaranteed to survive the loss of this voter's disk: there
    /// are at least three voters, all are up, and no membership change is in progress.
    pub(super) async fn may_lose_disk(&mut self, n: usize) -> bool {
        self.collect_changes();
        let has_substitute = self.voters.iter().any(|voter| voter.detached.is_some());
        if has_substitute || !self.changes.is_empty() || self.changed_at.elapsed() < SETTLE_DELAY {
            return false;
        }
        let Some(incarnation) = &self.voters[n].incarnation else {
            return false;
        };
        let id = incarnation.network.node_id();
        let network = incarnation.network.clone();
        let voters = network.status().voters.into_iter();
        let voters: Vec<_> = voters.map(|voter| (voter.name, voter.addr)).collect();
        // This also completes an unfinished change.
        let members = timeout(CHANGE_TIMEOUT, network.set_voters(voters)).await;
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

    /// Wipes the disk of a removed voter, as an operator would before restarting it.
    pub(super) fn wipe_disk(&mut self, n: usize) {
        self.count("removed");
        self.voters[n].disk = SimDisk::new(self.rng.random());
        (self.voters[n].detached, self.voters[n].backup) = (None, None);
    }

    /// Returns whether the voter's substitute disk has, or may have, joined the cluster.
    pub(super) fn has_joined(&self, n: usize) -> bool {
        let voter = &self.voters[n];
        let incarnation = voter.incarnation.as_ref();
        incarnation.is_some_and(|incarnation| incarnation.network.status().term > 0)
            || has_log(&voter.disk)
    }

    /// Restores the bootstrap voters after healing, and stops the other machines.
    pub(super) async fn repair(&mut self) -> Result<(), String> {
        while self.changes.join_next().await.is_some() {}
        let voters: Vec<usize> = (0..self.plan.voters).collect();
        let started_at = Instant::now();
        let mut last_error = String::new();
        loop {
            // Try every node, because an unjoined voter cannot send requests.
            for network in self.networks() {
                match restore(&network, &voters).await {
                    Ok(()) => {
                        for n in self.plan.voters..self.voters.len() {
                            self.crash(n, false);
                        }
                        return Ok(());
                    }
                    Err(error) => last_error = error,
                }
            }
            if started_at.elapsed() >= REPAIR_TIMEOUT {
                let status = self.describe();
                return Err(format!(
                    "the voters cannot be repaired: {last_error}; {status}"
                ));
            }
            sleep(Duration::from_millis(100)).await;
            // Removed voters rejoin with a new identity.
            self.reap_stopped_voters();
            for n in 0..self.voters.len() {
                if self.voters[n].incarnation.is_none() {
                    self.power_up(n).await?;
                }
            }
        }
    }
}

async fn restore(network: &Network, voters: &[usize]) -> Result<(), String> {
    let to_error = |error: &dyn std::fmt::Display| error.to_string();
    let set = timeout(CHANGE_TIMEOUT, network.set_voters(voter_list(voters))).await;

    // A voter that has lost its disk counts as down until it is replaced, which can prevent the
    // change. The replacement fails harmlessly for a name that is not a voter yet.
    if let Ok(Err(AdminError::Members(MembersRefused::NoMajority))) = set {
        for n in voters {
            let _ = timeout(CHANGE_TIMEOUT, network.replace_voter(NAMES[*n])).await;
        }
    }

    set.map_err(|error| to_error(&error))?
        .map_err(|error| to_error(&error))?;
    for n in voters {
        let replaced = timeout(CHANGE_TIMEOUT, network.replace_voter(NAMES[*n])).await;
        replaced
            .map_err(|error| to_error(&error))?
            .map_err(|error| to_error(&error))?;
    }
    Ok(())
}
