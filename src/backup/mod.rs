//! Backups: all that a network has decided, in one file.
//!
//! ```no_run
//! // no_run: it needs voters that run.
//! use std::fs::File;
//!
//! use raft_once::{Network, backup};
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! # let network = Network::from_env().await?;
//! let file = File::create_new("monday.backup")?;
//! let saved = backup::save(&network, &file).await?;
//! println!("{} cells, as of {:?}", saved.decided, saved.at);
//!
//! // On another day, when most disks are lost:
//! let file = File::open("monday.backup")?;
//! backup::restore(&file, "/var/lib/shop/a", "a").await?;
//! # Ok(()) }
//! ```
//!
//! The command `once backup` makes the same files. A backup holds every value, so let nobody else
//! read it.
//!
//! # After a restore
//!
//! The restored voter is the only one of a **new** network. It knows nothing of what was decided
//! after the backup, and its jobs are paused. Start it with a new secret: with the old one, old
//! voters that come back take over, and revoked tickets work again. Then add other voters, with
//! empty data directories, by [`Network::set_voters`].

mod format;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::executor::block_on;

use crate::engine::peer::Denied;
use crate::engine::peer::voter_list::check_voter_name;
use crate::engine::server::{BackupPages, BackupPiece};
use crate::engine::storage::StorageFailed;
use crate::executor::boxed_in_runtime;
use crate::id::Version;
use crate::node::stopped::{NewVoter, StoppedVoter};
use crate::node::{Network, NetworkError};

use format::{BackupContents, BackupWriter, read};

/// So many voters are asked for a backup, one after the other.
const TRIES_MAX: u32 = 3;

/// What a backup holds. Every row of it was read.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backup {
    /// The name of the network.
    pub network: String,
    /// All that was committed before is in it. By the clock of the voter that made it.
    pub at: SystemTime,
    /// The last change that is in it.
    pub version: Version,
    /// How many cells and keys of maps are decided.
    pub decided: u64,
    /// How many tasks there are.
    pub tasks: u64,
    /// How many jobs there are.
    pub jobs: u64,
    /// How many of these jobs start by themselves. A restore pauses them.
    pub active_jobs: u64,
}

impl From<BackupContents> for Backup {
    fn from(contents: BackupContents) -> Self {
        let made_at = Duration::from_millis(contents.head.made_at_ms);
        Self {
            network: contents.head.network_name,
            at: UNIX_EPOCH.checked_add(made_at).unwrap_or(UNIX_EPOCH),
            version: Version::new(contents.head.at.index),
            decided: contents.decided,
            tasks: contents.tasks,
            jobs: contents.jobs,
            active_jobs: contents.active_jobs.len() as u64,
        }
    }
}

/// Why there is no backup, or nothing was restored.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The file cannot be read or written.
    #[error("the file of the backup cannot be used: {0}")]
    File(io::Error),
    /// What is in the file is no whole backup.
    #[error("the file is damaged, or is not a backup: {0}")]
    Damaged(String),
    /// No voter could send all of its data.
    #[error("no voter could send all of its data: try again when a majority of them is up")]
    Offline,
    /// A voter cannot read or send its data. Another one may.
    #[error("a voter cannot send its data: {0}")]
    Voter(String),
    /// The ticket of this node does not allow it.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] NetworkError),
}

debug_is_display!(BackupError);

/// Saves all that the network has committed before this call, and reads the file again: what cannot
/// be read is no backup. What was in the file is lost. After an error it holds nothing of use.
///
/// # Errors
///
/// [`BackupError::Offline`], [`BackupError::Voter`], [`BackupError::File`]. [`BackupError::Denied`]
/// without [`TicketScope::admin`](crate::TicketScope::admin).
///
/// # Cancel safety
///
/// Dropping the future leaves half a backup in the file.
pub async fn save(network: &Network, file: &File) -> Result<Backup, BackupError> {
    let mut last = BackupError::Offline;
    for _ in 0..TRIES_MAX {
        // It may have broken off: each begins anew.
        match boxed_in_runtime(receive(network, file)).await {
            Ok(true) => return check(file).await,
            Ok(false) => {}
            Err(error @ BackupError::Voter(_)) => last = error,
            Err(error) => return Err(error),
        }
    }
    Err(last)
}

/// Returns whether all of it has arrived.
async fn receive(network: &Network, file: &File) -> Result<bool, BackupError> {
    let new = file.try_clone().map_err(BackupError::File)?;
    if let Some(pages) = network.client().own_backup().await {
        let broken = |error: StorageFailed| BackupError::Voter(error.to_string());
        on_disk(move || write_all(pages, new, broken)).await?;
        return Ok(true);
    }
    let Some(mut stream) = network.client().open_backup().await? else {
        return Ok(false);
    };
    let mut writer = on_disk(move || BackupWriter::new(new)).await?;
    while let Ok(Some(piece)) = stream.recv().await {
        let is_last = match BackupPiece::decode(&piece) {
            Ok(BackupPiece::Refused { reason }) => return Err(BackupError::Voter(reason)),
            decoded => matches!(decoded, Ok(BackupPiece::End { .. })),
        };
        writer = on_disk(move || writer.write(&piece)).await?;
        if is_last {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Saves the data of a voter that does not run: for when no majority is left. Entries may be in it
/// that were never acknowledged.
///
/// # Errors
///
/// [`BackupError::DataDir`], [`BackupError::File`].
///
/// # Cancel safety
///
/// Dropping the future does not end the work.
pub async fn save_stopped(data_dir: impl AsRef<Path>, file: &File) -> Result<Backup, BackupError> {
    let dir = data_dir.as_ref().to_owned();
    let new = file.try_clone().map_err(BackupError::File)?;
    on_disk(move || {
        let voter = StoppedVoter::open(&dir)?;
        let broken = |error: &dyn std::fmt::Display| NetworkError::of_data(&dir, error);
        let pages = voter.backup().map_err(BackupError::from).and_then(|pages| {
            let never = || broken(&"it has never taken part in a network");
            Ok(pages.ok_or_else(never)?)
        });
        let written = pages.and_then(|pages| write_all(pages, new, |error| broken(&error).into()));
        block_on(voter.close());
        written
    })
    .await?;
    check(file).await
}

fn write_all(
    mut pages: BackupPages,
    file: File,
    broken: impl Fn(StorageFailed) -> BackupError,
) -> Result<(), BackupError> {
    let mut writer = BackupWriter::new(file)?;
    while let Some(piece) = pages.next().map_err(&broken)? {
        writer = writer.write(&piece.encode())?;
    }
    Ok(())
}

/// Reads a backup from its first byte to its last.
///
/// # Errors
///
/// [`BackupError::Damaged`], [`BackupError::File`].
///
/// # Cancel safety
///
/// Cancel safe: this only reads.
pub async fn check(file: &File) -> Result<Backup, BackupError> {
    let file = file.try_clone().map_err(BackupError::File)?;
    on_disk(move || read(&file, |_| Ok(())))
        .await
        .map(Backup::from)
}

/// Makes the data directory of a voter with this name from a backup. The directory must be missing
/// or empty. See [what follows](self#after-a-restore).
///
/// # Errors
///
/// [`BackupError::Damaged`], [`BackupError::File`]: nothing was written then.
/// [`BackupError::DataDir`]: delete what is in the directory before you try again.
///
/// # Cancel safety
///
/// Dropping the future does not end the work.
pub async fn restore(
    file: &File,
    data_dir: impl AsRef<Path>,
    voter: impl Into<String>,
) -> Result<Backup, BackupError> {
    let file = file.try_clone().map_err(BackupError::File)?;
    let (dir, name): (PathBuf, String) = (data_dir.as_ref().into(), voter.into());
    check_voter_name(&name).map_err(NetworkError::from)?;
    let restored = on_disk(move || {
        // Before anything is written.
        read(&file, |_| Ok(()))?;
        let new = NewVoter::begin(&dir)?;
        let contents = read(&file, |piece| match piece {
            BackupPiece::Page(page) => Ok(new.take(page)?),
            _ => Ok(()),
        })?;
        block_on(new.finish(&contents.head, &name, &contents.active_jobs))?;
        Ok(contents)
    });
    restored.await.map(Backup::from)
}

/// Disks can be slow: the threads of the program go on meanwhile.
async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    let done = boxed_in_runtime(async { tokio::task::spawn_blocking(work).await }).await;
    done.unwrap_or_else(|ended| Err(BackupError::File(ended.into())))
}
