//! Tracks whether this voter can reach the leader and a quorum.

use std::sync::Arc;

use tokio::sync::watch;

use crate::engine::peer::Links;
use crate::engine::raft::Raft;
use crate::engine::raft::progress::has_unsaved_term;
use crate::id::NodeId;
use crate::metrics::NodeMetrics;

/// What this voter can currently reach, as seen from Raft's status and its connections.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LeaderContact {
    /// The leader, if this voter is connected to it and therefore receives commits.
    pub(crate) leader: Option<NodeId>,
    /// Whether this voter is connected to a quorum.
    pub(crate) reaches_quorum: bool,
    /// Changes whenever the membership does. Zero means that the membership is not known yet.
    pub(crate) members_at: u64,
    /// Whether this voter applies nothing although others do: see `stall.rs`.
    pub(crate) is_stalled: bool,
}

impl LeaderContact {
    /// Returns whether a read barrier can start.
    pub(super) fn has_quorum(&self) -> bool {
        self.leader.is_some() && self.reaches_quorum
    }
}

/// Updates `contact_tx` and logs leader changes until Raft or the connections shut down.
pub(super) async fn run_contact_monitor(
    raft: Arc<Raft>,
    local_id: NodeId,
    links: Arc<Links>,
    mut is_stalled: watch::Receiver<bool>,
    contact_tx: watch::Sender<LeaderContact>,
    metrics: Arc<NodeMetrics>,
) {
    let mut status = raft.status();
    let mut changes = links.changes();
    let mut last_leader = None;

    loop {
        changes.mark_unchanged();
        let current = status.borrow_and_update().clone();

        if current.leader.is_some() && current.leader != last_leader {
            metrics.leader_changes.increment();
            // A new or lagging voter can learn of a leader before the membership that names it.
            let name = |id: Option<NodeId>| match current.members.nodes.get(&id?) {
                Some(member) => Some(member.name.clone()),
                None => Some(links.peer(id?)?.voter.as_ref()?.name.clone()),
            };
            tracing::info!(
                target: super::LEADER_CHANGES_TARGET,
                leader = name(current.leader).as_deref(),
                previous = name(last_leader).as_deref(),
                term = current.term,
                "new Raft leader"
            );
            last_leader = current.leader;
        }

        let is_reachable = |node: &NodeId| *node == local_id || links.is_linked(*node);
        let mut contact = LeaderContact {
            leader: current.leader.filter(is_reachable),
            reaches_quorum: current.members.is_quorum(is_reachable),
            members_at: current.members.at.map_or(0, |at| at.index + 1),
            is_stalled: *is_stalled.borrow_and_update(),
        };
        // A core that waits for its disk cannot report a new leader. Without one, requests go to
        // the other voters.
        if has_unsaved_term(&raft) {
            contact.leader = None;
        }
        contact_tx.send_if_modified(|published| std::mem::replace(published, contact) != contact);

        tokio::select! {
            changed = status.changed() => if changed.is_err() { return },
            changed = changes.changed() => if changed.is_err() { return },
            changed = is_stalled.changed() => if changed.is_err() { return },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use crate::node::tests::tuned::TunedCluster;

    /// The initial membership has index 0, and observers receive the voters only when this number
    /// changes.
    #[tokio::test(start_paused = true)]
    async fn first_members_differ_from_no_members() {
        let voters = TunedCluster::voters("a").await;
        assert_ne!(voters.server('a').leader_contact().borrow().members_at, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn lost_connection_is_published_only_if_quorum_is_lost() {
        let voters = TunedCluster::voters("abc").await;
        let (leader, others) = voters.roles().await;
        let contact = voters.server(leader).leader_contact();
        let leaders = || voters.node(leader).status().metrics.leader_changes;
        let before = leaders();
        assert!(before > 0);
        for (other, is_published) in others.into_iter().zip([false, true]) {
            voters.node(other).shutdown().await;
            sleep(Duration::from_millis(100)).await;
            assert_eq!(contact.has_changed().unwrap(), is_published);
            assert_eq!(leaders(), before);
        }
        assert!(!contact.borrow().reaches_quorum);
    }
}
