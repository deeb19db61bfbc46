//! What a voter knows of its network: who leads, and who the members are.

use std::sync::{Arc, Weak};

use openraft::async_runtime::watch::WatchReceiver;
use tokio::sync::watch;

use super::config::APPLY_BYTES;
use super::types::Members;
use super::{OpenRaft, Raft};
use crate::engine::storage::{Log, VoterState};
use crate::id::NodeId;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RaftStatus {
    pub(crate) term: u64,
    pub(crate) leader: Option<NodeId>,
    pub(crate) members: Arc<Members>,
    /// Why the core has ended, if it has.
    pub(crate) stopped: Option<String>,
}

/// The members, as the disk of a voter names them before it starts. A young network has them in its log
/// alone.
pub(crate) fn stored_members(log: &Log, state: &VoterState) -> Members {
    let applied = state.applied().ok();
    let applied = applied.and_then(|applied| Members::decode(&applied.membership).ok());
    let applied = applied.filter(|members| !members.voters.is_empty());
    let logged = || {
        let entries = log.read(0, u64::MAX, APPLY_BYTES).ok()?;
        entries.iter().rev().find_map(Members::logged)
    };
    applied.or_else(logged).unwrap_or_default()
}

/// The status of a voter, and the task that keeps it up to date.
pub(super) fn watch(
    raft: OpenRaft,
) -> (watch::Receiver<RaftStatus>, impl Future<Output = ()> + Send) {
    let (told, status) = watch::channel(RaftStatus::default());
    (status, keep(raft, told))
}

/// Cancels `ended` when the core has ended and its task is joined.
///
/// Calls that fail because the core has ended wait for that task, too. openraft panics if the first
/// one that waits is dropped, and to cancel the token drops calls.
pub(super) async fn cancel_when_ended(raft: Weak<Raft>) {
    let watched = |voter: Arc<Raft>| (voter.raft.metrics(), voter.ended.clone());
    let Some((mut metrics, ended)) = raft.upgrade().map(watched) else {
        return;
    };
    let _cancel = ended.drop_guard();
    while metrics.borrow_watched().running_state.is_ok() && metrics.changed().await.is_ok() {}
    if let Some(raft) = raft.upgrade() {
        raft.quiet.core_ends();
        // An error says that the core ended with a panic, which is logged.
        let _ = raft.raft.shutdown().await;
    }
}

async fn keep(raft: OpenRaft, told: watch::Sender<RaftStatus>) {
    let mut metrics = raft.server_metrics();
    loop {
        let now = metrics.borrow_and_update().clone();
        let members = Members::from(&*now.membership_config);
        let next = RaftStatus {
            term: now.vote.leader_id.term,
            leader: now.current_leader.map(NodeId::from_u64),
            members: Arc::new(members),
            stopped: None,
        };
        told.send_if_modified(|status| {
            let changed = *status != next;
            *status = next;
            changed
        });
        if metrics.changed().await.is_err() {
            break;
        }
    }
    let state = raft.metrics().borrow_watched().running_state.clone();
    let reason = match state {
        Err(error) => error.to_string(),
        Ok(()) => "it was shut down".into(),
    };
    told.send_modify(|status| {
        status.leader = None;
        status.stopped = Some(reason);
    });
}
