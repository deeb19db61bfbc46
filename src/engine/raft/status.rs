//! Publishes a voter's view of the cluster: term, leader and membership.

use std::sync::{Arc, Weak};

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use super::types::Members;
use super::{OpenRaft, Raft};
use crate::id::NodeId;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RaftStatus {
    pub(crate) term: u64,
    pub(crate) leader: Option<NodeId>,
    pub(crate) members: Arc<Members>,
    /// The reason why the core has stopped, if it has.
    pub(crate) stopped: Option<String>,
}

/// Cancels `core_stopped` once the core has stopped and its task has been joined.
pub(super) async fn run_core_monitor(raft: Weak<Raft>) {
    let (mut metrics, core_stopped) = match raft.upgrade() {
        Some(voter) => (voter.core.metrics(), voter.core_stopped.clone()),
        None => return,
    };
    let _cancel = core_stopped.drop_guard();

    while metrics.borrow_watched().running_state.is_ok() {
        if metrics.changed().await.is_err() {
            break;
        }
    }

    if let Some(raft) = raft.upgrade() {
        raft.log_filter.mark_stopping();
        // An error means that the core panicked, which has already been logged.
        let _ = raft.core.shutdown().await;
    }
}

/// Publishes every change of the core's status, and finally the reason why it has stopped.
pub(super) async fn run_status_publisher(core: OpenRaft, tx: watch::Sender<RaftStatus>) {
    let mut metrics = core.server_metrics();
    let mut membership = None;
    let mut members = Arc::default();

    loop {
        // These metrics change with every message from the leader, so convert only a new membership.
        let current = metrics.borrow_and_update().clone();
        if membership.as_ref() != Some(&current.membership_config) {
            members = Arc::new(Members::from(&*current.membership_config));
            membership = Some(current.membership_config);
        }

        let next = RaftStatus {
            term: current.vote.leader_id.term,
            leader: current.current_leader.map(NodeId::from_u64),
            members: members.clone(),
            stopped: None,
        };
        tx.send_if_modified(|status| {
            let changed = *status != next;
            *status = next;
            changed
        });

        if metrics.changed().await.is_err() {
            break;
        }
    }

    let state = core.metrics().borrow_watched().running_state.clone();
    let reason = match state {
        Err(error) => error.to_string(),
        Ok(()) => "it was shut down".into(),
    };
    tx.send_modify(|status| {
        status.leader = None;
        status.stopped = Some(reason);
    });
}
