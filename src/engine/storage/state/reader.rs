//! One moment of the state.

use std::ops::Bound;
use std::sync::Arc;

use redb::{ReadableTable, ReadableTableMetadata};

use super::compaction::is_mostly_free;
use super::database::StateDatabase;
use super::memtable::{Recent, RowVisitor};
use super::pages::{self, StatePage, WantedPage};
use super::stored::StoredRows;
use super::tables::{AppliedTo, BATCHES, META, split_row};
use crate::codec::MalformedError;
use crate::engine::state_machine::{KeyRange, Rows};
use crate::engine::storage::error::StorageFailed;

/// If redb has more rows at the start, their keys are not learnt: it would have to read all of its
/// file, which is half a gigabyte then.
const LEARNT_MAX: u64 = 1_000_000;

/// So many are learnt at a time.
const LEARNT_AT_ONCE: usize = 10_000;

/// Stays as it is, whatever is committed. Do not keep it for long: see [`StoredRows`].
pub struct StateReader {
    /// What redb did not have at this moment.
    recent: Recent,
    stored: Arc<StoredRows>,
    /// This must be the last field: Rust drops it after the transaction, which needs redb.
    shared: Arc<StateDatabase>,
}

impl StateReader {
    pub(super) fn new(shared: &Arc<StateDatabase>) -> Result<Self, StorageFailed> {
        let ((recent, stored), shared) = (shared.now()?, shared.clone());
        Ok(Self {
            recent,
            stored,
            shared,
        })
    }

    /// Without what redb does not have yet.
    pub(super) fn of_stored(shared: &Arc<StateDatabase>) -> Result<Self, StorageFailed> {
        let recent = Recent::default();
        Ok(Self {
            recent,
            ..Self::new(shared)?
        })
    }

    pub(super) fn shared(&self) -> &Arc<StateDatabase> {
        &self.shared
    }

    /// See [`VoterState::look_for_free_space`](super::VoterState::look_for_free_space).
    pub(super) fn is_mostly_free(&self, file_bytes: u64) -> Result<bool, StorageFailed> {
        self.shared.run(|| is_mostly_free(&self.stored, file_bytes))
    }

    pub(crate) fn applied(&self) -> AppliedTo {
        let membership = self.recent.membership.as_ref();
        AppliedTo {
            at: self.recent.at.or(self.stored.applied.at),
            membership: membership.map_or_else(
                || self.stored.applied.membership.clone(),
                |membership| membership.to_vec(),
            ),
        }
    }

    pub(super) fn learn_keys(
        &self,
        after: Option<Vec<u8>>,
    ) -> Result<Option<Vec<u8>>, StorageFailed> {
        self.shared.run(|| {
            let (rows, transaction) = (&self.stored.rows, &self.stored.transaction);
            // Pages of another state that came before the start are not known either.
            if after.is_none()
                && (rows.len()? > LEARNT_MAX
                    || pages::transfer(&transaction.open_table(META)?)?.is_some())
            {
                return Ok(None);
            }
            let after = after.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            let mut last = None;
            let next = rows.range((after, Bound::Unbounded))?;
            for row in next.take(LEARNT_AT_ONCE) {
                let (key, _) = row?;
                self.shared.keys.add(key.value());
                last = Some(key.value().to_vec());
            }
            if last.is_none() {
                self.shared.keys.set_complete();
            }
            Ok(last)
        })
    }

    /// Pages are put into redb. So they build on what redb has: a crash may take the rest.
    pub(super) fn wanted(&self) -> Result<WantedPage, StorageFailed> {
        let applied = self.stored.applied.at.map(|at| at.index);
        self.shared.run(|| {
            let transfer = pages::transfer(&self.stored.transaction.open_table(META)?)?;
            Ok(WantedPage { applied, transfer })
        })
    }

    /// The next page for a follower that wants this; `None` if the follower has all pages of this
    /// moment. A page ends with the row that brings it to `bytes_max`. For a reader of
    /// [`VoterState::read_stored`](super::VoterState::read_stored).
    pub(crate) fn next_page(
        &self,
        wanted: &WantedPage,
        bytes_max: usize,
    ) -> Result<Option<StatePage>, StorageFailed> {
        let Some(at) = self.stored.applied.at else {
            return Ok(None);
        };
        let moment = pages::SnapshotId {
            source: self.shared.id,
            at,
        };
        self.shared.run(|| {
            let batches = self.stored.transaction.open_table(BATCHES)?;
            pages::next_page(&self.stored.rows, &batches, moment, wanted, bytes_max)
        })
    }
}

/// Reads without the disk.
pub(crate) struct RowsInMemory<'a>(pub(crate) &'a StateReader);

/// Why a row cannot be read without the disk.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NotInMemory {
    /// redb may have it.
    AskDisk,
    Malformed,
}

impl From<MalformedError> for NotInMemory {
    fn from(_: MalformedError) -> Self {
        Self::Malformed
    }
}

impl Rows for RowsInMemory<'_> {
    type Error = NotInMemory;

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, NotInMemory> {
        match self.0.recent.get(key) {
            Some(changed) => Ok(changed.value.clone()),
            None if self.0.shared.keys.lack(key) => Ok(None),
            None => Err(NotInMemory::AskDisk),
        }
    }

    fn scan(
        &self,
        _: &KeyRange,
        _: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), NotInMemory> {
        Err(NotInMemory::AskDisk)
    }
}

impl Rows for StateReader {
    type Error = StorageFailed;

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageFailed> {
        self.shared.run(|| {
            if let Some(changed) = self.recent.get(key) {
                return Ok(changed.value.clone());
            }
            if self.shared.keys.lack(key) {
                return Ok(None);
            }
            match self.stored.rows.get(key)? {
                Some(stored) => Ok(Some(split_row(stored.value())?.1.to_vec())),
                None => Ok(None),
            }
        })
    }

    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageFailed> {
        let stored = |visitor: &mut RowVisitor<'_>| {
            self.shared.run(|| {
                let range = range.start.as_slice()..range.end.as_slice();
                for row in self.stored.rows.range(range)? {
                    let (key, stored) = row?;
                    if !visitor(key.value(), split_row(stored.value())?.1) {
                        break;
                    }
                }
                Ok(())
            })
        };
        self.recent.scan(range, &stored, visit)
    }
}
