//! Feature levels, which make rolling upgrades and rollbacks safe.
//!
//! A cluster's level is what every voter must support, and it never decreases. No build logs,
//! stores or sends anything above it, so old and new releases can run together and any voter can be
//! rolled back until an operator raises the level. Only the raise to [`FLOOR`] needs no operator.

use super::Op;
use super::rows::{self, LEVEL as TABLE, Rows, RowsMut};
use crate::codec::{Decode, Encode, MalformedError};
use crate::id::GroupId;

/// The highest feature level that this build supports. Increment it in a release that logs, stores
/// or sends anything that older builds cannot read. Level 4 is released and frozen.
pub(crate) const LEVEL: u32 = 4;

/// The lowest feature level that this build works at. It refuses peers that do not support it, and
/// as the leader it raises its cluster to it.
///
/// The raise is a log entry and not a migration at startup, because voters stop at different
/// indexes and would then apply one entry at different levels. `apply` therefore still knows the
/// levels below, for the entries that precede the raise.
pub(crate) const FLOOR: u32 = 4;

const _: () = assert!(
    LEVEL == FLOOR,
    "with a level above the floor, the leader must refuse the commands of that level until the \
     cluster has it, and raise a new cluster to the level that its ID records"
);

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

/// Returns whether the raise to [`FLOOR`] must precede this operation in the log. The others have
/// the same effect at every level.
pub(crate) fn needs_floor(op: &Op) -> bool {
    !matches!(
        op,
        Op::Set { .. } | Op::Touch { .. } | Op::Lease(_) | Op::Level(_)
    )
}
