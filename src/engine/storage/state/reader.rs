//! Snapshot reads of the state: the memtable, then the Bloom filter, then redb.

use std::borrow::Cow;
use std::sync::Arc;

use super::compaction::is_mostly_free;
use super::database::StateDatabase;
use super::memtable::{Memtable, RowVisitor};
use super::pages::{self, PageRequest, StatePage};
use super::stored::StoredRows;
use super::tables::{AppliedTo, BATCHES, META};
use crate::codec::MalformedError;
use crate::engine::state_machine::{KeyRange, Rows};
use crate::engine::storage::error::StorageError;

/// A full snapshot replaces an incremental one only if the free disk space is at least this many
/// times the size of the state's file.
const FREE_TO_FILE_MIN: u64 = 3;

/// A snapshot of the state, unaffected by later commits. Do not hold it for long: see
/// [`StoredRows`].
pub struct StateReader {
    /// The changes that were not yet in redb when the snapshot was taken.
    memtable: Memtable,
    stored: Arc<StoredRows>,
    /// Must be the last field, so that the database outlives the read transaction.
    pub(super) shared: Arc<StateDatabase>,
}

impl StateReader {
    pub(super) fn new(shared: &Arc<StateDatabase>) -> Result<Self, StorageError> {
        let (memtable, stored) = shared.snapshot()?;
        Ok(Self {
            memtable,
            stored,
            shared: shared.clone(),
        })
    }

    /// Returns a snapshot of only the rows in redb.
    pub(super) fn without_memtable(shared: &Arc<StateDatabase>) -> Result<Self, StorageError> {
        Ok(Self {
            memtable: Memtable::default(),
            ..Self::new(shared)?
        })
    }

    /// Returns whether the rows occupy only a small part of `file_bytes`. Reads all rows.
    pub(super) fn is_mostly_free(&self, file_bytes: u64) -> Result<bool, StorageError> {
        self.shared
            .guarded(|| is_mostly_free(&self.stored, file_bytes))
    }

    /// Runs `read` on the rows in redb.
    pub(super) fn with_stored<T>(
        &self,
        read: fn(&StoredRows) -> Result<T, redb::Error>,
    ) -> Result<T, StorageError> {
        self.shared.guarded(|| read(&self.stored))
    }

    pub(crate) fn applied(&self) -> AppliedTo {
        let membership = match &self.memtable.membership {
            Some(membership) => membership.to_vec(),
            None => self.stored.applied.membership.clone(),
        };
        AppliedTo {
            at: self.memtable.at.or(self.stored.applied.at),
            membership,
        }
    }

    /// Returns the request for the next page. It ignores the memtable, because pages are staged in
    /// redb and a crash may lose everything else.
    pub(super) fn next_page_request(&self) -> Result<PageRequest, StorageError> {
        let applied = self.stored.applied.at.map(|at| at.index);
        self.shared.guarded(|| {
            let transfer = pages::read_transfer(&self.stored.transaction.open_table(META)?)?;
            Ok(PageRequest { applied, transfer })
        })
    }

    /// Reads the page that `request` names, or returns `None` if the follower has all pages of
    /// this snapshot. A page ends with the row that brings it to `bytes_max`. Only a reader from
    /// `VoterState::read_stored` can send an incremental snapshot.
    pub(crate) fn next_page(
        &self,
        request: &PageRequest,
        bytes_max: usize,
    ) -> Result<Option<StatePage>, StorageError> {
        let Some(at) = self.memtable.at.or(self.stored.applied.at) else {
            return Ok(None);
        };
        let snapshot = pages::SnapshotId {
            source: self.shared.id,
            at,
        };
        if self.memtable.at.is_some() {
            return pages::next_unflushed_page(self, snapshot, request, bytes_max);
        }

        // A follower that lacks very many changes normally gets all rows instead, with two
        // exceptions. The first is a follower that has just received a snapshot: if it got all rows
        // again, its transfers might never get shorter.
        let pinned = self.shared.oldest_pinned_version();
        let follows_transfer = pinned.is_some() && pinned <= request.applied;

        // The second is a lack of disk space, because the follower has about as little, and must
        // store all rows beside its own.
        let file_bytes = self.shared.file.bytes();
        let free_bytes = self.shared.disk.free_bytes();
        let has_space = free_bytes.is_none_or(|free| free / FREE_TO_FILE_MIN >= file_bytes);

        let changes_max = (has_space && !follows_transfer)
            .then(|| pages::changes_max(self.stored.row_count, file_bytes));

        self.shared.guarded(|| {
            let batches = self.stored.transaction.open_table(BATCHES)?;
            pages::next_page(
                &self.stored,
                &batches,
                snapshot,
                request,
                bytes_max,
                changes_max,
            )
        })
    }
}

/// A view that serves reads from the memtable and the Bloom filter alone, and never blocks on the
/// disk.
pub(crate) struct RowsInMemory<'a>(pub(crate) &'a StateReader);

/// Why a row cannot be read from memory.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NotInMemory {
    /// The row may be in redb.
    NeedsDisk,
    Malformed,
}

impl From<MalformedError> for NotInMemory {
    fn from(_: MalformedError) -> Self {
        Self::Malformed
    }
}

impl Rows for RowsInMemory<'_> {
    type Error = NotInMemory;

    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, NotInMemory> {
        match self.0.memtable.get(key) {
            Some(row) => Ok(row.value.map(Cow::Borrowed)),
            None if self.0.stored.is_absent(key) => Ok(None),
            None => Err(NotInMemory::NeedsDisk),
        }
    }

    fn may_contain(&self, prefix: &[u8]) -> bool {
        self.0.may_contain(prefix)
    }

    fn scan(
        &self,
        _: &KeyRange,
        _: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), NotInMemory> {
        Err(NotInMemory::NeedsDisk)
    }
}

impl Rows for StateReader {
    type Error = StorageError;

    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, StorageError> {
        self.shared.guarded(|| {
            if let Some(row) = self.memtable.get(key) {
                return Ok(row.value.map(Cow::Borrowed));
            }
            if self.stored.is_absent(key) {
                return Ok(None);
            }
            Ok(self.stored.get(key)?.map(|(_, value)| value.into()))
        })
    }

    fn contains(&self, key: &[u8]) -> Result<bool, StorageError> {
        self.shared
            .guarded(|| match RowsInMemory(self).contains(key) {
                Ok(exists) => Ok(exists),
                Err(_) => self.stored.contains(key),
            })
    }

    fn may_contain(&self, prefix: &[u8]) -> bool {
        self.memtable.may_contain(prefix) || !self.stored.is_absent(prefix)
    }

    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        let scan_stored = |visitor: &mut RowVisitor<'_>| {
            self.shared.guarded(|| {
                let visit_row = &mut |key: &[u8], _, value: &[u8]| visitor(key, value);
                self.stored.scan(&range.start, Some(&range.end), visit_row)
            })
        };
        self.memtable.scan(range, scan_stored, visit)
    }
}
