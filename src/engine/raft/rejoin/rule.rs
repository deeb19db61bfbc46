//! Decides when the leader replaces a lost disk by itself. The rule performs no I/O: each step takes
//! what the leader observes, and returns what to do for each voter that has a candidate.
//!
//! A *candidate* is a connected voter process that does not vote: an empty disk or a learner. It
//! replaces the voter of its name if all of this has held for `SILENCE_DELAY`:
//!
//! - It is the only candidate of that name, it consents, and it has that voter's address. A process
//!   with a mistyped name could otherwise wait for months, and take over during a long reboot.
//! - The old disk is not connected.
//! - This leader has led in one term, connected to a quorum, and has kept observing. A leader that
//!   was partitioned or paused knows nothing about the old disk.
//!
//! The candidate must also have answered once when the leader dialed that address. An empty twin on
//! another machine has the same list, and would otherwise retire a voter that is only partitioned.
//! The delay runs meanwhile, because DNS may take half of it to lead to a new machine.
//!
//! The delay pauses while the candidate is not connected. A service that restarts while it is not
//! ready still rejoins, and a volume that mounts late still gets the whole delay.
//!
//! The same conditions govern adding the candidate and promoting it, so an old disk that returns
//! during the copy remains the voter.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::engine::peer::Member;
use crate::engine::raft::Members;
use crate::few;
use crate::id::NodeId;

/// How long the old disk must be unresponsive beside its candidate. It also gives the candidate time
/// to find the voters of a second cluster.
pub(super) const SILENCE_DELAY: Duration = Duration::from_secs(60);

/// The longest time between two steps after which the leader still trusts what it has seen before.
const STEP_GAP_MAX: Duration = Duration::from_secs(15);

/// What the leader sees at one moment. The membership is not a joint one.
pub(super) struct Observation<'a> {
    pub(super) term: u64,
    pub(super) members: &'a Members,
    /// The connected voter processes, including the leader.
    pub(super) connected: BTreeSet<NodeId>,
    pub(super) candidates: Vec<Candidate>,
}

#[derive(Debug, Clone)]
pub(super) struct Candidate {
    pub(super) member: Member,
    /// `None` if it has not responded this time.
    pub(super) consents: Option<bool>,
    /// Whether the leader has dialed its address this time, and has reached it there.
    pub(super) answers_at_address: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Action {
    Wait(Obstacle),
    /// Add this candidate as a learner, or promote it if it has caught up.
    Replace {
        old: NodeId,
        new: Member,
    },
    /// A replacement that this leader has worked on is complete.
    Report {
        old: NodeId,
        new: NodeId,
    },
}

/// Why a candidate that consents is not replacing its voter yet.
///
/// The messages become part of a member's status, which a semicolon would end.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Obstacle {
    #[error("its old disk gets a minute to return")]
    TooEarly,
    #[error("its old disk is connected")]
    OldDiskConnected,
    #[error("several processes without its data have its name")]
    SeveralCandidates,
    #[error("the empty voter has the address {actual} instead of {expected}")]
    OtherAddress { actual: String, expected: String },
    #[error(
        "the leader does not reach the empty voter at {addr}, so the real one may only be \
         partitioned"
    )]
    NotAtAddress { addr: String },
    #[error("the leader is not connected to a quorum")]
    NoQuorum,
}

/// What a leader remembers between steps.
#[derive(Default)]
pub(super) struct RejoinRule {
    /// The term and the time of the last step.
    last_step: Option<(u64, Instant)>,
    /// The replacements whose conditions hold, by old disk.
    pending: BTreeMap<NodeId, Pending>,
}

#[derive(Clone, Copy)]
struct Pending {
    candidate: NodeId,
    /// Since when the conditions have held, moved forward by each absence of the candidate.
    since: Instant,
    /// Whether the candidate has answered at the voter's address.
    has_answered: bool,
    has_begun: bool,
}

impl RejoinRule {
    /// Returns whether the next observation must dial this candidate's address. That is needed only
    /// while its other conditions hold, so a connected old disk is never disturbed.
    pub(super) fn needs_dial(&self, candidate: NodeId) -> bool {
        let mut pending = self.pending.values();
        pending.any(|it| it.candidate == candidate && !it.has_answered)
    }

    /// Returns at most one action for each voter, by name.
    pub(super) fn step(&mut self, seen: &Observation, now: Instant) -> BTreeMap<String, Action> {
        let mut earlier = std::mem::take(&mut self.pending);
        let mut actions = completed_replacements(&earlier, seen.members);

        let last_step = self.last_step.replace((seen.term, now));
        let has_kept_observing =
            last_step.is_some_and(|(term, at)| term == seen.term && now - at <= STEP_GAP_MAX);
        if !has_kept_observing {
            earlier.clear();
        }

        if let Some((_, last_step_at)) = last_step {
            pause_for_absent_candidates(&mut earlier, seen, now - last_step_at);
        }

        for voter in seen.members.target_voters() {
            let earlier = earlier.remove(&voter.id);
            if let Some(action) = self.step_voter(voter, earlier, seen, now) {
                actions.entry(voter.name.clone()).or_insert(action);
            }
        }
        actions
    }

    /// Decides about one voter, and remembers its replacement if the conditions still hold.
    fn step_voter(
        &mut self,
        voter: &Member,
        earlier: Option<Pending>,
        seen: &Observation,
        now: Instant,
    ) -> Option<Action> {
        let candidates = seen.candidates.iter();
        let candidates: Vec<_> = candidates
            .filter(|candidate| candidate.member.name == voter.name)
            .collect();

        // Without any consent, an operator decides, and the leader has nothing to explain.
        if let Some(obstacle) = find_obstacle(voter, &candidates, seen) {
            let has_consent = candidates.iter().any(|it| it.consents == Some(true));
            return has_consent.then_some(Action::Wait(obstacle));
        }

        let Some(candidate) = candidates.first() else {
            // A candidate disconnects when it joins, and a service may restart while it is not ready.
            // Neither says anything about the old disk, which this leader keeps observing.
            self.pending.extend(earlier.map(|it| (voter.id, it)));
            return None;
        };

        let earlier = earlier.filter(|earlier| earlier.candidate == candidate.member.id);
        match candidate.consents {
            Some(true) => {}
            Some(false) => return None,
            None => {
                self.pending.extend(earlier.map(|it| (voter.id, it)));
                return None;
            }
        }

        let since = earlier.map_or(now, |earlier| earlier.since);
        let has_answered =
            candidate.answers_at_address || earlier.is_some_and(|it| it.has_answered);
        let is_due = has_answered && now - since >= SILENCE_DELAY;
        let pending = Pending {
            candidate: candidate.member.id,
            since,
            has_answered,
            has_begun: is_due,
        };
        self.pending.insert(voter.id, pending);

        // The first step of a wait has not dialed the candidate yet.
        let has_dial_failed = !has_answered && earlier.is_some();
        Some(if is_due {
            let new = candidate.member.clone();
            Action::Replace { old: voter.id, new }
        } else if has_dial_failed {
            let addr = voter.addr.clone();
            Action::Wait(Obstacle::NotAtAddress { addr })
        } else {
            Action::Wait(Obstacle::TooEarly)
        })
    }
}

/// Keeps `elapsed` from counting toward the delay of each candidate that is not connected.
fn pause_for_absent_candidates(
    earlier: &mut BTreeMap<NodeId, Pending>,
    seen: &Observation,
    elapsed: Duration,
) {
    for pending in earlier.values_mut() {
        let mut candidates = seen.candidates.iter();
        if !candidates.any(|it| it.member.id == pending.candidate) {
            pending.since += elapsed;
        }
    }
}

/// Returns a report for each replacement that has begun, and whose candidate votes by now.
fn completed_replacements(
    earlier: &BTreeMap<NodeId, Pending>,
    members: &Members,
) -> BTreeMap<String, Action> {
    let begun = earlier.iter().filter(|(_, pending)| pending.has_begun);
    let completed = begun.filter_map(|(old, pending)| {
        let mut voters = members.target_voters();
        let new = voters.find(|voter| voter.id == pending.candidate)?;
        let report = Action::Report {
            old: *old,
            new: new.id,
        };
        Some((new.name.clone(), report))
    });
    few::collect(completed)
}

/// Returns what restarts the wait for this voter's replacement, if anything does.
fn find_obstacle(
    voter: &Member,
    candidates: &[&Candidate],
    seen: &Observation,
) -> Option<Obstacle> {
    if seen.connected.contains(&voter.id) {
        return Some(Obstacle::OldDiskConnected);
    }
    if !seen.members.is_quorum(|id| seen.connected.contains(id)) {
        return Some(Obstacle::NoQuorum);
    }

    match candidates {
        [] => None,
        [only] if only.member.addr == voter.addr => None,
        [only] => Some(Obstacle::OtherAddress {
            actual: only.member.addr.clone(),
            expected: voter.addr.clone(),
        }),
        _ => Some(Obstacle::SeveralCandidates),
    }
}

#[cfg(test)]
mod tests;
