//! The replicated state machine: a command in, a reply out. The first write to a slot wins.
//!
//! Pure: no IO, no clock, no async. The time, and the name of who asks, come with the command.
//! Every voter applies the same commands in the same order, and so has the same rows.
//!
//! ```text
//! command -> apply -> slots   cells and maps: write-once values
//!                  -> task    actions that are claimed before they start
//!                  -> job     actions with a schedule
//!                  -> lease   names that are held while their holder lives
//!                             all of them -> rows
//! ```
//!
//! Start reading at [`apply`].

pub(crate) mod cells;
#[cfg(test)]
pub(crate) mod generate;
mod groups;
pub(crate) mod inspect;
pub(crate) mod job;
pub(crate) mod lease;
pub(crate) mod level;
pub(crate) mod names;
mod rows;
pub(crate) mod slots;
pub(crate) mod task;
#[cfg(test)]
pub(crate) mod tests;

use std::fmt;
use std::sync::Arc;

use crate::codec::{self, Decode, Encode, MalformedError, Unused, VALUE_BYTES_CAP};
use crate::id::{GroupId, GroupKind, ProposalId, Version};

pub(crate) use cells::NamedCell;
pub use names::CellName;
pub use rows::{KeyRange, Rows, RowsMut};
pub(crate) use slots::{Decided, Range, SLOT_BYTES_MAX};
pub use slots::{Place, Proposal, Record, SlotKey, version};

/// The format of an encoded command.
const COMMAND_VERSION: u8 = 1;

/// What the log holds: something to do in one group.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Command {
    pub group: GroupId,
    pub op: Op,
}

/// What is asked of a group. Logs and peers hold it encoded: add variants at the end.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Op {
    /// Put `proposal` into `slot`, unless the slot is decided.
    Set {
        slot: SlotKey,
        proposal: Proposal,
        /// Of the cell; it is recorded if the proposal wins.
        name: Option<Box<CellName>>,
    },
    /// A write to a slot that its proposer knows to be decided. It carries no value.
    Touch {
        slot: SlotKey,
        id: ProposalId,
    },
    /// A step of a task, in a group of tasks.
    Task(task::TaskCommand),
    Unused3(Unused),
    Unused4(Unused),
    /// A step of a job, in a group of jobs. The history remembers it if an operator does it.
    JobStep(job::JobCommand),
    /// A step of a session, in a group of leases.
    Lease(lease::LeaseCommand),
    /// The voters that stay behind this level are out: see [`level`].
    Level(level::Raise),
}

/// Names the proposal, and never shows a value.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.op {
            Op::Set { proposal, .. } => {
                write!(f, "set {:?}, {} bytes", proposal.id, proposal.value.len())
            }
            Op::Touch { id, .. } => write!(f, "touch {id:?}"),
            Op::Task(step) => write!(f, "task {step}"),
            Op::JobStep(step) => write!(f, "job {step}"),
            Op::Lease(step) => write!(f, "lease: {step}"),
            Op::Level(raise) => write!(f, "raise the level to {}", raise.0),
            Op::Unused3(never) | Op::Unused4(never) => match *never {},
        }
    }
}

/// The answer to a command: where it stands in the log, and what it found or did.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Reply {
    pub(crate) version: Version,
    /// What the slot holds now. `None` if that is nothing, or the command was about no slot.
    pub record: Option<Arc<Record>>,
    /// The answer to an [`Op::Task`].
    pub task: Option<Box<task::TaskReply>>,
    /// The answer to an [`Op::JobStep`].
    pub(crate) job: Option<Box<job::JobReply>>,
}

impl Reply {
    /// The answer to a command that did nothing.
    pub fn at(version: Version) -> Self {
        Self {
            version,
            record: None,
            task: None,
            job: None,
        }
    }
}

/// Applies the command at log index `version`.
///
/// Total: any command in any state has an answer. The only error is that rows cannot be read.
///
/// What this does with a command never changes. After a restart a new build applies again what the
/// old build has answered, and must answer the same. So a fix is a new command.
pub fn apply<R: RowsMut>(
    rows: &mut R,
    version: Version,
    command: &Command,
) -> Result<Reply, R::Error> {
    let mut reply = Reply::at(version);
    let group = command.group;
    if !command.fits() {
        return Ok(reply);
    }
    match &command.op {
        Op::Set {
            slot,
            proposal,
            name,
        } => {
            let offer = Some((proposal, name.as_deref()));
            reply.record = slots::write(rows, group, version, slot, offer)?;
        }
        Op::Touch { slot, .. } => {
            reply.record = slots::write(rows, group, version, slot, None)?;
        }
        Op::Task(step) => {
            reply.task = Some(task::apply(rows, group, version, step)?.into());
            groups::advance(rows, group, version)?;
        }
        Op::JobStep(step) => {
            reply.job = Some(job::apply(rows, group, version, step)?.into());
            groups::advance(rows, group, version)?;
        }
        // The reply says nothing: the leader looks at the lease afterwards.
        Op::Lease(step) => {
            if lease::apply(rows, group, version, step)? {
                groups::advance(rows, group, version)?;
            }
        }
        Op::Level(raise) => level::apply(rows, *raise)?,
        Op::Unused3(never) | Op::Unused4(never) => match *never {},
    }
    Ok(reply)
}

impl Command {
    /// A group holds one kind of thing, which its id tells.
    fn fits(&self) -> bool {
        match (&self.op, self.group.kind()) {
            (Op::Set { slot, .. } | Op::Touch { slot, .. }, GroupKind::Cell) => slot.is_empty(),
            (Op::Set { slot, .. } | Op::Touch { slot, .. }, GroupKind::Map) => {
                (1..=SLOT_BYTES_MAX).contains(&slot.len())
            }
            (Op::Task(_), GroupKind::Tasks) => true,
            (Op::JobStep(_), GroupKind::Jobs) => true,
            (Op::Lease(_), GroupKind::Leases) => true,
            (Op::Level(_), GroupKind::Cell) => self.group == GroupId::NETWORK,
            _ => false,
        }
    }

    /// Why no honest node proposes it.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        if !self.fits() {
            return Err("the group does not hold what the command is about");
        }
        match &self.op {
            Op::Set { proposal, .. } if proposal.value.len() > VALUE_BYTES_CAP => {
                Err("the value is larger than any cell may hold")
            }
            Op::Set { proposal, .. } if !proposal.id.is_of(&proposal.value) => {
                Err("the value is not the one that was proposed")
            }
            Op::Set {
                name: Some(name), ..
            } if !name.is_of(self.group) => Err("the name is not that of the cell"),
            Op::Set { .. } | Op::Touch { .. } | Op::Level(_) => Ok(()),
            Op::Task(step) => step.check(),
            Op::JobStep(step) => step.check(),
            Op::Lease(step) => step.check(),
            Op::Unused3(never) | Op::Unused4(never) => match *never {},
        }
    }

    /// An operator does it, and the history says who.
    pub(crate) fn is_of_operator(&self) -> bool {
        match &self.op {
            Op::Task(command) => command.step.is_of_operator(),
            Op::JobStep(command) => command.step.history_action().is_some(),
            _ => false,
        }
    }

    pub(crate) fn encode(&self) -> Arc<[u8]> {
        codec::encode(COMMAND_VERSION, self).into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, MalformedError> {
        let command: Self = codec::decode(COMMAND_VERSION, bytes)?;
        if let Op::Level(raise) = &command.op {
            raise.check_known()?;
        }
        Ok(command)
    }
}
