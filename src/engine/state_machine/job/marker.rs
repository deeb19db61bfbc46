//! Facts that travel in a command's ID, because no command or row of feature level 3 has a field
//! for them. `apply` treats the ID as opaque, so every release reaches the same state, and an older
//! one sees an ordinary command.
//!
//! A marked ID is an 8-byte prefix and a 64-bit payload. Other IDs are random, and have one of
//! these prefixes with negligible probability. The prefixes are a stored format.

use crate::engine::state_machine::task::{ClaimId, Failure, HistoryRow};

#[derive(Debug, Clone, Copy)]
pub(crate) enum Marker {
    /// On a `Change` that keeps the spec: stops the executions that were claimed up to the version
    /// in the payload. The leader also marks the claim with which it drops the retry of such an
    /// execution.
    Stop,
    /// On a `Pause`: stops all executions, and deletes the job when none is running.
    Delete,
    /// On a `Skip`: the ticks were late because every worker was full.
    #[cfg(feature = "jobs")]
    Full,
}

impl Marker {
    fn prefix(self) -> &'static [u8; 8] {
        match self {
            Self::Stop => b"job:stop",
            Self::Delete => b"job:drop",
            #[cfg(feature = "jobs")]
            Self::Full => b"job:full",
        }
    }

    /// Returns the ID that carries this marker and `payload`.
    #[cfg(feature = "jobs")]
    pub(crate) fn id(self, payload: u64) -> ClaimId {
        let prefix = u128::from(u64::from_be_bytes(*self.prefix()));
        ClaimId((prefix << 64 | u128::from(payload)).to_be_bytes())
    }

    pub(crate) fn is_on(self, id: ClaimId) -> bool {
        id.0.starts_with(self.prefix())
    }
}

/// Returns the last eight bytes of a marked ID as a number.
pub(super) fn payload(id: ClaimId) -> u64 {
    u128::from_be_bytes(id.0) as u64
}

/// Returns who sent `request`, according to the audit history.
pub(crate) fn requester(history: &[HistoryRow], request: ClaimId) -> &str {
    let entry = history.iter().find(|entry| entry.id == request);
    entry.map_or("an operator", |entry| &entry.by)
}

/// Returns the failure with which a stopped execution is recorded.
pub(crate) fn stopped_by(requester: &str) -> Failure {
    Failure::Error(format!("stopped by {requester}"))
}

/// How the failure of an attempt begins if its worker's shutdown has ended it. Other nodes recognize
/// this text, so it is a stored format.
pub(crate) const SHUTDOWN_REASON: &str = "the worker was shut down";
