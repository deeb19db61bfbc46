//! A voter's checks of its own disk against what a peer has reported. A peer's refusal alone does
//! not retire a voter, because it may be a false alarm.
//!
//! A copy from the time when the cluster had one voter is its own quorum, so it can write alone
//! until its record count looks current. The check of the membership entries still reveals it,
//! unless the original runs beside it, or the copy has written more than its log retains and has
//! changed its address or secret. A copy that keeps leading tells the other voters that they are
//! removed, and witnesses that have met it refuse the original. Removed voters keep their data, so
//! the recovery procedure still applies.

use crate::engine::peer::link::registry::Links;
use crate::engine::peer::retirement::Retirement;

/// Returns whether this voter's log has reached record `expected`, and retires the voter if not.
pub(crate) fn is_own_disk_current(links: &Links, expected: u64) -> bool {
    let is_current = links
        .local
        .store()
        .is_none_or(|store| store.synced() >= expected);

    if !is_current {
        links.retire(Retirement::OldCopy);
    }
    is_current
}

/// Retires this voter if it is its own quorum, but lacks the committed membership entry at `index`.
///
/// A copy from before the cluster grew can write until its record number looks current, and may
/// never receive a message from another leader.
///
/// The check fails only if the cluster has two histories, because a voter that can elect itself has
/// every committed entry, and its log is read after the peer has reported `index`.
pub(super) async fn check_own_membership(links: &Links, index: u64) {
    if let Some(store) = links.local.store()
        && store.members_index() != index
        && store.leads_alone_without(links.local.id(), index).await
    {
        // Not `OldCopy`, because this voter has decided values of its own meanwhile.
        links.retire(Retirement::Diverged);
    }
}
