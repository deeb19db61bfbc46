//! The error of the calls that operate a cluster: its members, its tickets and its upgrades.

use crate::engine::node_state::{DISK_FULL, NETWORK_DOWN, OfflineCause, impl_from_request_error};
use crate::engine::peer::bootstrap::wait_reason::quorum_loss_message;
use crate::engine::peer::{Denied, ScopeError, VoterListError};
use crate::engine::raft::MembersRefused;

/// Error returned when listing or changing the members, the tickets or the feature level.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AdminError {
    /// The voter list is invalid.
    #[error(transparent)]
    VoterList(#[from] VoterListError),
    /// The ticket's name is invalid.
    #[error(transparent)]
    Name(#[from] ScopeError),
    /// The leader rejected a change of the members. The voters are unchanged.
    #[error(transparent)]
    Members(#[from] MembersRefused),
    /// Quorum loss: most voters are running with an empty disk, so no leader can be elected to
    /// change the membership.
    #[error("{}", quorum_loss_message())]
    MostLost,
    /// An upgrade cannot be finalized, because these voters are unreachable. If they run an older
    /// release, finalizing would stop them permanently.
    #[error(
        "these voters do not answer: {}. Start them, or replace them: see `once status`",
        .0.join(", ")
    )]
    Missing(Vec<String>),
    /// An upgrade cannot be finalized, because these voters run an older release.
    #[error("these voters run an older release: {}. Upgrade them first", .0.join(", "))]
    Outdated(Vec<String>),
    /// No leader responded within the write timeout. A change may still take effect, so repeat the
    /// call until it has a result.
    #[error(
        "{0}; a change may still take effect: find the cause with `once status` or \
         Network::state, then try again"
    )]
    Offline(OfflineCause),
    /// The voters reject this node, for example because of a wrong secret or a revoked ticket.
    /// Retrying does not help, but an earlier attempt may have taken effect.
    #[error("the voters reject this node: {0}")]
    Refused(String),
    /// This node's ticket does not permit the operation. Nothing was changed.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The node was shut down.
    #[error("{}", NETWORK_DOWN)]
    NetworkDown,
}

debug_is_display!(AdminError);

// A full cluster refuses none of these requests.
impl_from_request_error!(
    AdminError,
    Self::Offline(OfflineCause::Overloaded),
    Self::Refused(DISK_FULL.into())
);
