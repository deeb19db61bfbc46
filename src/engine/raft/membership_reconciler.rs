//! What a leader does for the members by itself: it finishes changes that another leader began,
//! invites new members, tells removed voters that they are removed, and logs new addresses.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use openraft::ChangeMembers;
use tokio::time::{Instant, sleep, timeout};

use super::config::RPC_TIMEOUT;
use super::members::{change_membership, finish};
use super::{Members, Raft};
use crate::engine::peer::{Member, MembershipPosition, bootstrap};

/// How often a leader looks whether there is something to do.
const LOOK_EVERY: Duration = Duration::from_millis(200);

/// How long a leader waits for the end of a change before it looks again.
const FINISH: Duration = Duration::from_secs(5);

/// Runs until the voter is gone.
pub(super) async fn keep(raft: Weak<Raft>) {
    loop {
        sleep(LOOK_EVERY).await;
        let Some(raft) = raft.upgrade() else { return };
        let members = raft.status.borrow().members.clone();
        // Before it is committed, the membership may change back.
        let is_committed = members
            .at
            .is_some_and(|at| at.index <= *raft.applied.borrow());
        if raft.leads() && is_committed {
            invite(&raft, &members).await;
            tell_removed(&raft, &members).await;
            change(&raft, &members).await;
        }
    }
}

/// Tells members that wait for a network that they belong to this one.
async fn invite(raft: &Raft, members: &Members) {
    let all: Vec<_> = members.nodes.values().cloned().collect();
    let peers = raft.links.peers().into_iter();
    for guest in peers.filter(|peer| peer.network.is_none() && members.nodes.contains_key(&peer.id))
    {
        let invited = bootstrap::invite(&raft.links, guest.id, all.clone());
        // Who has not heard it is asked again.
        if let Ok(Err(error)) = timeout(RPC_TIMEOUT, invited).await {
            tracing::debug!(%guest, %error, "a new member was not invited");
        }
    }
}

/// Tells voters that are no members any more. An id that was removed never comes back.
async fn tell_removed(raft: &Raft, members: &Members) {
    let Some(at) = members.at else { return };
    let peers = raft.links.peers().into_iter();
    let removed = peers.filter(|peer| {
        peer.is_voter() && peer.network.is_some() && !members.nodes.contains_key(&peer.id)
    });
    let removed: Vec<_> = removed.collect();
    if removed.is_empty() {
        return;
    }
    // Another leader may have made them members, unknown to this one.
    let confirmed = async { raft.wait_until_applied(raft.read_index().await?).await };
    let is_confirmed = matches!(timeout(RPC_TIMEOUT, confirmed).await, Ok(Some(())));
    if !is_confirmed || raft.status.borrow().members.at != members.at {
        return;
    }
    for peer in removed {
        let position = MembershipPosition {
            term: at.term,
            index: at.index,
        };
        let told = bootstrap::tell_removed(&raft.links, peer.id, position);
        if let Ok(Ok(())) = timeout(RPC_TIMEOUT, told).await {
            tracing::info!(%peer, id = %peer.id, "told a voter that it was removed");
        }
    }
}

/// Finishes a change that is half done: nobody else may know of it any more. Logs what voters say
/// of themselves, if that has changed.
async fn change(raft: &Raft, members: &Members) {
    // An operator's change is in progress.
    let Ok(_changing) = raft.changing.try_lock() else {
        return;
    };
    // A change may have ended meanwhile. Then `members` is old and would undo that change.
    if raft.status.borrow().members.at != members.at {
        return;
    }
    let deadline = Instant::now() + FINISH;
    let changed = if members.voters.len() > 1 {
        finish(raft, members, deadline).await
    } else {
        let moved = moved(raft, members);
        if moved.is_empty() {
            return;
        }
        change_membership(raft, ChangeMembers::SetNodes(moved), deadline).await
    };
    if let Err(error) = changed {
        tracing::warn!(%error, "a change of the members is not finished yet");
    }
}

/// Members whose address or key is not that of the membership any more.
fn moved(raft: &Raft, members: &Members) -> BTreeMap<u64, Member> {
    let peers = raft.links.peers().into_iter();
    let told = peers.filter_map(|peer| peer.voter.clone());
    let told = told.chain(raft.links.own_member());
    let has_moved = |member: &Member| {
        let known = members.nodes.get(&member.id);
        known.is_some_and(|known| known != member)
    };
    let moved = told.filter(has_moved);
    moved.map(|member| (member.id.as_u64(), member)).collect()
}
