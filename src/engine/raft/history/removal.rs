//! Checks a notice that this voter was removed. An old copy that leads alone announces removals
//! from its own history, and a removal is permanent.

use crate::engine::peer::MembershipPosition;
use crate::engine::raft::Raft;

/// Returns whether this voter is still a member although a peer announces its removal by the
/// membership entry at `at`.
pub(crate) fn is_member_since(raft: &Raft, at: MembershipPosition) -> bool {
    let members = raft.members();

    // A voter that is stopping cannot read its state, and in doubt it stays a member.
    let Ok(applied) = raft.state.applied().map(|applied| applied.at) else {
        return true;
    };

    // The status has no membership until Raft has published one. A voter that has applied entries
    // stays a member until then.
    let Some(members_at) = members.at else {
        return applied.is_some();
    };

    // The notice is outdated if this voter has a newer membership. If this voter has instead
    // applied its own entry at the index of the claimed removal, the two logs have diverged and no
    // longer belong to one cluster.
    let is_newer = (members_at.term, members_at.index) > (at.term, at.index);
    let has_diverged = applied.is_some_and(|applied| applied.index >= at.index);
    (is_newer || has_diverged) && members.nodes.contains_key(&raft.local_id)
}
