//! Membership changes by joint consensus. New voters join as learners and are promoted once they
//! have caught up, so that no quorum depends on an empty disk.
//!
//! Invariant: a change is proposed only if the membership that it was computed from is still the
//! latest. The Raft core checks that as it appends the entry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::Precondition;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout_at};

use super::types::{log_id, position};
use super::{Members, OpenRaft, Raft, RaftStatus, WriteError, change_result};
use crate::codec::{Decode, Encode};
use crate::engine::peer::{Member, is_responsive, link_voter, request_obstacle};
use crate::engine::storage::LogPosition;
use crate::id::NodeId;

/// A learner is promoted once it lags by fewer entries than this.
const LAG_MAX: u64 = 10_000;

const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The reason why the leader rejected a membership change.
#[derive(Clone, PartialEq, Eq, Encode, Decode, thiserror::Error)]
#[non_exhaustive]
pub enum MembersRefused {
    /// Another membership change is in progress.
    #[error("another membership change is in progress; retry when it has finished")]
    Busy,
    /// The leader was started as the only voter. If it lost its disk, it would bootstrap a second
    /// cluster.
    #[error(
        "{name} was started as the only voter; restart it with a list of all voters, then retry"
    )]
    SingleVoter {
        /// The voter's name.
        name: String,
    },
    /// Some of the new voters did not respond, or cannot join.
    #[error(
        "{}; start it with an empty data directory and a voter list that includes a running \
         voter, then retry",
        format_failures(voters)
    )]
    NoAnswer {
        /// The name of each voter, and the reason why it is unavailable.
        voters: Vec<(String, String)>,
    },
    /// The cluster could lose its quorum during the change.
    #[error(
        "too few of the remaining voters are up, so the change would stop all writes; start \
         them, then retry"
    )]
    NoMajority,
    /// Some new or remaining voters are still catching up. They continue in the background.
    #[error("some of these voters have not caught up yet; retry to continue the change")]
    NotCaughtUp,
    /// The voter to replace does not exist.
    #[error("there is no voter {name:?}; the voters are {}", voters.join(", "))]
    NoVoter {
        /// The requested name.
        name: String,
        /// The names of the voters.
        voters: Vec<String>,
    },
    /// No replacement for the voter is running.
    #[error(
        "{name} is not running, or the other voters reject it (see `once status`); start it with \
         an empty data directory, or with the data it has replicated since, then retry. Move a \
         refused directory aside, and keep it"
    )]
    NoNewDisk {
        /// The voter's name.
        name: String,
    },
    /// The voter to replace is still running with its old disk.
    #[error(
        "two voters named {name} are running; stop the one with the wrong name, or else the one \
         with the old disk, then retry"
    )]
    OldDiskRuns {
        /// The name that both voters use.
        name: String,
    },
}

debug_is_display!(MembersRefused);

/// The reason why a membership change was not confirmed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ChangeError {
    #[error(transparent)]
    Refused(#[from] MembersRefused),
    #[error(transparent)]
    Write(#[from] WriteError),
}

fn format_failures(voters: &[(String, String)]) -> String {
    let voters = voters
        .iter()
        .map(|(name, reason)| format!("{name}: {reason}"));
    voters.collect::<Vec<_>>().join("; ")
}

/// Implements `Raft::set_voters`.
pub(super) async fn set_voters(
    raft: &Raft,
    requested: &[(String, String)],
    deadline: Instant,
) -> Result<(), ChangeError> {
    let (_guard, members) = begin_change(raft, deadline).await?;

    let lookups = requested
        .iter()
        .map(|(name, addr)| resolve_voter(raft, &members, name, addr));
    let mut voters = Vec::new();
    let mut unavailable = Vec::new();
    for result in join_all(lookups).await {
        match result {
            Ok(voter) => voters.push(voter),
            Err(reason) => unavailable.push(reason),
        }
    }
    if !unavailable.is_empty() {
        return Err(MembersRefused::NoAnswer {
            voters: unavailable,
        }
        .into());
    }
    check_new_voters(raft, &members, &voters).await?;

    // Remove the learners of earlier changes, except one that is catching up to replace a voter
    // that stays.
    let stays = |name: &str| {
        voters
            .iter()
            .any(|voter| voter.name == name && members.is_voter(voter.id))
    };
    let is_abandoned = |learner: &Member| !stays(&learner.name);
    change_voters(raft, &members, &voters, is_abandoned, deadline, deadline).await
}

/// Implements `Raft::replace_voter`.
pub(super) async fn replace_voter(
    raft: &Raft,
    name: &str,
    deadline: Instant,
) -> Result<(), ChangeError> {
    let (_guard, members) = begin_change(raft, deadline).await?;

    let mut voters: Vec<Member> = members.target_voters().cloned().collect();
    let Some(old) = voters.iter_mut().find(|voter| voter.name == name) else {
        let names = voters.iter().map(|voter| voter.name.clone());
        return Err(MembersRefused::NoVoter {
            name: name.into(),
            voters: names.collect(),
        }
        .into());
    };

    let replacement = joining_voter(raft, &members, &old.name);
    let is_old_responsive = is_member_responsive(raft, old.id).await;
    let owned_name = || name.to_owned();
    match (replacement, is_old_responsive) {
        (Some(_), true) => return Err(MembersRefused::OldDiskRuns { name: owned_name() }.into()),
        (None, false) => return Err(MembersRefused::NoNewDisk { name: owned_name() }.into()),
        (Some(new), false) => *old = new,
        // An earlier request already replaced it, but the response was lost.
        (None, true) => {}
    }
    check_new_voters(raft, &members, &voters).await?;

    let is_abandoned = |learner: &Member| learner.name == name;
    change_voters(raft, &members, &voters, is_abandoned, deadline, deadline).await
}

/// Takes one step of replacing the voter `old` with `new`, which was decided in the status
/// `decided_in`: adds `new` as a learner, or promotes it if it has caught up.
///
/// This never waits for the learner, so one that is stuck delays no other change.
pub(super) async fn advance_replacement(
    raft: &Raft,
    decided_in: &RaftStatus,
    old: NodeId,
    new: &Member,
    deadline: Instant,
) -> Result<(), ChangeError> {
    let (_guard, members) = begin_change(raft, deadline).await?;

    // Anything may have happened while another change held the lock.
    if *raft.status.borrow() != *decided_in {
        return Err(MembersRefused::Busy.into());
    }
    if raft.links.is_linked(old) {
        let name = new.name.clone();
        return Err(MembersRefused::OldDiskRuns { name }.into());
    }

    let remaining = members.target_voters().filter(|voter| voter.id != old);
    let voters: Vec<Member> = remaining.chain([new]).cloned().collect();

    let is_abandoned = |learner: &Member| learner.name == new.name;
    let now = Instant::now();
    change_voters(raft, &members, &voters, is_abandoned, now, deadline).await
}

/// Takes the membership lock and completes any joint configuration that another leader left behind.
/// Returns the guard and the resulting membership.
async fn begin_change(
    raft: &Raft,
    deadline: Instant,
) -> Result<(MutexGuard<'_, ()>, Arc<Members>), ChangeError> {
    let guard = timeout_at(deadline, raft.membership_lock.lock()).await;
    let guard = guard.map_err(|_| MembersRefused::Busy)?;
    if !raft.is_leader() {
        return Err(WriteError::NotLeader.into());
    }

    let current = raft.members();
    // Two voter sets mean a joint configuration.
    if let [_, _] = current.voters.as_slice() {
        leave_joint_config(raft, &current, deadline).await?;
    }

    // The published status follows the core asynchronously, so it may still be the joint one.
    let mut status = raft.status();
    let is_uniform = status.wait_for(|status| status.members.voters.len() == 1);
    let uniform = timeout_at(deadline, is_uniform).await;
    let uniform = uniform.map_err(|_| MembersRefused::Busy)?;
    let members = uniform
        .map_err(|_| WriteError::Indeterminate)?
        .members
        .clone();

    Ok((guard, members))
}

/// Leaves a joint configuration by committing its new voters. The caller holds
/// `Raft::membership_lock`.
pub(super) async fn leave_joint_config(
    raft: &Raft,
    members: &Members,
    deadline: Instant,
) -> Result<(), ChangeError> {
    let ids = members.target_voters().map(|voter| voter.id.as_u64());
    change_membership(raft, members.at, ids.collect::<BTreeSet<_>>(), deadline).await?;
    Ok(())
}

/// Commits a change if the latest membership is still the one at `based_on`, and returns the
/// position of the new one.
///
/// Another leader may have changed the membership in the meantime, and two changes from the same
/// configuration could produce disjoint quorums. The error is then `NotLeader`, which makes a client
/// start over.
pub(super) async fn change_membership(
    raft: &Raft,
    based_on: Option<LogPosition>,
    change: impl Into<ChangeMembers<u64, Member>>,
    deadline: Instant,
) -> Result<LogPosition, ChangeError> {
    let change = change.into();
    let is_latest = Precondition::LastMembershipLogId {
        last_membership_log_id: based_on.map(log_id),
    };
    // `false`: removed voters are not retained as learners.
    let write = raft.call(raft.core.change_membership_if(change, false, [is_latest]));

    let result = timeout_at(deadline, write).await;
    let result = result.map_err(|_| WriteError::Indeterminate)?;
    Ok(position(&change_result(result)?.log_id))
}

/// Returns whether a node responds to a ping. The connection state is not enough, because a killed
/// voter stays connected for a while.
async fn is_member_responsive(raft: &Raft, id: NodeId) -> bool {
    id == raft.local_id || is_responsive(&raft.links, id).await
}

/// Resolves a name to a member: the current voter of that name, or else a joining one. On failure,
/// returns the name and the reason.
async fn resolve_voter(
    raft: &Raft,
    members: &Members,
    name: &str,
    addr: &str,
) -> Result<Member, (String, String)> {
    if let Some(voter) = members.target_voters().find(|voter| voter.name == name) {
        return Ok(voter.clone());
    }

    if let Some(new) = joining_voter(raft, members, name)
        && is_member_responsive(raft, new.id).await
    {
        return Ok(new);
    }

    // Dial the given address. If the dial succeeds and the voter still does not count as joining,
    // it already has data.
    let dial_result = link_voter(&raft.links, name, addr).await;
    let reason = || match dial_result {
        Ok(()) => "its data directory is not empty".into(),
        Err(error) => error.to_string(),
    };
    joining_voter(raft, members, name).ok_or_else(|| (name.to_owned(), reason()))
}

/// Finds a connected voter of this name that started with an empty disk and has not been promoted
/// yet.
pub(super) fn joining_voter(raft: &Raft, members: &Members, name: &str) -> Option<Member> {
    joining_voters(raft, members).find(|voter| voter.name == name)
}

/// Returns the connected voters that started with an empty disk and have not been promoted yet.
pub(super) fn joining_voters(raft: &Raft, members: &Members) -> impl Iterator<Item = Member> {
    let peers = raft.links.peers().into_iter();
    let candidates = peers.filter(|peer| {
        // A learner that was invited earlier already belongs to the cluster.
        let is_new_or_member = peer.network.is_none() || members.nodes.contains_key(&peer.id);
        is_new_or_member && !members.is_voter(peer.id)
    });
    candidates.filter_map(|peer| peer.voter.clone())
}

/// Makes `voters` the voter set: adds the new ones as learners, waits until they have caught up or
/// `catch_up_deadline` has passed, and promotes them. Learners that match `is_abandoned` remain from
/// an earlier change and are removed.
async fn change_voters(
    raft: &Raft,
    members: &Members,
    voters: &[Member],
    is_abandoned: impl Fn(&Member) -> bool,
    catch_up_deadline: Instant,
    deadline: Instant,
) -> Result<(), ChangeError> {
    check_availability(raft, members, voters).await?;

    let ids: BTreeSet<u64> = voters.iter().map(|voter| voter.id.as_u64()).collect();
    let stays = |voter: NodeId| ids.contains(&voter.as_u64());

    // This leader is about to be removed. Transfer leadership first and let the next leader make
    // the change, which avoids waiting for an election.
    if !stays(raft.local_id) {
        if raft.transfer_leadership_among(stays).await {
            return Err(WriteError::NotLeader.into());
        }

        // If a voter stays but cannot take over yet, the client retries. This leader makes the
        // change itself only if every voter is replaced.
        if members.target_voters().any(|voter| stays(voter.id)) {
            return Err(MembersRefused::NotCaughtUp.into());
        }
    }

    // Add the new voters as learners. Each addition is a membership entry, and `expected_at`
    // follows the latest of them.
    let new_voters = voters.iter().filter(|voter| !members.is_voter(voter.id));
    let new_voters: Vec<_> = new_voters.cloned().collect();
    let mut expected_at = members.at;
    for voter in &new_voters {
        if !members.nodes.contains_key(&voter.id) {
            let addition = learner_addition(members, voter);
            expected_at = Some(change_membership(raft, expected_at, addition, deadline).await?);
        }
    }

    wait_until_caught_up(raft, &new_voters, catch_up_deadline).await?;

    let learners = members
        .nodes
        .values()
        .filter(|member| !members.is_voter(member.id));
    let abandoned = learners.filter(|learner| !stays(learner.id) && is_abandoned(learner));
    let abandoned: BTreeSet<u64> = abandoned.map(|learner| learner.id.as_u64()).collect();

    let is_unchanged = new_voters.is_empty()
        && abandoned.is_empty()
        && members.target_voters().count() == ids.len();
    if is_unchanged {
        // An earlier request may have made the change. Writing it again would restart the wait.
        return wait_until_committed(raft, members, deadline).await;
    }

    let change = ChangeMembers::Batch(vec![
        ChangeMembers::RemoveNodes(abandoned),
        ChangeMembers::ReplaceAllVoters(ids.clone()),
    ]);
    change_membership(raft, expected_at, change, deadline).await?;
    Ok(())
}

/// Returns the change that adds a learner. It displaces earlier learners of its name, which would
/// otherwise accumulate while new disks keep failing during the copy.
fn learner_addition(members: &Members, learner: &Member) -> ChangeMembers<u64, Member> {
    let is_displaced = |other: &&Member| other.name == learner.name && !members.is_voter(other.id);
    let displaced = members.nodes.values().filter(is_displaced);

    ChangeMembers::Batch(vec![
        ChangeMembers::RemoveNodes(displaced.map(|other| other.id.as_u64()).collect()),
        ChangeMembers::AddNodes(BTreeMap::from([(learner.id.as_u64(), learner.clone())])),
    ])
}

/// Waits until `members` are committed, and fails if another membership has replaced them.
async fn wait_until_committed(
    raft: &Raft,
    members: &Members,
    deadline: Instant,
) -> Result<(), ChangeError> {
    let applied = raft.wait_until_applied(members.at.map_or(0, |at| at.index));
    let applied = timeout_at(deadline, applied).await;
    applied.ok().flatten().ok_or(WriteError::Indeterminate)?;

    let metrics = raft.core.metrics().borrow_watched().clone();
    let is_latest = metrics.membership_config.log_id().as_ref().map(position) == members.at;
    is_latest.ok_or(WriteError::NotLeader.into())
}

/// Checks that the change is safe to start. If a remaining voter is unresponsive, the other
/// remaining voters must form a quorum of both the old and the new configuration.
async fn check_availability(
    raft: &Raft,
    members: &Members,
    voters: &[Member],
) -> Result<(), MembersRefused> {
    // Refuse to add voters while the leader's configured voter list names only itself: see
    // `MembersRefused::SingleVoter`.
    if let [name] = raft.links.configured_names().as_slice()
        && voters.len() > 1
    {
        return Err(MembersRefused::SingleVoter { name: name.clone() });
    }

    let remaining = voters.iter().map(|voter| voter.id);
    let remaining = remaining.filter(|voter| members.is_voter(*voter));
    let remaining: Vec<NodeId> = remaining.collect();
    let ping = async |id: &NodeId| is_member_responsive(raft, *id).await.then_some(*id);
    let responses = join_all(remaining.iter().map(ping)).await;
    let up: BTreeSet<NodeId> = responses.into_iter().flatten().collect();

    let ids: BTreeSet<NodeId> = voters.iter().map(|voter| voter.id).collect();
    let has_new_quorum = ids.intersection(&up).count() > ids.len() / 2;
    let has_joint_quorum = has_new_quorum && members.is_quorum(|id| up.contains(id));
    let are_all_up = up.len() == remaining.len();
    (are_all_up || has_joint_quorum).ok_or(MembersRefused::NoMajority)
}

/// Checks that the voters that are not yet learners may join. Only each of them knows whether its
/// storage is temporary, as when the volume with the disk that it would retire is not mounted.
async fn check_new_voters(
    raft: &Raft,
    members: &Members,
    voters: &[Member],
) -> Result<(), MembersRefused> {
    let is_new = |voter: &&Member| !members.nodes.contains_key(&voter.id);
    let requests = voters.iter().filter(is_new).map(async |voter| {
        let obstacle = request_obstacle(&raft.links, voter.id).await?;
        Some((voter.name.clone(), obstacle))
    });

    let blocked: Vec<_> = join_all(requests).await.into_iter().flatten().collect();
    let may_all_join = blocked.is_empty();
    may_all_join.ok_or(MembersRefused::NoAnswer { voters: blocked })
}

/// Returns the members that lag by at least `LAG_MAX` entries, with their lag. `None` means that a
/// member has not reported its match index yet.
pub(super) fn lagging_members(core: &OpenRaft) -> BTreeMap<NodeId, Option<u64>> {
    let metrics = core.metrics().borrow_watched().clone();
    let last = metrics.last_log_index.unwrap_or(0);
    let members = metrics.replication.into_iter().flatten();
    let lags = members.map(|(id, matched)| {
        let lag = matched.map(|matched| last.saturating_sub(matched.index()));
        (NodeId::from_u64(id), lag)
    });

    // A member without a match index is assumed to lack the whole log.
    lags.filter(|(_, lag)| lag.unwrap_or(last) >= LAG_MAX)
        .collect()
}

/// Waits until every learner has acknowledged the latest membership entry and lags by fewer than
/// `LAG_MAX` entries.
async fn wait_until_caught_up(
    raft: &Raft,
    learners: &[Member],
    deadline: Instant,
) -> Result<(), ChangeError> {
    loop {
        let metrics = raft.core.metrics().borrow_watched().clone();
        let Some(replication) = metrics.replication else {
            return Err(WriteError::NotLeader.into());
        };

        let added_at = metrics.membership_config.log_id().as_ref();
        let added_at = added_at.map_or(0, |log_id| log_id.index());
        let last = metrics.last_log_index.unwrap_or(0);
        let has_caught_up = |learner: &Member| {
            let matched = replication.get(&learner.id.as_u64()).cloned().flatten();
            let matched = matched.map_or(0, |matched| matched.index());
            matched >= added_at && last.saturating_sub(matched) < LAG_MAX
        };

        if learners.iter().all(has_caught_up) {
            return Ok(());
        }
        if Instant::now() + CATCH_UP_POLL_INTERVAL >= deadline {
            return Err(MembersRefused::NotCaughtUp.into());
        }
        sleep(CATCH_UP_POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests;
