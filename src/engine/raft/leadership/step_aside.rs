//! Lets the other voters elect a new leader.
//!
//! openraft has no call to step down, and a transfer needs a working core and a successor that has
//! the whole log. The leader therefore pauses replication until the followers' leases have expired.
//! The pause is temporary, because this voter may be the only one whose log is complete enough to
//! lead. Requests in flight are not canceled, so a needless pause discards nothing.

use tokio::time::timeout;

use crate::engine::raft::config::Timing;
use crate::engine::raft::replication_gate::ReplicationGate;

/// Pauses replication until the others can have begun an election, or until `recovery` resolves.
pub(crate) async fn step_aside(gate: &ReplicationGate, timing: Timing, recovery: impl Future) {
    let _pause = gate.pause();

    // Allow for the longest lease, plus the election timeout and time for the pre-vote.
    let _ = timeout(timing.lease_max() + 2 * timing.lease(), recovery).await;
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pause_outlasts_the_longest_lease_and_then_ends() {
        let (gate, timing) = (ReplicationGate::default(), Timing::default());
        let is_paused_later = async {
            sleep(timing.lease_max() + timing.lease()).await;
            gate.is_paused()
        };

        let ((), was_paused) =
            tokio::join!(step_aside(&gate, timing, pending::<()>()), is_paused_later);

        assert!(was_paused);
        assert!(!gate.is_paused());
    }
}
