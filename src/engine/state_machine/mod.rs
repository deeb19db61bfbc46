//! The replicated state machine, which applies commands to rows. The first write to a slot wins.
//!
//! It is deterministic: no I/O, no clock and no async. The time and the sender's name arrive with
//! the command. Every voter applies the same commands in the same order and therefore has the same
//! rows.
//!
//! ```text
//! command -> apply -> slots      cells and maps: write-once values
//!                  -> expiring   maps whose entries expire
//!                  -> task       actions that are claimed before they start
//!                  -> job        actions with a schedule
//!                  -> lease      named locks with fencing tokens
//!                                all of them -> rows
//! ```
//!
//! Start reading at [`apply`].

pub(crate) mod cells;
#[cfg(all(feature = "cli", unix))]
pub(crate) mod entries;
pub(crate) mod expiring;
#[cfg(test)]
pub(crate) mod generate;
mod groups;
pub(crate) mod inspect;
pub(crate) mod job;
pub(crate) mod lease;
pub(crate) mod level;
pub(crate) mod names;
mod recent;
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
pub(crate) use recent::RecentChanges;
pub(crate) use rows::filter_key;
pub use rows::{KeyRange, Rows, RowsMut};
pub(crate) use slots::{Decided, Range, SLOT_BYTES_MAX};
pub use slots::{Proposal, Record, SlotKey, WatchKey, version};

/// The format version of an encoded command.
const COMMAND_VERSION: u8 = 1;

/// The payload of a log entry: an operation on one group.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Command {
    pub group: GroupId,
    pub op: Op,
}

/// An operation on a group. This is a log and wire format: only append variants.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Op {
    /// Writes `proposal` to `slot`, unless the slot is already decided.
    Set {
        slot: SlotKey,
        proposal: Proposal,
        /// The cell's name, which is recorded if the proposal wins.
        name: Option<Box<CellName>>,
    },
    /// A write to a slot that its proposer knows to be decided. It carries no value and only
    /// advances the group's version.
    Touch {
        slot: SlotKey,
        id: ProposalId,
    },
    /// A step of a task, in a group of tasks.
    Task(task::TaskCommand),
    Unused3(Unused),
    Unused4(Unused),
    /// A step of a job, in a group of jobs. Operator steps are recorded in the audit history.
    JobStep(job::JobCommand),
    /// A step of a session, in a group of leases.
    Lease(lease::LeaseCommand),
    /// Raises the feature level, excluding voters that do not support it. See `level`.
    Level(level::Raise),
    /// A claim or a removal in an expiring map.
    Expiring(expiring::ExpiringCommand),
    /// Works like `Set` on a cell, but leaves it empty if its store ID has a cell of another type
    /// that is not among `siblings`.
    SetChecked {
        proposal: Proposal,
        name: Box<CellName>,
        siblings: Vec<GroupId>,
    },
}

impl Op {
    /// Returns whether this is a write to a slot of a cell or map.
    pub(crate) fn is_slot_write(&self) -> bool {
        matches!(self, Self::Touch { .. }) || self.proposal().is_some()
    }

    /// Returns the value that this operation proposes for a slot.
    pub(crate) fn proposal(&self) -> Option<&Proposal> {
        match self {
            Self::Set { proposal, .. } | Self::SetChecked { proposal, .. } => Some(proposal),
            Self::Expiring(command) => Some(&command.as_claim()?.proposal),
            _ => None,
        }
    }
}

/// Describes the command without revealing its value.
impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.op {
            Op::Set { proposal, .. } | Op::SetChecked { proposal, .. } => {
                write!(f, "set {:?}, {} bytes", proposal.id, proposal.value.len())
            }
            Op::Touch { id, .. } => write!(f, "touch {id:?}"),
            Op::Task(command) => write!(f, "task {command}"),
            Op::JobStep(command) => write!(f, "job {command}"),
            Op::Lease(command) => write!(f, "lease: {command}"),
            Op::Level(raise) => write!(f, "raise the level to {}", raise.0),
            Op::Expiring(command) => command.fmt(f),
            Op::Unused3(never) | Op::Unused4(never) => match *never {},
        }
    }
}

/// The result of applying a command, with its log index.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Reply {
    pub(crate) version: Version,
    /// The slot's record after the command. `None` if it is undecided or the command is not a slot
    /// write.
    pub record: Option<Arc<Record>>,
    /// The result of an `Op::Task`.
    pub task: Option<Box<task::TaskReply>>,
    /// The result of an `Op::JobStep`.
    pub(crate) job: Option<Box<job::JobReply>>,
}

impl Reply {
    /// Returns an empty reply for the command at `version`.
    pub fn empty(version: Version) -> Self {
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
/// Every command has a reply in every state. The only error is a failure to read rows.
///
/// The effect of an existing command must never change. After an upgrade, the new build replays
/// entries that the old build has already replied to and must reach the same result, so a fix
/// requires a new command.
pub fn apply<R: RowsMut>(
    rows: &mut R,
    version: Version,
    command: &Command,
) -> Result<Reply, R::Error> {
    let mut reply = Reply::empty(version);
    let group = command.group;
    if !command.matches_group_kind() {
        return Ok(reply);
    }

    match &command.op {
        Op::Set {
            slot,
            proposal,
            name,
        } => {
            let candidate = |_: &R| Ok(Some((proposal, name.as_deref())));
            reply.record = slots::write(rows, group, version, slot, candidate)?;
        }
        Op::SetChecked {
            proposal,
            name,
            siblings,
        } => {
            let candidate = |state: &R| {
                let has_conflict = names::has_conflict(state, name, siblings)?;
                Ok((!has_conflict).then_some((proposal, Some(&**name))))
            };
            reply.record = slots::write(rows, group, version, &SlotKey::new(), candidate)?;
        }
        Op::Touch { slot, .. } => {
            reply.record = slots::write(rows, group, version, slot, |_| Ok(None))?;
        }
        Op::Task(task_command) => {
            reply.task = Some(task::apply(rows, group, version, task_command)?.into());
            groups::advance(rows, group, version)?;
        }
        Op::JobStep(job_command) => {
            reply.job = Some(job::apply(rows, group, version, job_command)?.into());
            groups::advance(rows, group, version)?;
        }
        // The reply is empty because the leader reads the lease afterward.
        Op::Lease(lease_command) => {
            if lease::apply(rows, group, version, lease_command)? {
                groups::advance(rows, group, version)?;
            }
        }
        Op::Level(raise) => level::apply(rows, *raise)?,
        Op::Expiring(step) => reply.record = expiring::apply(rows, group, version, step)?,
        Op::Unused3(never) | Op::Unused4(never) => match *never {},
    }
    Ok(reply)
}

impl Command {
    /// Returns whether the operation suits the kind of group, which is encoded in the group ID.
    fn matches_group_kind(&self) -> bool {
        match (&self.op, self.group.kind()) {
            // Earlier releases mistake an expiring map for a cell and apply such a write, so this
            // one must too. The empty slot is not a key of the map, and `check` refuses the write.
            (
                Op::Set { slot, .. } | Op::Touch { slot, .. },
                GroupKind::Cell | GroupKind::ExpiringMap,
            ) => slot.is_empty(),
            (Op::Set { slot, .. } | Op::Touch { slot, .. }, GroupKind::Map) => {
                (1..=SLOT_BYTES_MAX).contains(&slot.len())
            }
            (Op::SetChecked { .. }, GroupKind::Cell) => true,
            (Op::Expiring(command), GroupKind::ExpiringMap) => command.has_valid_slot(),
            (Op::Task(_), GroupKind::Tasks) => true,
            (Op::JobStep(_), GroupKind::Jobs) => true,
            (Op::Lease(_), GroupKind::Leases) => true,
            (Op::Level(_), GroupKind::Cell) => self.group == GroupId::NETWORK,
            _ => false,
        }
    }

    /// Validates the command before it is proposed. Commands from a correct node always pass.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        // Unlike `matches_group_kind`, this also refuses a plain write to an expiring map.
        let is_expiring = matches!(self.op, Op::Expiring(_));
        if !self.matches_group_kind() || is_expiring != self.group.is_expiring_map() {
            return Err("the command does not match the kind of its group");
        }

        if let Some(proposal) = self.op.proposal() {
            if proposal.value.len() > VALUE_BYTES_CAP {
                return Err("the value exceeds the maximum size of a cell");
            }
            if !proposal.id.matches_value(&proposal.value) {
                return Err("the value does not match its proposal ID");
            }
        }

        match &self.op {
            Op::Set {
                name: Some(name), ..
            }
            | Op::SetChecked { name, .. }
                if !name.is_valid_for(self.group) =>
            {
                Err("the name does not match the cell")
            }
            Op::SetChecked { siblings, .. } if siblings.len() > names::SIBLINGS_MAX => {
                Err("the cell has too many siblings")
            }
            Op::Set { .. } | Op::SetChecked { .. } | Op::Touch { .. } => Ok(()),
            Op::Level(_) | Op::Expiring(_) => Ok(()),
            Op::Task(command) => command.check(),
            Op::JobStep(command) => command.check(),
            Op::Lease(command) => command.check(),
            Op::Unused3(never) | Op::Unused4(never) => match *never {},
        }
    }

    /// Returns whether this is an operator action, for which the audit history records the sender.
    pub(crate) fn is_operator_action(&self) -> bool {
        match &self.op {
            Op::Task(command) => command.step.is_operator_action(),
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
            raise.check_supported()?;
        }
        Ok(command)
    }
}
