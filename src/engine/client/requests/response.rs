//! Typed responses: each request's result, extracted from the wire enum [`Response`].
//!
//! A caller names the type that it expects. Any other variant can only come from a faulty voter and
//! confirms nothing, so it is reported like a timeout: as [`RequestError::Offline`].

use crate::engine::node_state::RequestError;
#[cfg(feature = "jobs")]
use crate::engine::protocol::JobsResponse;
use crate::engine::protocol::{
    KeyState, LeasesResponse, Levels, MemberStatus, Presence, Response, TasksResponse,
};
use crate::engine::raft::MembersRefused;
use crate::engine::state_machine::expiring::EntryState;
use crate::engine::state_machine::lease::{LeaseName, LeaseRow, LeaseState};
use crate::engine::state_machine::task::TaskReply;
use crate::engine::state_machine::{Decided, NamedCell, Range, Reply};
use crate::id::{NodeId, Version};

/// The response to one kind of request.
pub(crate) trait FromResponse: Sized {
    /// Extracts this type, or fails with `Offline` if the response belongs to another request.
    fn from_response(response: Response) -> Result<Self, RequestError>;
}

/// Accepts every response, for callers that match on it themselves.
impl FromResponse for Response {
    fn from_response(response: Response) -> Result<Self, RequestError> {
        Ok(response)
    }
}

/// A command that the leader has committed and applied.
pub(crate) struct CommitResponse {
    pub(crate) reply: Reply,
    pub(crate) leader: NodeId,
}

/// The log index that a linearizable read must wait for.
pub(crate) struct ReadIndexResponse(pub(crate) Version);

/// One page of a map's decided slots.
pub(crate) struct SlotsResponse {
    pub(crate) slots: Vec<Decided>,
    /// The range to request next, if there may be more.
    pub(crate) next: Option<Range>,
}

/// The number of decided slots in a map.
pub(crate) struct CountResponse(pub(crate) u64);

/// The other types with which cells of a store ID were decided.
pub(crate) struct OtherTypesResponse(pub(crate) Vec<String>);

/// One page of the decided cells.
pub(crate) struct CellsResponse {
    pub(crate) cells: Vec<NamedCell>,
    /// The store ID to continue from, if there may be more.
    pub(crate) next: Option<Vec<u8>>,
}

/// The members, or why the leader refused to change them.
pub(crate) struct MembersResponse(pub(crate) Result<Vec<MemberStatus>, MembersRefused>);

/// The result of an attempt to acquire a lease.
pub(crate) enum AcquireResponse {
    /// The state of the lease, as of a version of its namespace.
    Processed(Version, LeaseState),
    /// The leader has expired the session.
    SessionExpired,
}

/// Whether a renewed session still holds its leases.
pub(crate) struct RenewResponse(pub(crate) bool);

/// One page of the held leases.
pub(crate) struct LeasePageResponse {
    pub(crate) version: Version,
    pub(crate) leases: Vec<(LeaseName, LeaseRow)>,
    /// The name to continue from, if there may be more.
    pub(crate) next: Option<LeaseName>,
}

/// The result of proposing a job step.
#[cfg(feature = "jobs")]
pub(crate) enum JobStepResponse {
    Committed(Reply),
    /// The retry backoff has not elapsed, so nothing was proposed.
    RetryAfter {
        wait_ms: u64,
    },
}

/// Implements [`FromResponse`] for each type from the match arms that it accepts.
macro_rules! impl_from_response {
    ($($target:ty { $($pattern:pat => $value:expr),+ $(,)? })+) => {$(
        impl FromResponse for $target {
            fn from_response(response: Response) -> Result<Self, RequestError> {
                match response {
                    $($pattern => Ok($value),)+
                    _ => Err(RequestError::NO_RESPONSE),
                }
            }
        }
    )+};
}

impl_from_response! {
    CommitResponse { Response::Committed { reply, leader } => Self { reply, leader } }
    ReadIndexResponse { Response::ReadIndex(index) => Self(index) }
    KeyState { Response::Key(state) => state }
    EntryState { Response::Entry(state) => state }
    Presence { Response::Presence(presence) => presence }
    SlotsResponse { Response::Page { slots, next } => Self { slots, next } }
    CountResponse { Response::Count(count) => Self(count) }
    OtherTypesResponse { Response::OtherTypes(types) => Self(types) }
    CellsResponse { Response::Cells { cells, next } => Self { cells, next } }
    Levels { Response::Levels(levels) => levels }
    MembersResponse {
        Response::Members(members) => Self(Ok(members)),
        Response::MembersRefused(refused) => Self(Err(refused)),
    }
    TasksResponse { Response::Tasks(response) => response }
    TaskReply { Response::Committed { reply: Reply { task: Some(reply), .. }, .. } => *reply }
    LeasesResponse { Response::Leases(response) => response }
    AcquireResponse {
        Response::Leases(LeasesResponse::Acquire { version, state }) =>
            Self::Processed(version, state),
        Response::Leases(LeasesResponse::Renewed(_)) => Self::SessionExpired,
    }
    RenewResponse { Response::Leases(LeasesResponse::Renewed(is_alive)) => Self(is_alive) }
    LeasePageResponse {
        Response::Leases(LeasesResponse::Page { version, leases, next }) =>
            Self { version, leases, next }
    }
}

#[cfg(feature = "jobs")]
impl_from_response! {
    JobsResponse { Response::Jobs(response) => response }
    JobStepResponse {
        Response::Committed { reply, .. } => Self::Committed(reply),
        Response::Jobs(JobsResponse::RetryAfter { wait_ms }) => Self::RetryAfter { wait_ms },
    }
}
