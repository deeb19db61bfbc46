//! Metadata of a decision: which node won, and when.

use std::time::SystemTime;

use crate::clock::system_time;
use crate::engine::state_machine::Record;
use crate::id::{NodeId, Version};

/// The metadata of a decided cell, returned by [`Once::decision`].
///
/// [`Once::decision`]: crate::Once::decision
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Decision {
    /// The node whose proposal won.
    pub winner: NodeId,
    /// The winner's name, if it is a voter.
    pub winner_name: Option<String>,
    /// The version at which the proposal won. Greater versions belong to ignored writes.
    pub version: Version,
    /// When the value was proposed, by the winner's wall clock. Informational only: wall clocks
    /// skew and jump, and no guarantee of a cell depends on them.
    pub proposed_at: SystemTime,
    /// The size of the encoded value, in bytes.
    pub value_bytes: usize,
}

impl Decision {
    pub(crate) fn new(record: &Record, winner_name: Option<String>) -> Self {
        Self {
            winner: record.proposer(),
            winner_name,
            version: record.version,
            proposed_at: system_time(record.proposal.proposed_at_ms),
            value_bytes: record.proposal.value.len(),
        }
    }
}
