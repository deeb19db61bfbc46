//! The redb database and the memtable in front of it.

use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redb::{
    Builder, Database, Durability, Error, ReadableDatabase, ReadableTable, WriteTransaction,
};
use tokio::time::Instant;

use super::StateConfig;
use super::compaction::compact_if_mostly_free;
use super::flush::{WriterState, write_memtable};
use super::key_filters::{KeyFilters, needs_new_filter};
use super::layout;
use super::memtable::{Memtable, RowChanges};
use super::pacing::{Flushes, Pressure};
use super::page_file::{self, Backend, PageFile};
use super::stored::StoredRows;
use super::tables::{FORMAT, META, create_tables};
use crate::engine::state_machine::level::LEVEL;
use crate::engine::storage::disk::Disk;
use crate::engine::storage::error::{OpenError, StorageError};
use crate::engine::storage::health::Health;
use crate::engine::storage::{LogPosition, Overlay, spool};
use crate::sync::lock;

/// The state behind every `VoterState` handle.
///
/// Invariant: a durable commit holds exactly the effect of the log up to its last batch.
pub(super) struct StateDatabase {
    /// Must precede `database`, so that its read transaction is dropped first.
    current: Mutex<CurrentState>,
    pub(super) config: StateConfig,
    pub(super) database: Database,
    /// Serializes write transactions.
    writer: Mutex<WriterState>,

    pub(super) file: Arc<PageFile>,
    pub(super) disk: Arc<dyn Disk>,
    /// The size of the file at the last free-space check.
    pub(super) last_checked_bytes: AtomicU64,
    /// About how many bytes of rows this process has written to redb.
    pub(super) flushed_bytes: AtomicU64,
    pub(super) health: Health,

    /// Identifies this process as the source of snapshot pages. Random, and new after each start.
    pub(super) id: u64,
    /// The versions whose snapshots are being sent to followers, and when each last sent a page.
    pinned_versions: Mutex<BTreeMap<u64, Instant>>,
}

/// The memtable and the redb snapshot beneath it. They are swapped under one lock, so that a reader
/// sees every change exactly once.
struct CurrentState {
    memtable: Memtable,
    stored: Arc<StoredRows>,
    flushes: Flushes,
}

/// A flush of this size shows how fast the disk is, and is followed by a commit that frees the
/// pages it has replaced.
const LARGE_FLUSH_BYTES: usize = 4 * 1024 * 1024;

/// How long after its last page a follower may still request the changes since that snapshot.
const PINNED_VERSION_TTL: Duration = Duration::from_secs(600);

impl StateDatabase {
    pub(super) fn open(disk: &Arc<dyn Disk>, config: StateConfig) -> Result<Self, OpenError> {
        let io_error = OpenError::io("cannot remove orphaned spool files");
        spool::remove_orphans(disk.as_ref()).map_err(io_error)?;
        Self::open_files(disk, config, true)
    }

    /// Opens the last durable commit without changing any file. Returns `None` if there is none.
    pub(super) fn inspect(
        disk: &Arc<dyn Disk>,
        config: StateConfig,
    ) -> Result<Option<Self>, OpenError> {
        if !page_file::has_head(disk.as_ref())? {
            return Ok(None);
        }
        Self::open_files(&Overlay::over(disk.clone()), config, false).map(Some)
    }

    fn open_files(
        disk: &Arc<dyn Disk>,
        config: StateConfig,
        may_compact: bool,
    ) -> Result<Self, OpenError> {
        let (file, is_new) = PageFile::open(disk)?;
        let backend = Backend(file.clone());

        let open = || {
            let mut database = Builder::new()
                .set_cache_size(config.cache_bytes_max)
                .create_with_backend(backend)?;
            if is_new {
                create_tables(&database)?;
                file.mark_initialized()?;
            } else if may_compact {
                compact_if_mostly_free(&mut database, file.bytes())?;
            }

            let meta = database.begin_read()?.open_table(META)?;
            let format = meta.get(FORMAT)?.map(|format| format.value().to_vec());
            let stored = StoredRows::open(&database, None)?;
            Ok((stored, database, format))
        };

        // redb may panic on a corrupt file.
        let (stored, database, format) = catch_panic(open).map_err(to_open_error)?;

        match format.as_deref() {
            Some(&[found]) if u32::from(found) <= LEVEL => {}
            Some(&[found]) => {
                return Err(OpenError::Version {
                    found: found.into(),
                    supported: LEVEL.into(),
                });
            }
            _ => return Err(OpenError::corrupt("the state has no format version")),
        }

        let current = CurrentState {
            memtable: Memtable::default(),
            stored,
            flushes: Flushes::default(),
        };
        Ok(Self {
            current: Mutex::new(current),
            config,
            database,
            writer: Mutex::default(),
            file,
            last_checked_bytes: AtomicU64::new(0),
            flushed_bytes: AtomicU64::new(0),
            health: Health::default(),
            id: disk.random_id(),
            disk: disk.clone(),
            pinned_versions: Mutex::default(),
        })
    }

    /// Records that a transfer of the snapshot at `version` has just begun or made progress, and
    /// drops expired pins.
    pub(super) fn pin_version(&self, version: u64) {
        let mut pinned_versions = lock(&self.pinned_versions);
        pinned_versions.retain(|_, sent_at| sent_at.elapsed() < PINNED_VERSION_TTL);
        pinned_versions.insert(version, Instant::now());
    }

    /// Returns the oldest version that is being sent to a follower. The changes since then must be
    /// retained, or a busy leader would send full snapshots repeatedly.
    pub(super) fn oldest_pinned_version(&self) -> Option<u64> {
        let pinned_versions = lock(&self.pinned_versions);
        pinned_versions
            .iter()
            .find(|(_, sent_at)| sent_at.elapsed() < PINNED_VERSION_TTL)
            .map(|(version, _)| *version)
    }

    /// Commits a batch that ends at `at` to the memtable.
    pub(super) fn commit(
        &self,
        changes: &RowChanges,
        at: LogPosition,
        new_membership: Option<&[u8]>,
    ) -> Result<(), StorageError> {
        self.guarded(|| {
            lock(&self.current)
                .memtable
                .add(changes, at, new_membership);
            Ok(())
        })
    }

    pub(super) fn pressure(&self) -> Pressure {
        let current = lock(&self.current);
        let bytes = current.memtable.bytes();
        let rows = current.stored.row_count;
        Pressure::new(bytes, self.config.memtable_bytes_max, rows, current.flushes)
    }

    pub(super) fn flush_bytes(&self) -> u64 {
        lock(&self.current).memtable.flush_bytes()
    }

    #[cfg(test)]
    pub(super) fn set_last_flush(&self, took: Duration) {
        lock(&self.current).flushes.last = Some((Instant::now(), took));
    }

    /// Returns a consistent view of the state: the memtable and the redb snapshot beneath it.
    pub(super) fn snapshot(&self) -> Result<(Memtable, Arc<StoredRows>), StorageError> {
        self.guarded(|| {
            let current = lock(&self.current);
            Ok((current.memtable.clone(), current.stored.clone()))
        })
    }

    /// Flushes the memtable to redb, without making it durable.
    pub(super) fn flush(&self) -> Result<(), StorageError> {
        let is_empty = lock(&self.current).memtable.at.is_none();
        if is_empty {
            // There is nothing to write, but a poisoned or closed state must still fail.
            return self.guarded(|| Ok(()));
        }
        self.write(Durability::None, |_, _| Ok(()))
    }

    /// Flushes the memtable and runs `change` in one transaction. Reads and new commits proceed
    /// concurrently.
    pub(super) fn write<T>(
        &self,
        durability: Durability,
        change: impl FnOnce(&WriteTransaction, &mut WriterState) -> Result<T, Error>,
    ) -> Result<T, StorageError> {
        let mut writer = lock(&self.writer);
        let started_at = Instant::now();
        let result = self.guarded(|| {
            // The frozen rows stay readable in the memtable until redb has them.
            let frozen = lock(&self.current).memtable.freeze();
            lock(&self.current).flushes.running = Some((started_at, frozen.bytes()));
            let transaction = self.begin_write(durability)?;

            if let Some(at) = frozen.at {
                write_memtable(
                    &transaction,
                    &self.file,
                    &mut writer,
                    &frozen,
                    at,
                    self.config.batch_rows,
                )?;
            }

            let output = change(&transaction, &mut writer)?;
            transaction.commit()?;

            // Replace the frozen rows with the new snapshot under one lock, so that a reader sees
            // every change exactly once.
            let stored = StoredRows::open(&self.database, writer.key_filters.complete.clone())?;
            self.flushed_bytes
                .fetch_add(frozen.bytes() as u64, Ordering::Relaxed);
            let is_large = frozen.bytes() >= LARGE_FLUSH_BYTES;
            let mut current = lock(&self.current);
            current.memtable.drop_flushed(&frozen);
            let previous = std::mem::replace(&mut current.stored, stored);
            current.flushes.running = None;
            if is_large {
                current.flushes.last = Some((Instant::now(), started_at.elapsed()));
            }

            // Free the flushed rows and the old snapshot only after releasing the lock, which
            // readers need.
            drop(current);
            drop((frozen, previous));

            // The previous snapshot was open during the commit, so redb frees the replaced pages
            // only at the end of the next durable one. If that were the next flush, the file would
            // hold three copies of a tree with random keys instead of two.
            if is_large && matches!(durability, Durability::Immediate) {
                self.begin_write(durability)?.commit()?;
            }
            Ok(output)
        });

        // Apply must not wait for a flush that has failed.
        lock(&self.current).flushes.running = None;
        result
    }

    pub(super) fn has_key_filter(&self) -> bool {
        lock(&self.current).stored.key_filter.is_some()
    }

    pub(super) fn needs_new_filter(&self) -> bool {
        needs_new_filter(&lock(&self.current).stored, self.config.filter_slack_keys)
    }

    /// Runs one step of building a key filter, if one is needed. Returns whether it did.
    pub(super) fn build_key_filter(&self) -> Result<bool, StorageError> {
        let mut writer = lock(&self.writer);
        let filters = &mut writer.key_filters;
        if !filters.is_building() && !self.needs_new_filter() {
            return Ok(false);
        }

        self.guarded(|| {
            let latest = lock(&self.current).stored.clone();
            filters.build(&latest, self.config.maintenance_step_rows)?;
            if !filters.is_building() {
                self.reopen_stored(filters)?;
            }
            Ok(true)
        })
    }

    pub(super) fn needs_migration(&self) -> bool {
        lock(&self.current).stored.needs_migration
    }

    /// Runs one step of the migration to compact rows, if any are left. Returns whether it did.
    pub(super) fn migrate(&self) -> Result<bool, StorageError> {
        let writer = lock(&self.writer);
        if !self.needs_migration() {
            return Ok(false);
        }

        self.guarded(|| {
            // Only a durable commit lets redb reuse the pages of the plain rows.
            let transaction = self.begin_write(Durability::Immediate)?;
            layout::migrate(&transaction, &self.file, self.config.maintenance_step_rows)?;
            transaction.commit()?;
            self.reopen_stored(&writer.key_filters)?;
            Ok(true)
        })
    }

    /// Gives new readers the latest commit, which must have the same rows as the previous one.
    fn reopen_stored(&self, filters: &KeyFilters) -> Result<(), Error> {
        let stored = StoredRows::open(&self.database, filters.complete.clone())?;
        lock(&self.current).stored = stored;
        Ok(())
    }

    fn begin_write(&self, durability: Durability) -> Result<WriteTransaction, Error> {
        let mut transaction = self.database.begin_write()?;
        // Quick repair stores the allocator state with the commit, so that a restart after a crash
        // does not scan the whole file.
        transaction.set_quick_repair(matches!(durability, Durability::Immediate));
        transaction.set_durability(durability)?;
        Ok(transaction)
    }

    /// Runs a redb operation. An error poisons the state, and so does a panic, which redb may raise
    /// on a corrupt file.
    pub(super) fn guarded<T>(
        &self,
        operation: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, StorageError> {
        self.health.check()?;
        self.try_operation(operation).map_err(|error| match error {
            StorageError::Closed => error,
            failure => self.health.fail(failure),
        })
    }

    /// Runs a redb operation, and distinguishes corruption from other failures.
    pub(super) fn try_operation<T>(
        &self,
        operation: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, StorageError> {
        if self.file.is_closed() {
            return Err(StorageError::Closed);
        }

        let result = catch_panic(operation);

        // redb reports success if a write fails within a read.
        let result = self.file.check().map_err(Error::Io).and(result);

        result.map_err(|error| {
            let reason = format!("the state failed: {error}").into();
            match &error {
                _ if self.file.is_closed() => StorageError::Closed,
                Error::Io(source) if is_corruption(source) => StorageError::Corrupt(reason),
                Error::Corrupted(_) => StorageError::Corrupt(reason),
                _ => StorageError::Poisoned(reason),
            }
        })
    }

    /// Runs `work` while no write transaction can begin.
    pub(super) fn without_writes<T>(&self, work: impl FnOnce() -> T) -> T {
        let _writer = lock(&self.writer);
        work()
    }
}

impl Drop for StateDatabase {
    fn drop(&mut self) {
        self.file.close();
    }
}

/// Runs `operation`, and reports a panic of redb as corruption.
fn catch_panic<T>(operation: impl FnOnce() -> Result<T, Error>) -> Result<T, Error> {
    let result = catch_unwind(AssertUnwindSafe(operation));
    result.unwrap_or_else(|_| Err(Error::Corrupted("redb panicked".into())))
}

/// Returns whether a page failed its checksum, or lies beyond the end of a truncated file.
fn is_corruption(error: &io::Error) -> bool {
    use io::ErrorKind::{InvalidData, UnexpectedEof};
    matches!(error.kind(), InvalidData | UnexpectedEof)
}

fn to_open_error(error: Error) -> OpenError {
    let context = "the state cannot be opened";
    match error {
        Error::Io(source) if !is_corruption(&source) => OpenError::io(context)(source),
        error => OpenError::corrupt(format!("{context}: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::storage::SimDisk;

    #[tokio::test(start_paused = true)]
    async fn oldest_sent_version_is_pinned_until_ttl_expires() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let database = StateDatabase::open(&disk, StateConfig::default()).unwrap();
        database.pin_version(5);
        tokio::time::advance(PINNED_VERSION_TTL / 2).await;
        database.pin_version(9);
        for oldest in [Some(5), Some(9), None] {
            assert_eq!(database.oldest_pinned_version(), oldest);
            tokio::time::advance(PINNED_VERSION_TTL / 2).await;
        }
        database.pin_version(12);
        assert_eq!(
            lock(&database.pinned_versions).len(),
            1,
            "expired versions accumulate"
        );
    }

    impl super::super::VoterState {
        /// Stalls or resumes apply by pretending that a very slow flush is running. The memtable
        /// must not be empty. Unlike with held fsyncs, the voter can still append and vote.
        pub(crate) fn stall_apply(&self, is_stalled: bool) {
            lock(&self.shared.current).flushes = Flushes {
                running: is_stalled.then(|| (Instant::now(), 0)),
                last: is_stalled.then(|| (Instant::now(), Duration::from_secs(1 << 32))),
            };
        }
    }
}
