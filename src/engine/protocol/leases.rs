//! What nodes ask about leases.

use crate::codec::{Decode, Encode};
use crate::engine::state_machine::lease::{LeaseName, LeaseRow, LeaseStanding, SessionId};
use crate::id::Version;

/// What the leader is asked about the leases of a namespace, beside steps to commit.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum LeasesQuery {
    /// The session is alive.
    Renew(SessionId),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum LeasesAnswer {
    /// What became of a lease that was asked for.
    Asked {
        /// As of which version of the namespace.
        version: Version,
        standing: LeaseStanding,
    },
    /// Whether the session still holds its leases.
    Renewed(bool),
    /// The leases that are held.
    Page {
        version: Version,
        leases: Vec<(LeaseName, LeaseRow)>,
        /// Where to go on, if there may be more.
        next: Option<LeaseName>,
    },
}
