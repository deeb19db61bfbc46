//! The leader's handling of membership requests: listing members, changing voters and raising the
//! feature level.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::{Leader, LeaderError};
use crate::engine::peer::bootstrap::wait_reason::unjoined_advice;
use crate::engine::peer::is_responsive;
use crate::engine::peer::reported_fault::CATCHING_UP;
use crate::engine::protocol::{Levels, MemberRole, MemberStatus, MembersRequest, Response};
use crate::engine::raft::{ChangeError, MembersRefused, WriteError};
use crate::engine::server::{QUORUM_TIMEOUT, Server};
use crate::engine::state_machine::level::{self, FLOOR, Raise};
use crate::engine::state_machine::{Command, Op};
use crate::id::{GroupId, NodeId};

/// How long the leader works on a change before it reports its progress. It is shorter than the
/// client's timeout for one attempt.
const CHANGE_STEP_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The bounds of the delay between attempts to raise the cluster to the floor. The delay is a tenth
/// of the time since the start, because the quorum may be missing for days.
const RETRY_INTERVAL_MIN: Duration = Duration::from_millis(100);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Serves a membership request. A change that outlasts `CHANGE_STEP_TIMEOUT` is reported as not
/// caught up, and continues with the client's next request.
pub(crate) async fn handle_request(
    leader: &Leader,
    request: MembersRequest,
    deadline: Instant,
) -> Result<Response, LeaderError> {
    let deadline = deadline.min(Instant::now() + CHANGE_STEP_TIMEOUT);
    let result = match request {
        MembersRequest::List => Ok(()),
        MembersRequest::Set(voters) => leader.raft.set_voters(&voters, deadline).await,
        MembersRequest::Replace(name) => leader.raft.replace_voter(&name, deadline).await,
        MembersRequest::Levels => return levels(leader).await.map(Response::Levels),
        MembersRequest::RaiseLevel => return raise_level(leader).await.map(Response::Levels),
    };

    let refusal = match result {
        Ok(()) => None,
        Err(ChangeError::Refused(refused)) => Some(refused),
        // On slow links and disks, the two commits of a change outlast one request. That is
        // progress as long as a quorum responds, and the client's next request continues from
        // there.
        Err(ChangeError::Write(WriteError::Indeterminate)) if Instant::now() >= deadline => {
            Some(MembersRefused::NotCaughtUp)
        }
        Err(ChangeError::Write(error)) => return Err(error.into()),
    };

    // Confirm leadership, because only the current leader's verdict on a change is valid.
    leader.confirm_leadership().await?;
    Ok(match refusal {
        Some(refused) => Response::MembersRefused(refused),
        None => Response::Members(list_members(leader).await),
    })
}

/// Returns the feature levels of the cluster and its members, as of a linearizable read.
async fn levels(leader: &Leader) -> Result<Levels, LeaderError> {
    leader.confirm_leadership().await?;
    let members = leader.raft.members();
    let members = members.nodes.values().map(|member| {
        let level = if member.id == leader.local_id {
            Some(leader.links.config.level)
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

/// Raises the feature level to the highest that all members are known to support.
async fn raise_level(leader: &Leader) -> Result<Levels, LeaderError> {
    let current = levels(leader).await?;
    let Some(supported) = current.common().filter(|level| *level > current.network) else {
        return Ok(current);
    };

    let group = GroupId::NETWORK;
    let op = Op::Level(Raise(supported));
    leader.write(Command { group, op }).await?;
    levels(leader).await
}

/// Raises the cluster to the floor whenever this voter leads it, so that an idle cluster gets there
/// too. Returns once this voter has applied the raise.
pub(crate) async fn run_raise_to_floor(server: Arc<Server>) {
    let started_at = Instant::now();
    while server.links.required_level() < FLOOR {
        sleep((started_at.elapsed() / 10).clamp(RETRY_INTERVAL_MIN, RETRY_INTERVAL_MAX)).await;

        if let Some(voter) = server.voter.get().filter(|voter| voter.raft.is_leader()) {
            // After a failure, the next round tries again.
            let _ = timeout(QUORUM_TIMEOUT, voter.leader.raise_to_floor()).await;
        }
    }
}

/// Returns the members that are connected but do not respond to a ping. A killed process stays
/// connected for a while.
async fn unresponsive_members(leader: &Leader) -> BTreeSet<NodeId> {
    let members = leader.raft.members();
    let linked = members.nodes.keys().copied();
    let linked = linked.filter(|id| leader.links.is_linked(*id));

    let pings = linked.map(async |id| (id, is_responsive(&leader.links, id).await));
    let pings = join_all(pings).await.into_iter();
    let unresponsive = pings.filter(|(_, has_responded)| !has_responded);
    unresponsive.map(|(id, _)| id).collect()
}

/// Describes why a connected member lags, if it does. `lag` is `None` for a member that keeps up,
/// and `Some(None)` for one that has not reported its position yet.
fn lag_error(lag: Option<&Option<u64>>) -> Option<String> {
    Some(match lag? {
        Some(lag) => format!("{CATCHING_UP}: {lag} entries of the log are missing; wait"),
        None => format!("{CATCHING_UP}; wait"),
    })
}

/// Describes a voter under whose name an empty disk runs.
fn describe_empty_voter(leader: &Leader, name: &str) -> String {
    let obstacle = leader.raft.rejoin_obstacle(name);
    let rejoining =
        obstacle.map_or_default(|obstacle| format!(", and it waits to rejoin because {obstacle}"));
    let advice = unjoined_advice(name);
    format!("its data directory is empty{rejoining}; {advice}")
}

/// Lists the members and unjoined voters: voters first, then by name.
async fn list_members(leader: &Leader) -> Vec<MemberStatus> {
    let unresponsive = unresponsive_members(leader).await;
    let status = leader.raft.status().borrow().clone();
    let links = &leader.links;
    let members = &status.members;

    // These voters are connected, but their data directory belongs to no cluster yet.
    let peers = links.peers();
    let mut unjoined: Vec<_> = peers
        .iter()
        .filter(|peer| peer.network.is_none() && !members.nodes.contains_key(&peer.id))
        .filter_map(|peer| peer.voter.clone())
        .collect();

    let lags = leader.raft.lagging_members();

    let mut statuses = Vec::new();
    for member in members.nodes.values() {
        let is_unresponsive = unresponsive.contains(&member.id);
        let is_up =
            member.id == leader.local_id || (links.is_linked(member.id) && !is_unresponsive);
        let replacement = unjoined
            .iter()
            .position(|replacement| replacement.name == member.name);

        let error = if is_up {
            lag_error(lags.get(&member.id))
        } else if let Some(index) = replacement {
            // An empty disk runs under this member's name. It is reported here, and not listed
            // separately.
            unjoined.swap_remove(index);
            Some(describe_empty_voter(leader, &member.name))
        } else {
            match links.link_error(&member.name) {
                Some(error) => Some(error.to_string()),
                None if is_unresponsive => Some("it does not answer".into()),
                None => Some("not linked".into()),
            }
        };

        statuses.push(MemberStatus {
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
            error,
        });
    }

    statuses.extend(unjoined.into_iter().map(|voter| MemberStatus {
        error: Some("no member yet: name it in `once members set`".into()),
        name: voter.name,
        node_id: voter.id,
        addr: voter.addr,
        role: MemberRole::Guest,
    }));

    let is_waiting = |role| matches!(role, MemberRole::Learner | MemberRole::Guest);
    statuses.sort_by_key(|member| (is_waiting(member.role), member.name.clone()));
    statuses
}
