//! The error type of lease operations.

use crate::engine::node_state::impl_from_request_error;
use crate::engine::peer::Denied;

/// Error returned when a lease operation failed or its outcome is unknown.
///
/// Exhaustive, so that a `match` handles every case.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    /// A name, TTL or range is out of bounds. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// No leader responded within the write timeout. If the lease was acquired nonetheless, it is
    /// released in the background.
    #[error(
        "no quorum is reachable, so do not rely on the lease, which may stay held \
         until its release commits or its TTL ends: find the cause with `once status` or \
         Network::status, then try again"
    )]
    Offline,
    /// The namespace has reached its limit of held leases, or 100,000 calls wait for admission on
    /// this node: see [`NetworkStatus::overload`](crate::NetworkStatus::overload).
    #[error(
        "the namespace is full: it has 20,000 held leases; use another namespace (or this node is \
         overloaded: see Network::status)"
    )]
    Full,
    /// This node's ticket does not permit the operation. Nothing was changed.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The node was shut down.
    #[error("this node was shut down or has failed; check its status, then start a new one")]
    NetworkDown,
}

debug_is_display!(LeaseError);

impl LeaseError {
    /// Returns whether the same call may succeed later. Back off before you retry after `Full`.
    ///
    /// `Offline` does not show whether the voters reject this node permanently, as they do after
    /// its ticket is revoked, so bound the retries. [`Network::state`](crate::Network::state) has
    /// the cause.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Offline | Self::Full)
    }
}

impl_from_request_error!(LeaseError, Full);

/// Converts a validation failure into `LeaseError::Invalid`.
pub(super) fn invalid(reason: &'static str) -> LeaseError {
    LeaseError::Invalid(reason.into())
}
