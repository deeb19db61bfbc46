//! The state that the Raft log builds: ordered rows in redb.
//!
//! ```text
//! read  -> StateReader   one moment of the state
//! write -> StateWriter   what a batch of log entries changes -> commit -> Recent, in memory
//! persist                redb gets what was committed, and makes it durable; the log before it may go
//! wanted, put_page, install   the way of a follower that is far behind
//! ```
//!
//! A commit can be read at once, and is not durable. After a crash the state is that of the last
//! [`VoterState::persist`] or [`VoterState::install`], and the log is applied again from there.

mod bloom;
mod compaction;
mod database;
mod memtable;
mod page_file;
mod pages;
mod reader;
mod stored;
mod tables;
#[cfg(test)]
mod tests;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use redb::Durability;

use super::LogPosition;
use super::disk::Disk;
use super::error::{OpenError, StorageFailed};
use super::spool::{self, SpoolError, SpoolReader, SpoolWriter};
use database::StateDatabase;
use tables::{BATCHES, META, MOSTLY_FREE, applied};

pub(crate) use pages::{StatePage, WantedPage};
pub(crate) use reader::{NotInMemory, RowsInMemory, StateReader};
pub(crate) use tables::AppliedTo;
pub(crate) use writer::StateWriter;

/// For how many versions it is known which rows have changed. A follower that is further behind
/// gets all rows.
pub(crate) const CHANGES_KEPT_MAX: u64 = 1_000_000;

/// What changes take in memory while they wait for redb. Snapshots mostly come before there is so
/// much. If the disk is slow, who applies the log must wait for it: see [`VoterState::is_full`].
const RECENT_BYTES_MAX: usize = 64 * 1024 * 1024;

#[derive(Debug, Clone, Copy)]
pub(crate) struct StateConfig {
    /// What redb keeps in memory of its file, in bytes.
    pub(crate) cache_bytes_max: usize,
    /// See [`CHANGES_KEPT_MAX`].
    pub(crate) changes_kept_max: u64,
    /// How many changed rows have a common version, about.
    pub(crate) batch_rows: usize,
    /// See [`RECENT_BYTES_MAX`].
    pub(crate) recent_bytes_max: usize,
    /// A smaller file is never compacted, in bytes.
    pub(crate) compact_from: u64,
}

impl Default for StateConfig {
    fn default() -> Self {
        Self {
            cache_bytes_max: 16 * 1024 * 1024,
            changes_kept_max: CHANGES_KEPT_MAX,
            batch_rows: 1_024,
            recent_bytes_max: RECENT_BYTES_MAX,
            compact_from: compaction::FILE_BYTES_MIN,
        }
    }
}

/// The state of one voter. Clones share it.
#[derive(Clone)]
pub(crate) struct VoterState {
    shared: Arc<StateDatabase>,
    disk: Arc<dyn Disk>,
    received_bytes: Arc<AtomicU64>,
}

impl VoterState {
    /// Opens the state, or begins an empty one. `log_begins` is the last entry that was purged from
    /// the log: a state that ends before it misses entries that are gone.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        config: StateConfig,
        log_begins: Option<LogPosition>,
    ) -> Result<Self, OpenError> {
        let shared = Arc::new(StateDatabase::open(disk, config)?);
        let disk = disk.clone();
        let state = Self {
            shared,
            disk,
            received_bytes: Arc::default(),
        };
        let applied = state.applied();
        let at = applied
            .map_err(|error| OpenError::corrupt(error.to_string()))?
            .at;
        match log_begins {
            Some(begins) if at < Some(begins) => Err(OpenError::corrupt(format!(
                "the state ends at entry {}, and the log begins behind entry {}",
                at.map_or(0, |at| at.index),
                begins.index
            ))),
            _ => Ok(state),
        }
    }

    pub(crate) fn read(&self) -> Result<StateReader, StorageFailed> {
        StateReader::new(&self.shared)
    }

    /// The same for [`StateReader::next_page`], which sees only what redb has. So this first gives
    /// redb all rows that wait.
    pub(crate) fn read_stored(&self) -> Result<StateReader, StorageFailed> {
        self.shared.flush()?;
        StateReader::of_stored(&self.shared)
    }

    /// A place on this disk for what a slow receiver is to get.
    pub(crate) fn spool(&self) -> Result<(SpoolWriter, SpoolReader), SpoolError> {
        spool::open(&self.disk)
    }

    /// A follower gets the state at this moment now, and asks later for what has changed since.
    pub(crate) fn keep_changes_since(&self, at: LogPosition) {
        self.shared.note_sent(at.index);
    }

    /// For who applies the log, one batch after another.
    pub(crate) fn write(&self) -> Result<StateWriter, StorageFailed> {
        Ok(StateWriter::new(self.read()?))
    }

    pub(crate) fn applied(&self) -> Result<AppliedTo, StorageFailed> {
        Ok(self.read()?.applied())
    }

    /// Whether [`flush`](Self::flush) must come before the next commit.
    pub(crate) fn is_full(&self) -> bool {
        self.shared.is_full()
    }

    /// Makes room in memory: redb gets what was committed. It is not durable.
    pub(crate) fn flush(&self) -> Result<(), StorageFailed> {
        self.shared.flush()
    }

    /// Await this before [`persist`](Self::persist) and [`install`](Self::install). See
    /// [`Disk::before_sync`].
    pub(crate) async fn before_sync(&self) {
        self.disk.before_sync().await;
    }

    /// Makes durable what was committed, and says how far that is.
    pub(crate) fn persist(&self) -> Result<AppliedTo, StorageFailed> {
        self.shared.write(Durability::Immediate, |transaction| {
            let mut batches = transaction.open_table(BATCHES)?;
            let applied = applied(&batches, &transaction.open_table(META)?)?;
            let version = applied.at.map_or(0, |at| at.index);
            let kept = version.saturating_sub(self.shared.config.changes_kept_max);
            let kept = kept.min(self.shared.sent().unwrap_or(kept));
            batches.retain_in(..kept, |_, _| false)?;
            Ok(applied)
        })
    }

    /// Learns the next keys that redb had at the start, and returns the last of them. When there are
    /// no more, redb is not asked for new rows any longer.
    pub(crate) fn learn_keys(
        &self,
        after: Option<Vec<u8>>,
    ) -> Result<Option<Vec<u8>>, StorageFailed> {
        StateReader::of_stored(&self.shared)?.learn_keys(after)
    }

    /// What this state needs of another voter's. See [`StateReader::next_page`].
    pub(crate) fn wanted(&self) -> Result<WantedPage, StorageFailed> {
        self.read_stored()?.wanted()
    }

    /// Puts a page aside, and says what is wanted next. A page that is not wanted changes nothing.
    pub(crate) fn put_page(&self, page: &StatePage) -> Result<WantedPage, StorageFailed> {
        let keys = &self.shared.keys;
        page.rows.iter().for_each(|(key, _)| keys.add(key));
        self.count_received(page);
        let put = |transaction: &_| pages::put_page(transaction, page);
        self.shared.write(Durability::None, put)?;
        self.wanted()
    }

    /// Takes over the state at `at`, whose pages are all here. It is durable when this returns;
    /// a crash leaves the old state or the new one.
    pub(crate) fn install(&self, at: LogPosition, membership: &[u8]) -> Result<(), StorageFailed> {
        let install = |transaction: &_| pages::install(transaction, at, membership);
        if self.shared.write(Durability::Immediate, install)? {
            Ok(())
        } else {
            Err(StorageFailed::Read(
                "pages of the snapshot are missing".into(),
            ))
        }
    }

    fn count_received(&self, page: &StatePage) {
        let rows = page.rows.iter();
        let bytes: usize = rows.map(|(key, value)| key.len() + value.len()).sum();
        self.received_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Returns the bytes of all pages that have arrived since the state was opened.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.received_bytes.load(Ordering::Relaxed)
    }

    /// The file has grown to twice its size since it was last looked at.
    pub(crate) fn has_grown(&self) -> bool {
        let looked_at = self.shared.looked_at_bytes.load(Ordering::Relaxed);
        self.shared.file.bytes() >= (2 * looked_at).max(self.shared.config.compact_from)
    }

    /// Looks how much of the file is free, which reads all rows. If that is nearly all, the next
    /// start makes the file smaller. Await [`before_sync`](Self::before_sync) first.
    pub(crate) fn look_for_free_space(&self) -> Result<(), StorageFailed> {
        let bytes = self.shared.file.bytes();
        self.shared.looked_at_bytes.store(bytes, Ordering::Relaxed);
        if !StateReader::of_stored(&self.shared)?.is_mostly_free(bytes)? {
            return Ok(());
        }
        self.shared.write(Durability::Immediate, |transaction| {
            transaction.open_table(META)?.insert(MOSTLY_FREE, &[][..])?;
            Ok(())
        })
    }

    /// Releases all files. Later calls fail with [`StorageFailed::Closed`]. What was not persisted
    /// comes from the log at the next start.
    pub(crate) fn close(&self) {
        self.shared.file.close();
    }

    /// Resolves when the state has failed; pends for ever while it has not.
    pub(crate) async fn failed(&self) -> StorageFailed {
        self.shared.health.failed().await
    }
}
