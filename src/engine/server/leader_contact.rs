//! Whether this voter is in touch with the others, and whether it hears the leader.

use std::sync::Arc;

use tokio::sync::watch;

use crate::engine::peer::Links;
use crate::engine::raft::{Raft, RaftStatus};
use crate::id::NodeId;
use crate::metrics::Counts;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct LeaderContact {
    /// The leader, if this voter reaches it: then it learns what others commit.
    pub(crate) leader: Option<NodeId>,
    /// This voter reaches a majority.
    pub(crate) is_connected: bool,
    /// Changes with the members. 0: this voter does not know them yet.
    pub(crate) members_at: u64,
}

impl LeaderContact {
    pub(super) fn of(status: &RaftStatus, me: NodeId, links: &Links) -> Self {
        let reaches = |node: &NodeId| *node == me || links.is_linked(*node);
        Self {
            leader: status.leader.filter(reaches),
            is_connected: status.members.is_majority(reaches),
            members_at: status.members.at.map_or(0, |at| at.index + 1),
        }
    }
}

/// Keeps `touch` up to date until the voter or its links end.
pub(super) async fn keep(
    raft: Arc<Raft>,
    me: NodeId,
    links: Arc<Links>,
    touch: Arc<watch::Sender<LeaderContact>>,
    counts: Arc<Counts>,
) {
    let (mut status, mut changes) = (raft.status(), links.changes());
    let mut last_leader = None;
    loop {
        changes.mark_unchanged();
        let known = status.borrow_and_update().clone();
        if known.leader.is_some() && known.leader != last_leader {
            counts.leader_changes.one();
            let name = |id: Option<NodeId>| Some(known.members.nodes.get(&id?)?.name.as_str());
            tracing::info!(
                target: super::LEADER_CHANGES,
                leader = name(known.leader),
                previous = name(last_leader),
                term = known.term,
                "new Raft leader"
            );
            last_leader = known.leader;
        }
        let now = LeaderContact::of(&known, me, &links);
        touch.send_if_modified(|told| std::mem::replace(told, now) != now);
        tokio::select! {
            changed = status.changed() => if changed.is_err() { return },
            changed = changes.changed() => if changed.is_err() { return },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::sleep;

    use crate::node::tests::tuned::Tuned;

    /// The first members have index 0, and observers are told the voters when this number changes.
    #[tokio::test(start_paused = true)]
    async fn first_members_differ_from_no_members() {
        let voters = Tuned::voters("a").await;
        assert_ne!(voters.server('a').touch().borrow().members_at, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn lost_link_is_news_only_if_the_majority_goes_with_it() {
        let voters = Tuned::voters("abc").await;
        let (leader, others) = voters.roles().await;
        let touch = voters.server(leader).touch();
        let leaders = || voters.node(leader).status().metrics.leader_changes;
        let before = leaders();
        assert!(before > 0);
        for (other, is_news) in others.into_iter().zip([false, true]) {
            voters.node(other).shutdown().await;
            sleep(Duration::from_millis(100)).await;
            assert_eq!(touch.has_changed().unwrap(), is_news);
            assert_eq!(leaders(), before);
        }
        assert!(!touch.borrow().is_connected);
    }
}
