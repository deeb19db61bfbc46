//! What a voter remembers beside its entries, and where those end.

use std::collections::BTreeMap;

use super::record::LogRecord;
use crate::codec::{Decode, Encode};
use crate::engine::storage::{LogPosition, Vote};
use crate::id::NodeId;

/// Voters whose synced numbers are remembered. A network has five at a time; replaced ones add up.
/// The head of a segment has room for so many.
const PEERS_MAX: usize = 128;

/// Small enough to be written again at the head of each segment, so that old segments can go.
#[derive(Clone, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub(super) struct HardState {
    pub(super) vote: Option<Vote>,
    pub(super) purged: Option<LogPosition>,
    pub(super) committed: Option<LogPosition>,
    pub(super) peers: BTreeMap<NodeId, u64>,
    /// The index of the next entry.
    pub(super) next_index: u64,
}

impl HardState {
    /// The index of the first entry that is not purged.
    pub(super) fn first_index(&self) -> u64 {
        self.purged.map_or(0, |at| at.index + 1)
    }

    /// Returns whether that changed anything. An entry that does not follow the last one does not.
    /// Purged, committed and peers never go back.
    pub(super) fn apply(&mut self, record: &LogRecord) -> bool {
        match record {
            LogRecord::Entry(entry) => {
                let follows = entry.at.index == self.next_index;
                self.next_index += u64::from(follows);
                follows
            }
            LogRecord::TruncateFrom(index) => {
                let next_index = self.first_index().max(*index).min(self.next_index);
                std::mem::replace(&mut self.next_index, next_index) != next_index
            }
            LogRecord::Purge(at) => {
                let is_new = advance(&mut self.purged, *at);
                self.next_index = self.next_index.max(self.first_index());
                is_new
            }
            LogRecord::Vote(vote) => self.vote.replace(*vote) != Some(*vote),
            LogRecord::Committed(at) => advance(&mut self.committed, *at),
            LogRecord::Peer(id, synced) => self.note_peer(*id, *synced),
        }
    }

    fn note_peer(&mut self, id: NodeId, synced: u64) -> bool {
        if self.peers.get(&id).is_some_and(|&known| known >= synced) {
            return false;
        }
        if self.peers.len() == PEERS_MAX && !self.peers.contains_key(&id) {
            // The one that wrote least is most likely gone.
            let least = self.peers.iter().min_by_key(|(_, until)| **until);
            if let Some(gone) = least.map(|(peer, _)| *peer) {
                self.peers.remove(&gone);
            }
        }
        self.peers.insert(id, synced);
        true
    }
}

fn advance(old: &mut Option<LogPosition>, at: LogPosition) -> bool {
    let is_newer = old.is_none_or(|old| old.index < at.index);
    if is_newer {
        *old = Some(at);
    }
    is_newer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_and_peers_never_go_back() {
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
    fn a_new_peer_takes_the_place_of_the_one_that_wrote_least() {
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
    fn only_another_vote_is_a_change() {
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
