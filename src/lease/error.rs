//! Why something about leases could not be done.

use crate::engine::client::from_no_answer;
use crate::engine::peer::Denied;

/// Why a lease was not acquired or released, or is not known to be.
///
/// Exhaustive, so that a `match` handles every case.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    /// A name, a ttl or a range is out of bounds. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// No leader answered within the network's write timeout. A lease that was acquired all the
    /// same is released in the background.
    #[error(
        "no majority of the voters answers, so you hold no lease: find the cause with \
         `once status` or Network::status, then try again"
    )]
    Offline,
    /// As many leases of the namespace are held as may be.
    #[error("the namespace is full: it has 20,000 held leases; use another namespace")]
    Full,
    /// The ticket of this node does not allow it. Nothing was done.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The network was shut down, for good: open a new one.
    #[error("the network was shut down; start a new one and open the leases there")]
    NetworkDown,
}

debug_is_display!(LeaseError);

from_no_answer!(LeaseError);

/// Of a bound that is not kept.
pub(super) fn invalid(reason: &'static str) -> LeaseError {
    LeaseError::Invalid(reason.into())
}
