//! When the state is made durable and the log before it goes, beside openraft's own rule, which
//! counts entries: by bytes, and when nothing is written any more.

use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::time::{Instant, sleep};

use super::Raft;
use super::config::{LOG_BYTES_KEPT, SNAPSHOT_AFTER_IDLE};
use super::replication_gate::Sending;
use super::state_store::persist;

const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Runs until the voter is gone.
pub(super) async fn keep(raft: Weak<Raft>, sending: Sending) {
    let parts = |voter: Arc<Raft>| (voter.state.clone(), voter.blocking.clone());
    let Some((state, blocking)) = raft.upgrade().map(parts) else {
        return;
    };
    // openraft takes what the start has applied again for a snapshot, and would purge the log
    // before it. So make it durable first. If this fails, the state has failed: the voter stops.
    if persist(&state, &blocking).await.is_err() {
        return;
    }
    let mut learnt = None;
    loop {
        let state = state.clone();
        // An error says that the state is closed, or has failed.
        match blocking.write(move || state.learn_keys(learnt)).await {
            Ok(Ok(Some(last))) => learnt = Some(last),
            _ => break,
        }
    }
    let (mut applied, mut since) = (None, Instant::now());
    loop {
        sleep(LOOK_EVERY).await;
        let Some(raft) = raft.upgrade() else { return };
        if raft.state.has_grown() {
            look_for_free_space(&raft).await;
        }
        let now = raft.raft.data_metrics().borrow_watched().clone();
        if now.last_applied != applied {
            (applied, since) = (now.last_applied, Instant::now());
        }
        let is_idle = since.elapsed() >= SNAPSHOT_AFTER_IDLE;
        let is_large = raft.log.bytes() > LOG_BYTES_KEPT;
        let too_old = raft.log.index_before_last(LOG_BYTES_KEPT);
        // Errors say that the core has ended, which others notice.
        if is_large && let Some(snapshot) = now.snapshot {
            let upto = too_old.min(snapshot.index());
            let _ = raft
                .call(|raft| async move { raft.trigger().purge_log(upto).await })
                .await;
            sending.set_from(upto);
        }
        // After a purge the log is as large as it may be. So count from the last snapshot, or there
        // would be one each second.
        let is_due = is_large && now.snapshot.is_some_and(|last| last.index() < too_old);
        // The first one says who the voters are. Without it, the disk of a network of one looks
        // new.
        let is_first = now.snapshot.is_none();
        if now.last_applied > now.snapshot && (is_idle || is_due || is_first) {
            let _ = raft
                .call(|raft| async move { raft.trigger().snapshot().await })
                .await;
        }
    }
}

async fn look_for_free_space(raft: &Raft) {
    let state = raft.state.clone();
    state.before_sync().await;
    // An error says that the state is closed, or has failed.
    let _ = raft.blocking.run(move || state.look_for_free_space()).await;
}
