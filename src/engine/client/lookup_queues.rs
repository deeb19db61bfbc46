//! The slots that are yet to be looked up at each voter.
//!
//! A queue holds a key at most once, and loses it with the key's view, so the views bound its size.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::engine::state_machine::WatchKey;
use crate::id::NodeId;
use crate::sync::lock;

/// Returns whether `key` is a cell or a key of a permanent map. Nothing else keeps its value.
pub(super) fn is_permanent_slot(key: &WatchKey) -> bool {
    key.group.is_cell() || (key.group.is_map() && !key.slot.is_empty())
}

/// Decides which slots are looked up first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Urgency {
    /// A call has waited for the slot.
    Needed,
    /// The slot only has a handle.
    Idle,
}

/// The queues of the voters that get lookups. There are none outside an outage.
#[derive(Default)]
pub(super) struct LookupQueues(Mutex<BTreeMap<NodeId, QueuedKeys>>);

#[derive(Default)]
struct QueuedKeys {
    needed: BTreeSet<WatchKey>,
    idle: BTreeSet<WatchKey>,
    pushed: Arc<Notify>,
}

impl QueuedKeys {
    fn push(&mut self, key: &WatchKey, urgency: Urgency) {
        if urgency == Urgency::Needed {
            self.idle.remove(key);
            self.needed.insert(key.clone());
        } else if !self.needed.contains(key) {
            self.idle.insert(key.clone());
        }
        self.pushed.notify_one();
    }

    fn pop(&mut self) -> Option<WatchKey> {
        self.needed.pop_first().or_else(|| self.idle.pop_first())
    }
}

impl LookupQueues {
    /// Opens an empty queue for `voter`, which must have none.
    pub(super) fn open(&self, voter: NodeId) -> Queue<'_> {
        let keys = QueuedKeys::default();
        let pushed = keys.pushed.clone();
        lock(&self.0).insert(voter, keys);

        Queue {
            queues: self,
            voter,
            pushed,
        }
    }

    /// Adds `key` to every queue.
    pub(super) fn push(&self, key: &WatchKey, urgency: Urgency) {
        for keys in lock(&self.0).values_mut() {
            keys.push(key, urgency);
        }
    }

    /// Removes `key` from every queue.
    pub(super) fn remove(&self, key: &WatchKey) {
        for keys in lock(&self.0).values_mut() {
            keys.needed.remove(key);
            keys.idle.remove(key);
        }
    }
}

/// The queue of one voter, which exists until this is dropped.
pub(super) struct Queue<'a> {
    queues: &'a LookupQueues,
    voter: NodeId,
    pushed: Arc<Notify>,
}

impl Queue<'_> {
    pub(super) fn push(&self, key: &WatchKey, urgency: Urgency) {
        if let Some(keys) = lock(&self.queues.0).get_mut(&self.voter) {
            keys.push(key, urgency);
        }
    }

    /// Waits for the most urgent key, and removes it.
    pub(super) async fn pop(&self) -> WatchKey {
        loop {
            if let Some(key) = self.try_pop() {
                return key;
            }
            self.pushed.notified().await;
        }
    }

    fn try_pop(&self) -> Option<WatchKey> {
        lock(&self.queues.0).get_mut(&self.voter)?.pop()
    }
}

impl Drop for Queue<'_> {
    fn drop(&mut self) {
        lock(&self.queues.0).remove(&self.voter);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::GroupId;

    fn key(n: u8) -> WatchKey {
        WatchKey::for_group(GroupId::from_bytes([n; 32]))
    }

    #[test]
    fn only_cells_and_keys_of_permanent_maps_are_permanent() {
        let map = GroupId::of_map("id", "T");
        let cell = WatchKey::for_group(GroupId::of_once("id", "T"));
        assert!(is_permanent_slot(&cell));
        assert!(is_permanent_slot(&WatchKey::for_name(map, "key")));
        assert!(!is_permanent_slot(&WatchKey::for_group(map)));

        for group in [
            GroupId::of_expiring_map("id", "T"),
            GroupId::of_leases("id"),
            GroupId::of_tasks("id"),
            GroupId::of_jobs("id"),
        ] {
            let key = WatchKey::for_name(group, "key");
            assert!(!is_permanent_slot(&key), "{key:?}");
        }
    }

    #[test]
    fn each_voter_gets_each_key_once_and_needed_keys_first() {
        let queues = LookupQueues::default();
        queues.push(&key(0), Urgency::Needed);
        let open = [1, 2].map(|voter| queues.open(NodeId::from_u64(voter)));

        for n in 1..=4 {
            queues.push(&key(n), Urgency::Idle);
        }
        queues.push(&key(3), Urgency::Needed);
        queues.push(&key(3), Urgency::Idle);
        queues.remove(&key(2));

        for queue in open {
            let popped = Vec::from_iter(std::iter::from_fn(|| queue.try_pop()));
            assert_eq!(popped, [key(3), key(1), key(4)]);
        }
        assert!(lock(&queues.0).is_empty());
    }
}
