//! Which commands a full cluster refuses. The rule reads rows, and does no other I/O.
//!
//! It refuses work before that starts, and never its result. Everything that ends, renews or deletes
//! something is allowed, and so is whatever has a fixed bound: locks, the executions of jobs, and the
//! records of tickets.

use crate::engine::protocol::{RESERVATIONS, reservation_name};
use crate::engine::server::tickets;
use crate::engine::state_machine::job::{self, JobStep};
use crate::engine::state_machine::lease::{self, LeaseStep};
use crate::engine::state_machine::task::{self, TaskStep};
use crate::engine::state_machine::{Command, Op, Rows, SlotKey, WatchKey, expiring, slots};

/// What a row costs besides its value: its key, its indexes and its log record.
const ROW_OVERHEAD_BYTES: u64 = 512;

/// What a full cluster does with a command that [may add data](cost).
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Commit,
    /// Commits this operation instead, which has the same effect and carries no value.
    CommitInstead(Op),
    Refuse,
}

/// Returns about how many bytes a command of `encoded_bytes` may add, or `None` if it is never
/// refused.
pub(crate) fn cost(command: &Command, encoded_bytes: usize) -> Option<u64> {
    let may_add_data = match &command.op {
        Op::Task(it) => it.step.is_create() || matches!(it.step, TaskStep::Claim(_)),
        Op::JobStep(it) => matches!(it.step, JobStep::Create(_) | JobStep::CreateWith(..)),
        Op::Lease(it) => matches!(it.step, LeaseStep::Acquire(_)) && command.group == *RESERVATIONS,
        op => op.proposal().is_some() && command.group != tickets::group(),
    };
    may_add_data.then_some(encoded_bytes as u64 + ROW_OVERHEAD_BYTES)
}

/// Judges a command that has a [`cost`]. One that meets what it would create is allowed, because its
/// sender needs the reply: it may have created that itself, in an earlier attempt.
pub(crate) fn judge<R: Rows>(rows: &R, command: &Command) -> Result<Verdict, R::Error> {
    let group = command.group;
    let is_allowed = match &command.op {
        Op::Task(it) => task::get(rows, group, &it.task)?.is_some(),
        Op::JobStep(it) => job::get_by_creation_id(rows, group, it.id)?.is_some(),
        Op::Lease(it) => match &it.step {
            LeaseStep::Acquire(request) => lease::get(rows, group, &request.name)?.held.is_some(),
            LeaseStep::Release { .. } | LeaseStep::End => true,
        },
        Op::Expiring(it) => match it.as_claim() {
            Some(claim) => {
                let lifetime = expiring::lifetime(rows, group, &claim.slot)?;
                lifetime.is_some_and(|entry| entry.decided.is_some())
                    || was_reserved(rows, WatchKey::new(group, claim.slot.clone()))?
            }
            None => true,
        },
        Op::Set { slot, proposal, .. } if slots::record(rows, group, slot)?.is_some() => {
            let (slot, id) = (slot.clone(), proposal.id);
            return Ok(Verdict::CommitInstead(Op::Touch { slot, id }));
        }
        Op::SetChecked { proposal, .. } if slots::record(rows, group, &[])?.is_some() => {
            let (slot, id) = (SlotKey::new(), proposal.id);
            return Ok(Verdict::CommitInstead(Op::Touch { slot, id }));
        }
        Op::Set { slot, .. } => was_reserved(rows, WatchKey::new(group, slot.clone()))?,
        Op::SetChecked { .. } => was_reserved(rows, WatchKey::for_group(group))?,
        Op::Touch { .. } | Op::Level(_) => true,
        Op::Unused3(never) | Op::Unused4(never) => match *never {},
    };

    Ok(if is_allowed {
        Verdict::Commit
    } else {
        Verdict::Refuse
    })
}

/// Returns whether work has begun for this slot. A reservation that has expired counts too, because
/// its holder's work has had its effects.
fn was_reserved<R: Rows>(rows: &R, key: WatchKey) -> Result<bool, R::Error> {
    lease::has_row(rows, *RESERVATIONS, &reservation_name(&key))
}
