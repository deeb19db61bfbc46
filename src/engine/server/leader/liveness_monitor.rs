//! The background loop that drives the leader's failure detector.
//!
//! It runs at a fixed interval and on every change of the Raft status. The tracker needs elections
//! and quorum acknowledgments because heartbeats cannot arrive during an outage, which therefore
//! must not count against a session or an attempt.

use std::sync::Weak;
use std::time::Duration;

use tokio::time::sleep;

use super::leases::LeaseLeader;
use crate::engine::server::{RunningVoter, Server};
use crate::id::Version;

/// How often the leader checks for expired sessions.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Feeds elections and quorum acknowledgments to the liveness tracker and ends expired sessions,
/// until the voter is dropped.
pub(crate) async fn run_liveness_monitor(server: Weak<Server>) {
    let status = server
        .upgrade()
        .and_then(|server| Some(server.raft()?.status()));
    let Some(mut status) = status else {
        return;
    };

    loop {
        let term = status.borrow_and_update().term;
        let Some(server) = server.upgrade() else {
            return;
        };

        if let Some(RunningVoter { leader, raft, .. }) = server.voter.get() {
            leader.liveness.observe_term(term);

            // An unreadable state stops this voter, so the error can be ignored here.
            if raft.is_leader()
                && let Ok(applied) = server.state.applied()
            {
                let applied = Version::new(applied.at.map_or(0, |at| at.index));
                leader.liveness.on_elected(term, applied);
                if let Some(at) = raft.last_quorum_ack() {
                    leader.liveness.record_quorum_ack(at);
                }

                // A failure is retried at the next check.
                let _ = LeaseLeader(leader).end_expired_sessions().await;
            }
        }

        // Do not keep the server alive during the wait.
        drop(server);
        tokio::select! {
            () = sleep(EXPIRY_CHECK_INTERVAL) => {}
            changed = status.changed() => if changed.is_err() { return },
        }
    }
}
