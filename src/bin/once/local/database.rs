//! The tasks of one machine in one SQLite file: rows, as the voters of a cluster keep them.
//!
//! Each step is a short transaction, by the same rules as in a cluster
//! ([`apply`](raft_once::internal::state_machine::apply)). None is open while a command runs.

use std::cell::RefCell;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use raft_once::internal::codec::MalformedError;
use raft_once::internal::state_machine::{KeyRange, Rows, RowsMut};
use raft_once::internal::storage::{StorageFailed, is_damage};
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension};
use tokio_util::sync::CancellationToken;

use super::claim_locks::CLAIMS;
use super::state_dir::Folder;
use crate::error::{IN_DOUBT, Problem, UNAVAILABLE};

const FILE: &str = "once.db";

/// SQLite undoes with it what a dead process has begun.
const JOURNAL: &str = "once.db-journal";

/// The number of the format, in the file's `user_version`.
const FORMAT: i64 = 1;

/// The checksum finds what a failing disk has changed: SQLite would believe it.
const TABLE: &str = "
    PRAGMA synchronous = FULL; PRAGMA fullfsync = 1;
    BEGIN IMMEDIATE;
    CREATE TABLE IF NOT EXISTS rows (key BLOB PRIMARY KEY, value BLOB NOT NULL, crc INTEGER NOT NULL) WITHOUT ROWID;
    PRAGMA user_version = 1;
    COMMIT;";

/// For how long others who use the file are waited for. Each does so for milliseconds.
const LOCK_WITHIN: Duration = Duration::from_secs(10);

/// How long SQLite itself waits for a lock. A request to stop goes unnoticed meanwhile.
const BUSY_TIMEOUT: Duration = Duration::from_millis(250);

/// `once` 0.1.0 made an empty file and then filled it. One that is older than this stays empty.
const FILLED_WITHIN: Duration = Duration::from_secs(5);

/// The pauses in between: doubling from the first to the second.
const LOCK_AGAIN: (Duration, Duration) = (Duration::from_micros(200), Duration::from_millis(10));

pub(super) struct Database {
    connection: Connection,
    path: PathBuf,
    /// The first change that failed in a transaction.
    failed: RefCell<Option<StorageFailed>>,
}

impl Database {
    /// Opens the file to read. `None`: there is none yet, and so no task.
    pub(super) fn open_to_read(
        folder: &Folder,
        stop: &CancellationToken,
    ) -> Result<Option<Self>, Problem> {
        let path = folder.path().join(FILE);
        if Self::is_new(folder, &path)? {
            return Ok(None);
        }
        let database = Self::open(path)?;
        database.wait_until_filled(stop)?;
        Ok(Some(database))
    }

    /// Opens the file to write, and makes it if it is missing.
    pub(super) fn open_to_write(
        folder: &Folder,
        stop: &CancellationToken,
    ) -> Result<Self, Problem> {
        let path = folder.path().join(FILE);
        match folder.repair_mode(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Self::make(folder, &path)?,
            repaired => repaired.map_err(|error| Problem::io("cannot write", &path, &error))?,
        }
        let database = Self::open(path)?;
        database.wait_until_filled(stop)?;
        // One file less to make and to remove for each change. PERSIST would be faster still, but
        // then a user who may not read the journal takes it for that of a dead process.
        let pragmas =
            "PRAGMA journal_mode = TRUNCATE; PRAGMA synchronous = FULL; PRAGMA fullfsync = 1;";
        database.patiently(stop, || database.connection.execute_batch(pragmas))?;
        Ok(database)
    }

    /// Whether no task was ever there: the file is missing, and so is what it leaves beside it.
    fn is_new(folder: &Folder, path: &Path) -> Result<bool, Problem> {
        // Looked for first: another process may make all of it right now.
        let is_left = |name| folder.path().join(name).symlink_metadata().is_ok();
        let was_there = [JOURNAL, CLAIMS].into_iter().any(is_left);
        let exists = path.try_exists();
        let exists = exists.map_err(|error| Problem::io("cannot look at", path, &error))?;
        if !exists && was_there {
            return Err(lost(path, "it is missing"));
        }
        Ok(!exists)
    }

    /// Makes the file, unless another process is faster. The file gets its name when it is complete:
    /// so an empty one is never a new one.
    fn make(folder: &Folder, path: &Path) -> Result<(), Problem> {
        if !Self::is_new(folder, path)? {
            return Ok(());
        }
        let new = path.with_extension(format!("{:016x}.new", rand::random::<u64>()));
        let made = Self::fill(folder, &new, path).and_then(|()| match fs::hard_link(&new, path) {
            Err(refused) if refused.kind() != ErrorKind::AlreadyExists => {
                // FAT has no hard links. So the file is empty for a moment, and others wait for it.
                drop(
                    folder
                        .open(path)
                        .map_err(|error| Problem::io("cannot make", path, &error))?,
                );
                let database = Self::open(path.into())?;
                let fill = || database.connection.execute_batch(TABLE);
                database.patiently(&CancellationToken::new(), fill)
            }
            _ => Ok(()),
        });
        // If it stays, nobody looks at it.
        let _ = fs::remove_file(&new);
        made
    }

    fn fill(folder: &Folder, new: &Path, path: &Path) -> Result<(), Problem> {
        // SQLite gives its own files the mode of this one.
        let file = folder.open(new);
        drop(file.map_err(|error| Problem::io("cannot write", path, &error))?);
        // Nobody else knows this file, so it needs no journal.
        let fill = format!("PRAGMA journal_mode = MEMORY; {TABLE}");
        let filled = Self::open(new.into())?.connection.execute_batch(&fill);
        filled.map_err(|error| failed(path, &error))
    }

    /// Also a process that only reads rolls back what a dead one has begun, if it may write the
    /// file.
    fn open(path: PathBuf) -> Result<Self, Problem> {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE
            | OpenFlags::SQLITE_OPEN_NO_MUTEX
            | OpenFlags::SQLITE_OPEN_NOFOLLOW;
        let opened = Connection::open_with_flags(&path, flags);
        let connection = opened.map_err(|error| failed(&path, &error))?;
        let limited = connection.busy_timeout(BUSY_TIMEOUT);
        limited.map_err(|error| failed(&path, &error))?;
        Ok(Self {
            connection,
            path,
            failed: RefCell::default(),
        })
    }

    /// The file may be one that `once` 0.1.0 makes right now.
    fn wait_until_filled(&self, stop: &CancellationToken) -> Result<(), Problem> {
        let since = Instant::now();
        while !self.is_filled(stop)? {
            let changed = fs::metadata(&self.path).and_then(|about| about.modified());
            let age = changed.ok().and_then(|changed| changed.elapsed().ok());
            let is_new = age.is_some_and(|age| age < FILLED_WITHIN);
            if !is_new || since.elapsed() >= FILLED_WITHIN {
                // A copy onto a full disk leaves such a file, for example.
                return Err(lost(&self.path, "it is empty"));
            }
            std::thread::sleep(LOCK_AGAIN.1);
        }
        Ok(())
    }

    fn is_filled(&self, stop: &CancellationToken) -> Result<bool, Problem> {
        let format = self.patiently(stop, || {
            self.connection
                .query_row("PRAGMA user_version", [], |row| row.get(0))
        })?;
        match format {
            0 => Ok(false),
            FORMAT => Ok(true),
            _ => Err(unusable(
                &self.path,
                "a newer version of once has written it",
            )),
        }
    }

    /// Looks at one moment of the tasks.
    pub(super) fn read<T>(
        &self,
        stop: &CancellationToken,
        look: impl FnOnce(Table) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        self.patiently(stop, || {
            self.connection.execute_batch("BEGIN")?;
            // Only this takes the lock.
            let locked =
                self.connection
                    .query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()));
            locked.inspect_err(|_| self.roll_back())
        })?;
        let seen = look(Table(self));
        self.roll_back();
        self.check_failed()?;
        seen
    }

    /// Changes the tasks. What was changed is durable when this returns; after an error nothing is,
    /// unless the error says that it is in doubt.
    pub(super) fn write<T>(
        &self,
        stop: &CancellationToken,
        change: impl FnOnce(Table) -> Result<T, Problem>,
    ) -> Result<T, Problem> {
        self.patiently(stop, || self.connection.execute_batch("BEGIN IMMEDIATE"))?;
        let changed = self.change(change);
        if changed.is_err() {
            self.roll_back();
        }
        changed
    }

    fn change<T>(&self, change: impl FnOnce(Table) -> Result<T, Problem>) -> Result<T, Problem> {
        if !self.is_filled(&CancellationToken::new())? {
            return Err(lost(&self.path, "it is empty"));
        }
        let changed = change(Table(self));
        self.check_failed()?;
        let changed = changed?;
        // Those that read end soon.
        let (never, mut doubt) = (CancellationToken::new(), None);
        let committed = self.patiently(&never, || {
            let committed = self.connection.execute_batch("COMMIT");
            committed.inspect_err(|error| {
                // As long as others read, nothing is written.
                let is_busy = error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy);
                doubt = (!is_busy).then(|| error.to_string());
            })
        });
        match doubt {
            Some(reason) => {
                let message = format!(
                    "cannot use {}: {reason}. Nobody knows whether the change was saved. Repair \
                     the disk, then look with `once get NAME`",
                    self.path.display()
                );
                Err(Problem::new(IN_DOUBT, message))
            }
            None => committed.map(|()| changed),
        }
    }

    fn roll_back(&self) {
        // If this fails the end of the connection does it.
        let _ = self.connection.execute_batch("ROLLBACK");
    }

    /// Why a transaction has failed: the first error is the cause of all that follow.
    fn check_failed(&self) -> Result<(), Problem> {
        let Some(error) = self.failed.take() else {
            return Ok(());
        };
        Err(storage_error(&self.path, error))
    }

    /// Tries again for as long as others use the file.
    fn patiently<T>(
        &self,
        stop: &CancellationToken,
        mut work: impl FnMut() -> rusqlite::Result<T>,
    ) -> Result<T, Problem> {
        let (since, mut pause) = (Instant::now(), LOCK_AGAIN.0);
        loop {
            let error = match work() {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            if error.sqlite_error_code() != Some(ErrorCode::DatabaseBusy) {
                return Err(failed(&self.path, &error));
            }
            if stop.is_cancelled() {
                return Err(Problem::new(UNAVAILABLE, "told to stop; nothing was done"));
            }
            if since.elapsed() >= LOCK_WITHIN {
                let message = format!(
                    "another process has used {} for 10 s; nothing was done. Find it with `fuser`, and \
                     continue or kill it",
                    self.path.display()
                );
                return Err(Problem::new(UNAVAILABLE, message));
            }
            std::thread::sleep(pause);
            pause = (2 * pause).min(LOCK_AGAIN.1);
        }
    }
}

fn storage_error(path: &Path, error: StorageFailed) -> Problem {
    match error {
        StorageFailed::Poisoned(reason) => unusable(path, &reason),
        corrupt => lost(path, &corrupt.to_string()),
    }
}

fn unusable(path: &Path, reason: &str) -> Problem {
    let message = format!(
        "cannot use {}: {reason}; nothing was changed",
        path.display()
    );
    Problem::new(UNAVAILABLE, message)
}

fn failed(path: &Path, error: &rusqlite::Error) -> Problem {
    let reason = error.to_string();
    if is_damage(error) {
        lost(path, &reason)
    } else {
        unusable(path, &reason)
    }
}

/// No new file takes the place of a lost one by itself: all tasks would run again.
fn lost(path: &Path, reason: &str) -> Problem {
    let folder = path.parent().unwrap_or(path).display();
    let reason = format!(
        "{reason}, so nobody knows which tasks have run. Put a good copy in its place. If all its \
         tasks may run again, delete {FILE}* and {CLAIMS} in {folder}"
    );
    unusable(path, &reason)
}

/// The rows, within a transaction.
#[derive(Clone, Copy)]
pub(super) struct Table<'a>(&'a Database);

impl Table<'_> {
    /// Returns the message and exit code for a storage error in this transaction.
    pub(super) fn describe(&self, error: StorageFailed) -> Problem {
        storage_error(&self.0.path, error)
    }

    fn change(&self, sql: &str, params: impl rusqlite::Params) {
        let mut failed = self.0.failed.borrow_mut();
        // On a full disk, SQLite ends the transaction itself. A later change would commit alone.
        if failed.is_none() {
            *failed = self.0.connection.execute(sql, params).err().map(Into::into);
        }
    }
}

fn crc(key: &[u8], value: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(value);
    hasher.finalize()
}

fn check(key: &[u8], value: &[u8], found: u32) -> Result<(), MalformedError> {
    if crc(key, value) == found {
        Ok(())
    } else {
        Err(MalformedError::Body("a row has another checksum".into()))
    }
}

impl Rows for Table<'_> {
    type Error = StorageFailed;

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StorageFailed> {
        let found = self.0.connection.query_row(
            "SELECT value, crc FROM rows WHERE key = ?1",
            [key],
            |row| Ok((row.get::<_, Vec<u8>>(0)?, row.get::<_, u32>(1)?)),
        );
        match found.optional()? {
            None => Ok(None),
            Some((value, crc)) => {
                check(key, &value, crc)?;
                Ok(Some(value))
            }
        }
    }

    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageFailed> {
        let mut found = self.0.connection.prepare(
            "SELECT key, value, crc FROM rows WHERE key >= ?1 AND key < ?2 ORDER BY key",
        )?;
        let mut rows = found.query([&range.start, &range.end])?;
        while let Some(row) = rows.next()? {
            let (key, value): (Vec<u8>, Vec<u8>) = (row.get(0)?, row.get(1)?);
            check(&key, &value, row.get(2)?)?;
            if !visit(&key, &value) {
                break;
            }
        }
        Ok(())
    }
}

impl RowsMut for Table<'_> {
    fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        let crc = crc(&key, &value);
        self.change(
            "INSERT OR REPLACE INTO rows (key, value, crc) VALUES (?1, ?2, ?3)",
            (key, value, crc),
        );
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.change("DELETE FROM rows WHERE key = ?1", [key]);
    }
}

#[cfg(test)]
mod tests;
