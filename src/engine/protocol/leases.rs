//! Wire messages for lease queries.

use crate::codec::{Decode, Encode};
use crate::engine::state_machine::lease::{LeaseName, LeaseRow, LeaseState, SessionId};
use crate::id::Version;

/// A query to the leader about the leases of a namespace. Lease commands are sent as commits
/// instead.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum LeasesQuery {
    /// A session heartbeat.
    Renew(SessionId),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum LeasesResponse {
    /// The result of an attempt to acquire a lease.
    Acquire {
        /// The namespace version that the response reflects.
        version: Version,
        state: LeaseState,
    },
    /// Whether the session still holds its leases. `Renewed(false)` is also the response to an
    /// acquisition by an expired session.
    Renewed(bool),
    /// A page of the leases that are currently held.
    Page {
        version: Version,
        leases: Vec<(LeaseName, LeaseRow)>,
        /// The start of the next page, if there may be one.
        next: Option<LeaseName>,
    },
}
