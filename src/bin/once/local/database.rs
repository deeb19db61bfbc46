//! Local storage: one SQLite file that holds the same key-value rows as a voter.
//!
//! Each step is a short transaction that runs the cluster's state machine (`state_machine::apply`).
//! No transaction is open while a command runs. A lost or corrupt database is never recreated
//! automatically, because every task would run again.

use std::borrow::Cow;
use std::cell::RefCell;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use raft_once::internal::{
    Backoff, KeyRange, MalformedError, Rows, RowsMut, StorageError, is_corruption,
};
use rusqlite::{Connection, ErrorCode, OpenFlags, OptionalExtension};
use tokio_util::sync::CancellationToken;

use super::claim_locks::CLAIMS_DIR;
use super::state_dir::StateDir;
use crate::error::{CliError, IN_DOUBT};

pub(super) const DATABASE_FILE: &str = "once.db";

/// SQLite's rollback journal, which undoes the transaction of a crashed process.
const JOURNAL_FILE: &str = "once.db-journal";

/// The format version, stored in the file's `user_version`.
const FORMAT_VERSION: i64 = 1;

/// Each row has a checksum, because SQLite does not detect values corrupted by a failing disk.
const SCHEMA: &str = "
    PRAGMA synchronous = FULL; PRAGMA fullfsync = 1;
    BEGIN IMMEDIATE;
    CREATE TABLE IF NOT EXISTS rows (key BLOB PRIMARY KEY, value BLOB NOT NULL, crc INTEGER NOT NULL) WITHOUT ROWID;
    PRAGMA user_version = 1;
    COMMIT;";

/// How long to wait for other processes to unlock the database. Each normally holds the lock for
/// milliseconds.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// How long SQLite itself waits for a lock. Cancellation is not noticed during this wait.
const BUSY_TIMEOUT: Duration = Duration::from_millis(250);

/// On a file system without hard links, the file is empty until its schema is added. An empty file
/// older than this will stay empty.
const INIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How often an empty file is checked for its schema.
const SCHEMA_POLL_INTERVAL: Duration = Duration::from_millis(10);

const LOCK_BACKOFF: Backoff = Backoff::new(Duration::from_micros(200), Duration::from_millis(10));

pub(super) struct Database {
    connection: Connection,
    path: PathBuf,
    /// The first error in the current transaction.
    first_error: RefCell<Option<StorageError>>,
}

impl Database {
    /// Opens the database for reading. Returns `None` if it has never been created, in which case
    /// there are no tasks.
    pub(super) fn open_to_read(
        dir: &StateDir,
        stop: &CancellationToken,
    ) -> Result<Option<Self>, CliError> {
        let path = dir.path().join(DATABASE_FILE);
        if Self::is_new(dir, &path)? {
            return Ok(None);
        }

        let database = Self::open(path)?;
        database.wait_for_schema_blocking(stop)?;
        Ok(Some(database))
    }

    /// Opens the database for writing, creating it if necessary.
    pub(super) fn open_to_write(
        dir: &StateDir,
        stop: &CancellationToken,
    ) -> Result<Self, CliError> {
        let path = dir.path().join(DATABASE_FILE);
        match dir.repair_mode(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Self::create(dir, &path)?,
            repaired => repaired.map_err(|error| CliError::io("cannot write", &path, &error))?,
        }

        let database = Self::open(path)?;
        database.wait_for_schema_blocking(stop)?;

        // TRUNCATE avoids creating and deleting the journal for each write. PERSIST would be faster
        // still, but a user who cannot read the journal would mistake it for a hot journal of a
        // crashed process.
        let pragmas =
            "PRAGMA journal_mode = TRUNCATE; PRAGMA synchronous = FULL; PRAGMA fullfsync = 1;";
        database.retry_while_busy(stop, || database.connection.execute_batch(pragmas))?;
        Ok(database)
    }

    /// Returns whether the database has never been created. Fails if it is missing but its journal
    /// or claim files exist.
    fn is_new(dir: &StateDir, path: &Path) -> Result<bool, CliError> {
        // Check the companion files first, because another process may be creating everything right
        // now. It creates the database before them, so in the opposite order this process could
        // miss the database, then find a companion, and wrongly report data loss.
        let has_entry = |name| dir.path().join(name).symlink_metadata().is_ok();
        let has_companions = [JOURNAL_FILE, CLAIMS_DIR].into_iter().any(has_entry);

        let exists = path.try_exists();
        let exists = exists.map_err(|error| CliError::io("cannot access", path, &error))?;

        if !exists && has_companions {
            return Err(data_loss_error(path, "it is missing"));
        }
        Ok(!exists)
    }

    /// Creates the database, unless another process wins the race. It is linked into place only
    /// when it is complete, so an empty file indicates data loss.
    fn create(dir: &StateDir, path: &Path) -> Result<(), CliError> {
        if !Self::is_new(dir, path)? {
            return Ok(());
        }

        let temp_path = path.with_extension(format!("{:016x}.new", rand::random::<u64>()));
        let created = Self::initialize(dir, &temp_path, path).and_then(|()| {
            match fs::hard_link(&temp_path, path) {
                Ok(()) => Ok(()),
                // Another process has won the race.
                Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
                // FAT has no hard links.
                Err(_) => Self::create_in_place(dir, path),
            }
        });

        // A leftover temporary file is harmless.
        let _ = fs::remove_file(&temp_path);
        created
    }

    /// Creates the database at its final path, while other processes wait for its schema.
    fn create_in_place(dir: &StateDir, path: &Path) -> Result<(), CliError> {
        let file = dir.open(path);
        drop(file.map_err(|error| CliError::io("cannot create", path, &error))?);

        let database = Self::open(path.into())?;
        let create_schema = || database.connection.execute_batch(SCHEMA);
        database.retry_while_busy(&CancellationToken::new(), create_schema)
    }

    /// Creates a complete database at `temp_path`. Errors name `path`, which is its destination.
    fn initialize(dir: &StateDir, temp_path: &Path, path: &Path) -> Result<(), CliError> {
        // Create the file here to set its mode, which SQLite copies to the journal.
        let file = dir.open(temp_path);
        drop(file.map_err(|error| CliError::io("cannot write", path, &error))?);

        // No other process knows this file, so it needs no journal on disk.
        let sql = format!("PRAGMA journal_mode = MEMORY; {SCHEMA}");
        let result = Self::open(temp_path.into())?.connection.execute_batch(&sql);
        result.map_err(|error| sqlite_error(path, &error))
    }

    /// Opens a connection. It is read-write even for readers, so that they can roll back the
    /// transaction of a crashed process if they have write access.
    fn open(path: PathBuf) -> Result<Self, CliError> {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE
            | OpenFlags::SQLITE_OPEN_NO_MUTEX
            | OpenFlags::SQLITE_OPEN_NOFOLLOW;
        let open_error = |error| sqlite_error(&path, &error);
        let connection = Connection::open_with_flags(&path, flags).map_err(open_error)?;
        connection.busy_timeout(BUSY_TIMEOUT).map_err(open_error)?;

        Ok(Self {
            connection,
            path,
            first_error: RefCell::default(),
        })
    }

    /// Blocks until the schema exists, because another process may be creating it in place.
    fn wait_for_schema_blocking(&self, stop: &CancellationToken) -> Result<(), CliError> {
        let started_at = Instant::now();
        while !self.has_schema(stop)? {
            let modified_at = fs::metadata(&self.path).and_then(|metadata| metadata.modified());
            let age = modified_at
                .ok()
                .and_then(|modified_at| modified_at.elapsed().ok());
            let is_new = age.is_some_and(|age| age < INIT_TIMEOUT);
            if !is_new || started_at.elapsed() >= INIT_TIMEOUT {
                // For example, copying to a full disk leaves an empty file.
                return Err(data_loss_error(&self.path, "it is empty"));
            }

            std::thread::sleep(SCHEMA_POLL_INTERVAL);
        }
        Ok(())
    }

    fn has_schema(&self, stop: &CancellationToken) -> Result<bool, CliError> {
        let format = self.retry_while_busy(stop, || {
            self.connection
                .query_row("PRAGMA user_version", [], |row| row.get(0))
        })?;

        match format {
            0 => Ok(false),
            FORMAT_VERSION => Ok(true),
            _ => Err(unavailable_error(
                &self.path,
                "it was written by a newer version of once",
            )),
        }
    }

    /// Runs `query` on a consistent snapshot.
    pub(super) fn read<T>(
        &self,
        stop: &CancellationToken,
        query: impl FnOnce(Table) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        self.retry_while_busy(stop, || {
            self.connection.execute_batch("BEGIN")?;
            // BEGIN is deferred, so only the first read takes the shared lock.
            let locked =
                self.connection
                    .query_row("SELECT count(*) FROM sqlite_schema", [], |_| Ok(()));
            locked.inspect_err(|_| self.roll_back())
        })?;

        let result = query(Table(self));
        self.roll_back();
        self.take_first_error()?;
        result
    }

    /// Runs `change` in a write transaction. On success the change is durable. On error nothing has
    /// changed, unless the error is `IN_DOUBT`.
    pub(super) fn write<T>(
        &self,
        stop: &CancellationToken,
        change: impl FnOnce(Table) -> Result<T, CliError>,
    ) -> Result<T, CliError> {
        self.retry_while_busy(stop, || self.connection.execute_batch("BEGIN IMMEDIATE"))?;

        self.change(change).inspect_err(|_| self.roll_back())
    }

    /// Runs `change` in the write transaction that is open, and commits it.
    fn change<T>(&self, change: impl FnOnce(Table) -> Result<T, CliError>) -> Result<T, CliError> {
        if !self.has_schema(&CancellationToken::new())? {
            return Err(data_loss_error(&self.path, "it is empty"));
        }

        let result = change(Table(self));
        self.take_first_error()?;
        let output = result?;

        // The commit is not cancelable: it waits only for readers, which finish quickly.
        let never_canceled = CancellationToken::new();
        let mut commit_error = None;
        let committed = self.retry_while_busy(&never_canceled, || {
            let committed = self.connection.execute_batch("COMMIT");
            // A busy error means that readers still hold the lock and nothing was written. Any
            // other error leaves the commit in doubt, and is not retried.
            if let Err(error) = &committed
                && !is_busy(error)
            {
                commit_error = Some(error.to_string());
            }
            committed
        });

        match commit_error {
            Some(reason) => {
                let message = format!(
                    "cannot use {}: {reason}. The change may or may not have been saved. Repair \
                     the disk, then check with `once get NAME`",
                    self.path.display()
                );
                Err(CliError::new(IN_DOUBT, message))
            }
            None => committed.map(|()| output),
        }
    }

    fn roll_back(&self) {
        // If this fails, closing the connection rolls back.
        let _ = self.connection.execute_batch("ROLLBACK");
    }

    /// Returns the transaction's first error, which is the cause of any later ones.
    fn take_first_error(&self) -> Result<(), CliError> {
        let Some(error) = self.first_error.take() else {
            return Ok(());
        };
        Err(storage_error(&self.path, error))
    }

    /// Retries `work` with backoff while another process has locked the database, for up to
    /// `LOCK_TIMEOUT`.
    fn retry_while_busy<T>(
        &self,
        stop: &CancellationToken,
        mut work: impl FnMut() -> rusqlite::Result<T>,
    ) -> Result<T, CliError> {
        let started_at = Instant::now();
        let mut backoff = LOCK_BACKOFF;
        loop {
            let error = match work() {
                Ok(output) => return Ok(output),
                Err(error) => error,
            };

            if !is_busy(&error) {
                return Err(sqlite_error(&self.path, &error));
            }
            if stop.is_cancelled() {
                return Err(CliError::unavailable(
                    "interrupted by a request to stop; nothing was changed",
                ));
            }
            if started_at.elapsed() >= LOCK_TIMEOUT {
                let message = format!(
                    "another process has locked {} for 10 s; nothing was changed. Find it with \
                     `fuser`, then resume or kill it",
                    self.path.display()
                );
                return Err(CliError::unavailable(message));
            }

            std::thread::sleep(backoff.next_delay());
        }
    }
}

fn is_busy(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy)
}

fn storage_error(path: &Path, error: StorageError) -> CliError {
    match error {
        StorageError::Poisoned(reason) => unavailable_error(path, &reason),
        corrupt => data_loss_error(path, &corrupt.to_string()),
    }
}

fn unavailable_error(path: &Path, reason: &str) -> CliError {
    let message = format!(
        "cannot use {}: {reason}; nothing was changed",
        path.display()
    );
    CliError::unavailable(message)
}

fn sqlite_error(path: &Path, error: &rusqlite::Error) -> CliError {
    let reason = error.to_string();
    if is_corruption(error) {
        data_loss_error(path, &reason)
    } else {
        unavailable_error(path, &reason)
    }
}

/// Builds the error for a lost database. It is never replaced automatically, because all tasks
/// would run again.
fn data_loss_error(path: &Path, reason: &str) -> CliError {
    let dir = path.parent().unwrap_or(path).display();
    let reason = format!(
        "{reason}, so it is unknown which tasks have run. Restore a good copy. If all its tasks \
         may run again, move {DATABASE_FILE}* and {CLAIMS_DIR} out of {dir}"
    );
    unavailable_error(path, &reason)
}

/// Access to the rows within a transaction.
#[derive(Clone, Copy)]
pub(super) struct Table<'a>(&'a Database);

impl Table<'_> {
    /// Returns the message and exit code for a storage error in this transaction.
    pub(super) fn to_cli_error(self, error: StorageError) -> CliError {
        storage_error(&self.0.path, error)
    }

    /// Runs a statement unless an earlier one has failed. The first error is stored, and fails the
    /// transaction when it ends.
    fn execute(&self, sql: &str, params: impl rusqlite::Params) {
        // On a full disk, SQLite rolls back the transaction itself, so a later statement would
        // autocommit on its own.
        let mut first_error = self.0.first_error.borrow_mut();
        if first_error.is_some() {
            return;
        }

        if let Err(error) = self.0.connection.execute(sql, params) {
            *first_error = Some(error.into());
        }
    }
}

fn crc(key: &[u8], value: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(key);
    hasher.update(value);
    hasher.finalize()
}

fn verify_crc(key: &[u8], value: &[u8], stored_crc: u32) -> Result<(), MalformedError> {
    if crc(key, value) == stored_crc {
        Ok(())
    } else {
        Err(MalformedError::Body("row checksum mismatch".into()))
    }
}

impl Rows for Table<'_> {
    type Error = StorageError;

    fn get(&self, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>, StorageError> {
        let result = self.0.connection.query_row(
            "SELECT value, crc FROM rows WHERE key = ?1",
            [key],
            |row| Ok((row.get::<_, Vec<u8>>(0)?, row.get::<_, u32>(1)?)),
        );

        let Some((value, crc)) = result.optional()? else {
            return Ok(None);
        };
        verify_crc(key, &value, crc)?;
        Ok(Some(value.into()))
    }

    fn scan(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        let mut statement = self.0.connection.prepare(
            "SELECT key, value, crc FROM rows WHERE key >= ?1 AND key < ?2 ORDER BY key",
        )?;

        let mut rows = statement.query([&range.start, &range.end])?;
        while let Some(row) = rows.next()? {
            let key: Vec<u8> = row.get(0)?;
            let value: Vec<u8> = row.get(1)?;
            verify_crc(&key, &value, row.get(2)?)?;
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
        self.execute(
            "INSERT OR REPLACE INTO rows (key, value, crc) VALUES (?1, ?2, ?3)",
            (key, value, crc),
        );
    }

    fn delete(&mut self, key: Vec<u8>) {
        self.execute("DELETE FROM rows WHERE key = ?1", [key]);
    }
}

#[cfg(test)]
mod tests;
