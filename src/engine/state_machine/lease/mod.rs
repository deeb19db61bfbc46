//! Leases: named locks with fencing tokens, held while the leader receives their holder's
//! heartbeats.
//!
//! A *session* groups the leases of one client, which expire together. The log records which
//! session holds which lease, but not liveness: the leader tracks heartbeats and ends an
//! unresponsive session with a single command.
//!
//! ```text
//! session -- Acquire --> lease -- Release, or End of its session --> free
//! ```
//!
//! A command may be committed twice or late. A free lease therefore keeps the version at which it
//! was freed, and a command sent before that version cannot acquire it.

mod table;
#[cfg(test)]
mod tests;

use std::fmt;

use super::rows::{Rows, RowsMut};
use super::task::{ClaimId, check_actor, check_name};
use crate::codec::{Decode, Encode};
use crate::id::{GroupId, NodeId, Version};

pub(crate) use table::{get, get_all, has_row, has_session, held_count, page, sessions};

/// The name of a lease within its namespace.
pub type LeaseName = String;

/// The most leases held concurrently in a namespace.
pub(crate) const HELD_MAX: u64 = 20_000;

/// The range of a session's TTL, in milliseconds.
pub(crate) const TTL_MS_MIN: u64 = 1_000;
pub(crate) const TTL_MS_MAX: u64 = 60 * 60 * 1_000;

/// Ending a session that holds more leases than this counts as a slow command.
const SLOW_END_LEASES: usize = 1_000;

/// The prefix of internal lease names, which users cannot choose.
pub(crate) const INTERNAL_PREFIX: char = '\u{1}';

/// Identifies a session. A session never outlives its process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct SessionId {
    pub(crate) node: NodeId,
    /// Identifies the node's process start.
    pub(crate) boot: [u8; 16],
    pub(crate) random: [u8; 16],
}

impl SessionId {
    /// Returns whether the sessions belong to different starts of one node. A persistent node ID
    /// belongs to a data directory, which only one process can open, so one of the two is dead.
    pub(crate) fn is_other_boot_of(&self, other: &Self) -> bool {
        self.node == other.node && self.boot != other.boot
    }
}

/// A command from a session.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LeaseCommand {
    pub(crate) session: SessionId,
    pub(crate) step: LeaseStep,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum LeaseStep {
    Acquire(Acquire),
    /// Frees the lease if this claim holds it, and fences off a late `Acquire` by the claim.
    Release {
        name: LeaseName,
        claim: ClaimId,
    },
    /// Frees all leases of the session.
    End,
}

/// Acquires the lease if it is free.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Acquire {
    pub(crate) name: LeaseName,
    pub(crate) claim: ClaimId,
    /// A human-readable name of the holder.
    pub(crate) holder: String,
    /// How long the leader waits without a heartbeat before it ends the session.
    pub(crate) ttl_ms: u64,
    /// The namespace version that the sender last read. The lease must not have changed since.
    pub(crate) read_version: Version,
}

/// The stored state of a lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct LeaseRow {
    /// The version at which the lease was last acquired or freed. While it is held, this is the
    /// fencing token.
    pub(crate) changed: Version,
    pub(crate) held: Option<HeldLease>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct HeldLease {
    pub(crate) session: SessionId,
    pub(crate) claim: ClaimId,
    pub(crate) holder: String,
}

/// The state of a lease relative to one `Acquire`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum LeaseState {
    /// The request's claim holds the lease, with this fencing token.
    Acquired(Version),
    /// Another claim holds the lease.
    Held,
    /// The lease has changed since the sender read it.
    Changed,
    Free,
}

impl LeaseRow {
    pub(crate) fn state_for(&self, session: &SessionId, request: &Acquire) -> LeaseState {
        let is_unchanged = self.changed <= request.read_version;
        match &self.held {
            Some(held) if held.session == *session && held.claim == request.claim => {
                LeaseState::Acquired(self.changed)
            }
            Some(held) if !held.session.is_other_boot_of(session) => LeaseState::Held,
            // The lease is free, or held by another boot of the same node. The version check keeps
            // a late command of the dead process from taking it back from the live one.
            _ if is_unchanged => LeaseState::Free,
            _ => LeaseState::Changed,
        }
    }
}

impl LeaseCommand {
    /// Validates the command before it is proposed.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        match &self.step {
            LeaseStep::Acquire(request) => {
                check_any_name(&request.name)?;
                check_holder(&request.holder)?;
                check_ttl(request.ttl_ms)
            }
            LeaseStep::Release { name, .. } => check_any_name(name),
            LeaseStep::End => Ok(()),
        }
    }
}

impl fmt::Display for LeaseCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.step {
            LeaseStep::Acquire(request) => {
                write!(f, "acquire {:?} by {:?}", request.name, request.holder)
            }
            LeaseStep::Release { name, .. } => write!(f, "release {name:?}"),
            LeaseStep::End => write!(f, "end a session of {}", self.session.node),
        }
    }
}

pub(crate) fn check_ttl(ttl_ms: u64) -> Result<(), &'static str> {
    let is_valid = (TTL_MS_MIN..=TTL_MS_MAX).contains(&ttl_ms);
    is_valid.ok_or("a lease's TTL must be between 1 second and 1 hour")
}

pub fn check_holder(holder: &str) -> Result<(), &'static str> {
    check_actor(holder)
        .map_err(|_| "a holder's name must be at most 128 bytes, without control characters")
}

/// Validates a lease name chosen by a user.
pub fn check_lease_name(name: &str) -> Result<(), &'static str> {
    check_name(name).map_err(|_| "a lease name must be 1 to 200 bytes, without control characters")
}

/// Validates a lease name, which may be an internal one.
fn check_any_name(name: &str) -> Result<(), &'static str> {
    check_lease_name(name.strip_prefix(INTERNAL_PREFIX).unwrap_or(name))
}

/// Returns the leases that the command may change if it is applied next.
pub(crate) fn affected_by<R: Rows>(
    rows: &R,
    group: GroupId,
    command: &LeaseCommand,
) -> Result<Vec<LeaseName>, R::Error> {
    match &command.step {
        LeaseStep::Acquire(Acquire { name, .. }) | LeaseStep::Release { name, .. } => {
            Ok(vec![name.clone()])
        }
        LeaseStep::End => table::held_by(rows, group, command.session),
    }
}

/// Returns whether the command would touch thousands of rows if it were applied next.
pub(crate) fn is_slow<R: Rows>(
    rows: &R,
    group: GroupId,
    command: &LeaseCommand,
) -> Result<bool, R::Error> {
    match command.step {
        // An acquisition purges the tombstones when the table is full.
        LeaseStep::Acquire(_) => Ok(table::totals(rows, group)?.names >= table::NAMES_MAX),
        LeaseStep::Release { .. } => Ok(false),
        LeaseStep::End => table::holds_more_than(rows, group, command.session, SLOW_END_LEASES),
    }
}

/// Applies the command at log index `version` to a group's leases. Returns whether the group's
/// version advances.
///
/// Every command can be applied in every state. A duplicate acquires nothing.
pub(crate) fn apply<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    command: &LeaseCommand,
) -> Result<bool, R::Error> {
    let session = command.session;
    match &command.step {
        LeaseStep::Acquire(request) => {
            let lease = get(rows, group, &request.name)?;
            if lease.state_for(&session, request) != LeaseState::Free {
                return Ok(false);
            }
            // Acquire nothing if the namespace would exceed `HELD_MAX`.
            if !table::make_room(rows, group, version, &lease)? {
                return Ok(false);
            }

            // A lease that counts as free can still be held by another boot of the same node.
            if lease.held.is_some() {
                table::free(rows, group, version, &request.name, &lease)?;
            }
            table::grant(rows, group, version, session, request)?;
            Ok(true)
        }
        LeaseStep::Release { name, claim } => {
            // Freeing a lease that is already free raises its version, which fences off an
            // `Acquire` by this claim that is still in flight.
            let lease = get(rows, group, name)?;
            if lease.held.as_ref().is_none_or(|held| held.claim == *claim) {
                table::free(rows, group, version, name, &lease)?;
            }

            // Always advance the version: the releaser receives it and waits for later ones.
            Ok(true)
        }
        LeaseStep::End => table::end_session(rows, group, version, session),
    }
}
