//! Backup and restore: a cluster's committed state in one file.
//!
//! ```no_run
//! // no_run: it needs a running cluster.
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
//! // After a quorum of disks is lost:
//! let file = File::open("monday.backup")?;
//! backup::restore(&file, "/var/lib/shop/a", "a").await?;
//! # Ok(()) }
//! ```
//!
//! `once backup` writes the same format. A backup contains every value, so restrict who can read
//! it.
//!
//! # After a restore
//!
//! The restored voter is the only voter of a **new** cluster. Everything that was decided after the
//! backup is lost, and all jobs are paused. Start it with a new secret, because with the old one,
//! returning old voters would take over and revoked tickets would work again. Then add other
//! voters, with empty data directories, using [`Network::set_voters`].

pub(crate) mod file;
pub(crate) mod format;

use std::fs::File;
use std::io;
use std::path::Path;
use std::time::SystemTime;

use crate::clock::system_time;
use crate::engine::peer::Denied;
use crate::id::Version;
use crate::node::{Network, NetworkError};

use file::BackupFile;
use format::BackupContents;

/// A summary of a backup whose every row has been verified.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Backup {
    /// The name of the cluster.
    pub network: String,
    /// When the backup was taken, by the voter's wall clock. It includes everything committed
    /// earlier.
    ///
    /// After [`save_stopped`], it is only an upper bound: the time at which the voter's log files
    /// were last modified. Compare such backups by their [`term`](Self::term).
    pub at: SystemTime,
    /// The version of the last change that it includes.
    pub version: Version,
    /// The Raft term of that change. Among the backups of a cluster, the one with the greatest
    /// `(term, version)` has everything acknowledged that the others have. The version alone
    /// misleads, because a deposed leader's log can be longer.
    pub term: u64,
    /// The number of decided cells and map slots.
    pub decided: u64,
    /// The number of tasks.
    pub tasks: u64,
    /// The number of jobs.
    pub jobs: u64,
    /// The number of jobs that fire on their schedule. A restore pauses them.
    pub active_jobs: u64,
    /// Faults that did not prevent the backup: a voter that failed to send its data, so that
    /// another was used, or a write dropped from the end of a stopped voter's log. The file omits
    /// them.
    pub warnings: Vec<String>,
}

impl From<BackupContents> for Backup {
    fn from(contents: BackupContents) -> Self {
        Self {
            network: contents.head.network_name,
            at: system_time(contents.head.created_at_ms),
            version: Version::new(contents.head.at.index),
            term: contents.head.at.term,
            decided: contents.decided,
            tasks: contents.tasks,
            jobs: contents.jobs,
            active_jobs: contents.active_jobs.len() as u64,
            warnings: Vec::new(),
        }
    }
}

/// Error returned when saving, checking or restoring a backup.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The file cannot be read or written.
    #[error("cannot access the backup file: {0}")]
    File(io::Error),
    /// The file is corrupt, truncated or not a backup.
    #[error("the file is corrupt, or is not a backup: {0}")]
    Damaged(String),
    /// No voter could send all of its data.
    #[error("no voter could send all of its data: try again when a quorum is up")]
    Offline,
    /// A voter cannot read or send its data. Another voter may be able to.
    #[error("a voter cannot send its data: {0}")]
    Voter(String),
    /// This node's ticket does not permit backups.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] NetworkError),
}

debug_is_display!(BackupError);

/// Saves everything that the cluster committed before this call, then verifies the file by reading
/// it back. The file must therefore be open for reading and writing, as after [`File::create_new`]
/// but not [`File::create`]. It is overwritten, and is unusable after an error.
///
/// # Errors
///
/// Returns [`BackupError::Offline`] or [`BackupError::Voter`] if no voter sends a complete backup,
/// [`BackupError::File`] on an I/O error, and [`BackupError::Denied`] without
/// [`TicketScope::admin`](crate::TicketScope::admin).
///
/// # Cancel safety
///
/// Dropping the future leaves a partial backup in the file.
pub async fn save(network: &Network, file: &File) -> Result<Backup, BackupError> {
    BackupFile::new(file).save(network).await
}

/// Saves the data of a stopped voter, for disaster recovery after quorum loss. The backup may
/// include entries that were never acknowledged, and lacks those that this voter had not received.
/// The file must be open for reading and writing.
///
/// # Errors
///
/// [`BackupError::DataDir`], [`BackupError::File`].
///
/// # Cancel safety
///
/// The operation continues in the background if the future is dropped.
pub async fn save_stopped(data_dir: impl AsRef<Path>, file: &File) -> Result<Backup, BackupError> {
    BackupFile::new(file).save_stopped(data_dir.as_ref()).await
}

/// Verifies a backup by reading all of it, and returns its summary.
///
/// # Errors
///
/// [`BackupError::Damaged`], [`BackupError::File`].
///
/// # Cancel safety
///
/// This function is cancel safe because it only reads.
pub async fn check(file: &File) -> Result<Backup, BackupError> {
    BackupFile::new(file).check().await
}

/// Creates the data directory of a voter named `voter` from a backup. The directory must be
/// missing, empty, or that of a stopped voter that has never joined a cluster. See
/// [After a restore](self#after-a-restore) for the next steps.
///
/// # Errors
///
/// After [`BackupError::Damaged`] or [`BackupError::File`], nothing was written. After
/// [`BackupError::DataDir`], move the directory aside before you retry.
///
/// # Cancel safety
///
/// Once writing has begun, it continues in the background if the future is dropped.
pub async fn restore(
    file: &File,
    data_dir: impl AsRef<Path>,
    voter: impl Into<String>,
) -> Result<Backup, BackupError> {
    let file = BackupFile::new(file);
    let voter = voter.into();

    file.check().await?;
    file.restore_checked(data_dir.as_ref(), voter).await
}
