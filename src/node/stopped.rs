//! Reads the data directory of a stopped voter for a backup or an inspection, by replaying its log
//! in memory. The directory is not changed.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fs, io};

use futures::executor::block_on;

use super::NetworkError;
use super::voter_store::Store;
pub(crate) use super::voter_store::{NotEmpty, StoppedError};
use crate::engine::peer::{Identity, Retirement};
use crate::engine::raft::replay_entire_log;
use crate::engine::server::BackupPages;
use crate::engine::storage::{StateReader, StorageError};

/// The data of a stopped voter, opened for reading. Dropping it blocks until its files are closed.
pub(crate) struct StoppedVoter {
    store: Store,
    identity: Identity,
    dir: PathBuf,
    written_at: SystemTime,
}

impl StoppedVoter {
    /// Opens the directory and applies the whole log, including entries that may never have been
    /// committed.
    pub(crate) fn open(dir: &Path) -> Result<Self, StoppedError> {
        let written_at = last_modified(dir).unwrap_or_else(|_| SystemTime::now());
        let (store, identity) = Store::open_stopped(dir)?;
        replay_entire_log(&store.log, &store.state).map_err(StoppedError::Read)?;

        Ok(Self {
            store,
            identity,
            dir: dir.into(),
            written_at,
        })
    }

    pub(crate) fn has_torn_log(&self) -> bool {
        self.store.log.had_torn_tail()
    }

    /// Returns the pages of a backup. It is dated by the voter's last write, because the voter may
    /// have been down for a long time.
    pub(crate) fn backup(&self) -> Result<Option<BackupPages>, NetworkError> {
        let since_epoch = self.written_at.duration_since(UNIX_EPOCH);
        let created_at_ms = since_epoch.map_or(0, |since_epoch| since_epoch.as_millis() as u64);

        let backup = self
            .store
            .state
            .read_stored()
            .map(|reader| BackupPages::new(reader, &self.identity, created_at_ms));
        backup.map_err(|error| NetworkError::invalid_data(&self.dir, &error))
    }

    pub(crate) fn identity(&self) -> &Identity {
        &self.identity
    }

    pub(crate) fn retirement(&self) -> Option<Retirement> {
        self.store.retirement()
    }

    /// Returns when the log's files were last modified.
    pub(crate) fn written_at(&self) -> SystemTime {
        self.written_at
    }

    /// Returns the rows that a backup would hold.
    pub(crate) fn read(&self) -> Result<StateReader, StorageError> {
        self.store.state.read()
    }
}

impl Drop for StoppedVoter {
    fn drop(&mut self) {
        block_on(self.store.close());
    }
}

/// Returns the latest modification time of the log's files.
fn last_modified(dir: &Path) -> io::Result<SystemTime> {
    let mut latest = UNIX_EPOCH;
    for file in fs::read_dir(dir.join("log"))? {
        latest = latest.max(file?.metadata()?.modified()?);
    }
    Ok(latest)
}
