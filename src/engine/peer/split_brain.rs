//! Split-brain detection: voters of one list that belong to different clusters.
//!
//! This happens if each voter was bootstrapped alone by mistake, or if a backup was restored on
//! every machine. Each cluster would then decide every cell independently. Two guards prevent that:
//!
//! ```text
//! a voter that is its cluster's only member -> does not lead and refuses observers
//! an observer that has reached a cluster    -> uses it only after checking for others
//! ```
//!
//! Only single-voter clusters need the guards, because a restore produces one, whereas the
//! bootstrap of a larger cluster requires every listed voter to agree.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::advice::RECOVERY_ADVICE;
use super::bootstrap::wait_reason::WaitReason;
use super::identity::Member;
use super::link::registry::Links;

/// Sets whether this voter refuses observers because it does not yet know if it may lead. An
/// admitted observer would stay with this cluster permanently.
pub(crate) fn set_closed_to_observers(links: &Links, is_closed: bool) {
    let closed = &links.split_brain.is_closed_to_observers;
    closed.store(is_closed, Ordering::SeqCst);
}

/// Explains to an observer why voters of another cluster refuse it.
pub(super) fn describe_network_mismatch(links: &Links) -> String {
    network_mismatch(links).unwrap_or_else(|| split_brain_message(links.outages.foreign_voters()))
}

/// Returns whether a configured voter is known to belong to another cluster.
pub(crate) fn knows_other_cluster(links: &Links) -> bool {
    !links.foreign_voters().is_empty()
}

/// Waits until a configured voter is found in another cluster, and returns all such voters.
pub(crate) async fn wait_for_split_brain(links: &Links) -> Vec<String> {
    let mut outages = links.outages.by_voter.subscribe();
    loop {
        let foreign = links.foreign_voters();
        if !foreign.is_empty() || outages.changed().await.is_err() {
            return foreign;
        }
    }
}

/// Waits until every voter of another cluster has linked to this one, for example with a new data
/// directory. Passes the remaining voters to `report`.
///
/// A voter that no longer responds still counts, because it may only be partitioned from this voter
/// and keep serving its own cluster.
pub(crate) async fn wait_for_split_brain_resolution(links: &Links, report: impl Fn(WaitReason)) {
    let mut outages = links.outages.by_voter.subscribe();
    loop {
        let foreign = links.foreign_voters();
        if foreign.is_empty() {
            return;
        }

        report(WaitReason::SplitBrain(foreign));
        // This fails only after `Links` has been dropped.
        let _ = outages.changed().await;
    }
}

/// Returns whether this node has learned the cluster's membership.
pub(super) fn knows_members(links: &Links) -> bool {
    !links.contacts.members.borrow().is_empty()
}

/// Records the `voters` of an observer's watch update, which are empty unless they have changed, and
/// waits for the split-brain guard. Returns `false` if the update's sender is still starting and does
/// not know the membership.
pub(crate) async fn confirm_members(links: &Links, voters: &[Member]) -> bool {
    if !voters.is_empty() {
        links.set_members(voters, &[]);
    } else if !knows_members(links) {
        return false;
    }

    links.wait_until_network_confirmed().await;
    true
}

/// Waits until this observer cannot continue because its voters belong to several clusters, or to a
/// different one than it joined. Returns the reason.
pub(crate) async fn wait_for_network_mismatch(links: &Links) -> String {
    let mut outages = links.outages.by_voter.subscribe();
    let mut members = links.contacts.members.subscribe();
    loop {
        outages.mark_unchanged();
        members.mark_unchanged();
        if let Some(reason) = network_mismatch(links) {
            return reason;
        }

        tokio::select! {
            _ = outages.changed() => {}
            _ = members.changed() => {}
        }
    }
}

/// Returns why this observer must stop: a quorum of its voters has moved to another cluster, or its
/// cluster has a single voter while a configured voter belongs to another.
fn network_mismatch(links: &Links) -> Option<String> {
    // An observer without a cluster may still find one.
    links.local.network()?;

    // A linked voter is about to report the members, which are needed to distinguish the two cases.
    if !knows_members(links) && !links.linked_voters().is_empty() {
        return None;
    }

    let moved = links.outages.foreign_voters();
    let voters = links.voter_names();
    let moved_count = moved.iter().filter(|name| voters.contains(*name)).count();
    let has_quorum_moved = moved_count > voters.len() / 2;
    if has_quorum_moved {
        return Some(format!(
            "the cluster was restored or bootstrapped again: {} now belong to another cluster; \
             restart this program, and if the error persists, give it a new ticket",
            moved.join(", ")
        ));
    }

    // Unlike `moved`, this includes only configured voters.
    let foreign = links.foreign_voters();
    let is_single_voter = links.contacts.members.borrow().len() == 1;
    if is_single_voter && !foreign.is_empty() {
        return Some(split_brain_message(voters.into_iter().chain(foreign)));
    }

    None
}

fn split_brain_message(voters: impl IntoIterator<Item = String>) -> String {
    let sorted_and_distinct: BTreeSet<String> = voters.into_iter().collect();
    let names: Vec<String> = sorted_and_distinct.into_iter().collect();

    format!(
        "split brain: the voters {} belong to different clusters, so nothing is done; \
         {RECOVERY_ADVICE}",
        names.join(", ")
    )
}
