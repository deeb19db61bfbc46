//! CheckQuorum: makes a leader that has lost its quorum step down.
//!
//! A follower honors its leader for as long as heartbeats arrive. If a fault delivers them but
//! loses the responses, nothing would ever be committed again.

use std::sync::Weak;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::step_aside::step_aside;
use crate::engine::peer::is_responsive;
use crate::engine::raft::Raft;
use crate::engine::raft::config::Timing;
use crate::engine::raft::replication_gate::ReplicationGate;
use crate::id::NodeId;

/// The shortest [`quorum_timeout`], as a multiple of the lease.
const QUORUM_TIMEOUT_LEASES: u32 = 4;

/// The [`quorum_timeout`] while a quorum is linked. With the pings and an election, it still ends
/// within the default write timeout. A queue that takes the round trip above 3 s therefore makes
/// the leader step down again and again.
pub(crate) const LINKED_QUORUM_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Checks the leader's quorum periodically until the voter is dropped.
pub(crate) async fn run_check_quorum(raft: Weak<Raft>, gate: ReplicationGate, timing: Timing) {
    let mut acknowledged_at = Instant::now();
    let mut last_ack = None;
    loop {
        sleep(timing.lease() / 2).await;
        let Some(voter) = raft.upgrade() else { return };

        if !voter.is_leader() {
            acknowledged_at = Instant::now();
            continue;
        }

        // An acknowledgment carries the time of its request. Count from its arrival instead,
        // because on a slow link even the newest one is old.
        let ack = voter.quorum_ack_mark();
        if ack != last_ack || voter.is_sole_voter() {
            last_ack = ack;
            acknowledged_at = Instant::now();
        }
        let quorum_timeout = quorum_timeout(&voter, timing);
        drop(voter);

        if acknowledged_at.elapsed() < quorum_timeout {
            continue;
        }

        // A follower's acknowledgment can wait for an fsync, but its response to a ping cannot. If
        // disks are the cause, another leader would wait for the same disks. Behind a long queue it
        // is the ping that times out, while the acknowledgment of an earlier request still arrives.
        let is_acknowledged = || {
            raft.upgrade()
                .is_some_and(|leader| leader.quorum_ack_mark() != last_ack)
        };
        let has_quorum = async || quorum_responds(&raft).await || is_acknowledged();
        if has_quorum().await {
            continue;
        }

        tracing::info!("this leader has lost its quorum and lets the others elect a new one");
        let recovery = async {
            while !has_quorum().await {
                sleep(timing.lease() / 2).await;
            }
        };
        step_aside(&gate, timing, recovery).await;
        acknowledged_at = Instant::now();
    }
}

/// Returns how long a leader may go without a quorum's acknowledgment before it pings the members.
///
/// The link to a voter that has gone silent times out by itself. While a quorum is still linked, a
/// full queue is therefore the likelier cause, and another leader would wait in the same queue.
fn quorum_timeout(raft: &Raft, timing: Timing) -> Duration {
    let timeout = QUORUM_TIMEOUT_LEASES * timing.lease();
    let members = raft.members();

    if members.is_quorum(|id| *id == raft.local_id || raft.links.is_linked(*id)) {
        timeout.max(LINKED_QUORUM_TIMEOUT)
    } else {
        timeout
    }
}

/// Pings all members and returns whether a quorum responded.
async fn quorum_responds(raft: &Weak<Raft>) -> bool {
    let Some(voter) = raft.upgrade() else {
        return false;
    };

    let local_id = voter.local_id;
    let links = voter.links.clone();
    let members = voter.members();
    drop(voter);

    let ping = async |id: &NodeId| is_responsive(&links, *id).await.then_some(*id);
    let responded = join_all(members.nodes.keys().map(ping)).await;
    members.is_quorum(|id| *id == local_id || responded.contains(&Some(*id)))
}

#[cfg(test)]
mod tests;
