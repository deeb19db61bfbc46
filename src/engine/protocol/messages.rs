//! What nodes ask voters, and what voters answer.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::jobs::{self, JobsAnswer, JobsQuery};
use super::leases::{LeasesAnswer, LeasesQuery};
use super::members::{Levels, MemberStatus, MembersAsk};
use super::tasks::{self, TasksAnswer, TasksQuery};
use crate::codec::{AtMost, Decode, Encode, versioned};
use crate::engine::peer::voter_list::VOTERS_MAX;
use crate::engine::peer::{Member, transfer_time};
use crate::engine::raft::MembersRefused;
use crate::engine::state_machine::{
    CellName, Command, Decided, NamedCell, Op, Place, Range, Record, Reply, level,
};
use crate::engine::storage::ENTRY_BYTES_MAX;
use crate::id::{GroupId, NodeId, Version};

/// The first byte of all of them: what it is about, and its format.
pub(crate) const FRAME: u8 = 2;

/// How often a request may be forwarded: to a voter that sees the leader, and to the leader.
pub(crate) const HOPS_MAX: u8 = 2;

/// Places in one frame of a watch stream, at most.
pub(crate) const PLACES_A_FRAME: usize = 256;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Request {
    pub(crate) ask: Ask,
    pub(crate) hops_left: u8,
    /// For how long the asker waits.
    pub(crate) within_ms: u64,
    /// The name of the ticket of the observer that asked first, if a voter forwards this.
    pub(crate) ticket: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Ask {
    /// Commit this encoded command. The leader does.
    Commit(Arc<[u8]>),
    /// Up to which index must a voter have applied the log for a linearizable read? The leader
    /// answers.
    ReadIndex,
    /// About tasks. The leader answers: it knows which executors are silent.
    Tasks { group: GroupId, query: TasksQuery },
    /// About jobs. The leader answers.
    Jobs { group: GroupId, query: JobsQuery },
    /// What does the state say? Any voter answers.
    Read { as_of: AsOf, query: StateQuery },
    /// About the members. The leader answers.
    Members(MembersAsk),
    /// What time is it? Any voter answers.
    Clock,
    /// About leases. The leader answers: it knows which sessions are silent.
    Leases { group: GroupId, query: LeasesQuery },
}

impl Request {
    pub(crate) fn new(ask: Ask, hops_left: u8, deadline: Instant) -> Self {
        let within = deadline.saturating_duration_since(Instant::now());
        Self {
            ask,
            hops_left,
            within_ms: within.as_millis().try_into().unwrap_or(u64::MAX),
            ticket: None,
        }
    }
}

impl Ask {
    /// The time that it may need on one link because of its size.
    pub(crate) fn transfer_time(&self) -> Duration {
        match self {
            Self::Commit(command) => transfer_time(command.len()),
            _ => Duration::ZERO,
        }
    }

    /// The lowest level of a voter that knows this question.
    pub(crate) fn level(&self) -> u32 {
        match self {
            Self::Members(MembersAsk::Levels | MembersAsk::RaiseLevel)
            | Self::Jobs {
                query: JobsQuery::More { .. },
                ..
            } => 2,
            _ => level::FIRST,
        }
    }

    /// The command in it, or why no honest node asks this.
    pub(crate) fn check(&self) -> Result<Option<Command>, &'static str> {
        match self {
            // The log would refuse it, and this voter would stop.
            Self::Commit(bytes) if bytes.len() > ENTRY_BYTES_MAX => {
                return Err("the command is too large");
            }
            Self::Commit(bytes) => {
                let command = Command::decode(bytes).map_err(|_| "the command is malformed")?;
                match &command.op {
                    Op::Task(step) => tasks::check_proposed(step),
                    Op::JobStep(step) => jobs::check_proposed(step),
                    Op::Level(_) => Err("only a leader raises the level"),
                    _ => command.check(),
                }?;
                return Ok(Some(command));
            }
            Self::Tasks { group, query } => query.check(*group),
            Self::Jobs { group, query } => query.check(*group),
            Self::Leases { group, .. } if !group.is_leases() => {
                Err("there are no leases in this group")
            }
            Self::Members(ask) => ask.check(),
            Self::ReadIndex | Self::Read { .. } | Self::Clock | Self::Leases { .. } => Ok(()),
        }?;
        Ok(None)
    }
}

/// How new an answer must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum AsOf {
    /// Whatever was committed before the request is in it.
    Now,
    /// The log is applied up to this index, at least.
    AtLeast(Version),
}

/// What the state may be asked.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum StateQuery {
    /// The version of a place, and the record if the place is decided.
    Place(Place),
    /// The first slots of a map in a range, by key.
    Page { group: GroupId, range: Range },
    /// The first slots in a range that were decided after a version, in the order of decision.
    Changes {
        group: GroupId,
        after: Version,
        range: Range,
    },
    /// How many slots of a map are decided.
    Count(GroupId),
    /// The other type names under which cells of the same store id were decided.
    OtherTypes(CellName),
    /// The tasks that have changed after a version.
    TaskChanges { group: GroupId, after: Version },
    /// The jobs that have changed after a version.
    JobChanges { group: GroupId, after: Version },
    /// The decided cells with names, from a store id on.
    Cells { from: Vec<u8> },
    /// The leases that are held, from a name on.
    Leases { group: GroupId, from: String },
    /// A task, as the state has it.
    Task { group: GroupId, name: String },
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Response {
    /// Committed and applied by this leader.
    Committed {
        reply: Reply,
        leader: NodeId,
    },
    ReadIndex(Version),
    Place(PlaceState),
    Page {
        slots: Vec<Decided>,
        /// What to ask for next, if there may be more.
        next: Option<Range>,
    },
    Changes {
        slots: Vec<Decided>,
        /// These are all up to here.
        upto: Version,
    },
    Count(u64),
    OtherTypes(Vec<String>),
    Tasks(TasksAnswer),
    Jobs(JobsAnswer),
    Members(Vec<MemberStatus>),
    /// Milliseconds since 1970.
    Clock(u64),
    Cells {
        cells: Vec<NamedCell>,
        next: Option<Vec<u8>>,
    },
    /// The leader leaves the voters as they are.
    MembersRefused(MembersRefused),
    /// Nothing was done here. This voter leads, as far as is known.
    Elsewhere {
        leader: Option<NodeId>,
    },
    /// The command may be committed now or later: ask again with the same command.
    Unclear,
    /// No voter will do this, however often it is asked.
    Refused {
        reason: String,
    },
    Leases(LeasesAnswer),
    Levels(Levels),
    /// Committed, and the record is what the command has offered. Only on a stream of requests.
    Won {
        version: Version,
        leader: NodeId,
    },
}

impl Response {
    pub(crate) fn refused(reason: impl ToString) -> Self {
        let reason = reason.to_string();
        Self::Refused { reason }
    }
}

/// What is known of a place: a record is final, a version may grow.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct PlaceState {
    pub(crate) version: Version,
    pub record: Option<Arc<Record>>,
}

/// From a node that follows places, on its watch stream.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum Follow {
    /// Tell me how these stand now, and whenever that changes.
    Add(AtMost<Place, PLACES_A_FRAME>),
    Remove(AtMost<Place, PLACES_A_FRAME>),
}

/// From a voter to a node that follows places there.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct News {
    pub(crate) leader: Option<NodeId>,
    /// The voter reaches a majority. If it does not, other voters may know more.
    pub(crate) is_connected: bool,
    /// So many of the places that were added find no room at this voter.
    pub(crate) refused: u64,
    /// The voters, if they have changed since the last news.
    pub(crate) voters: AtMost<Member, VOTERS_MAX>,
    pub(crate) places: AtMost<PlaceNews, PLACES_A_FRAME>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PlaceNews {
    pub(crate) place: Place,
    pub(crate) standing: PlaceState,
    /// Whatever was committed before the place was added is in the standing.
    pub(crate) is_current: bool,
}

versioned!(FRAME: Request, Response, Follow, News);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::state_machine::job::{JobCommand, JobId, JobStep, Slot};
    use crate::engine::state_machine::lease::SessionId;
    use crate::engine::state_machine::task::ClaimId;

    #[test]
    fn questions_that_no_honest_node_asks_are_refused() {
        let commit = |group, op| Ask::Commit(Command { group, op }.encode());
        let zeros = |bytes| Ask::Commit(vec![0; bytes].into());
        let raise = Op::Level(level::Raise(level::LEVEL));
        let slot = Slot::Now(Version::ZERO);
        let expire = Op::JobStep(JobCommand {
            job: JobId::of(Version::new(1)),
            id: ClaimId([1; 16]),
            by: "host".into(),
            seen: Version::ZERO,
            at_ms: 0,
            step: JobStep::Expire { slot },
        });
        let query = LeasesQuery::Renew(SessionId {
            node: NodeId::from_u64(1),
            boot: [1; 16],
            random: [1; 16],
        });
        let group = GroupId::of_jobs("jobs");
        let nobody = Ask::Members(MembersAsk::Set(AtMost::new(Vec::new())));
        for (ask, reason) in [
            (zeros(ENTRY_BYTES_MAX), "the command is malformed"),
            (zeros(ENTRY_BYTES_MAX + 1), "the command is too large"),
            (
                commit(GroupId::NETWORK, raise),
                "only a leader raises the level",
            ),
            (commit(group, expire), "only a leader judges jobs"),
            (
                Ask::Leases { group, query },
                "there are no leases in this group",
            ),
            (nobody, "the list of voters makes no sense"),
        ] {
            assert_eq!(ask.check(), Err(reason));
        }
    }

    #[test]
    fn questions_that_came_after_the_first_release_need_a_higher_level() {
        let (group, job) = (GroupId::of_jobs("jobs"), JobId::NONE);
        let jobs = |query| Ask::Jobs { group, query };
        for (ask, is_new) in [
            (Ask::Members(MembersAsk::List), false),
            (Ask::Members(MembersAsk::Levels), true),
            (Ask::Members(MembersAsk::RaiseLevel), true),
            (jobs(JobsQuery::Look { job }), false),
            (jobs(JobsQuery::More { job }), true),
        ] {
            assert_eq!(ask.level() > level::FIRST, is_new, "{ask:?}");
        }
    }
}
