//! Rolled-back disks: at any moment, a voter may restart with an older copy of its disk.
//!
//! The oracle here decides from outside the nodes whether the manual promises detection. That takes
//! a *witness*, a voter that remembers a later record of that disk, within reach of the copy or of
//! the voter that it meets. While there is one, the copy must not take part and every guarantee
//! holds. Without one the history is excused, but the voters still must not disagree silently.
//!
//! A voter counts as a witness if its log remembers such a record. While messages are lost, and for
//! [`LOSS_AFTEREFFECT`] afterward, none counts, because a loss may have delayed a handshake. The
//! oracle would therefore miss a failure to detect a rollback during that time.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::client::lock_state;
use super::copies::{Backup, Contents, Rollback};
use super::handle::open;
use super::plan::NAMES;
use super::world::{DetachedDisk, Substitute, World, addr};
use crate::Network;
use crate::engine::raft::Timing;

/// How long a lost message can hold up a handshake.
const LOSS_AFTEREFFECT: Duration = Duration::from_secs(4);

/// How long voters may disagree after the faults have ended.
const DISAGREEMENT_TIMEOUT: Duration = Duration::from_secs(60);

fn is_refused(node: &Network) -> bool {
    let mut errors = node.status().voters.into_iter().filter_map(|it| it.error);
    errors.any(|error| error.contains("is an old copy"))
}

impl World {
    fn node(&self, n: usize) -> Option<&Network> {
        Some(&self.voters[n].incarnation.as_ref()?.network)
    }

    /// Copies a running voter's disk for a later rollback. Returns whether it did.
    pub(super) fn back_up(&mut self, n: usize) -> bool {
        let node = self.node(n).filter(|node| node.status().term > 0);
        let (Some(id), None) = (node.map(Network::node_id), &self.voters[n].detached) else {
            return false;
        };
        let disk = self.voters[n].disk.copy();
        self.voters[n].backup = Some(Backup { disk, id });
        true
    }

    /// Restarts the next voter that has a backup with that. Returns whether one had.
    pub(super) async fn roll_back(&mut self, from: usize) -> Result<bool, String> {
        let mut machines = (0..self.voters.len()).map(|n| (from + n) % self.voters.len());
        let found = machines.find_map(|n| {
            let voter = &self.voters[n];
            let backup = voter.backup.as_ref().filter(|_| voter.detached.is_none())?;
            Some((n, backup.id, backup.disk.copy()))
        });
        let Some((n, id, copy)) = found else {
            return Ok(false);
        };
        let contents = Contents::of(&copy).ok_or("a copy of a running disk does not open")?;
        self.crash(n, false);
        let disk = std::mem::replace(&mut self.voters[n].disk, copy);
        let substitute = Substitute::Copy(Rollback {
            id,
            contents,
            is_refused: false,
            is_undetectable: false,
        });
        self.voters[n].detached = Some(DetachedDisk { disk, substitute });
        self.power_up(n).await?;
        Ok(true)
    }

    /// Updates the oracle, and reports copies that take part despite a witness. Call this before
    /// and after time passes.
    pub(super) fn check_rollbacks(&mut self) {
        if self.net.is_lossy() {
            self.reliable_from = Instant::now() + LOSS_AFTEREFFECT;
        }
        for n in 0..self.voters.len() {
            let substitute = self.voters[n].detached.as_ref().map(|it| it.substitute);
            let (Some(Substitute::Copy(mut rollback)), Some(node)) = (substitute, self.node(n))
            else {
                continue;
            };
            let log = node.voter_log();
            // A disk that fails cannot record its refusal.
            if !rollback.is_refused && is_refused(node) && !self.voters[n].disk.has_write_fault() {
                rollback.is_refused = true;
                self.count("old disk refused");
            }
            if !rollback.is_refused && !rollback.is_undetectable && self.can_escape(n, &rollback) {
                (rollback.is_undetectable, self.is_excused) = (true, true);
                self.count("old disk undetectable");
            }
            if !rollback.is_undetectable && rollback.has_taken_part(log.vote(), log.last()) {
                let violation = format!("voter {n} took part with a rolled-back disk");
                self.violations.push(violation);
            }
            if let Some(detached) = &mut self.voters[n].detached {
                detached.substitute = Substitute::Copy(rollback);
            }
        }
    }

    /// Returns whether the copy on machine `n` can be its own quorum, or meet another voter,
    /// without a witness in reach.
    fn can_escape(&self, n: usize, rollback: &Rollback) -> bool {
        let is_witness = |other: usize| {
            let peers = self.node(other).map(|node| node.voter_log().peers());
            let known = peers.and_then(|peers| peers.get(&rollback.id).copied());
            known > Some(rollback.contents.records)
        };
        let has_witness =
            |from| (0..self.voters.len()).any(|it| is_witness(it) && self.can_consult(from, it));
        let is_alone = self.node(n).is_some_and(|it| it.status().voters.len() == 1);
        let meets = |other: usize| {
            let is_reachable = self.net.round_trip_max(addr(n), addr(other)).is_some();
            other != n && self.node(other).is_some() && is_reachable
        };
        let mut others = (0..self.voters.len()).filter(|other| meets(*other));
        !has_witness(n) && (is_alone || others.any(|it| !is_witness(it) && !has_witness(it)))
    }

    /// Returns whether the voter `to` is certain to respond to the voter `from` in time.
    fn can_consult(&self, from: usize, to: usize) -> bool {
        let voters = self.node(from).map(|node| node.status().voters);
        let is_known = voters.is_some_and(|all| all.iter().any(|it| it.name == NAMES[to]));
        // Connecting, the handshake and the request take a round trip each.
        let round_trip = self.net.round_trip_max(addr(from), addr(to));
        let wait = Timing::for_round_trip_ms(self.plan.round_trip_ms).lease();
        let is_near = round_trip.is_some_and(|round_trip| 3 * round_trip < wait);
        let voter = &self.voters[to];
        let is_doomed = voter.incarnation.as_ref().is_none_or(|it| it.is_doomed());
        let is_sound = !is_doomed && !voter.disk.has_write_fault() && voter.detached.is_none();
        is_known && is_near && is_sound && Instant::now() >= self.reliable_from
    }

    /// Checks what still holds after an undetectable rollback has broken a guarantee: once the
    /// faults have ended, all voters that serve have the same values.
    pub(super) async fn check_agreement(&mut self) -> Result<(), String> {
        lock_state(&self.state).stopped = true;
        self.end_faults();
        for n in 0..self.voters.len() {
            if self.node(n).is_none() {
                // A voter that has diverged refuses to start.
                let _ = self.power_up(n).await;
            }
        }
        sleep(DISAGREEMENT_TIMEOUT).await;
        let cells = lock_state(&self.state).cells;
        let mut values = BTreeMap::new();
        for (n, node) in (0..self.voters.len()).filter_map(|n| Some((n, self.node(n)?))) {
            for cell in 0..cells {
                let handle = open(node, cell);
                let read = timeout(DISAGREEMENT_TIMEOUT, handle.read_linearizable());
                let Ok(Ok(value)) = read.await else { break };
                if *values.entry(cell).or_insert(value) != value {
                    let status = self.describe();
                    return Err(format!("voter {n} disagrees on cell {cell}: {status}"));
                }
            }
        }
        self.reap_stopped_voters();
        Ok(())
    }
}
