//! The memtable: committed changes that are not yet in redb, as a stack of copy-on-write layers.
//!
//! It is flushed in one transaction with the next Raft snapshot, because flushing a single batch
//! would dirty almost as many B-tree pages as flushing many.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::engine::state_machine::KeyRange;
use crate::engine::storage::LogPosition;
use crate::engine::storage::error::StorageError;

/// The approximate memory that a row takes besides its key and value.
const ROW_OVERHEAD_BYTES: usize = 100;

/// Changed rows by key.
pub(super) type RowChanges = BTreeMap<Vec<u8>, ChangedRow>;

#[derive(Clone)]
pub(super) struct ChangedRow {
    /// `None` is a tombstone.
    pub(super) value: Option<Vec<u8>>,
    /// The last index of the commit that last changed the row, or 0 before the commit.
    pub(super) version: u64,
}

impl ChangedRow {
    pub(super) fn new(value: Option<Vec<u8>>) -> Self {
        Self { value, version: 0 }
    }
}

/// The effect of the log entries that are not yet in redb. A clone is an immutable snapshot that
/// shares the rows.
#[derive(Clone, Default)]
pub(super) struct Memtable {
    /// The last applied position, or `None` if everything is flushed.
    pub(super) at: Option<LogPosition>,
    /// The latest membership, if it has changed.
    pub(super) membership: Option<Arc<[u8]>>,
    /// Oldest first. A later layer shadows the same key in earlier ones.
    layers: Vec<Arc<RowChanges>>,
    /// The number of leading layers that are being flushed.
    frozen_layers: usize,
    bytes: usize,
}

impl Memtable {
    /// Adds the changes of a batch that ends at `at`.
    pub(super) fn add(
        &mut self,
        mut changes: RowChanges,
        at: LogPosition,
        new_membership: Option<&[u8]>,
    ) {
        for (key, row) in &mut changes {
            row.version = at.index;
            self.bytes += ROW_OVERHEAD_BYTES + key.len() + row.value.as_ref().map_or(0, Vec::len);
        }
        // Usually no reader shares the top layer, and the changes are merged into it. A shared
        // layer is copied only if it is no larger than the changes, which otherwise form a new
        // layer. As in size-tiered compaction, this keeps layers few and copies rare, however many
        // readers there are.
        while self.layers.len() > self.frozen_layers
            && let Some(below) = self.layers.pop()
        {
            let below = match Arc::try_unwrap(below) {
                Ok(below) => below,
                Err(shared) if shared.len() <= changes.len() => RowChanges::clone(&shared),
                Err(shared) => {
                    self.layers.push(shared);
                    break;
                }
            };
            changes = merge(below, changes);
        }
        self.layers.push(Arc::new(changes));
        self.at = Some(at);
        if let Some(membership) = new_membership {
            self.membership = Some(membership.into());
        }
    }

    /// Returns an upper bound on the memory in use, which includes shadowed rows.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    #[cfg(test)]
    pub(super) fn layers(&self) -> usize {
        self.layers.len()
    }

    /// Freezes the current layers and returns them for flushing. They stay readable until
    /// `drop_flushed`.
    pub(super) fn freeze(&mut self) -> Self {
        self.frozen_layers = self.layers.len();
        self.clone()
    }

    /// Drops the layers that `freeze` returned, once redb has them.
    pub(super) fn drop_flushed(&mut self, flushed: &Self) {
        self.layers.drain(..flushed.layers.len());
        self.frozen_layers = 0;
        self.bytes -= flushed.bytes;
        if self.at == flushed.at {
            (self.at, self.membership) = (None, None);
        }
    }

    /// Returns the latest change of a row, or `None` if redb is up to date for it.
    pub(super) fn get(&self, key: &[u8]) -> Option<&ChangedRow> {
        self.layers.iter().rev().find_map(|layer| layer.get(key))
    }

    /// Returns the latest change of each row, sorted by key.
    pub(super) fn rows(&self) -> Vec<(&Vec<u8>, &ChangedRow)> {
        let layers = self.layers.iter().rev();
        let mut rows: Vec<_> = layers.flat_map(|layer| layer.iter()).collect();
        // The sort is stable, so the latest change of a key comes first and survives the dedup.
        rows.sort_by_key(|(key, _)| *key);
        rows.dedup_by_key(|(key, _)| *key);
        rows
    }

    /// Visits the rows in `range` in key order, overlaying the memtable on those that `stored`
    /// visits.
    pub(super) fn scan(
        &self,
        range: &KeyRange,
        stored: &RowScan<'_>,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), StorageError> {
        scan_layers(&self.layers, range, stored, visit)
    }
}

/// Receives a row and returns whether to continue the scan.
pub(super) type RowVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;
/// Feeds the rows of a range to a visitor, in key order.
type RowScan<'a> = dyn Fn(&mut RowVisitor<'_>) -> Result<(), StorageError> + 'a;

/// Merges two layers, of which `above` wins. Moves the rows of the smaller one.
fn merge(mut below: RowChanges, mut above: RowChanges) -> RowChanges {
    if below.len() >= above.len() {
        below.extend(above);
        return below;
    }
    for (key, row) in below {
        above.entry(key).or_insert(row);
    }
    above
}

fn scan_layers(
    layers: &[Arc<RowChanges>],
    range: &KeyRange,
    stored: &RowScan<'_>,
    visit: &mut RowVisitor<'_>,
) -> Result<(), StorageError> {
    let Some((last, older)) = layers.split_last() else {
        return stored(visit);
    };
    let below = |visitor: &mut RowVisitor<'_>| scan_layers(older, range, stored, visitor);
    scan_over(last, range, below, visit)
}

/// Visits the rows in `range` in key order, as a merge of `changes` over the rows that `below`
/// visits.
pub(super) fn scan_over(
    changes: &RowChanges,
    range: &KeyRange,
    below: impl FnOnce(&mut RowVisitor<'_>) -> Result<(), StorageError>,
    visit: &mut RowVisitor<'_>,
) -> Result<(), StorageError> {
    if range.is_empty() {
        return Ok(());
    }
    let mut changes = changes.range(range.clone()).peekable();
    let mut should_continue = true;
    below(&mut |key, value| {
        // Emit the changes up to this key first. A change of the key itself replaces the row.
        while let Some((changed_key, row)) =
            changes.next_if(|(changed_key, _)| changed_key.as_slice() <= key)
        {
            should_continue = row
                .value
                .as_ref()
                .is_none_or(|new_value| visit(changed_key, new_value));
            if !should_continue || changed_key == key {
                return should_continue;
            }
        }
        should_continue = visit(key, value);
        should_continue
    })?;
    let mut changes = changes.filter_map(|(key, row)| Some((key, row.value.as_ref()?)));
    if should_continue {
        changes.all(|(key, new_value)| visit(key, new_value));
    }
    Ok(())
}
