//! The applied state: ordered rows in redb, behind a memtable.
//!
//! ```text
//! read  -> StateReader   a consistent snapshot
//! write -> StateWriter   the changes of a batch of entries -> commit -> Memtable
//! persist                flushes the memtable and fsyncs, after which the log may be purged
//! maintain, scrub        background work, in bounded steps
//! next_page_request, stage_page, install   snapshot transfer to a lagging follower
//! ```
//!
//! A commit is readable immediately but is not durable. After a crash the state reverts to the last
//! [`VoterState::persist`] or [`VoterState::install`], and the log is reapplied from there.

mod block;
mod bloom;
mod compact;
mod compaction;
mod comparison;
mod database;
mod flush;
mod free_pages;
mod key_filters;
mod layout;
mod memtable;
mod pacing;
mod page_file;
mod pages;
mod reader;
mod retention;
mod run;
mod scrub;
mod stored;
mod tables;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use redb::Durability;

use super::disk::{Disk, SyncTarget};
use super::error::{OpenError, StorageError};
use super::spool::{self, SpoolError, SpoolReader, SpoolWriter};
use super::{LogPosition, LogSummary, Overlay};
use crate::engine::state_machine::RecentChanges;
use database::StateDatabase;
use retention::IndexSize;
use tables::{BATCHES, META, MOSTLY_FREE, read_applied};

pub(crate) use comparison::SnapshotComparison;
pub(crate) use free_pages::FreePages;
pub(crate) use pacing::{HIGH_WATER_PERCENT, Pressure};
pub(crate) use pages::{PageRequest, StatePage};
pub(crate) use reader::{NotInMemory, RowsInMemory, StateReader};
pub(crate) use scrub::ScrubCursor;
pub(crate) use tables::AppliedTo;
pub(crate) use writer::StateWriter;

/// The number of versions for which the changed keys are retained, unless they take too much of the
/// file. A follower that lags further receives a full snapshot.
pub(crate) const RETAINED_VERSIONS_MAX: u64 = 1_000_000;

/// The size limit of the memtable of a small state: see `pacing.rs`.
const MEMTABLE_BYTES_MAX: usize = 64 * 1024 * 1024;

#[derive(Debug, Clone, Copy)]
pub(crate) struct StateConfig {
    /// The size of redb's page cache and write buffer. It can be small, because the operating
    /// system caches the file too.
    pub(crate) cache_bytes_max: usize,
    /// See [`RETAINED_VERSIONS_MAX`].
    pub(crate) retained_versions_max: u64,
    /// A change index below this size is never pruned because of its size.
    pub(crate) retained_bytes_min: u64,
    /// The number of deleted keys that the key filter may hold in any state, however small.
    pub(crate) filter_slack_keys: u64,
    /// The most rows that one call of [`VoterState::maintain`] handles.
    pub(crate) maintenance_step_rows: usize,
    /// The approximate number of changed rows that are stored under one version.
    pub(crate) batch_rows: usize,
    /// See [`MEMTABLE_BYTES_MAX`].
    pub(crate) memtable_bytes_max: usize,
    /// Smaller files are never compacted.
    pub(crate) compaction_bytes_min: u64,
}

impl Default for StateConfig {
    fn default() -> Self {
        Self {
            cache_bytes_max: 4 * 1024 * 1024,
            retained_versions_max: RETAINED_VERSIONS_MAX,
            retained_bytes_min: 1024 * 1024,
            filter_slack_keys: 65_536,
            maintenance_step_rows: 16_384,
            batch_rows: 1_024,
            memtable_bytes_max: MEMTABLE_BYTES_MAX,
            compaction_bytes_min: compaction::FILE_BYTES_MIN,
        }
    }
}

/// A cloneable handle to a voter's applied state.
#[derive(Clone)]
pub(crate) struct VoterState {
    shared: Arc<StateDatabase>,
    disk: Arc<dyn Disk>,
    received_bytes: Arc<AtomicU64>,
    pub(crate) recent: Arc<RecentChanges>,
}

impl VoterState {
    /// Opens the state, or creates an empty one. Call [`check`](Self::check) first, because this
    /// writes, and discards pages that have no `state.head`.
    pub(crate) fn open(disk: &Arc<dyn Disk>, config: StateConfig) -> Result<Self, OpenError> {
        Ok(Self::new(StateDatabase::open(disk, config)?, disk))
    }

    /// Opens the state so that all changes stay in memory. Without a state, it starts empty.
    pub(crate) fn open_in_overlay(disk: &Arc<dyn Disk>) -> Result<Self, OpenError> {
        let config = StateConfig::default();
        match StateDatabase::inspect(disk, config)? {
            Some(database) => Ok(Self::new(database, disk)),
            None => Self::open(&Overlay::over(disk.clone()), config),
        }
    }

    fn new(database: StateDatabase, disk: &Arc<dyn Disk>) -> Self {
        Self {
            shared: Arc::new(database),
            disk: disk.clone(),
            received_bytes: Arc::default(),
            recent: Arc::default(),
        }
    }

    /// Checks, without changing any file, that the state opens and that it and `log` together hold
    /// everything that the voter has stored. `has_joined` proves that a state was once created.
    pub(crate) fn check(
        disk: &Arc<dyn Disk>,
        log: LogSummary,
        has_joined: bool,
    ) -> Result<(), OpenError> {
        let Some(database) = StateDatabase::inspect(disk, StateConfig::default())? else {
            // There is no committed state. That is harmless if the log begins with the first entry,
            // because replaying it rebuilds the state. Pages beside an empty log are the remains of
            // an interrupted creation, unless the voter has joined a cluster: then they are the
            // only copy of its data.
            let is_last_copy = !log.has_records && has_joined && page_file::has_pages(&**disk)?;
            return if log.purged.is_some() || is_last_copy {
                Err(OpenError::corrupt("state.head is missing"))
            } else {
                Ok(())
            };
        };

        let (_, stored) = database
            .snapshot()
            .map_err(|error| OpenError::corrupt(error.to_string()))?;
        let at = stored.applied.at;
        match log.purged {
            Some(purged) if at < Some(purged) => Err(OpenError::corrupt(format!(
                "the state ends at entry {}, but the log is purged up to entry {}",
                at.map_or(0, |at| at.index),
                purged.index
            ))),
            _ if at.is_some() && !log.has_records => Err(OpenError::Corrupt {
                context: "there is a state and no log: files are missing".into(),
                remedy: "put them back, or keep the data directory and run `once status`".into(),
            }),
            _ => Ok(()),
        }
    }

    /// Returns a consistent snapshot of the state, including the memtable.
    pub(crate) fn read(&self) -> Result<StateReader, StorageError> {
        StateReader::new(&self.shared)
    }

    /// Flushes the memtable and returns a reader that sees only the rows in redb.
    pub(crate) fn read_stored(&self) -> Result<StateReader, StorageError> {
        self.shared.flush()?;
        self.read_flushed()
    }

    /// Returns a reader of the rows that are already in redb. Never blocks on the disk.
    pub(crate) fn read_flushed(&self) -> Result<StateReader, StorageError> {
        StateReader::without_memtable(&self.shared)
    }

    /// Creates a spool on this disk, to buffer frames for a slow receiver. Fails if the disk
    /// has no room for a copy of the state.
    pub(crate) fn spool(&self) -> Result<(SpoolWriter, SpoolReader), SpoolError> {
        spool::open(&self.disk, self.shared.file.allocated_bytes())
    }

    /// Retains the changes after `at`, because a follower that receives the snapshot at `at` will
    /// request them next.
    pub(crate) fn retain_changes_since(&self, at: LogPosition) {
        self.shared.pin_version(at.index);
    }

    /// Returns whether a transfer has begun or made progress within `PINNED_VERSION_TTL`.
    pub(crate) fn has_recently_sent_snapshot(&self) -> bool {
        self.shared.oldest_pinned_version().is_some()
    }

    /// Starts a batch of changes. Only the apply loop calls this, one batch at a time.
    pub(crate) fn write(&self) -> Result<StateWriter, StorageError> {
        Ok(StateWriter::new(self.read()?))
    }

    pub(crate) fn applied(&self) -> Result<AppliedTo, StorageError> {
        Ok(self.read()?.applied())
    }

    /// Returns how full the memtable is. Never blocks on the disk.
    pub(crate) fn pressure(&self) -> Pressure {
        self.shared.pressure()
    }

    /// Estimates the disk space that a flush needs.
    pub(crate) fn flush_bytes(&self) -> u64 {
        self.shared.flush_bytes()
    }

    /// Pretends that the last flush took this long. In simulated time, a flush takes none.
    #[cfg(test)]
    pub(crate) fn set_last_flush(&self, took: std::time::Duration) {
        self.shared.set_last_flush(took);
    }

    /// Flushes the memtable to redb to free memory, without making it durable.
    pub(crate) fn flush(&self) -> Result<(), StorageError> {
        self.shared.flush()
    }

    /// Await this before [`flush`](Self::flush), [`persist`](Self::persist) and
    /// [`install`](Self::install). See [`Disk::before_sync`].
    pub(crate) async fn before_sync(&self) {
        self.disk.before_sync(SyncTarget::State).await;
    }

    /// Makes all commits durable, prunes the change index, and returns the applied position.
    pub(crate) fn persist(&self) -> Result<AppliedTo, StorageError> {
        self.shared
            .write(Durability::Immediate, |transaction, writer| {
                let mut batches = transaction.open_table(BATCHES)?;
                let applied = read_applied(&batches, &transaction.open_table(META)?)?;

                let config = &self.shared.config;
                let file_bytes = self.shared.file.bytes();
                let pinned = self.shared.oldest_pinned_version();
                let index_size = &mut writer.index_size;
                index_size.prune(&mut batches, config, file_bytes, pinned)?;
                Ok(applied)
            })
    }

    /// Returns whether [`maintain`](Self::maintain) has built the first key filter. Never blocks on
    /// the disk.
    pub(crate) fn has_key_filter(&self) -> bool {
        self.shared.has_key_filter()
    }

    /// Returns whether [`maintain`](Self::maintain) has work to begin. Never blocks on the disk.
    pub(crate) fn needs_maintenance(&self) -> bool {
        self.shared.needs_new_filter() || self.shared.needs_migration()
    }

    /// Await this before [`maintain`](Self::maintain), which fsyncs while it migrates rows.
    pub(crate) async fn before_maintenance(&self) {
        if self.shared.needs_migration() {
            self.before_sync().await;
        }
    }

    /// Runs one bounded step of building the key filter or of migrating rows to the compact layout.
    /// Call it again until it returns `false`, which means that there was nothing to do.
    pub(crate) fn maintain(&self) -> Result<bool, StorageError> {
        Ok(self.shared.build_key_filter()? || self.shared.migrate()?)
    }

    /// Verifies about `bytes_max` of the files from `cursor` on, and returns where to continue.
    /// Finding corruption does not poison the state.
    pub(crate) fn scrub(
        &self,
        cursor: &ScrubCursor,
        bytes_max: usize,
    ) -> Result<Option<ScrubCursor>, StorageError> {
        let step = || scrub::step(&self.disk, self.shared.config, cursor, bytes_max);
        let result = self.shared.without_writes(step);

        // Once it is closed, the directory may belong to another process.
        if self.shared.file.is_closed() {
            return Err(StorageError::Closed);
        }
        result
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.shared.file.bytes()
    }

    /// See [`Disk::free_bytes`].
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }

    /// Returns the request for the next snapshot page that this state needs. See
    /// [`StateReader::next_page`].
    pub(crate) fn next_page_request(&self) -> Result<PageRequest, StorageError> {
        self.read_stored()?.next_page_request()
    }

    /// Returns the request with which a transfer begins or resumes. So that
    /// [`compare_staged`](Self::compare_staged) has something to compare, it also covers the latest
    /// changes that this state already has, or all rows if `needs_all_rows` is set.
    pub(crate) fn first_page_request(
        &self,
        needs_all_rows: bool,
    ) -> Result<PageRequest, StorageError> {
        let reader = self.read_stored()?;
        let transfer = reader.next_page_request()?.transfer;
        let base = reader.with_stored(comparison::base)?;

        if needs_all_rows {
            // An incremental transfer would not deliver all rows, so resume only a full one.
            return Ok(PageRequest {
                applied: None,
                transfer: transfer.filter(|transfer| transfer.snapshot.is_full),
            });
        }
        Ok(PageRequest {
            applied: base,
            transfer,
        })
    }

    /// Compares the staged snapshot, all of whose pages must have arrived, with this state.
    pub(crate) fn compare_staged(&self) -> Result<SnapshotComparison, StorageError> {
        self.read_stored()?.with_stored(comparison::compare)
    }

    /// Stages a snapshot page and returns the request for the next one. An unexpected page is
    /// ignored.
    pub(crate) fn stage_page(&self, page: &StatePage) -> Result<PageRequest, StorageError> {
        self.received_bytes
            .fetch_add(page.row_bytes(), Ordering::Relaxed);
        self.shared
            .flushed_bytes
            .fetch_add(page.row_bytes(), Ordering::Relaxed);

        self.shared.write(Durability::None, |transaction, writer| {
            for (key, _) in &page.rows {
                writer.key_filters.insert(key);
            }
            self.shared.file.sync_early();
            pages::stage_page(transaction, page)
        })?;
        self.next_page_request()
    }

    /// Atomically and durably installs the snapshot at `at`, all of whose pages must be staged.
    pub(crate) fn install(&self, at: LogPosition, membership: &[u8]) -> Result<(), StorageError> {
        let is_installed = self
            .shared
            .write(Durability::Immediate, |transaction, writer| {
                // Installing replaces the change index, so its size must be measured again.
                writer.index_size = IndexSize::default();
                pages::install(transaction, &self.shared.file, at, membership)
            })?;

        // Any page may have changed.
        self.shared
            .flushed_bytes
            .fetch_add(self.file_bytes(), Ordering::Relaxed);

        is_installed.ok_or_else(|| StorageError::Read("pages of the snapshot are missing".into()))
    }

    /// Returns the bytes of all pages that have arrived since the state was opened.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// Returns whether the file is large enough to compact and has doubled since the last
    /// free-space check.
    pub(crate) fn has_grown(&self) -> bool {
        let last_checked = self.shared.last_checked_bytes.load(Ordering::Relaxed);
        let threshold = (2 * last_checked).max(self.shared.config.compaction_bytes_min);
        self.shared.file.bytes() >= threshold
    }

    /// Marks the file for compaction at the next start if it is mostly free. Reads all rows. Await
    /// [`before_sync`](Self::before_sync) first.
    pub(crate) fn check_free_space(&self) -> Result<(), StorageError> {
        let bytes = self.shared.file.bytes();
        self.shared
            .last_checked_bytes
            .store(bytes, Ordering::Relaxed);

        if !self.read_flushed()?.is_mostly_free(bytes)? {
            return Ok(());
        }

        self.shared.write(Durability::Immediate, |transaction, _| {
            transaction.open_table(META)?.insert(MOSTLY_FREE, &[][..])?;
            Ok(())
        })
    }

    /// Releases all files. Later calls fail with `StorageError::Closed`. Unpersisted commits are
    /// reapplied from the log at the next start.
    pub(crate) fn close(&self) {
        self.shared.file.close();
    }

    /// Waits until the state is poisoned.
    pub(crate) async fn wait_for_failure(&self) -> StorageError {
        self.shared.health.wait_for_failure().await
    }
}
