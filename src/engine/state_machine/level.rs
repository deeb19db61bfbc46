//! Feature levels, which make rolling upgrades and rollbacks safe.
//!
//! A cluster's level is what every voter must support, and it never decreases. No build logs,
//! stores or sends anything above it, so old and new releases can run together and any voter can be
//! rolled back until an operator raises the level. Only the raise to [`FLOOR`] needs no operator.

use super::rows::{self, LEVEL as TABLE, Rows, RowsMut};
use super::{Command, Op};
use crate::codec::{Decode, Encode, MalformedError};
use crate::id::GroupId;

/// The highest feature level that this build supports. Increment it in a release that logs, stores
/// or sends anything that older builds cannot read. Level 3 is released and frozen.
pub(crate) const LEVEL: u32 = 4;

/// The level from which `apply` refuses a second type under a cell's store ID: see
/// [`Op::SetChecked`].
pub(crate) const CHECKED_TYPES: u32 = 4;

/// The feature level of the builds that answer the queries which read only what has changed, or
/// only whether a slot is decided. They store nothing, so a voter gets them whatever the cluster's
/// level is.
pub(crate) const NARROW_QUERIES: u32 = 4;

/// The feature level of the builds whose watches send decided values without a quorum.
pub(crate) const DECIDED_WITHOUT_QUORUM: u32 = 4;

/// The lowest feature level that this build works at. It refuses peers that do not support it, and
/// as the leader it raises its cluster to it.
///
/// The raise is a log entry and not a migration at startup, because voters stop at different
/// indexes and would then apply one entry at different levels. `apply` therefore still knows the
/// levels below, for the entries that precede the raise.
pub(crate) const FLOOR: u32 = 3;

/// The level from which every voter serves a `ShortPage` of tasks or jobs.
pub(crate) const SHORT_PAGES: u32 = 4;

/// The level of a cluster without a level row, which is where every cluster starts.
pub(crate) const INITIAL: u32 = 1;

/// Raises the level. It is never lowered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub struct Raise(pub(crate) u32);

impl Raise {
    /// Rejects a level above this build's. A voter that applied it would misread the rest of the
    /// log.
    pub(super) fn check_supported(self) -> Result<(), MalformedError> {
        let saturate = |level| u8::try_from(level).unwrap_or(u8::MAX);
        if self.0 <= LEVEL {
            Ok(())
        } else {
            Err(MalformedError::Version {
                found: saturate(self.0),
                supported: saturate(LEVEL),
            })
        }
    }
}

/// Returns the key of the level row, which belongs to the cluster rather than a user's group.
pub(crate) fn key() -> Vec<u8> {
    rows::key(TABLE, GroupId::NETWORK, &[])
}

/// Decodes the level row, rejecting an unsupported level.
pub(crate) fn decode_row(value: &[u8]) -> Result<u32, MalformedError> {
    let raise: Raise = rows::unpack(value)?;
    raise.check_supported()?;
    Ok(raise.0)
}

/// Returns the cluster's feature level.
pub(crate) fn get<R: Rows>(rows: &R) -> Result<u32, R::Error> {
    match rows.get(&key())? {
        Some(value) => Ok(decode_row(&value)?),
        None => Ok(INITIAL),
    }
}

pub(super) fn apply<R: RowsMut>(rows: &mut R, raise: Raise) -> Result<(), R::Error> {
    if raise.0 > get(rows)? {
        rows.put(key(), rows::pack(&raise));
    }
    Ok(())
}

/// Returns the lowest level at which this build logs the command. The match has no wildcard, so
/// that every new step must declare its level.
pub(crate) fn required_for(command: &Command) -> u32 {
    use super::{job, lease, task};

    match &command.op {
        Op::Set { .. } | Op::Touch { .. } => INITIAL,
        // Safe at any level: an older voter stops when it reads a level that it does not support.
        Op::Level(_) => INITIAL,
        Op::Expiring(_) => FLOOR,
        Op::SetChecked { .. } => CHECKED_TYPES,
        Op::Unused3(never) | Op::Unused4(never) => match *never {},
        Op::Task(command) => match &command.step {
            task::TaskStep::Create(_)
            | task::TaskStep::CreateWith(..)
            | task::TaskStep::Claim(_)
            | task::TaskStep::Finish(_)
            | task::TaskStep::Expire
            | task::TaskStep::Resolve(_)
            | task::TaskStep::Reset
            | task::TaskStep::Delete
            | task::TaskStep::RemoveIfExpired
            | task::TaskStep::SetMetadata(_)
            | task::TaskStep::Release(_)
            | task::TaskStep::Update(..) => FLOOR,
        },
        Op::JobStep(command) => match &command.step {
            job::JobStep::Create(_)
            | job::JobStep::Change(_)
            | job::JobStep::Delete
            | job::JobStep::Pause
            | job::JobStep::ResumeFrom { .. }
            | job::JobStep::RunNow
            | job::JobStep::Claim { .. }
            | job::JobStep::Finish { .. }
            | job::JobStep::Fail { .. }
            | job::JobStep::Expire { .. }
            | job::JobStep::Abandon { .. }
            | job::JobStep::Skip(_)
            | job::JobStep::FinalizeFailures
            | job::JobStep::CreateWith(..)
            | job::JobStep::ChangeWith(..)
            | job::JobStep::SetOnFailure(_)
            | job::JobStep::ClaimFailureReport { .. }
            | job::JobStep::Succeed { .. }
            | job::JobStep::Notify(_) => FLOOR,
            job::JobStep::Unused2(never) | job::JobStep::Unused8(never) => match *never {},
        },
        Op::Lease(command) => match &command.step {
            lease::LeaseStep::Acquire(_)
            | lease::LeaseStep::Release { .. }
            | lease::LeaseStep::End => INITIAL,
        },
    }
}
