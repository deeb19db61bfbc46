//! Changes of the voters. New voters join as learners and are promoted once they have caught up, so
//! that the network never counts on a disk that is empty.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::ChangeMembers;
use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::MutexGuard;
use tokio::time::{Instant, sleep, timeout_at};

use super::types::position;
use super::{Members, OpenRaft, Raft, WriteError, change_result};
use crate::codec::{Decode, Encode};
use crate::engine::peer::{Member, link_voter, responds};
use crate::id::NodeId;

/// A learner that lacks fewer entries than this is promoted.
const LAG_MAX: u64 = 10_000;

const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Why the leader leaves the voters as they are.
#[derive(Clone, PartialEq, Eq, Encode, Decode, thiserror::Error)]
#[non_exhaustive]
pub enum MembersRefused {
    /// Another change has not ended yet.
    #[error("another change of the voters is in progress: wait until it has ended, then try again")]
    Busy,
    /// With its disk lost, this voter would begin a second network.
    #[error(
        "{name} was started as the only voter: restart it with a list that names all voters, \
         then try again"
    )]
    SingleVoter {
        /// Its name.
        name: String,
    },
    /// New voters do not answer.
    #[error(
        "{}; start it with an empty data directory and a list that also names a voter that runs, \
         then try again",
        list(voters)
    )]
    NoAnswer {
        /// Their names, and why they do not answer.
        voters: Vec<(String, String)>,
    },
    /// The network could stop during the change.
    #[error(
        "too few of the remaining voters are up, so the change would stop all writes; start \
         them, then try again"
    )]
    NoMajority,
    /// Voters that are to stay or to come have not caught up yet. They go on with that.
    #[error("some of these voters have not caught up yet; try again to go on with the change")]
    NotCaughtUp,
    /// There is no such voter to replace.
    #[error("there is no voter {name:?}; the voters are {}", voters.join(", "))]
    NoVoter {
        /// The name that was given.
        name: String,
        /// The names of the voters.
        voters: Vec<String>,
    },
    /// Nobody could take the place of this voter.
    #[error(
        "{name} does not run, or the others refuse it: see `once status`. Start it with an empty data \
         directory, or with what it has copied since, then try again"
    )]
    NoNewDisk {
        /// Its name.
        name: String,
    },
    /// The disk that is to be replaced is in use.
    #[error(
        "two voters called {name} run. If one of them has the wrong name, stop that one. If not, stop \
         the voter with the old disk, then try again"
    )]
    OldDiskRuns {
        /// The name of both.
        name: String,
    },
}

debug_is_display!(MembersRefused);

/// Why a change of the voters was not confirmed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ChangeError {
    #[error(transparent)]
    Refused(#[from] MembersRefused),
    #[error(transparent)]
    Write(#[from] WriteError),
}

fn list(voters: &[(String, String)]) -> String {
    let voters = voters.iter().map(|(name, why)| format!("{name}: {why}"));
    voters.collect::<Vec<_>>().join("; ")
}

/// See [`Raft::set_voters`].
pub(super) async fn set_voters(
    raft: &Raft,
    list: &[(String, String)],
    deadline: Instant,
) -> Result<(), ChangeError> {
    let (_changing, now) = begin(raft, deadline).await?;
    let asked = list.iter().map(|(name, addr)| find(raft, &now, name, addr));
    let (mut voters, mut silent) = (Vec::new(), Vec::new());
    for found in join_all(asked).await {
        match found {
            Ok(voter) => voters.push(voter),
            Err(why) => silent.push(why),
        }
    }
    if !silent.is_empty() {
        return Err(MembersRefused::NoAnswer { voters: silent }.into());
    }
    // Another voter may be copying to take the place of one that stays.
    let stays = |name: &str| {
        let mut voters = voters.iter();
        voters.any(|voter| voter.name == name && now.is_voter(voter.id))
    };
    let is_left = |learner: &Member| !stays(&learner.name);
    change(raft, &now, &voters, is_left, deadline).await
}

/// See [`Raft::replace_voter`].
pub(super) async fn replace(raft: &Raft, name: &str, deadline: Instant) -> Result<(), ChangeError> {
    let (_changing, now) = begin(raft, deadline).await?;
    let mut voters: Vec<Member> = now.next_voters().cloned().collect();
    let Some(old) = voters.iter_mut().find(|voter| voter.name == name) else {
        let names = voters.iter().map(|voter| voter.name.clone());
        return Err(MembersRefused::NoVoter {
            name: name.into(),
            voters: names.collect(),
        }
        .into());
    };
    let owned = || name.to_owned();
    match (newcomer(raft, &now, &old.name), answers(raft, old.id).await) {
        (Some(_), true) => return Err(MembersRefused::OldDiskRuns { name: owned() }.into()),
        (None, false) => return Err(MembersRefused::NoNewDisk { name: owned() }.into()),
        (Some(new), false) => *old = new,
        // It was replaced before: the answer was lost.
        (None, true) => {}
    }
    let is_left = |learner: &Member| learner.name == name;
    change(raft, &now, &voters, is_left, deadline).await
}

/// Waits for its turn, and ends a change that another leader has left half done.
async fn begin(
    raft: &Raft,
    deadline: Instant,
) -> Result<(MutexGuard<'_, ()>, Arc<Members>), ChangeError> {
    let changing = timeout_at(deadline, raft.changing.lock()).await;
    let changing = changing.map_err(|_| MembersRefused::Busy)?;
    if !raft.leads() {
        return Err(WriteError::NotLeader.into());
    }
    let mut status = raft.status.clone();
    let now = status.borrow().members.clone();
    if let [_, _] = now.voters.as_slice() {
        finish(raft, &now, deadline).await?;
    }
    let is_whole = status.wait_for(|status| status.members.voters.len() == 1);
    let whole = timeout_at(deadline, is_whole).await;
    let whole = whole.map_err(|_| MembersRefused::Busy)?;
    let members = whole.map_err(|_| WriteError::Unclear)?.members.clone();
    Ok((changing, members))
}

/// Ends a change that is half done. The caller holds [`Raft::changing`].
pub(super) async fn finish(
    raft: &Raft,
    members: &Members,
    deadline: Instant,
) -> Result<(), ChangeError> {
    let ids = members.next_voters().map(|voter| voter.id.as_u64());
    change_membership(raft, ids.collect::<BTreeSet<_>>(), deadline).await
}

pub(super) async fn change_membership(
    raft: &Raft,
    change: impl Into<ChangeMembers<u64, Member>>,
    deadline: Instant,
) -> Result<(), ChangeError> {
    let change = change.into();
    let write = raft.call(|raft: OpenRaft| async move {
        // Voters that are removed are no learners from then on.
        raft.change_membership(change, false).await
    });
    let written = timeout_at(deadline, write).await;
    let written = written.map_err(|_| WriteError::Unclear)?;
    change_result(written).map(drop)
}

/// Sends a request, because a killed voter stays linked for a while.
async fn answers(raft: &Raft, id: NodeId) -> bool {
    id == raft.me || responds(&raft.links, id).await
}

/// The disk that is meant by a name: that of the voter, or a new one.
async fn find(
    raft: &Raft,
    now: &Members,
    name: &str,
    addr: &str,
) -> Result<Member, (String, String)> {
    if let Some(voter) = now.next_voters().find(|voter| voter.name == name) {
        return Ok(voter.clone());
    }
    if let Some(new) = newcomer(raft, now, name)
        && answers(raft, new.id).await
    {
        return Ok(new);
    }
    let linked = link_voter(&raft.links, name, addr).await;
    let why = || match linked {
        Ok(()) => "its data directory is not empty".into(),
        Err(trouble) => trouble.to_string(),
    };
    newcomer(raft, now, name).ok_or_else(|| (name.to_owned(), why()))
}

/// A voter of this name that runs and has no vote yet: its disk was empty when it started.
pub(super) fn newcomer(raft: &Raft, now: &Members, name: &str) -> Option<Member> {
    let peers = raft.links.peers().into_iter();
    // One that was invited before takes part in the network already.
    let mut waiting = peers.filter(|peer| {
        !now.is_voter(peer.id) && (peer.network.is_none() || now.nodes.contains_key(&peer.id))
    });
    waiting.find_map(|peer| peer.voter.clone().filter(|voter| voter.name == name))
}

/// `is_left`: learners of a change that was given up. They are removed.
async fn change(
    raft: &Raft,
    now: &Members,
    voters: &[Member],
    is_left: impl Fn(&Member) -> bool,
    deadline: Instant,
) -> Result<(), ChangeError> {
    check(raft, now, voters).await?;
    let ids: BTreeSet<u64> = voters.iter().map(|voter| voter.id.as_u64()).collect();
    let stays = |voter: NodeId| ids.contains(&voter.as_u64());
    // This leader will be removed. So it hands over now, and the next leader makes the change.
    // Then nobody waits for an election.
    if !stays(raft.me) {
        if raft.hand_over(stays).await {
            return Err(WriteError::NotLeader.into());
        }
        if now.next_voters().any(|voter| stays(voter.id)) {
            return Err(MembersRefused::NotCaughtUp.into());
        }
    }
    let new = voters.iter().filter(|voter| !now.is_voter(voter.id));
    let new: Vec<_> = new.cloned().collect();
    let mut at = now.at;
    for voter in &new {
        if !now.nodes.contains_key(&voter.id) {
            let (id, member) = (voter.id.as_u64(), voter.clone());
            let add = |core: OpenRaft| async move { core.add_learner(id, member, false).await };
            let added = timeout_at(deadline, raft.call(add)).await;
            let added = change_result(added.map_err(|_| WriteError::Unclear)?)?;
            at = Some(position(&added.log_id));
        }
    }
    wait_until_caught_up(raft, &new, deadline).await?;
    let learners = now.nodes.values().filter(|member| !now.is_voter(member.id));
    let rest = learners.filter(|learner| !stays(learner.id) && is_left(learner));
    let rest: BTreeSet<u64> = rest.map(|learner| learner.id.as_u64()).collect();
    if new.is_empty() && rest.is_empty() && now.next_voters().count() == ids.len() {
        // An earlier request may have made the change. Writing it again would restart the wait.
        return wait_until_committed(raft, now, deadline).await;
    }
    let change = ChangeMembers::Batch(vec![
        ChangeMembers::RemoveNodes(rest),
        ChangeMembers::ReplaceAllVoters(ids.clone()),
    ]);
    // Another leader may have changed the members while the new voters caught up. Two changes from
    // the same old voters could make two majorities. The asker begins anew.
    let metrics = raft.raft.metrics().borrow_watched().clone();
    if metrics.membership_config.log_id().as_ref().map(position) != at {
        return Err(WriteError::NotLeader.into());
    }
    change_membership(raft, change, deadline).await
}

/// Waits until `members` are committed, and fails if another membership has replaced them.
async fn wait_until_committed(
    raft: &Raft,
    members: &Members,
    deadline: Instant,
) -> Result<(), ChangeError> {
    let applied = raft.wait_until_applied(members.at.map_or(0, |at| at.index));
    let applied = timeout_at(deadline, applied).await;
    applied.ok().flatten().ok_or(WriteError::Unclear)?;
    let metrics = raft.raft.metrics().borrow_watched().clone();
    if metrics.membership_config.log_id().as_ref().map(position) == members.at {
        Ok(())
    } else {
        Err(WriteError::NotLeader.into())
    }
}

/// Whether the network would go on if all new voters were lost during the change.
async fn check(raft: &Raft, now: &Members, voters: &[Member]) -> Result<(), MembersRefused> {
    if let ([name], 2..) = (raft.links.listed().as_slice(), voters.len()) {
        return Err(MembersRefused::SingleVoter { name: name.clone() });
    }
    let stay = voters.iter().map(|voter| voter.id);
    let stay = stay.filter(|voter| now.is_voter(*voter));
    let stay: Vec<NodeId> = stay.collect();
    let are_up = join_all(stay.iter().map(|voter| answers(raft, *voter))).await;
    let up = stay.iter().zip(are_up).filter(|(_, is_up)| *is_up);
    let up: BTreeSet<NodeId> = up.map(|(voter, _)| *voter).collect();
    let ids: BTreeSet<NodeId> = voters.iter().map(|voter| voter.id).collect();
    let is_majority_of_new = ids.intersection(&up).count() > ids.len() / 2;
    let has_majorities = is_majority_of_new && now.is_majority(|id| up.contains(id));
    if up.len() == stay.len() || has_majorities {
        Ok(())
    } else {
        Err(MembersRefused::NoMajority)
    }
}

/// The members that lack more than is on the way to them, and how many entries they lack. `None`:
/// they have not said yet what they have.
pub(super) fn lags(raft: &OpenRaft) -> BTreeMap<NodeId, Option<u64>> {
    let metrics = raft.metrics().borrow_watched().clone();
    let last = metrics.last_log_index.unwrap_or(0);
    let members = metrics.replication.into_iter().flatten();
    let lags = members.map(|(id, matched)| {
        let lag = matched.map(|matched| last.saturating_sub(matched.index()));
        (NodeId::from_u64(id), lag)
    });
    lags.filter(|(_, lag)| lag.unwrap_or(last) >= LAG_MAX)
        .collect()
}

/// Resolves when these learners have acknowledged the entry that added the last one, and lack
/// little.
async fn wait_until_caught_up(
    raft: &Raft,
    learners: &[Member],
    deadline: Instant,
) -> Result<(), ChangeError> {
    loop {
        let metrics = raft.raft.metrics().borrow_watched().clone();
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
        if Instant::now() + LOOK_AGAIN >= deadline {
            return Err(MembersRefused::NotCaughtUp.into());
        }
        sleep(LOOK_AGAIN).await;
    }
}

#[cfg(test)]
mod tests;
