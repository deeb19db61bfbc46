//! Backpressure: the leader rejects writes while its log or disk queue is too large, and transfers
//! leadership if its disk stalls.

use std::sync::Weak;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{LeaderContact, Server};
use crate::engine::raft::Raft;
use crate::limits::Limits;

/// The maximum size of the uncompacted log. Beyond it, the voters' disks are not keeping up.
const LOG_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// How long a full disk queue may make no progress before the leader transfers leadership.
const DISK_STALL_TIMEOUT: Duration = Duration::from_secs(5);

const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Returns whether this voter is the leader and must reject writes until the disks catch up.
pub(super) fn is_overloaded(raft: &Raft, limits: &Limits) -> bool {
    (raft.log_exceeds(LOG_BYTES_MAX) || has_full_queue(raft, limits)) && raft.is_leader()
}

fn has_full_queue(raft: &Raft, limits: &Limits) -> bool {
    raft.queued_bytes() > limits.disk_queue_bytes_max
}

/// Transfers leadership if this leader's disk stalls. The followers form a quorum without it, so it
/// would otherwise stay the leader and reject every write.
pub(super) async fn run_disk_stall_monitor(server: Weak<Server>) {
    let mut last_synced = 0;
    let mut last_progress_at = Instant::now();
    let mut transferred_leadership = false;

    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(server) = server.upgrade() else {
            return;
        };
        let Some(raft) = server.raft() else { continue };

        let synced = raft.synced_sequence();
        let is_stalled =
            synced == last_synced && has_full_queue(raft, &server.limits) && raft.is_leader();
        if !is_stalled {
            last_synced = synced;
            last_progress_at = Instant::now();

            // The stall is over, so publish the real contact in place of the empty one below.
            if transferred_leadership {
                transferred_leadership = false;
                let contact =
                    LeaderContact::new(&raft.status().borrow(), server.local_id, &server.links);
                server.leader_contact.send_replace(contact);
            }
        } else if transferred_leadership {
            // The Raft core is blocked on the disk and cannot report that it is no longer the
            // leader. Publish an empty contact, so that requests go to other voters.
            server.leader_contact.send_replace(LeaderContact::default());
        } else if last_progress_at.elapsed() >= DISK_STALL_TIMEOUT {
            transferred_leadership = raft.transfer_leadership().await;
            if transferred_leadership {
                tracing::warn!(
                    "this leader's disk is stalled; transferred leadership to another voter"
                );
            }
        }
    }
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

    #[tokio::test(start_paused = true)]
    async fn leader_transfers_leadership_when_full_queue_stalls() {
        let (voters, leader) = stalled_leader().await;
        let others = || "abc".chars().filter(|name| *name != leader);
        let is_leader = |name| voters.server(name).raft().unwrap().is_leader();
        sleep(DISK_STALL_TIMEOUT / 2).await;
        assert!(!others().any(is_leader), "the disk may only be slow");
        sleep(DISK_STALL_TIMEOUT).await;
        assert!(others().any(is_leader));
    }

    #[tokio::test(start_paused = true)]
    async fn idle_leader_keeps_leadership() {
        let voters = TunedCluster::voters("abc").await;
        let term = voters.node('a').status().term;
        sleep(2 * DISK_STALL_TIMEOUT).await;
        assert_eq!(voters.node('a').status().term, term);
    }
}
