//! The leader's membership reconciliation loop. It completes joint configurations that another
//! leader began, invites new members, notifies removed voters, and commits changed addresses.
//!
//! It acts only on a committed membership.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use openraft::ChangeMembers;
use tokio::time::{Instant, sleep, timeout};

use super::config::RPC_TIMEOUT;
use super::members::{change_membership, leave_joint_config};
use super::{Members, Raft};
use crate::engine::peer::{Member, MembershipPosition, bootstrap};

const RECONCILE_INTERVAL: Duration = Duration::from_millis(200);

/// How long one pass waits for a membership change to commit.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Reconciles the membership periodically until the voter is dropped.
pub(super) async fn run_membership_reconciler(raft: Weak<Raft>) {
    loop {
        sleep(RECONCILE_INTERVAL).await;
        let Some(raft) = raft.upgrade() else { return };
        let members = raft.members();

        // An uncommitted membership may still be rolled back.
        let is_committed = members
            .at
            .is_some_and(|at| at.index <= *raft.applied.borrow());
        if raft.is_leader() && is_committed {
            invite_unjoined(&raft, &members).await;
            notify_removed(&raft, &members).await;
            reconcile(&raft, &members).await;
        }
    }
}

/// Invites members that have not joined a cluster yet into this one.
async fn invite_unjoined(raft: &Raft, members: &Members) {
    let all_members: Vec<_> = members.nodes.values().cloned().collect();
    let peers = raft.links.peers().into_iter();
    let unjoined =
        peers.filter(|peer| peer.network.is_none() && members.nodes.contains_key(&peer.id));

    for peer in unjoined {
        let invitation = bootstrap::invite(&raft.links, peer.id, all_members.clone());
        // A failed invitation is retried in the next pass.
        if let Ok(Err(error)) = timeout(RPC_TIMEOUT, invitation).await {
            tracing::debug!(%peer, %error, "failed to invite a new member");
        }
    }
}

/// Notifies connected voters that they are no longer members. A removed node ID is never added
/// again.
async fn notify_removed(raft: &Raft, members: &Members) {
    let Some(at) = members.at else { return };
    let peers = raft.links.peers().into_iter();
    let removed = peers.filter(|peer| {
        peer.is_voter() && peer.network.is_some() && !members.nodes.contains_key(&peer.id)
    });
    let removed: Vec<_> = removed.collect();
    if removed.is_empty() {
        return;
    }

    // Confirm leadership with a ReadIndex first: a newer leader may have added these voters.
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
        let notification = bootstrap::notify_removed(&raft.links, peer.id, position);
        if let Ok(Ok(())) = timeout(RPC_TIMEOUT, notification).await {
            tracing::info!(%peer, id = %peer.id, "notified a voter of its removal");
        }
    }
}

/// Completes a joint configuration, whose initiator may be gone. Otherwise commits any addresses
/// and keys that have changed.
async fn reconcile(raft: &Raft, members: &Members) {
    // If the lock is taken, an operator's change is in progress.
    let Ok(_guard) = raft.membership_lock.try_lock() else {
        return;
    };

    // If a change finished in the meantime, `members` is stale, and the core would refuse it.
    if raft.status.borrow().members.at != members.at {
        return;
    }

    let deadline = Instant::now() + CHANGE_TIMEOUT;
    let is_joint_config = members.voters.len() > 1;
    let result = if is_joint_config {
        leave_joint_config(raft, members, deadline).await
    } else {
        let updates = changed_members(raft, members);
        if updates.is_empty() {
            return;
        }

        let change = ChangeMembers::SetNodes(updates);
        let changed = change_membership(raft, members.at, change, deadline).await;
        changed.map(drop)
    };

    if let Err(error) = result {
        tracing::warn!(%error, "membership change has not completed yet");
    }
}

/// Returns the members that advertise a different address or key than the membership records.
fn changed_members(raft: &Raft, members: &Members) -> BTreeMap<u64, Member> {
    let peers = raft.links.peers().into_iter();
    let advertised = peers.filter_map(|peer| peer.voter.clone());
    let advertised = advertised.chain(raft.links.local.member());

    let has_changed = |member: &Member| {
        let recorded = members.nodes.get(&member.id);
        recorded.is_some_and(|recorded| recorded != member)
    };

    let changed = advertised.filter(has_changed);
    changed.map(|member| (member.id.as_u64(), member)).collect()
}
