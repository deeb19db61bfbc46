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

pub(crate) mod format;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use futures::executor::block_on;

use crate::clock::system_time;
use crate::engine::peer::Denied;
use crate::engine::peer::voter_list::check_voter_name;
use crate::engine::server::{BackupPages, BackupPiece};
use crate::engine::storage::StorageError;
use crate::executor::boxed_in_runtime;
use crate::id::{NodeId, Version};
use crate::node::restore::RestoringVoter;
use crate::node::stopped::StoppedVoter;
use crate::node::{Network, NetworkError};

use format::{BackupContents, BackupWriter, read};

/// How many times a backup is requested from a voter before `save` fails.
const TRIES_MAX: u32 = 3;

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
    let mut last_error = BackupError::Offline;
    let mut tried = Vec::new();
    let mut warnings = Vec::new();

    for _ in 0..TRIES_MAX {
        let tried_before = tried.len();
        // An interrupted transfer cannot be resumed, so each try starts over.
        let result = boxed_in_runtime(receive(network, file, &mut tried)).await;

        let voter = tried.get(tried_before);
        let name = voter.and_then(|(_, name)| name.as_ref());
        let with_name = |reason: String| match name {
            Some(name) => format!("{name}: {reason}"),
            None => reason,
        };

        match result {
            Ok(true) => {
                let backup = check(file).await?;
                return Ok(Backup { warnings, ..backup });
            }
            Ok(false) if voter.is_some() => {
                let reason = "a voter stopped sending its data; check it with `once status`";
                warnings.push(with_name(reason.into()));
            }
            Ok(false) => {}
            Err(BackupError::Voter(reason)) => {
                last_error = BackupError::Voter(with_name(reason));
                warnings.push(last_error.to_string());
            }
            Err(error) => return Err(error),
        }
    }
    Err(last_error)
}

/// Writes one voter's backup to `file`, and returns whether it arrived completely.
///
/// Prefers a voter that is not in `tried`, and adds the chosen one there. Its name is recorded
/// immediately, because an observer knows it only while it is connected.
async fn receive(
    network: &Network,
    file: &File,
    tried: &mut Vec<(NodeId, Option<String>)>,
) -> Result<bool, BackupError> {
    let output = file.try_clone().map_err(BackupError::File)?;
    let client = network.client();
    let earlier: Vec<NodeId> = tried.iter().map(|(voter, _)| *voter).collect();
    let mut record = |voter| tried.push((voter, network.name_of(voter)));

    // A voter uses its own state, unless that has already been tried and there are other voters.
    let has_alternative = earlier.contains(&network.node_id()) && network.status().voters.len() > 1;
    if !has_alternative && let Some(pages) = client.local_backup().await {
        record(network.node_id());
        let to_error = |error: StorageError| BackupError::Voter(error.to_string());
        let pages = pages.map_err(to_error)?;
        run_blocking(move || write_all(pages, output, to_error)).await?;
        return Ok(true);
    }

    let Some((voter, mut stream)) = client.open_backup(&earlier).await? else {
        return Ok(false);
    };
    record(voter);

    let mut writer = run_blocking(move || BackupWriter::new(output)).await?;
    while let Ok(Some(piece)) = stream.recv().await {
        let is_last = match BackupPiece::decode(&piece) {
            Ok(BackupPiece::Refused { reason }) => return Err(BackupError::Voter(reason)),
            decoded => matches!(decoded, Ok(BackupPiece::End { .. })),
        };
        writer = run_blocking(move || writer.write(&piece)).await?;
        if is_last {
            return Ok(true);
        }
    }
    Ok(false)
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
    let dir = data_dir.as_ref().to_owned();
    let output = file.try_clone().map_err(BackupError::File)?;

    let has_torn_log = run_blocking(move || {
        let voter = StoppedVoter::open(&dir).map_err(|error| error.into_network_error(&dir))?;
        let has_torn_log = voter.has_torn_log();

        let to_error = |error: &dyn std::fmt::Display| NetworkError::invalid_data(&dir, error);
        let result = match voter.backup() {
            Ok(Some(pages)) => write_all(pages, output, |error| to_error(&error).into()),
            Ok(None) => Err(to_error(&"it has never joined a cluster").into()),
            Err(error) => Err(error.into()),
        };

        // Close the directory after a failure too.
        block_on(voter.close());
        result.map(|()| has_torn_log)
    })
    .await?;

    let mut backup = check(file).await?;
    if has_torn_log {
        let warning = "the last write of the voter's log is incomplete, and is not in the backup. \
                       Unless the voter crashed during that write, it may have been acknowledged: \
                       prefer the directory of another voter";
        backup.warnings.push(warning.into());
    }
    Ok(backup)
}

fn write_all(
    mut pages: BackupPages,
    file: File,
    to_error: impl Fn(StorageError) -> BackupError,
) -> Result<(), BackupError> {
    let mut writer = BackupWriter::new(file)?;
    while let Some(piece) = pages.next().map_err(&to_error)? {
        writer = writer.write(&piece.encode())?;
    }
    Ok(())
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
    let file = file.try_clone().map_err(BackupError::File)?;
    run_blocking(move || read(&file, |_, _| Ok(())))
        .await
        .map(Backup::from)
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
/// The operation continues in the background if the future is dropped.
pub async fn restore(
    file: &File,
    data_dir: impl AsRef<Path>,
    voter: impl Into<String>,
) -> Result<Backup, BackupError> {
    let file = file.try_clone().map_err(BackupError::File)?;
    let dir: PathBuf = data_dir.as_ref().into();
    let name: String = voter.into();
    check_voter_name(&name).map_err(NetworkError::from)?;

    let restored = run_blocking(move || {
        // Verify the whole file before writing anything.
        read(&file, |_, _| Ok(()))?;

        let new_voter = RestoringVoter::begin(&dir)?;
        let contents = read(&file, |_, piece| match piece {
            BackupPiece::Page(page) => Ok(new_voter.put_page(page)?),
            _ => Ok(()),
        })?;
        block_on(new_voter.finish(&contents.head, &name, &contents.active_jobs))?;
        Ok(contents)
    });
    restored.await.map(Backup::from)
}

/// Runs disk I/O on the blocking pool, so that it does not stall the caller's executor.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    let result = boxed_in_runtime(async { tokio::task::spawn_blocking(work).await }).await;
    result.unwrap_or_else(|join_error| Err(BackupError::File(join_error.into())))
}
