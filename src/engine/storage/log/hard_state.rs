//! The hard state: everything that the log persists besides its entries, and the index at which
//! those end.

use std::collections::BTreeMap;

use super::record::LogRecord;
use crate::codec::{Decode, Encode};
use crate::engine::storage::{LogPosition, Vote};
use crate::id::NodeId;

/// The number of peers whose fsynced sequence number is tracked. A cluster has five voters at a
/// time, but replaced ones accumulate. This many fit into a segment head.
const PEERS_MAX: usize = 128;

/// The log's state apart from its entries. It is small enough to repeat in every segment head,
/// which allows old segments to be deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct HardState {
    pub(super) vote: Option<Vote>,
    pub(super) purged: Option<LogPosition>,
    pub(super) committed: Option<LogPosition>,
    /// The highest fsynced sequence number that each peer has reported. Used to detect a
    /// rolled-back disk.
    pub(super) peers: BTreeMap<NodeId, u64>,
    /// The index that the next appended entry must have.
    pub(super) next_index: u64,
}

impl HardState {
    /// Returns the index of the first entry that is not purged.
    pub(super) fn first_index(&self) -> u64 {
        self.purged.map_or(0, |at| at.index + 1)
    }

    /// Applies a record and returns whether it changed anything. A non-contiguous entry is ignored,
    /// and `purged`, `committed` and `peers` only advance.
    pub(super) fn apply(&mut self, record: &LogRecord) -> bool {
        match record {
            LogRecord::Entry(entry) => {
                let is_contiguous = entry.at.index == self.next_index;
                if is_contiguous {
                    self.next_index += 1;
                }
                is_contiguous
            }
            LogRecord::TruncateFrom(index) => {
                // A truncation neither reaches into purged entries nor extends the log.
                let next_index = self.first_index().max(*index).min(self.next_index);
                let is_shorter = next_index < self.next_index;
                self.next_index = next_index;
                is_shorter
            }
            LogRecord::Purge(at) => {
                let is_new = advance(&mut self.purged, *at);
                self.next_index = self.next_index.max(self.first_index());
                is_new
            }
            LogRecord::Vote(vote) => {
                let is_new = self.vote != Some(*vote);
                self.vote = Some(*vote);
                is_new
            }
            LogRecord::Committed(at) => advance(&mut self.committed, *at),
            LogRecord::Peer(id, synced) => self.record_peer_sequence(*id, *synced),
        }
    }

    /// Raises a peer's sequence number to `synced`, and returns whether it was lower or unknown.
    fn record_peer_sequence(&mut self, id: NodeId, synced: u64) -> bool {
        if self
            .peers
            .get(&id)
            .is_some_and(|&current| current >= synced)
        {
            return false;
        }

        if self.peers.len() == PEERS_MAX && !self.peers.contains_key(&id) {
            // The peer with the lowest sequence number is the most likely to have been replaced.
            let lowest = self.peers.iter().min_by_key(|(_, sequence)| **sequence);
            if let Some(evicted) = lowest.map(|(peer, _)| *peer) {
                self.peers.remove(&evicted);
            }
        }

        self.peers.insert(id, synced);
        true
    }
}

/// Moves `position` forward to `at`, and returns whether it moved.
fn advance(position: &mut Option<LogPosition>, at: LogPosition) -> bool {
    let is_newer = position.is_none_or(|current| current.index < at.index);
    if is_newer {
        *position = Some(at);
    }
    is_newer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_and_peer_sequences_are_monotonic() {
        let at = |index| LogPosition { term: 1, index };
        let peer = |synced| LogRecord::Peer(NodeId::from_u64(1), synced);
        let mut state = HardState::default();
        for (newer, older) in [
            (LogRecord::Purge(at(5)), LogRecord::Purge(at(4))),
            (LogRecord::Committed(at(5)), LogRecord::Committed(at(5))),
            (peer(5), peer(4)),
        ] {
            assert!(state.apply(&newer));
            let before = state.clone();
            assert!(!state.apply(&older));
            assert_eq!(state, before);
        }
    }

    #[test]
    fn new_peer_evicts_lowest_sequence() {
        let mut state = HardState::default();
        for id in 1..=PEERS_MAX as u64 + 1 {
            state.apply(&LogRecord::Peer(NodeId::from_u64(id), 1_000 - id));
        }
        assert_eq!(state.peers.len(), PEERS_MAX);
        assert!(
            !state
                .peers
                .contains_key(&NodeId::from_u64(PEERS_MAX as u64))
        );
        assert!(
            state
                .peers
                .contains_key(&NodeId::from_u64(PEERS_MAX as u64 + 1))
        );
    }

    #[test]
    fn repeated_vote_is_not_a_change() {
        let vote = |term| {
            LogRecord::Vote(Vote {
                term,
                node: NodeId::from_u64(1),
                committed: false,
            })
        };
        let mut state = HardState::default();
        assert_eq!(
            [1, 1, 2].map(|term| state.apply(&vote(term))),
            [true, false, true]
        );
    }
}
