//! Reads the data directory of a stopped voter for a backup, by replaying its log offline.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fs, io};

use super::NetworkError;
use super::voter_store::Store;
use crate::engine::peer::Identity;
use crate::engine::raft::replay_entire_log;
use crate::engine::server::BackupPages;

/// The data of a stopped voter, opened for a backup.
pub(crate) struct StoppedVoter {
    store: Store,
    identity: Identity,
    dir: PathBuf,
    written_at: SystemTime,
}

impl StoppedVoter {
    /// Opens the directory and applies the whole log, including entries that may never have been
    /// committed.
    pub(crate) fn open(dir: &Path) -> Result<Self, NetworkError> {
        // Read the time first, because opening the log may write to it.
        let written_at = last_modified(dir).unwrap_or_else(|_| SystemTime::now());
        let (store, identity) = Store::open_stopped(dir)?;
        let result = replay_entire_log(&store.log, &store.state);
        result.map_err(|error| NetworkError::invalid_data(dir, &error))?;
        Ok(Self {
            store,
            identity,
            dir: dir.into(),
            written_at,
        })
    }

    /// Returns the pages of a backup, dated by the voter's last write because it may have been down
    /// for long.
    pub(crate) fn backup(&self) -> Result<Option<BackupPages>, NetworkError> {
        let since_epoch = self.written_at.duration_since(UNIX_EPOCH);
        let created_at_ms = since_epoch.map_or(0, |since_epoch| since_epoch.as_millis() as u64);
        let reader = self.store.state.read_stored();
        let backup =
            reader.and_then(|reader| BackupPages::new(reader, &self.identity, created_at_ms));
        backup.map_err(|error| NetworkError::invalid_data(&self.dir, &error))
    }

    pub(crate) async fn close(self) {
        self.store.close().await;
        // Restore the modification times, or the next backup would be dated by this one. This is
        // best effort, because only the date depends on it.
        for file in log_files(&self.dir).into_iter().flatten().flatten() {
            let file = fs::File::options().write(true).open(file.path());
            let _ = file.and_then(|file| file.set_modified(self.written_at));
        }
    }
}

fn log_files(dir: &Path) -> io::Result<fs::ReadDir> {
    fs::read_dir(dir.join("log"))
}

fn last_modified(dir: &Path) -> io::Result<SystemTime> {
    let mut latest = UNIX_EPOCH;
    for file in log_files(dir)? {
        latest = latest.max(file?.metadata()?.modified()?);
    }
    Ok(latest)
}
