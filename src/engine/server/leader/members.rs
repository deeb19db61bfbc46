//! The members, as the leader sees them, and how operators change the voters.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::{Failed, Leader};
use crate::engine::peer::bootstrap::guest_remedy;
use crate::engine::peer::responds;
use crate::engine::protocol::{Ask, Levels, MemberRole, MemberStatus, MembersAsk, Response};
use crate::engine::raft::{ChangeError, MembersRefused, WriteError};
use crate::engine::server::{QUORUM_TIMEOUT, Server};
use crate::engine::state_machine::level::{self, LEVEL, Raise};
use crate::engine::state_machine::{Command, Op};
use crate::id::{GroupId, NodeId};

/// How long the leader works on a change before it answers how far it is. Nodes wait only a little
/// longer for each other.
const WORK_ON: Duration = Duration::from_millis(1_500);

/// How long a new network waits for the links of all its voters before it stays at its level.
const BEGINS_WITHIN: Duration = Duration::from_secs(60);

const ASK_AGAIN: Duration = Duration::from_millis(100);

pub(crate) async fn answer(
    leader: &Leader,
    ask: MembersAsk,
    deadline: Instant,
) -> Result<Response, Failed> {
    let deadline = deadline.min(Instant::now() + WORK_ON);
    let changed = match ask {
        MembersAsk::List => Ok(()),
        MembersAsk::Set(voters) => leader.raft.set_voters(&voters, deadline).await,
        MembersAsk::Replace(name) => leader.raft.replace_voter(&name, deadline).await,
        MembersAsk::Levels => return levels(leader).await.map(Response::Levels),
        MembersAsk::RaiseLevel => return raise_level(leader).await.map(Response::Levels),
    };
    let changed = match changed {
        // On slow links and disks, the two commits of a change outlast one request. That is progress
        // as long as a quorum responds, and the client's next request continues from there.
        Err(ChangeError::Write(WriteError::Unclear)) if Instant::now() >= deadline => {
            Err(MembersRefused::NotCaughtUp.into())
        }
        Err(ChangeError::Write(error)) => return Err(error.into()),
        changed => changed,
    };
    // Only the leader knows whether a change can be made.
    leader.confirm().await?;
    Ok(match changed {
        Err(ChangeError::Refused(refused)) => Response::MembersRefused(refused),
        _ => Response::Members(list(leader).await),
    })
}

/// The members are those of a committed membership, and the level is that of now.
async fn levels(leader: &Leader) -> Result<Levels, Failed> {
    leader.confirm().await?;
    let members = leader.raft.status().borrow().members.clone();
    let members = members.nodes.values().map(|member| {
        let level = if member.id == leader.me {
            Some(LEVEL)
        } else {
            leader.links.peer(member.id).map(|peer| peer.level)
        };
        (member.name.clone(), level)
    });
    Ok(Levels {
        members: members.collect(),
        network: level::get(&leader.rows()?)?,
    })
}

/// Does nothing while a member is not linked: it could be one that does not understand the level.
async fn raise_level(leader: &Leader) -> Result<Levels, Failed> {
    let now = levels(leader).await?;
    let Some(common) = now.common().filter(|common| *common > now.network) else {
        return Ok(now);
    };
    let (group, op) = (GroupId::NETWORK, Op::Level(Raise(common)));
    leader.write(Command { group, op }).await?;
    levels(leader).await
}

/// Raises a new network to what all its voters understand. Otherwise its operator would have to
/// finalize an upgrade on the first day.
pub(crate) async fn begin_level(server: Arc<Server>) {
    let until = Instant::now() + BEGINS_WITHIN;
    while Instant::now() < until {
        let ask = Ask::Members(MembersAsk::RaiseLevel);
        let deadline = Instant::now() + QUORUM_TIMEOUT;
        match server.ask(ask, deadline).await {
            Response::Levels(levels) if levels.common().is_some() => return,
            // The leader is of an older release.
            Response::Refused { .. } => return,
            // Not all are linked yet.
            _ => sleep(ASK_AGAIN).await,
        }
    }
}

/// The members that are linked, but do not answer: a killed process stays linked for a while.
async fn silent(leader: &Leader) -> BTreeSet<NodeId> {
    let members = leader.raft.status().borrow().members.clone();
    let linked = members.nodes.keys().copied();
    let linked = linked.filter(|id| leader.links.is_linked(*id));
    let answers = linked.map(async |id| (id, responds(&leader.links, id).await));
    let answers = join_all(answers).await.into_iter();
    let silent = answers.filter(|(_, has_answered)| !has_answered);
    silent.map(|(id, _)| id).collect()
}

/// By name, and those that have a vote first.
async fn list(leader: &Leader) -> Vec<MemberStatus> {
    let silent = silent(leader).await;
    let status = leader.raft.status().borrow().clone();
    let (links, members) = (&leader.links, &status.members);
    let peers = links.peers();
    let mut guests: Vec<_> = peers
        .iter()
        .filter(|peer| peer.network.is_none() && !members.nodes.contains_key(&peer.id))
        .filter_map(|peer| peer.voter.clone())
        .collect();
    let lags = leader.raft.lags();
    let mut all = Vec::new();
    for member in members.nodes.values() {
        let is_silent = silent.contains(&member.id);
        let is_up = member.id == leader.me || (links.is_linked(member.id) && !is_silent);
        let guest = guests.iter().position(|guest| guest.name == member.name);
        let trouble = match guest.filter(|_| !is_up).map(|at| guests.swap_remove(at)) {
            _ if is_up => lags.get(&member.id).map(|lag| match lag {
                Some(lag) => format!("it catches up: {lag} entries of the log are missing; wait"),
                None => "it catches up; wait".into(),
            }),
            Some(_) => Some(format!(
                "its data directory is empty; {}",
                guest_remedy(&member.name)
            )),
            None => match links.trouble_with(&member.name) {
                Some(trouble) => Some(trouble.to_string()),
                None if is_silent => Some("it does not answer".into()),
                None => Some("not linked".into()),
            },
        };
        all.push(MemberStatus {
            name: member.name.clone(),
            node_id: member.id,
            addr: member.addr.clone(),
            role: if !members.is_voter(member.id) {
                MemberRole::Learner
            } else if status.leader == Some(member.id) {
                MemberRole::Leader
            } else {
                MemberRole::Voter
            },
            error: trouble,
        });
    }
    all.extend(guests.into_iter().map(|guest| MemberStatus {
        error: Some("no member yet: name it in `once members set`".into()),
        name: guest.name,
        node_id: guest.id,
        addr: guest.addr,
        role: MemberRole::Guest,
    }));
    let is_waiting = |role| matches!(role, MemberRole::Learner | MemberRole::Guest);
    all.sort_by(|one, other| {
        let key = |member: &MemberStatus| (is_waiting(member.role), member.name.clone());
        key(one).cmp(&key(other))
    });
    all
}
