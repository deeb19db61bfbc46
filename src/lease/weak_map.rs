//! A map whose entries last as long as they are used.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

/// Dead entries are removed whenever the map has doubled in size.
pub(super) struct WeakMap<T> {
    entries: HashMap<String, Weak<T>>,
    /// The number of entries after dead ones were last removed.
    purged_len: usize,
}

impl<T> Default for WeakMap<T> {
    fn default() -> Self {
        Self {
            entries: HashMap::new(),
            purged_len: 0,
        }
    }
}

impl<T> WeakMap<T> {
    pub(super) fn get(&self, name: &str) -> Option<Arc<T>> {
        self.entries.get(name)?.upgrade()
    }

    /// Returns the live entry called `name`, or inserts a new one.
    pub(super) fn get_or_insert(&mut self, name: &str, new: impl FnOnce() -> Arc<T>) -> Arc<T> {
        if let Some(entry) = self.get(name) {
            return entry;
        }

        if self.entries.len() > 2 * self.purged_len {
            self.entries.retain(|_, entry| entry.strong_count() > 0);
            self.purged_len = self.entries.len();
            self.entries.shrink_to(2 * self.purged_len + 8);
        }

        let entry = new();
        self.entries.insert(name.into(), Arc::downgrade(&entry));
        entry
    }
}
