//! Makes a leader that has lost its quorum give way (check-quorum).
//!
//! A follower stays loyal for as long as heartbeats arrive. If a fault delivers them but loses the
//! responses, nothing would ever be committed again. openraft has no call to step down, so the
//! leader stops sending until the followers' leases have expired. The silence is temporary, because
//! this voter may be the only one whose log is complete enough to lead.

use std::sync::Weak;

use futures::future::join_all;
use tokio::time::{Instant, sleep};

use super::Raft;
use super::config::Timing;
use super::replication_gate::Sending;
use crate::engine::peer::responds;
use crate::id::NodeId;

/// How long a leader goes without a quorum's acknowledgement before it investigates, in leases.
const QUORUM_TIMEOUT_LEASES: u32 = 4;

/// Runs until the voter is gone.
pub(super) async fn keep(raft: Weak<Raft>, sending: Sending, timing: Timing) {
    let mut acknowledged_at = Instant::now();
    loop {
        sleep(timing.lease() / 2).await;
        let Some(voter) = raft.upgrade() else { return };
        if !voter.leads() {
            acknowledged_at = Instant::now();
            continue;
        }
        acknowledged_at = acknowledged_at.max(voter.answered_at().unwrap_or(acknowledged_at));
        drop(voter);
        if acknowledged_at.elapsed() < QUORUM_TIMEOUT_LEASES * timing.lease() {
            continue;
        }
        // Followers acknowledge a heartbeat only after their pending fsyncs, but answer pings at
        // once. If disks are the cause, another leader would wait for the same disks.
        if quorum_responds(&raft).await {
            continue;
        }
        tracing::info!("this leader has lost its quorum and lets the others elect a new one");
        sending.set_silent(true);
        // The longest lease, the election timeout, and time for the pre-vote.
        let end = Instant::now() + timing.lease_max() + 2 * timing.lease();
        while Instant::now() < end && !quorum_responds(&raft).await {
            sleep(timing.lease() / 2).await;
        }
        sending.set_silent(false);
        acknowledged_at = Instant::now();
    }
}

/// Pings all members.
async fn quorum_responds(raft: &Weak<Raft>) -> bool {
    let Some(voter) = raft.upgrade() else {
        return false;
    };
    let (me, links) = (voter.me, voter.links.clone());
    let members = voter.status.borrow().members.clone();
    drop(voter);
    let ping = async |id: &NodeId| responds(&links, *id).await.then_some(*id);
    let responded = join_all(members.nodes.keys().map(ping)).await;
    members.is_majority(|id| *id == me || responded.contains(&Some(*id)))
}
