//! Snapshot and log compaction policy. openraft triggers snapshots by entry count; this adds
//! triggers for log size and idleness.
//!
//! Invariant: the log is purged only up to a state that is durable.

use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};

use super::Raft;
use super::blocking::BlockingPool;
use super::config::{IDLE_SNAPSHOT_DELAY, LOG_BYTES_KEPT};
use super::replication_gate::ReplicationGate;
use super::state_store::persist;
use crate::engine::storage::VoterState;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long maintenance may delay the next check.
const MAINTENANCE_TIMEOUT: Duration = Duration::from_millis(500);

/// Maintains the state and triggers snapshots and compaction until the voter is dropped.
pub(super) async fn run_snapshot_policy(raft: Weak<Raft>, gate: ReplicationGate) {
    let parts = |voter: Arc<Raft>| (voter.state.clone(), voter.blocking.clone());
    let Some((state, blocking)) = raft.upgrade().map(parts) else {
        return;
    };
    // openraft treats the state that was replayed at startup as a snapshot and would purge the log
    // before it, so make that state durable first. A failure means that the storage has failed,
    // which stops the voter.
    if persist(&state, &blocking).await.is_err() {
        return;
    }
    let mut is_maintaining = maintain(&state, &blocking).await;
    let mut applied = None;
    let mut last_applied_at = Instant::now();
    loop {
        sleep(CHECK_INTERVAL).await;
        let Some(raft) = raft.upgrade() else { return };
        if is_maintaining || state.needs_maintenance() {
            is_maintaining = maintain(&state, &blocking).await;
        }
        if raft.state.has_grown() {
            check_free_space(&raft).await;
        }
        let metrics = raft.core.data_metrics().borrow_watched().clone();
        if metrics.last_applied != applied {
            (applied, last_applied_at) = (metrics.last_applied, Instant::now());
        }
        let is_idle = last_applied_at.elapsed() >= IDLE_SNAPSHOT_DELAY;
        let is_large = raft.log.bytes() > LOG_BYTES_KEPT;
        let retention_index = raft.log.purge_index_retaining(LOG_BYTES_KEPT);
        // Errors mean that the core has stopped, which is reported elsewhere.
        if is_large && let Some(snapshot) = metrics.snapshot {
            let purge_index = retention_index.min(snapshot.index());
            let _ = raft
                .call(|core| async move { core.trigger().purge_log(purge_index).await })
                .await;
            gate.set_min_index(purge_index);
        }
        // A purge leaves the log at its size limit. Compare with the last snapshot, or one would be
        // taken every second.
        let is_due = is_large
            && metrics
                .snapshot
                .is_some_and(|last| last.index() < retention_index);
        // The first snapshot records the voters. Without it, the disk of a single-voter cluster
        // looks new.
        let is_first = metrics.snapshot.is_none();
        if metrics.last_applied > metrics.snapshot && (is_idle || is_due || is_first) {
            let _ = raft
                .call(|core| async move { core.trigger().snapshot().await })
                .await;
        }
    }
}

/// Runs steps of the state's background work, and returns whether some may remain. Each step is a
/// separate job, so that a flush waits for at most one.
async fn maintain(state: &VoterState, blocking: &BlockingPool) -> bool {
    let started_at = Instant::now();
    while started_at.elapsed() < MAINTENANCE_TIMEOUT {
        state.before_maintenance().await;
        let state = state.clone();
        let step = blocking.run_on_writer(move || state.maintain()).await;
        // An error means that the state is closed or has failed.
        if !matches!(step, Ok(Ok(true))) {
            return false;
        }
    }
    true
}

async fn check_free_space(raft: &Raft) {
    let state = raft.state.clone();
    state.before_sync().await;
    // An error means that the state is closed or has failed.
    let _ = raft.blocking.run(move || state.check_free_space()).await;
}
