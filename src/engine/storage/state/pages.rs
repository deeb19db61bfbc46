//! Paged, resumable snapshot transfer to a lagging follower.
//!
//! The follower requests a page, another voter reads it from a snapshot of its state, and the
//! follower stages it until all have arrived. A transfer is incremental if the sender's change
//! index reaches back far enough and the changes are a small part of the state, and full otherwise.
//!
//! Invariant: all staged pages come from one snapshot of one voter. Mixing snapshots could lose a
//! change made between them.

use std::ops::Bound;

use redb::{CursorError, Error, ReadOnlyTable, ReadableTable, WriteTransaction};

use super::layout;
use super::page_file::PageFile;
use super::stored::StoredRows;
use super::tables::{
    BATCHES, Bytes, BytesTable, INCOMING, MEMBERSHIP, META, StoredRowVisitor, TRANSFER, batch_keys,
    decode, encode, encode_batch, raise_format, split_row,
};
use crate::codec::{Decode, Encode, MalformedError, versioned};
use crate::engine::state_machine::{Rows, level};
use crate::engine::storage::{LogPosition, StorageError};

/// The format version of an encoded page.
const PAGE_VERSION: u8 = 1;

/// This many changed rows take only seconds to transfer, and are always sent incrementally.
pub(super) const CHEAP_CHANGES: u64 = 65_536;

/// A follower's request for its next page.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
pub(crate) struct PageRequest {
    /// The last index that the follower has flushed to redb.
    pub(super) applied: Option<u64>,
    pub(super) transfer: Option<Transfer>,
}

impl PageRequest {
    /// Returns whether all pages of the snapshot at `at` are staged.
    pub(crate) fn is_complete_for(&self, at: LogPosition) -> bool {
        let transfer = self.transfer.as_ref();
        transfer.is_some_and(|transfer| transfer.snapshot.at == at && transfer.next.is_none())
    }

    /// Returns whether a page that was read for `other` also satisfies this request.
    pub(crate) fn accepts_page_for(&self, other: &Self) -> bool {
        self.transfer == other.transfer && self.applied >= other.applied
    }
}

/// The progress of a snapshot transfer.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(super) struct Transfer {
    pub(super) snapshot: TransferId,
    /// Where the next page begins, or `None` after the last page.
    pub(super) next: Option<PageCursor>,
}

/// Identifies the transfer to which a page belongs: a snapshot, sent either in full or
/// incrementally.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub(super) struct TransferId {
    /// Identifies the sending voter's process. It is new after each start.
    pub(super) source: u64,
    pub(super) at: LogPosition,
    /// Whether all rows are sent, and not only those that changed since the follower's state.
    pub(super) is_full: bool,
}

/// A position in a transfer: a batch, and a key within it. A full snapshot counts as a single
/// batch, number 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(super) struct PageCursor {
    batch: u64,
    key: Vec<u8>,
}

/// One page of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub(crate) struct StatePage {
    pub(super) snapshot: TransferId,
    pub(super) is_first: bool,
    from: PageCursor,
    next: Option<PageCursor>,
    /// Keys and stored values, including their version prefix. An empty value is a tombstone.
    pub(super) rows: Vec<(Vec<u8>, Vec<u8>)>,
}

versioned!(PAGE_VERSION: StatePage);

impl StatePage {
    /// Returns the request that a follower makes after staging this page.
    pub(crate) fn next_request(&self) -> PageRequest {
        PageRequest {
            applied: None,
            transfer: Some(Transfer {
                snapshot: self.snapshot,
                next: self.next.clone(),
            }),
        }
    }

    /// Returns whether this page belongs to the transfer in progress, but earlier ones are missing.
    pub(crate) fn is_ahead_of(&self, request: &PageRequest) -> bool {
        let transfer = request
            .transfer
            .as_ref()
            .filter(|transfer| transfer.snapshot == self.snapshot);
        let next = transfer.and_then(|transfer| transfer.next.as_ref());
        !self.is_first && next.is_some_and(|next| *next < self.from)
    }

    pub(crate) fn is_first(&self) -> bool {
        self.is_first
    }

    /// Returns whether the transfer has all rows, and not only those that have changed.
    pub(crate) fn is_full(&self) -> bool {
        self.snapshot.is_full
    }

    pub(crate) fn row_bytes(&self) -> u64 {
        let rows = self.rows.iter();
        rows.map(|(key, value)| (key.len() + value.len()) as u64)
            .sum()
    }

    /// Returns the keys and values, without their version prefix.
    pub(crate) fn rows(&self) -> impl Iterator<Item = Result<(&[u8], &[u8]), MalformedError>> {
        self.rows.iter().map(|(key, stored)| {
            let result = split_row(stored);
            let (_, value) = result.map_err(|error| MalformedError::Body(error.to_string()))?;
            Ok((key.as_slice(), value))
        })
    }
}

/// Identifies one voter's state at one log position.
#[derive(Clone, Copy)]
pub(super) struct SnapshotId {
    /// Differs for each start of each voter.
    pub(super) source: u64,
    pub(super) at: LogPosition,
}

type Batches = ReadOnlyTable<u64, Bytes>;

/// Reads the page that `request` names. Returns `None` if the follower has all pages.
///
/// A follower that lacks more than `changes_max` changed rows gets all rows instead.
pub(super) fn next_page(
    rows: &StoredRows,
    batches: &Batches,
    SnapshotId { source, at }: SnapshotId,
    request: &PageRequest,
    bytes_max: usize,
    changes_max: Option<u64>,
) -> Result<Option<StatePage>, Error> {
    // The change index has been pruned before its oldest batch.
    let oldest = batches.first()?.map(|(version, _)| version.value());
    let is_retained = |batch: &u64| oldest.is_some_and(|oldest| oldest < *batch);

    let transfer = request
        .transfer
        .as_ref()
        .filter(|transfer| (transfer.snapshot.source, transfer.snapshot.at) == (source, at));
    let first_missing_batch = request.applied.map(|applied| applied.saturating_add(1));

    // Resume the transfer if possible. Otherwise start over: incrementally if the follower's
    // missing changes are still indexed, or else in full.
    let (is_first, is_full, from) = match transfer {
        Some(Transfer { next: None, .. }) => return Ok(None),
        Some(Transfer {
            snapshot,
            next: Some(next),
        }) if snapshot.is_full || is_retained(&next.batch) => {
            (false, snapshot.is_full, next.clone())
        }
        _ => {
            let first_batch = match (first_missing_batch.filter(is_retained), changes_max) {
                (Some(batch), Some(max)) if has_more_changes(batches, batch, max)? => None,
                (batch, _) => batch,
            };
            let start = PageCursor {
                batch: first_batch.unwrap_or(0),
                key: Vec::new(),
            };
            (true, first_batch.is_none(), start)
        }
    };

    let (page_rows, next) = if is_full {
        all_rows(|visit| rows.scan(&from.key, None, visit), bytes_max)?
    } else {
        changed_rows(rows, batches, &from, bytes_max)?
    };

    let snapshot = TransferId {
        source,
        at,
        is_full,
    };
    Ok(Some(StatePage {
        snapshot,
        is_first,
        from,
        next,
        rows: page_rows,
    }))
}

/// Reads the page that `request` names from rows of which some are not flushed. Those are in no
/// batch, so the snapshot is a full one, and every row gets the snapshot's version.
pub(super) fn next_unflushed_page(
    rows: &impl Rows<Error = StorageError>,
    SnapshotId { source, at }: SnapshotId,
    request: &PageRequest,
    bytes_max: usize,
) -> Result<Option<StatePage>, StorageError> {
    let snapshot = TransferId {
        source,
        at,
        is_full: true,
    };
    let transfer = request.transfer.as_ref();
    let transfer = transfer.filter(|transfer| transfer.snapshot == snapshot);
    let from = match transfer.map(|transfer| &transfer.next) {
        Some(None) => return Ok(None),
        Some(Some(next)) => next.clone(),
        None => PageCursor::default(),
    };

    // No table has the last byte as its tag.
    let range = from.key.clone()..vec![u8::MAX];
    let (page_rows, next) = all_rows(
        |visit| rows.scan(&range, &mut |key, value| visit(key, at.index, value)),
        bytes_max,
    )?;

    Ok(Some(StatePage {
        snapshot,
        is_first: transfer.is_none(),
        from,
        next,
        rows: page_rows,
    }))
}

/// Returns the number of changed rows beyond which a full snapshot is faster.
///
/// The follower appends the rows of a full snapshot in order. A changed row costs about four times
/// as much, and at least a page of the file, because it lands at a random place.
pub(super) fn changes_max(row_count: u64, file_bytes: u64) -> u64 {
    (row_count / 4).max(file_bytes / 4096).max(CHEAP_CHANGES)
}

/// Returns whether the batches from `first_batch` on have more than `max` changed keys.
fn has_more_changes(batches: &Batches, first_batch: u64, max: u64) -> Result<bool, Error> {
    let mut changes = 0;
    for batch in batches.range(first_batch..)? {
        changes += batch_keys(batch?.1.value())?.len() as u64;
        if changes > max {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The rows of a page, and where the next page begins.
type PageRows = (Vec<(Vec<u8>, Vec<u8>)>, Option<PageCursor>);

/// Returns a value with its version prefix, as a page carries it.
fn with_version(version: u64, value: &[u8]) -> Vec<u8> {
    [&version.to_be_bytes(), value].concat()
}

/// Reads a page of a full snapshot, which begins with the first row that `scan` visits.
fn all_rows<E>(
    scan: impl FnOnce(&mut StoredRowVisitor<'_>) -> Result<(), E>,
    bytes_max: usize,
) -> Result<PageRows, E> {
    let mut page_rows = Vec::new();
    let mut next = None;
    let mut bytes = 0;
    scan(&mut |key, version, value| {
        let key = key.to_vec();
        if bytes >= bytes_max {
            next = Some(PageCursor { batch: 0, key });
            return false;
        }

        let stored = with_version(version, value);
        bytes += key.len() + stored.len();
        page_rows.push((key, stored));
        true
    })?;
    Ok((page_rows, next))
}

/// Reads a page of an incremental snapshot. A deleted row is sent as a tombstone.
fn changed_rows(
    rows: &StoredRows,
    batches: &Batches,
    from: &PageCursor,
    bytes_max: usize,
) -> Result<PageRows, Error> {
    let mut page_rows = Vec::new();
    let mut bytes = 0;
    for batch in batches.range(from.batch..)? {
        let (version, batch) = batch?;
        let version = version.value();
        let is_unsent = |key: &Vec<u8>| version > from.batch || *key >= from.key;
        for key in batch_keys(batch.value())?.into_iter().filter(is_unsent) {
            if bytes >= bytes_max {
                let next = PageCursor {
                    batch: version,
                    key,
                };
                return Ok((page_rows, Some(next)));
            }

            let stored = match rows.get(&key)? {
                None => Vec::new(),
                Some((changed_at, value)) if changed_at == version => with_version(version, &value),
                // The row has changed again and is sent with a later batch.
                Some(_) => continue,
            };
            bytes += key.len() + stored.len();
            page_rows.push((key, stored));
        }
    }
    Ok((page_rows, None))
}

/// Stages a page, unless it is out of order.
pub(super) fn stage_page(transaction: &WriteTransaction, page: &StatePage) -> Result<(), Error> {
    let mut meta = transaction.open_table(META)?;
    let transfer = read_transfer(&meta)?;
    let is_expected = if page.is_first {
        // A crash may have reverted the follower to before the base of an incremental snapshot.
        page.snapshot.is_full || last_batch(transaction)?.unwrap_or(0) + 1 >= page.from.batch
    } else {
        transfer.is_some_and(|transfer| {
            transfer.snapshot == page.snapshot && transfer.next.as_ref() == Some(&page.from)
        })
    };

    if !is_expected {
        return Ok(());
    }

    if page.is_first {
        transaction.delete_table(INCOMING)?;
    }
    stage_rows(&mut transaction.open_table(INCOMING)?, &page.rows)?;

    let progress = Transfer {
        snapshot: page.snapshot,
        next: page.next.clone(),
    };
    meta.insert(TRANSFER, encode(&progress).as_slice())?;
    Ok(())
}

/// Appends rows for as long as their keys ascend, as they always do in a full snapshot, and inserts
/// the rest. Appending is several times faster than inserting.
fn stage_rows(incoming: &mut BytesTable<'_>, mut rows: &[(Vec<u8>, Vec<u8>)]) -> Result<(), Error> {
    let mut end = incoming.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
    while let [(key, stored), rest @ ..] = rows {
        match end.insert_before(key.as_slice(), stored.as_slice()) {
            Err(CursorError::UnorderedKey) => break,
            appended => appended?,
        }
        rows = rest;
    }
    end.close()?;

    for (key, stored) in rows {
        incoming.insert(key.as_slice(), stored.as_slice())?;
    }
    Ok(())
}

/// Reads the progress of the transfer that is being staged, if any.
pub(super) fn read_transfer(
    meta: &impl ReadableTable<&'static str, Bytes>,
) -> Result<Option<Transfer>, Error> {
    let transfer = meta.get(TRANSFER)?;
    transfer
        .map(|transfer| decode(transfer.value()))
        .transpose()
}

fn last_batch(transaction: &WriteTransaction) -> Result<Option<u64>, Error> {
    let batches = transaction.open_table(BATCHES)?;
    Ok(batches.last()?.map(|(version, _)| version.value()))
}

/// Installs the snapshot at `at` if it is newer than the state and fully staged. Returns whether it
/// did.
pub(super) fn install(
    transaction: &WriteTransaction,
    file: &PageFile,
    at: LogPosition,
    membership: &[u8],
) -> Result<bool, Error> {
    let mut meta = transaction.open_table(META)?;
    let is_newer = last_batch(transaction)? < Some(at.index);
    let snapshot = match read_transfer(&meta)? {
        Some(Transfer {
            snapshot,
            next: None,
        }) if snapshot.at == at && is_newer => snapshot,
        _ => return Ok(false),
    };

    meta.insert(MEMBERSHIP, membership)?;
    meta.remove(TRANSFER)?;

    // The snapshot may raise the feature level, which determines the layout of its rows.
    let staged = transaction.open_table(INCOMING)?;
    if let Some(stored) = staged.get(level::key().as_slice())? {
        raise_format(&mut meta, split_row(stored.value())?.1)?;
    }
    drop(meta);
    drop(staged);

    if snapshot.is_full {
        layout::replace_with_staged(transaction)?;
    } else {
        layout::merge_staged(transaction, file)?;
    }

    // The snapshot carries no change index, so followers behind `at` need a full snapshot from this
    // voter.
    transaction.delete_table(BATCHES)?;
    let batch = encode_batch(at.term, &[], false);
    let mut batches = transaction.open_table(BATCHES)?;
    batches.insert(at.index, batch.as_slice())?;
    Ok(true)
}
