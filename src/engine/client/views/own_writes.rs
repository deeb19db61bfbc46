//! A bounded FIFO cache of what this node's latest writes returned, for read-your-writes.
//!
//! A view ends with its last handle. A new one would start from nothing on an observer, and from a
//! state that may lack the write on a follower, so it starts from this cache instead.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

use crate::engine::protocol::KeyState;
use crate::engine::state_machine::WatchKey;

const ENTRIES_MAX: usize = 8_192;
const VALUE_BYTES_MAX: usize = 16 * 1024 * 1024;

#[derive(Default)]
pub(super) struct OwnWrites {
    states: HashMap<WatchKey, KeyState>,
    /// The keys of `states`, oldest first.
    order: VecDeque<WatchKey>,
    value_bytes: usize,
}

fn value_bytes(state: &KeyState) -> usize {
    let record = state.record.as_ref();
    record.map_or(0, |record| record.proposal.value.len())
}

impl OwnWrites {
    pub(super) fn get(&self, key: &WatchKey) -> Option<&KeyState> {
        self.states.get(key)
    }

    pub(super) fn insert(&mut self, key: WatchKey, state: KeyState) {
        match self.states.entry(key) {
            // Only the version can differ, because every reply about a cell has the same record,
            // and no reply about a map has one.
            Entry::Occupied(mut cached) => {
                cached.get_mut().version = state.version.max(cached.get().version);
            }
            Entry::Vacant(vacant) => {
                self.value_bytes += value_bytes(&state);
                self.order.push_back(vacant.key().clone());
                vacant.insert(state);
            }
        }

        while (self.order.len() > ENTRIES_MAX || self.value_bytes > VALUE_BYTES_MAX)
            && let Some(oldest) = self.order.pop_front()
        {
            if let Some(evicted) = self.states.remove(&oldest) {
                self.value_bytes -= value_bytes(&evicted);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::engine::state_machine::{Proposal, Record};
    use crate::id::{GroupId, NodeId, ProposalId, Version};

    #[test]
    fn oldest_writes_are_evicted_at_either_bound() {
        for (bytes, kept) in [(1, ENTRIES_MAX), (1 << 20, 16)] {
            let proposal = Proposal {
                id: ProposalId::new([1; 16], NodeId::from_u64(1), [0; 16], &[]),
                value: vec![0; bytes].into(),
                proposed_at_ms: 0,
            };
            let version = Version::new(1);
            let record = Some(Arc::new(Record { proposal, version }));
            let key = |n: usize| WatchKey::for_group(GroupId::of_once(n.to_le_bytes(), "u8"));
            let mut writes = OwnWrites::default();
            for n in 0..=kept {
                let record = record.clone();
                writes.insert(key(n), KeyState { version, record });
            }
            assert!(writes.get(&key(0)).is_none() && writes.get(&key(1)).is_some());
            assert_eq!(writes.value_bytes, kept * bytes);
        }
    }
}
