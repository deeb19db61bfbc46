//! The client protocol: requests to voters, their responses, and the frames of watch streams.
//!
//! The order of variants and fields is the released wire format and must not change.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::jobs::{self, JobsQuery, JobsResponse};
use super::leases::{LeasesQuery, LeasesResponse};
use super::members::{Levels, MemberStatus, MembersRequest};
use super::tasks::{self, TasksQuery, TasksResponse};
use crate::codec::{AtMost, Decode, Encode, versioned};
use crate::engine::peer::voter_list::VOTERS_MAX;
use crate::engine::peer::{Member, transfer_time};
use crate::engine::raft::MembersRefused;
use crate::engine::state_machine::expiring::EntryState;
use crate::engine::state_machine::{
    CellName, Command, Decided, NamedCell, Op, Range, Record, Reply, SlotKey, WatchKey,
};
use crate::engine::storage::ENTRY_BYTES_MAX;
use crate::id::{GroupId, NodeId, Version};

/// The first byte of every message in this module. It identifies the protocol and its version.
pub(crate) const FRAME: u8 = 2;

/// How many times a request may be forwarded: once to a voter that can reach the leader, and once
/// to the leader.
pub(crate) const HOPS_MAX: u8 = 2;

/// The maximum number of keys in one frame of a watch stream.
pub(crate) const FRAME_KEYS_MAX: usize = 256;

/// The reason with which a leader of 0.2.0 refuses a command above the cluster's feature level.
/// Clients compare it, so it is part of the wire format.
pub(crate) const LEVEL_TOO_LOW: &str =
    "this needs a higher feature level: run `once upgrade --finalize`";

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Request {
    pub(crate) body: RequestBody,
    pub(crate) hops_left: u8,
    /// How long the sender waits for the response.
    pub(crate) timeout_ms: u64,
    /// In a forwarded request, the ticket name of the observer that sent the original.
    pub(crate) ticket: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum RequestBody {
    /// Commits an encoded command. Handled by the leader.
    Commit(Arc<[u8]>),
    /// Gets the index that a voter must apply before it serves a linearizable read. Handled by the
    /// leader.
    ReadIndex,
    /// A task query. Handled by the leader, which tracks executor liveness.
    Tasks { group: GroupId, query: TasksQuery },
    /// A job query. Handled by the leader.
    Jobs { group: GroupId, query: JobsQuery },
    /// Reads the replicated state. Handled by any voter.
    Read { as_of: AsOf, query: StateQuery },
    /// A membership request. Handled by the leader.
    Members(MembersRequest),
    /// Reads the receiver's wall clock. Handled by any voter.
    Clock,
    /// A lease query. Handled by the leader, which tracks session liveness.
    Leases { group: GroupId, query: LeasesQuery },
    /// Removes an entry of an expiring map if its deadline has passed, and gets a read index that
    /// reflects the result. Handled by the leader.
    ExpireIfDue(WatchKey),
}

impl Request {
    pub(crate) fn new(body: RequestBody, hops_left: u8, deadline: Instant) -> Self {
        let remaining = deadline.saturating_duration_since(Instant::now());
        Self {
            body,
            hops_left,
            timeout_ms: remaining.as_millis().try_into().unwrap_or(u64::MAX),
            ticket: None,
        }
    }
}

impl RequestBody {
    /// Returns the extra time to allow per hop for the request's size.
    pub(crate) fn transfer_time(&self) -> Duration {
        match self {
            Self::Commit(command) => transfer_time(command.len()),
            _ => Duration::ZERO,
        }
    }

    /// Returns whether this request keeps a lease, an attempt or a worker alive.
    pub(crate) fn is_heartbeat(&self) -> bool {
        match self {
            Self::Leases { query, .. } => matches!(query, LeasesQuery::Renew(_)),
            Self::Tasks { query, .. } => query.is_heartbeat(),
            Self::Jobs { query, .. } => {
                matches!(
                    query,
                    JobsQuery::Renew { .. } | JobsQuery::WorkerHeartbeat { .. }
                )
            }
            _ => false,
        }
    }

    /// Rejects a request that a well-behaved node would never send. For a commit, returns the
    /// decoded command.
    pub(crate) fn validate(&self) -> Result<Option<Command>, &'static str> {
        match self {
            Self::Commit(bytes) => return validate_command(bytes).map(Some),
            Self::Tasks { group, query } => query.validate(*group)?,
            Self::Jobs { group, query } => query.validate(*group)?,
            Self::Leases { group, .. } if !group.is_leases() => {
                return Err("there are no leases in this group");
            }
            Self::Members(request) => request.validate()?,
            Self::ReadIndex
            | Self::Read { .. }
            | Self::Clock
            | Self::Leases { .. }
            | Self::ExpireIfDue(_) => {}
        }
        Ok(None)
    }
}

/// Decodes a command from another node, and rejects one that a well-behaved node would never send.
fn validate_command(bytes: &[u8]) -> Result<Command, &'static str> {
    // The log would reject the entry, which would stop this voter.
    if bytes.len() > ENTRY_BYTES_MAX {
        return Err("the command is too large");
    }

    let command = Command::decode(bytes).map_err(|_| "the command is malformed")?;
    match &command.op {
        Op::Task(step) => tasks::validate_proposal(step)?,
        Op::JobStep(step) => jobs::validate_proposal(step)?,
        Op::Level(_) => return Err("only the leader may raise the feature level"),
        Op::Expiring(step) if step.as_claim().is_none() => {
            return Err("only the leader may expire entries");
        }
        _ => command.check()?,
    }
    Ok(command)
}

impl StateQuery {
    pub(crate) fn is_of_permanent_slot(&self) -> bool {
        matches!(self, Self::Key(key) if key.is_permanent_slot())
    }
}

/// The consistency that a read requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum AsOf {
    /// Linearizable: the read reflects everything committed before the request.
    Now,
    /// The read reflects the log at least up to this index.
    AtLeast(Version),
}

/// A read of the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum StateQuery {
    /// Gets the version of a key, and its record if it is decided.
    Key(WatchKey),
    /// Lists the first slots of a map in a range, in key order.
    Page { group: GroupId, range: Range },
    /// Lists the first slots in a range that were decided after a version, in decision order.
    Changes {
        group: GroupId,
        after: Version,
        range: Range,
    },
    /// Counts the decided slots of a map, or the held leases of a namespace. For the latter, a
    /// voter of 0.2.0 responds with 0.
    Count(GroupId),
    /// Lists the other type names under which cells with the same store ID were decided.
    OtherTypes(CellName),
    /// Lists the tasks that changed after a version.
    TaskChanges { group: GroupId, after: Version },
    /// Lists the jobs that changed after a version.
    JobChanges { group: GroupId, after: Version },
    /// Lists the decided cells that have names, by a prefix of their store IDs or from a cursor.
    Cells { from: Vec<u8> },
    /// Lists the held leases, starting at a name.
    Leases { group: GroupId, from: String },
    /// Gets a task as stored, without liveness information.
    Task { group: GroupId, name: String },
    /// Gets an entry of an expiring map, with its deadline.
    Entry(WatchKey),
    /// Lists the keys of the first slots that were decided after a version, in decision order.
    ChangedKeys { group: GroupId, after: Version },
    /// Lists the leases that changed after a version, if the voter still knows them.
    LeaseChanges { group: GroupId, after: Version },
    /// Lists the tasks that were removed after a version, if the voter still knows them.
    TaskRemovals { group: GroupId, after: Version },
    /// Gets whether a slot of a map is decided, without its value.
    Presence(WatchKey),
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Response {
    /// The command was committed and applied by `leader`.
    Committed {
        reply: Reply,
        leader: NodeId,
    },
    ReadIndex(Version),
    Key(KeyState),
    Page {
        slots: Vec<Decided>,
        /// The range of the next page, if there may be one.
        next: Option<Range>,
    },
    Changes {
        slots: Vec<Decided>,
        /// The version up to which `slots` is complete.
        upto: Version,
    },
    Count(u64),
    OtherTypes(Vec<String>),
    Tasks(TasksResponse),
    Jobs(JobsResponse),
    Members(Vec<MemberStatus>),
    /// Milliseconds since the Unix epoch.
    Clock(u64),
    Cells {
        cells: Vec<NamedCell>,
        next: Option<Vec<u8>>,
    },
    /// The leader rejected a membership change.
    MembersRefused(MembersRefused),
    /// The request was not executed. Retry at another voter, preferably `leader`.
    Redirect {
        leader: Option<NodeId>,
    },
    /// The command may have committed, or may commit later. Retry with the same command.
    Indeterminate,
    /// The request was rejected permanently, so retrying cannot help.
    Refused {
        reason: String,
    },
    Leases(LeasesResponse),
    Levels(Levels),
    /// A compact `Committed` for a proposal that won, which omits the record. Sent only on request
    /// streams.
    Won {
        version: Version,
        leader: NodeId,
    },
    Entry(EntryState),
    ChangedKeys {
        slots: Vec<SlotKey>,
        /// The version up to which `slots` is complete.
        upto: Version,
    },
    /// The voter no longer knows the changes that the query asks for. The sender must do without
    /// the result.
    Unavailable,
    Presence(Presence),
}

impl Response {
    pub(crate) fn refused(reason: impl ToString) -> Self {
        let reason = reason.to_string();
        Self::Refused { reason }
    }

    /// Returns whether this is the state of a key that is decided permanently.
    pub(crate) fn has_record(&self) -> bool {
        matches!(self, Self::Key(state) if state.record.is_some())
    }
}

/// The state of a watch key. A record is final; the version only grows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct KeyState {
    pub(crate) version: Version,
    pub record: Option<Arc<Record>>,
}

/// A [`KeyState`] or an [`EntryState`] without its record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Presence {
    /// A version of the map that is no older than the slot's record.
    pub(crate) version: Version,
    /// Set if the slot is decided. A permanent record has the deadline `u64::MAX`.
    pub(crate) deadline_ms: Option<u64>,
}

/// A frame from the subscriber on a watch stream.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum WatchRequest {
    /// Subscribes to these keys: the voter sends their current state and every later change.
    Add(AtMost<WatchKey, FRAME_KEYS_MAX>),
    Remove(AtMost<WatchKey, FRAME_KEYS_MAX>),
}

/// A frame from the voter on a watch stream.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct WatchUpdate {
    pub(crate) leader: Option<NodeId>,
    /// Whether the voter can reach a quorum. If not, other voters may have newer state.
    pub(crate) reaches_quorum: bool,
    /// How many added keys were rejected because of the subscription limits.
    pub(crate) refused: u64,
    /// The voters if they changed since the last update, otherwise empty.
    pub(crate) voters: AtMost<Member, VOTERS_MAX>,
    pub(crate) keys: AtMost<KeyUpdate, FRAME_KEYS_MAX>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct KeyUpdate {
    pub(crate) key: WatchKey,
    pub(crate) state: KeyState,
    /// Whether `state` reflects everything committed before the key was added.
    pub(crate) is_current: bool,
}

versioned!(FRAME: Request, Response, WatchRequest, WatchUpdate);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::state_machine::job::{JobCommand, JobId, JobStep, Slot};
    use crate::engine::state_machine::lease::SessionId;
    use crate::engine::state_machine::level;
    use crate::engine::state_machine::task::ClaimId;

    #[test]
    fn invalid_requests_are_rejected() {
        let commit = |group, op| RequestBody::Commit(Command { group, op }.encode());
        let zeros = |bytes| RequestBody::Commit(vec![0; bytes].into());
        let raise = Op::Level(level::Raise(level::LEVEL));
        let slot = Slot::Now(Version::ZERO);
        let expire = Op::JobStep(JobCommand {
            job: JobId::from_version(Version::new(1)),
            id: ClaimId([1; 16]),
            by: "host".into(),
            read_version: Version::ZERO,
            at_ms: 0,
            step: JobStep::Expire { slot },
        });
        let query = LeasesQuery::Renew(SessionId {
            node: NodeId::from_u64(1),
            boot: [1; 16],
            random: [1; 16],
        });
        let group = GroupId::of_jobs("jobs");
        let no_voters = RequestBody::Members(MembersRequest::Set(AtMost::new(Vec::new())));
        for (body, reason) in [
            (zeros(ENTRY_BYTES_MAX), "the command is malformed"),
            (zeros(ENTRY_BYTES_MAX + 1), "the command is too large"),
            (
                commit(GroupId::NETWORK, raise),
                "only the leader may raise the feature level",
            ),
            (
                commit(group, expire),
                "only the leader may expire job attempts",
            ),
            (
                RequestBody::Leases { group, query },
                "there are no leases in this group",
            ),
            (no_voters, "the voter list is invalid"),
        ] {
            assert_eq!(body.validate(), Err(reason));
        }
    }
}
