//! Builds the key filter at startup, and replaces it when most of its keys have been deleted,
//! because a Bloom filter cannot forget a key.
//!
//! Invariant: a snapshot's filter has every key that is stored or staged in that snapshot. A new
//! filter is built in steps between write transactions and also receives every key that is written
//! meanwhile. Open readers keep the filter of their snapshot.

use std::sync::Arc;

use redb::{Error, ReadableTable, TableError};

use super::bloom::KeyFilter;
use super::stored::StoredRows;
use super::tables::INCOMING;

/// The filters that a write transaction must add its keys to.
#[derive(Default)]
pub(super) struct KeyFilters {
    pub(super) complete: Option<Arc<KeyFilter>>,
    next: Option<PartialFilter>,
}

#[derive(Default)]
struct PartialFilter {
    filter: KeyFilter,
    /// Whether all staged keys have been added. They are read before the stored ones, because an
    /// install between two steps moves keys in that direction.
    has_staged_keys: bool,
    /// The key at which the next step resumes, or `None` to start at the first key.
    resume_at: Option<Vec<u8>>,
}

/// Returns whether a new filter is worth reading all keys. A filter is replaced once it has
/// received twice as many rows as there are, plus `slack_keys`, so each written row pays for
/// reading one.
pub(super) fn needs_new_filter(stored: &StoredRows, slack_keys: u64) -> bool {
    let rows = stored.row_count + stored.staged_count;
    let filter = stored.key_filter.as_ref();
    filter.is_none_or(|filter| filter.inserted_rows() > 2 * rows + slack_keys)
}

impl KeyFilters {
    /// Adds a key. Must be called before redb makes the row visible.
    pub(super) fn insert(&self, key: &[u8]) {
        if let Some(filter) = &self.complete {
            filter.insert(key);
        }
        if let Some(next) = &self.next {
            next.filter.insert(key);
        }
    }

    pub(super) fn is_building(&self) -> bool {
        self.next.is_some()
    }

    /// Adds up to `keys_max` keys to the next filter, and completes it after the last key. `stored`
    /// must be the latest snapshot.
    pub(super) fn build(&mut self, stored: &StoredRows, keys_max: usize) -> Result<(), Error> {
        let next = self.next.get_or_insert_default();
        let start = &next.resume_at.take().unwrap_or_default();

        let mut remaining = keys_max;
        let mut add = |key: &[u8]| {
            if remaining == 0 {
                next.resume_at = Some(key.to_vec());
                return false;
            }
            next.filter.insert(key);
            remaining -= 1;
            true
        };

        if next.has_staged_keys {
            stored.scan_keys(start, &mut add)?;
        } else {
            scan_staged_keys(stored, start, &mut add)?;
        }

        // A scan that did not set `resume_at` has reached the end of its table.
        if next.resume_at.is_none() {
            if next.has_staged_keys {
                self.complete = self.next.take().map(|done| Arc::new(done.filter));
            } else {
                next.has_staged_keys = true;
            }
        }
        Ok(())
    }
}

/// Visits the keys of an incoming snapshot from `start` on, until `visit` returns `false`.
fn scan_staged_keys(
    stored: &StoredRows,
    start: &[u8],
    visit: &mut dyn FnMut(&[u8]) -> bool,
) -> Result<(), Error> {
    let staged = match stored.transaction.open_table(INCOMING) {
        Err(TableError::TableDoesNotExist(_)) => return Ok(()),
        staged => staged?,
    };
    for row in staged.range(start..)? {
        if !visit(row?.0.value()) {
            break;
        }
    }
    Ok(())
}
