//! The memtable: committed changes that are not yet in redb, as a stack of immutable [runs](Run)
//! that are merged by size (size-tiered compaction).
//!
//! It is flushed in one transaction with the next Raft snapshot, because flushing a single batch
//! would dirty almost as many B-tree pages as flushing many.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use super::run::{self, ChangedRow, Run};
use crate::engine::state_machine::KeyRange;
use crate::engine::storage::LogPosition;
use crate::engine::storage::error::StorageError;
use crate::engine::storage::space::PAGE_BYTES_PER_ROW_BYTE;

/// No merge produces a larger run, which bounds how long it delays a commit.
const RUN_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The uncommitted changes of a batch by key. `None` is a tombstone.
pub(super) type RowChanges = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// The effect of the log entries that are not yet in redb. A clone is an immutable snapshot that
/// shares the rows.
#[derive(Clone, Default)]
pub(super) struct Memtable {
    /// The last applied position, or `None` if everything is flushed.
    pub(super) at: Option<LogPosition>,
    /// The latest membership, if it has changed.
    pub(super) membership: Option<Arc<[u8]>>,
    /// Oldest first. A later run shadows the same key in earlier ones.
    runs: Arc<Vec<Arc<Run>>>,
    /// The number of leading runs that are being flushed.
    frozen_runs: usize,
}

impl Memtable {
    /// Adds the changes of a batch that ends at `at`.
    pub(super) fn add(
        &mut self,
        changes: &RowChanges,
        at: LogPosition,
        new_membership: Option<&[u8]>,
    ) {
        let mut top = Run::new(changes.iter().map(|(key, value)| ChangedRow {
            key,
            value: value.as_deref(),
            version: at.index,
        }));

        // Each run stays more than twice as large as the next, so both the number of runs and the
        // number of times that a row is copied are logarithmic. Frozen runs are never merged,
        // because `drop_flushed` removes them by position.
        let runs = Arc::make_mut(&mut self.runs);
        while let Some(below) = runs[self.frozen_runs..].last()
            && below.bytes() <= 2 * top.bytes()
            && below.bytes() + top.bytes() <= RUN_BYTES_MAX
        {
            top = Run::merge(below, &top);
            runs.pop();
        }
        runs.push(Arc::new(top));

        self.at = Some(at);
        if let Some(membership) = new_membership {
            self.membership = Some(membership.into());
        }
    }

    /// Returns the memory that the rows take, including shadowed ones.
    pub(super) fn bytes(&self) -> usize {
        self.runs.iter().map(|run| run.bytes()).sum()
    }

    /// Estimates the disk space that a flush needs. A deletion only copies a page, and must stay
    /// affordable on a full disk, because its flush is what makes room.
    pub(super) fn flush_bytes(&self) -> u64 {
        let tombstones: usize = self.runs.iter().map(|run| run.tombstone_bytes).sum();
        let new_rows = self.bytes() - tombstones;
        PAGE_BYTES_PER_ROW_BYTE * new_rows as u64 + tombstones as u64
    }

    #[cfg(test)]
    pub(super) fn runs(&self) -> usize {
        self.runs.len()
    }

    /// Freezes the current runs and returns them for flushing. They stay readable until
    /// `drop_flushed`.
    pub(super) fn freeze(&mut self) -> Self {
        self.frozen_runs = self.runs.len();
        self.clone()
    }

    /// Drops the runs that `freeze` returned, once redb has them.
    pub(super) fn drop_flushed(&mut self, flushed: &Self) {
        self.runs = Arc::new(self.runs[flushed.runs.len()..].to_vec());
        self.frozen_runs = 0;

        // Unless a commit arrived during the flush, redb also has the position and the membership.
        if self.at == flushed.at {
            self.at = None;
            self.membership = None;
        }
    }

    /// Returns the latest change of a row, or `None` if redb is up to date for it.
    pub(super) fn get(&self, key: &[u8]) -> Option<ChangedRow<'_>> {
        let hash = run::hash(key);
        self.runs.iter().rev().find_map(|run| run.get(key, hash))
    }

    /// Returns whether a changed row's key starts with `prefix`: see `Rows::may_contain`.
    pub(super) fn may_contain(&self, prefix: &[u8]) -> bool {
        let hash = run::hash(prefix);
        self.runs.iter().any(|run| run.has_prefix(prefix, hash))
    }

    /// Visits the rows in `range` in key order, overlaying the memtable on those that `stored`
    /// visits.
    pub(super) fn scan(
        &self,
        range: &KeyRange,
        stored: impl FnOnce(&mut RowVisitor<'_>) -> Result<(), StorageError>,
        visit: &mut RowVisitor<'_>,
    ) -> Result<(), StorageError> {
        let changes = self.rows_from(&range.start);
        let changes = changes.map(|row| (row.key, row.value));
        scan_over(changes, range, stored, visit)
    }

    /// Returns the latest change of each row from `start` on, in key order.
    pub(super) fn rows_from(&self, start: &[u8]) -> impl Iterator<Item = ChangedRow<'_>> + use<'_> {
        let mut cursors: Vec<_> = self.runs.iter().map(|run| run.rows_from(start)).collect();

        // This is a k-way merge. The max-heap `heads` holds the next row of each run, ordered so
        // that the smallest key comes first, and among equal keys the one from the latest run.
        let mut advance = move |heads: &mut BinaryHeap<_>, run: usize| {
            let row = cursors[run].next();
            heads.extend(row.map(|row| (Reverse(row.key), run, row.value, row.version)));
        };
        let mut heads = BinaryHeap::with_capacity(self.runs.len());
        for run in 0..self.runs.len() {
            advance(&mut heads, run);
        }

        std::iter::from_fn(move || {
            let (Reverse(key), run, value, version) = heads.pop()?;
            advance(&mut heads, run);

            // Skip the same key in earlier runs.
            while let Some(&(Reverse(next), shadowed, ..)) = heads.peek()
                && next == key
            {
                heads.pop();
                advance(&mut heads, shadowed);
            }

            Some(ChangedRow {
                key,
                value,
                version,
            })
        })
    }
}

/// Receives a row and returns whether to continue the scan.
pub(super) type RowVisitor<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;

/// Visits the rows in `range` in key order, as a merge of `changes` over the rows that `below`
/// visits. `changes` must be sorted and begin at the start of the range.
pub(super) fn scan_over<'a>(
    changes: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    range: &KeyRange,
    below: impl FnOnce(&mut RowVisitor<'_>) -> Result<(), StorageError>,
    visit: &mut RowVisitor<'_>,
) -> Result<(), StorageError> {
    if range.is_empty() {
        return Ok(());
    }

    let is_in_range = |change: &(&[u8], _)| change.0 < range.end.as_slice();
    let mut changes = changes.take_while(is_in_range).fuse().peekable();
    let mut should_continue = true;
    below(&mut |key, value| {
        // Emit the changes up to this key first. A change of the key itself replaces the row.
        while let Some((changed_key, changed)) = changes.next_if(|change| change.0 <= key) {
            should_continue = changed.is_none_or(|new_value| visit(changed_key, new_value));
            if !should_continue || changed_key == key {
                return should_continue;
            }
        }
        should_continue = visit(key, value);
        should_continue
    })?;

    // Emit the changes after the last row of `below`.
    if should_continue {
        for (key, changed) in changes {
            if let Some(new_value) = changed
                && !visit(key, new_value)
            {
                break;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flush_needs_twice_the_size_of_new_rows_but_not_of_tombstones() {
        for (value, factor) in [(Some(vec![7; 50]), 2), (None, 1)] {
            // The second batch is merged with the first.
            let mut memtable = Memtable::default();
            for batch in 0..2_u8 {
                let changes = (0..=u8::MAX).map(|key| (vec![batch, key], value.clone()));
                memtable.add(&changes.collect(), LogPosition { term: 1, index: 1 }, None);
            }

            assert_eq!(memtable.flush_bytes() / memtable.bytes() as u64, factor);
        }
    }
}
