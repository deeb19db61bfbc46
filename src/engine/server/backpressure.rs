//! Backpressure: the leader rejects writes while its log or disk queue is too large.

use crate::engine::raft::Raft;
use crate::limits::Limits;

/// The maximum size of the uncompacted log. Beyond it, the voters' disks are not keeping up.
const LOG_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// Returns whether this voter is the leader and must reject writes until the disks catch up.
pub(super) fn is_overloaded(raft: &Raft, limits: &Limits) -> bool {
    let is_full =
        raft.log_exceeds(LOG_BYTES_MAX) || raft.queued_bytes() > limits.disk_queue_bytes_max;
    is_full && raft.is_leader()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::tuned::TunedCluster;
    use crate::once::Once;

    const QUEUE_BYTES: usize = 1 << 20;

    /// Starts three voters, stalls the leader's disk and fills its queue. Also returns the leader's
    /// name.
    async fn stalled_leader() -> (TunedCluster, char) {
        let limits = Limits::default().disk_queue_bytes_max(QUEUE_BYTES);
        let voters = TunedCluster::with("abc", |_, node| node.limits(limits)).await;
        let (leader, _) = voters.roles().await;
        voters.disk(leader).hold_syncs();
        for cell in ["one", "two"] {
            let cell = Once::<String>::writer(voters.node(leader), cell);
            assert!(cell.write("x".repeat(QUEUE_BYTES / 2)).await.is_ok());
        }
        (voters, leader)
    }

    #[tokio::test(start_paused = true)]
    async fn leader_is_overloaded_while_disk_queue_exceeds_limit() {
        let (voters, leader) = stalled_leader().await;
        let raft = voters.server(leader).raft().unwrap();
        let exceeds_limit =
            |bytes| is_overloaded(raft, &Limits::default().disk_queue_bytes_max(bytes));
        assert!(exceeds_limit(raft.queued_bytes() - 1));
        assert!(!exceeds_limit(raft.queued_bytes()));
    }
}
