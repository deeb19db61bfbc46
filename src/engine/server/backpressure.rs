//! When a leader takes no more writes, so that nothing grows without a bound.

use std::sync::Weak;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{LeaderContact, Server};
use crate::engine::raft::Raft;
use crate::limits::Limits;

/// The most bytes of log that no snapshot covers. If there are more, the disks of all voters are
/// behind.
const LOG_BYTES_MAX: u64 = 256 * 1024 * 1024;

/// How long a full queue may stand still before another voter is to lead.
const STUCK: Duration = Duration::from_secs(5);

const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Whether this voter leads and its disk, or that of the others, has too much to do.
pub(super) fn is_full(raft: &Raft, limits: &Limits) -> bool {
    (raft.log_bytes() > LOG_BYTES_MAX || has_full_queue(raft, limits)) && raft.leads()
}

fn has_full_queue(raft: &Raft, limits: &Limits) -> bool {
    raft.queued_bytes() > limits.disk_queue_bytes_max
}

/// Gives the leadership away if the disk of this leader hangs. The others are a majority without
/// it, so it would lead on, and refuse all writes of the network.
pub(super) async fn keep(server: Weak<Server>) {
    let (mut synced, mut since, mut gave_way) = (0, Instant::now(), false);
    loop {
        sleep(LOOK_EVERY).await;
        let Some(server) = server.upgrade() else {
            return;
        };
        let Some(raft) = server.raft() else { continue };
        let now = raft.synced();
        let is_stuck = now == synced && has_full_queue(raft, &server.limits) && raft.leads();
        if !is_stuck {
            (synced, since) = (now, Instant::now());
            if std::mem::take(&mut gave_way) {
                let touch = LeaderContact::of(&raft.status().borrow(), server.me, &server.links);
                server.touch.send_replace(touch);
            }
        } else if gave_way {
            // Its core waits for the disk, and does not say that it leads no more.
            server.touch.send_replace(LeaderContact::default());
        } else if since.elapsed() >= STUCK {
            gave_way = raft.give_way().await;
            if gave_way {
                tracing::warn!("the disk of this leader hangs: another voter leads");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::tests::tuned::Tuned;
    use crate::once::Once;

    const QUEUE_BYTES: usize = 1 << 20;

    /// Three voters and their leader, whose disk hangs with a full queue.
    async fn hanging() -> (Tuned, char) {
        let limits = Limits::default().disk_queue_bytes_max(QUEUE_BYTES);
        let voters = Tuned::with("abc", |_, node| node.limits(limits)).await;
        let (leader, _) = voters.roles().await;
        voters.disk(leader).hold_syncs();
        for cell in ["one", "two"] {
            let cell = Once::<String>::writer(voters.node(leader), cell);
            assert!(cell.write("x".repeat(QUEUE_BYTES / 2)).await.is_ok());
        }
        (voters, leader)
    }

    #[tokio::test(start_paused = true)]
    async fn leader_is_full_while_more_waits_for_its_disk_than_may() {
        let (voters, leader) = hanging().await;
        let raft = voters.server(leader).raft().unwrap();
        let is_full = |bytes| is_full(raft, &Limits::default().disk_queue_bytes_max(bytes));
        assert!(is_full(raft.queued_bytes() - 1));
        assert!(!is_full(raft.queued_bytes()));
    }

    #[tokio::test(start_paused = true)]
    async fn leader_gives_way_when_its_full_queue_has_stood_still_for_a_while() {
        let (voters, leader) = hanging().await;
        let others = || "abc".chars().filter(|name| *name != leader);
        let leads = |name| voters.server(name).raft().unwrap().leads();
        sleep(STUCK / 2).await;
        assert!(!others().any(leads), "the disk may only be slow");
        sleep(STUCK).await;
        assert!(others().any(leads));
    }

    #[tokio::test(start_paused = true)]
    async fn leader_with_nothing_to_write_stays() {
        let voters = Tuned::voters("abc").await;
        let term = voters.node('a').status().term;
        sleep(2 * STUCK).await;
        assert_eq!(voters.node('a').status().term, term);
    }
}
