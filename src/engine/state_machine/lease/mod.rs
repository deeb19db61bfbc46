//! Leases: names that are held for as long as the leader hears from their holder.
//!
//! A *session* is one program that holds leases, all of them or none. The log says which session
//! holds which lease. It does not say who is silent: the leader knows, and ends a silent session
//! by one command.
//!
//! ```text
//! session -- Acquire --> lease -- Release, or End of its session --> free
//! ```
//!
//! A command may be committed twice, or late. So a lease that is free keeps the version at which
//! it was freed, and a command that was sent before that does not take it.

mod table;
#[cfg(test)]
mod tests;

use std::fmt;

use super::rows::{Rows, RowsMut};
use super::task::{ClaimId, check_name, check_who};
use crate::codec::{Decode, Encode};
use crate::id::{GroupId, NodeId, Version};

pub(crate) use table::{get, has_session, page, sessions};

/// The name of a lease within its namespace.
pub type LeaseName = String;

/// The most leases that are held at once in a namespace.
pub(crate) const HELD_MAX: u64 = 20_000;

/// The shortest and the longest time after which a silent session ends, in milliseconds.
pub(crate) const TTL_MS_MIN: u64 = 1_000;
pub(crate) const TTL_MS_MAX: u64 = 60 * 60 * 1_000;

/// Begins names that no user can choose.
pub(crate) const INTERNAL: char = '\u{1}';

/// A program that holds leases: it ends with the process, and often before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct SessionId {
    pub(crate) node: NodeId,
    /// Which start of the node.
    pub(crate) boot: [u8; 16],
    pub(crate) random: [u8; 16],
}

impl SessionId {
    /// The node has been started again since one of the two. A node id that outlives its process
    /// belongs to a data directory, which one process has at a time: so one of the two is dead.
    pub(crate) fn is_of_other_boot(&self, other: &Self) -> bool {
        self.node == other.node && self.boot != other.boot
    }
}

/// What a session asks for.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct LeaseCommand {
    pub(crate) session: SessionId,
    pub(crate) step: LeaseStep,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) enum LeaseStep {
    Acquire(Acquire),
    /// The claim does not hold the lease any more, nor will it when an [`Acquire`](Self::Acquire)
    /// comes late.
    Release {
        name: LeaseName,
        claim: ClaimId,
    },
    /// All leases of the session are free.
    End,
}

/// Hold this lease, if it is free.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct Acquire {
    pub(crate) name: LeaseName,
    pub(crate) claim: ClaimId,
    /// For people.
    pub(crate) holder: String,
    /// How long the leader hears nothing from the session before it ends the session.
    pub(crate) ttl_ms: u64,
    /// A version of the namespace that the sender has seen. The lease must not have changed since.
    pub(crate) seen: Version,
}

/// What is known of one lease.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub struct LeaseRow {
    /// When it was acquired or freed last. While it is held: the fencing token.
    pub(crate) changed: Version,
    pub(crate) held: Option<HeldLease>,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct HeldLease {
    pub(crate) session: SessionId,
    pub(crate) claim: ClaimId,
    pub(crate) holder: String,
}

/// How a lease stands to somebody who asks for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum LeaseStanding {
    /// The claim holds it, with this token.
    Acquired(Version),
    /// Somebody else holds it.
    Held,
    /// It has changed since the asker looked.
    Changed,
    Free,
}

impl LeaseRow {
    pub(crate) fn standing(&self, session: &SessionId, ask: &Acquire) -> LeaseStanding {
        let is_unchanged = self.changed <= ask.seen;
        match &self.held {
            Some(held) if held.session == *session && held.claim == ask.claim => {
                LeaseStanding::Acquired(self.changed)
            }
            Some(held) if !held.session.is_of_other_boot(session) => LeaseStanding::Held,
            // Free, or held by the dead process of the same node. A late command of that process
            // has not seen what the living one did.
            _ if is_unchanged => LeaseStanding::Free,
            _ => LeaseStanding::Changed,
        }
    }
}

impl LeaseCommand {
    /// Why no honest node proposes it.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        match &self.step {
            LeaseStep::Acquire(ask) => {
                check_any_name(&ask.name)?;
                check_holder(&ask.holder)?;
                check_ttl(ask.ttl_ms)
            }
            LeaseStep::Release { name, .. } => check_any_name(name),
            LeaseStep::End => Ok(()),
        }
    }
}

impl fmt::Display for LeaseCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.step {
            LeaseStep::Acquire(ask) => write!(f, "acquire {:?} by {:?}", ask.name, ask.holder),
            LeaseStep::Release { name, .. } => write!(f, "release {name:?}"),
            LeaseStep::End => write!(f, "end a session of {}", self.session.node),
        }
    }
}

pub(crate) fn check_ttl(ttl_ms: u64) -> Result<(), &'static str> {
    if (TTL_MS_MIN..=TTL_MS_MAX).contains(&ttl_ms) {
        Ok(())
    } else {
        Err("the ttl of a lease is between 1 second and 1 hour")
    }
}

pub fn check_holder(holder: &str) -> Result<(), &'static str> {
    let checked = check_who(holder);
    checked.map_err(|_| "the name of a holder has 128 bytes at most, and no control characters")
}

/// As users choose it.
pub fn check_lease_name(name: &str) -> Result<(), &'static str> {
    let checked = check_name(name);
    checked.map_err(|_| "the name of a lease has 1 to 200 bytes and no control characters")
}

fn check_any_name(name: &str) -> Result<(), &'static str> {
    check_lease_name(name.strip_prefix(INTERNAL).unwrap_or(name))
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

/// Applies the command at log index `version` to the leases of a group. Returns whether this is a
/// new version of the group.
///
/// Total: any command in any state has an effect or none. One that comes again acquires nothing.
pub(crate) fn apply<R: RowsMut>(
    rows: &mut R,
    group: GroupId,
    version: Version,
    command: &LeaseCommand,
) -> Result<bool, R::Error> {
    let session = command.session;
    match &command.step {
        LeaseStep::Acquire(ask) => {
            let lease = get(rows, group, &ask.name)?;
            let is_free = lease.standing(&session, ask) == LeaseStanding::Free;
            if !is_free || !table::make_room(rows, group, version, &lease)? {
                return Ok(false);
            }
            if lease.held.is_some() {
                table::free(rows, group, version, &ask.name, &lease)?;
            }
            table::hold(rows, group, version, session, ask)?;
            Ok(true)
        }
        LeaseStep::Release { name, claim } => {
            let lease = get(rows, group, name)?;
            if lease.held.as_ref().is_none_or(|held| held.claim == *claim) {
                table::free(rows, group, version, name, &lease)?;
            }
            // The releaser is told this version, and waits for later ones.
            Ok(true)
        }
        LeaseStep::End => table::end_session(rows, group, version, session),
    }
}
