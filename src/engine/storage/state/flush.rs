//! Writes a frozen memtable to redb, together with its batches in the change index.

use redb::{Error, WriteTransaction};

use super::key_filters::KeyFilters;
use super::layout;
use super::memtable::Memtable;
use super::page_file::PageFile;
use super::retention::IndexSize;
use super::tables::{BATCHES, MEMBERSHIP, META, RowChange, encode_batch, is_compact, raise_format};
use crate::engine::state_machine::level;
use crate::engine::storage::LogPosition;

/// What write transactions maintain in memory.
#[derive(Default)]
pub(super) struct WriterState {
    pub(super) key_filters: KeyFilters,
    pub(super) index_size: IndexSize,
}

/// Writes the changes up to `at`, and indexes them in batches of about `batch_rows` rows for
/// incremental snapshots.
pub(super) fn write_memtable(
    transaction: &WriteTransaction,
    file: &PageFile,
    writer: &mut WriterState,
    changes: &Memtable,
    at: LogPosition,
    batch_rows: usize,
) -> Result<(), Error> {
    let mut meta = transaction.open_table(META)?;
    if let Some(membership) = &changes.membership {
        meta.insert(MEMBERSHIP, &**membership)?;
    }

    // Raise the format first, because it determines the layout of the rows and batches below.
    if let Some(level_row) = changes.get(&level::key()).and_then(|row| row.value) {
        raise_format(&mut meta, level_row)?;
    }
    let has_compact_batches = is_compact(&meta)?;
    drop(meta);

    let changed_rows: Vec<_> = changes.rows_from(&[]).collect();
    let versions = changed_rows.iter().map(|row| row.version);
    let ends = batch_ends(versions.collect(), at.index, batch_rows)?;

    // Each row belongs to the first batch that does not end before its change.
    let batch_of = |version| ends.partition_point(|end| *end < version);
    let mut batches = vec![Vec::new(); ends.len()];

    // As `write_rows` consumes each row, the row is also added to its batch and to the key filters.
    // It is stored with the version at which its batch ends.
    let row_changes = changed_rows.into_iter().map(|changed| {
        let key = changed.key;
        let batch = batch_of(changed.version);
        batches[batch].push(key);
        if changed.value.is_some() {
            writer.key_filters.insert(key);
        }
        let row = changed.value.map(|value| (ends[batch], value));
        RowChange { key, row }
    });
    layout::write_rows(transaction, file, row_changes)?;

    let mut stored_batches = transaction.open_table(BATCHES)?;
    for (version, keys) in ends.iter().zip(batches) {
        let batch = encode_batch(at.term, &keys, has_compact_batches);
        writer.index_size.add(&batch);
        stored_batches.insert(version, batch.as_slice())?;
        file.sync_early();
    }
    Ok(())
}

/// Returns the increasing versions at which the batches end. The last one is `last`. Rows of one
/// version always share a batch, which can therefore exceed `batch_rows`.
fn batch_ends(mut versions: Vec<u64>, last: u64, batch_rows: usize) -> Result<Vec<u64>, Error> {
    versions.sort_unstable();
    if versions.last() > Some(&last) {
        return Err(Error::Corrupted("a change after the last entry".into()));
    }

    let chunks = versions.chunks_exact(batch_rows);
    let mut ends: Vec<u64> = chunks.filter_map(|chunk| chunk.last().copied()).collect();
    ends.push(last);
    ends.dedup();
    Ok(ends)
}
