//! The readiness check, which tells a rollout and a stopping voter whether they can rely on this
//! node. `once serve` offers it as `/readyz`.

use std::sync::Arc;
use std::time::Duration;

use super::health::HealthMonitor;
use crate::engine::node_state::{Reach, Service, State, StateCell};
use crate::engine::peer::Member;
use crate::engine::server::Server;
use crate::engine::storage::HANG_TIMEOUT;
use crate::id::NodeId;

/// How long a ready voter may take to apply committed entries, in addition to its leader's latency.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(300);

/// Why a node is not ready. Returned by
/// [`Network::check_readiness`](crate::Network::check_readiness).
///
/// `Display` gives the cause, for people to read. Match a variant with `{ .. }`.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadinessError {
    /// The node is not connected to a quorum, or no Raft leader responds. It becomes ready when
    /// enough voters are up.
    #[error("{cause}")]
    #[non_exhaustive]
    NoQuorum {
        #[doc(hidden)]
        cause: String,
    },
    /// This voter lacks committed entries, could not confirm in time that it has them all, has been
    /// waiting for an fsync for 10 s while the others have not, or is a learner that does not vote
    /// yet. It becomes ready when it has caught up and votes. Do not stop another voter before then.
    #[error("{cause}")]
    #[non_exhaustive]
    Behind {
        #[doc(hidden)]
        cause: String,
    },
    /// The voters [refuse](crate::NodeState::Refused) this node, or it has failed. It needs an
    /// operator.
    #[error("{cause}")]
    #[non_exhaustive]
    Faulty {
        #[doc(hidden)]
        cause: String,
    },
    /// The node is shutting down, or has shut down.
    #[error("it is stopping")]
    Stopping,
}

/// Returns whether the node is serving. A voter must also be connected to a quorum itself, and have
/// applied all committed entries: while it lags, stopping another voter is unsafe.
pub(super) async fn is_ready(state: &StateCell, server: Option<&Arc<Server>>) -> bool {
    let Some(server) = server else {
        return state.get().is_ready();
    };

    let is_candidate = state.get().is_ready() && server.leader_contact().borrow().reaches_quorum;
    let has_caught_up = is_candidate && server.has_caught_up(CATCH_UP_TIMEOUT).await;

    // Read the state again, because it may have changed during the request.
    has_caught_up && state.get().is_ready()
}

/// Describes this node if it is a member that does not vote yet, with the command that promotes it.
///
/// Such a member may be up to date, but no quorum can count on it.
pub(super) fn describe_learner(server: &Server, local: &Member) -> Option<String> {
    let members = server.raft()?.members();
    if members.voters.is_empty() || members.is_voter(local.id) {
        return None;
    }

    let replaces_voter = members.target_voters().any(|it| it.name == local.name);
    let command = if replaces_voter {
        format!("`once members replace {}`", local.name)
    } else {
        "`once members set` with all voters".into()
    };
    Some(format!(
        "it does not vote yet, so do not stop another voter; if its membership change was \
         interrupted, run {command}"
    ))
}

/// Returns whether this voter's disk hangs while the other voters may form a quorum that can fsync.
///
/// Without such a quorum, as on a sole voter or when shared storage stalls, no voter could serve its
/// clients better. It then stays ready, because it still serves reads.
pub(super) fn hangs_alone(server: &Server, local_id: NodeId, health: &HealthMonitor) -> bool {
    let Some(raft) = server.raft() else {
        return false;
    };
    let write_started_at = raft.log.write_started_at();
    if write_started_at.is_none_or(|at| at.elapsed() < HANG_TIMEOUT) {
        return false;
    }

    let reports = health.latest();
    let is_stalled = |id| reports.get(&id).is_some_and(|it| it.is_disk_stalled);
    let members = raft.members();
    members.is_quorum(|id| *id != local_id && !is_stalled(*id))
}

/// Works like [`is_ready`] for a stopping voter that asks. That voter knows of the entries up to
/// `committed`, which replaces the request to the leader.
///
/// The disk is judged more strictly here, because this voter may have to fsync a vote immediately,
/// and in a quiet cluster it stays up to date without any fsync.
pub(super) async fn is_ready_as_of(state: &StateCell, server: &Server, committed: u64) -> bool {
    let is_serving = || state.get() == State::Running(Service::Serving(Reach::Direct));
    let Some(raft) = server.raft().filter(|_| is_serving()) else {
        return false;
    };

    let (has_applied, can_fsync) = tokio::join!(
        biased;
        server.has_applied(committed, CATCH_UP_TIMEOUT),
        raft.log.can_fsync(),
    );
    has_applied && can_fsync && is_serving()
}
