//! redb, and what it does not have yet.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redb::{
    Builder, Database, Durability, Error, ReadableDatabase, ReadableTable, WriteTransaction,
};
use tokio::time::Instant;

use super::StateConfig;
use super::bloom::KnownKeys;
use super::compaction::compact_if_mostly_free;
use super::memtable::{Recent, RowChanges};
use super::page_file::{Backend, PageFile};
use super::stored::StoredRows;
use super::tables::{
    BATCHES, FORMAT, MEMBERSHIP, META, ROWS, create_tables, make_batch, mark_level,
};
use crate::engine::state_machine::level::{self, LEVEL};
use crate::engine::storage::disk::Disk;
use crate::engine::storage::error::{OpenError, StorageFailed};
use crate::engine::storage::health::Health;
use crate::engine::storage::{LogPosition, spool};
use crate::sync::lock;

/// Invariant: a durable commit holds exactly the effect of the log up to its last batch.
pub(super) struct StateDatabase {
    /// This must be before `database`: Rust drops it first, and its transaction needs redb.
    now: Mutex<StateNow>,
    pub(super) config: StateConfig,
    /// Those of its rows, and of the rows that arrive.
    pub(super) keys: KnownKeys,
    pub(super) database: Database,
    /// Held while redb gets changes.
    writer: Mutex<()>,
    pub(super) file: Arc<PageFile>,
    /// How large it was when somebody last looked how much of it is free.
    pub(super) looked_at_bytes: AtomicU64,
    pub(super) health: Arc<Health>,
    /// Another one after each start.
    pub(super) id: u64,
    /// The versions whose state followers get now, and when each got its last page.
    sent: Mutex<BTreeMap<u64, Instant>>,
}

/// The state as it is now. Both change under one lock, so that a reader finds each change once.
struct StateNow {
    recent: Recent,
    stored: Arc<StoredRows>,
}

/// How long after a page the follower may still ask for what has changed since its moment.
const SENT_MATTERS: Duration = Duration::from_secs(600);

impl StateDatabase {
    pub(super) fn open(disk: &Arc<dyn Disk>, config: StateConfig) -> Result<Self, OpenError> {
        let failed = OpenError::io("what a crash has left cannot be deleted");
        spool::remove_left(disk.as_ref()).map_err(failed)?;
        let (file, is_new) = PageFile::open(disk)?;
        let backend = Backend(file.clone());
        let open = || {
            let mut database = Builder::new()
                .set_cache_size(config.cache_bytes_max)
                .create_with_backend(backend)?;
            if is_new {
                create_tables(&database)?;
                file.save()?;
            } else {
                compact_if_mostly_free(&mut database, file.bytes())?;
            }
            let meta = database.begin_read()?.open_table(META)?;
            let format = meta.get(FORMAT)?.map(|format| format.value().to_vec());
            let stored = StoredRows::open(&database)?;
            Ok((stored, database, format))
        };
        let opened = catch_unwind(AssertUnwindSafe(open));
        let opened = opened.unwrap_or_else(|_| Err(Error::Corrupted("redb panicked".into())));
        let (stored, database, format) = opened.map_err(to_open_error)?;
        match format.as_deref() {
            Some(&[found]) if u32::from(found) <= LEVEL => {}
            Some(&[found]) => {
                return Err(OpenError::Version {
                    found: found.into(),
                    known: LEVEL.into(),
                });
            }
            _ => return Err(OpenError::corrupt("the state does not tell its format")),
        }
        let recent = Recent::default();
        Ok(Self {
            now: Mutex::new(StateNow { recent, stored }),
            config,
            keys: KnownKeys::default(),
            database,
            writer: Mutex::default(),
            file,
            looked_at_bytes: AtomicU64::new(0),
            health: Health::new(),
            id: disk.random_id(),
            sent: Mutex::default(),
        })
    }

    pub(super) fn note_sent(&self, version: u64) {
        let mut sent = lock(&self.sent);
        sent.retain(|_, at| at.elapsed() < SENT_MATTERS);
        sent.insert(version, Instant::now());
    }

    /// The oldest version whose state a follower gets now. What has changed since must stay known,
    /// or the follower of a busy leader would get all rows again and again.
    pub(super) fn sent(&self) -> Option<u64> {
        let sent = lock(&self.sent);
        let mut recent = sent.iter().filter(|(_, at)| at.elapsed() < SENT_MATTERS);
        recent.next().map(|(version, _)| *version)
    }

    /// Commits a batch that ends at `at`.
    pub(super) fn commit(
        &self,
        changes: RowChanges,
        at: LogPosition,
        new_membership: Option<&[u8]>,
    ) -> Result<(), StorageFailed> {
        self.run(|| {
            lock(&self.now).recent.add(changes, at, new_membership);
            Ok(())
        })
    }

    /// Too much memory is in use until redb gets the changes.
    pub(super) fn is_full(&self) -> bool {
        lock(&self.now).recent.bytes() > self.config.recent_bytes_max
    }

    /// What redb has, and what has changed since: one moment of the state.
    pub(super) fn now(&self) -> Result<(Recent, Arc<StoredRows>), StorageFailed> {
        self.run(|| {
            let now = lock(&self.now);
            Ok((now.recent.clone(), now.stored.clone()))
        })
    }

    /// Gives redb all that is committed.
    pub(super) fn flush(&self) -> Result<(), StorageFailed> {
        let has_everything = lock(&self.now).recent.at.is_none();
        if has_everything {
            return self.run(|| Ok(()));
        }
        self.write(Durability::None, |_| Ok(()))
    }

    /// Gives redb all that is committed, and what `change` does, in one transaction. Meanwhile the
    /// state can be read, and takes new commits.
    pub(super) fn write<T>(
        &self,
        durability: Durability,
        change: impl FnOnce(&WriteTransaction) -> Result<T, Error>,
    ) -> Result<T, StorageFailed> {
        let _writer = lock(&self.writer);
        self.run(|| {
            let leaving = lock(&self.now).recent.leave();
            let mut transaction = self.database.begin_write()?;
            transaction.set_quick_repair(matches!(durability, Durability::Immediate));
            transaction.set_durability(durability)?;
            if let Some(at) = leaving.at {
                self.put(&transaction, &leaving, at)?;
            }
            let changed = change(&transaction)?;
            transaction.commit()?;
            let stored = StoredRows::open(&self.database)?;
            let mut now = lock(&self.now);
            now.recent.has_left(&leaving);
            now.stored = stored;
            Ok(changed)
        })
    }

    /// Writes the changes up to `at`, in batches of about `batch_rows` rows.
    fn put(
        &self,
        transaction: &WriteTransaction,
        changes: &Recent,
        at: LogPosition,
    ) -> Result<(), Error> {
        let changed = changes.rows();
        let mut versions: Vec<u64> = changed.iter().map(|(_, row)| row.version).collect();
        versions.sort_unstable();
        let ends = versions
            .chunks_exact(self.config.batch_rows)
            .filter_map(|chunk| chunk.last());
        // Each row belongs to the first batch that does not end before its change.
        let mut batches: BTreeMap<u64, Vec<&Vec<u8>>> =
            ends.map(|end| (*end, Vec::new())).collect();
        batches.insert(at.index, Vec::new());
        let mut rows = transaction.open_table(ROWS)?;
        for (key, row) in changed {
            let Some((version, keys)) = batches.range_mut(row.version..).next() else {
                return Err(Error::Corrupted("a change after the last entry".into()));
            };
            keys.push(key);
            let Some(value) = &row.value else {
                rows.remove(key.as_slice())?;
                continue;
            };
            self.keys.add(key);
            let version = version.to_be_bytes();
            let bytes = version.len() + value.len();
            let mut stored = rows.insert_reserve(key.as_slice(), bytes)?;
            let (front, back) = stored.as_mut().split_at_mut(version.len());
            front.copy_from_slice(&version);
            back.copy_from_slice(value);
        }
        let mut stored_batches = transaction.open_table(BATCHES)?;
        for (version, keys) in batches {
            stored_batches.insert(version, make_batch(at.term, keys).as_slice())?;
        }
        let mut meta = transaction.open_table(META)?;
        if let Some(membership) = &changes.membership {
            meta.insert(MEMBERSHIP, &**membership)?;
        }
        if changes.get(&level::key()).is_some() {
            mark_level(&rows, &mut meta)?;
        }
        Ok(())
    }

    /// redb may panic where a file makes no sense. After that, as after an error, nothing is read
    /// or written any more.
    pub(super) fn run<T>(
        &self,
        run: impl FnOnce() -> Result<T, Error>,
    ) -> Result<T, StorageFailed> {
        self.health.check()?;
        if self.file.is_closed() {
            return Err(StorageFailed::Closed);
        }
        let result = catch_unwind(AssertUnwindSafe(run));
        let result = result.unwrap_or_else(|_| Err(Error::Corrupted("redb panicked".into())));
        result.map_err(|error| {
            if self.file.is_closed() {
                StorageFailed::Closed
            } else {
                self.health.poison(&format!("the state failed: {error}"))
            }
        })
    }
}

impl Drop for StateDatabase {
    fn drop(&mut self) {
        self.file.close();
    }
}

fn to_open_error(error: Error) -> OpenError {
    use std::io::ErrorKind::{InvalidData, UnexpectedEof};
    let what = "the state cannot be opened";
    match error {
        Error::Io(source) if !matches!(source.kind(), InvalidData | UnexpectedEof) => {
            OpenError::io(what)(source)
        }
        error => OpenError::corrupt(format!("{what}: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::storage::SimDisk;

    #[tokio::test(start_paused = true)]
    async fn the_oldest_sent_version_matters_until_its_follower_is_silent_for_long() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let database = StateDatabase::open(&disk, StateConfig::default()).unwrap();
        database.note_sent(5);
        tokio::time::advance(SENT_MATTERS / 2).await;
        database.note_sent(9);
        for oldest in [Some(5), Some(9), None] {
            assert_eq!(database.sent(), oldest);
            tokio::time::advance(SENT_MATTERS / 2).await;
        }
        database.note_sent(12);
        assert_eq!(lock(&database.sent).len(), 1, "old versions pile up");
    }
}
