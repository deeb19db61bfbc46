//! The automatic replacement of lost disks, for voters whose setting is `rejoin`.
//!
//! An empty voter cannot send requests, and only it knows its setting and its file system. The
//! leader therefore acts, with that voter's consent. This loop collects what the leader sees, lets
//! `rule` decide, and makes the same membership change as an operator's command.
//!
//! It sends nothing unless a connected voter process does not vote. It is not part of the membership
//! reconciler, which must stay free to invite the learners that this loop adds.

mod rule;

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use tokio::time::{Instant, timeout};

use self::rule::{Action, Candidate, Observation, RejoinRule};
use super::members::{ChangeError, MembersRefused, advance_replacement, joining_voters};
use super::{Raft, RaftStatus};
use crate::engine::peer::{answers_at_address, request_consent};
use crate::few;
use crate::sync::lock;

pub(crate) use rule::Obstacle;

/// The time between steps, unless a connection changes earlier.
const STEP_INTERVAL: Duration = Duration::from_secs(1);

/// How long one step waits for its membership change to commit.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Replaces lost disks whenever this voter leads, until it is dropped.
pub(super) async fn run_automatic_replacement(raft: Weak<Raft>) {
    let Some(mut link_changes) = raft.upgrade().map(|raft| raft.links.changes()) else {
        return;
    };
    let mut rule = RejoinRule::default();
    let mut previous = BTreeMap::new();

    loop {
        // An old disk that connects only briefly must be noticed too.
        let _ = timeout(STEP_INTERVAL, link_changes.changed()).await;
        let Some(raft) = raft.upgrade() else { return };

        // The reconciler completes a joint configuration.
        let status = raft.status.borrow().clone();
        if !raft.is_leader() || status.members.voters.len() != 1 {
            continue;
        }

        let observation = observe(&raft, &status, &rule).await;
        let actions = rule.step(&observation, Instant::now());
        publish_obstacles(&raft, &actions);

        for (name, action) in &actions {
            if previous.get(name) != Some(action) {
                log(name, action);
            }
            perform(&raft, &status, name, action).await;
        }

        // A replacement has no action while its learner reconnects, and is still logged only once.
        previous.retain(|_, action| matches!(action, Action::Replace { .. }));
        previous.extend(actions);
    }
}

/// Asks the candidates for their consent, dials those that `rule` has yet to find at their address,
/// and lists the connections.
async fn observe<'a>(raft: &Raft, status: &'a RaftStatus, rule: &RejoinRule) -> Observation<'a> {
    let members = &*status.members;
    let candidates = joining_voters(raft, members).map(async |member| Candidate {
        consents: request_consent(&raft.links, member.id).await,
        answers_at_address: rule.needs_dial(member.id)
            && answers_at_address(&raft.links, &member).await,
        member,
    });
    let candidates = few::join_all(candidates).await;

    let is_connected = |id: &_| *id == raft.local_id || raft.links.is_linked(*id);
    Observation {
        term: status.term,
        members,
        connected: members.nodes.keys().copied().filter(is_connected).collect(),
        candidates,
    }
}

/// Keeps the reasons for waiting, which the list of members shows.
fn publish_obstacles(raft: &Raft, actions: &BTreeMap<String, Action>) {
    let obstacles = actions.iter().filter_map(|(name, action)| match action {
        Action::Wait(obstacle) => Some((name.clone(), obstacle.clone())),
        Action::Replace { .. } | Action::Report { .. } => None,
    });
    *lock(&raft.rejoin_obstacles) = obstacles.collect();
}

fn log(voter: &str, action: &Action) {
    match action {
        Action::Wait(reason) => tracing::warn!(
            voter,
            %reason,
            "an empty voter waits to rejoin; `once members replace` can still replace it"
        ),
        Action::Replace { old, new } => tracing::warn!(
            voter,
            %old,
            new = %new.id,
            "replacing the lost disk of a voter automatically"
        ),
        Action::Report { old, new } => tracing::warn!(
            voter,
            %old,
            %new,
            "replaced the lost disk of a voter automatically; the old disk is refused from now on"
        ),
    }
}

async fn perform(raft: &Raft, status: &RaftStatus, voter: &str, action: &Action) {
    match action {
        Action::Wait(_) => {}
        Action::Report { .. } => raft.links.config.metrics.automatic_replacements.increment(),
        Action::Replace { old, new } => {
            let deadline = Instant::now() + CHANGE_TIMEOUT;

            // Whatever the result, the next step decides again.
            match advance_replacement(raft, status, *old, new, deadline).await {
                Ok(()) | Err(ChangeError::Refused(MembersRefused::NotCaughtUp)) => {}
                Err(error) => tracing::debug!(voter, %error, "the replacement has not advanced"),
            }
        }
    }
}
