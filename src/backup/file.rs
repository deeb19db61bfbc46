//! The work on a backup file: saving, checking and restoring it, with a callback for the progress.
//!
//! The functions of the parent module document the results. Disk I/O runs on the blocking pool,
//! with a duplicate of the file's descriptor.

use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use futures::executor::block_on;

use super::format::{BackupWriter, read};
use super::{Backup, BackupError};
use crate::engine::peer::voter_list::check_voter_name;
use crate::engine::server::{BackupPages, BackupPiece};
use crate::engine::storage::StorageError;
use crate::executor::boxed_in_runtime;
use crate::id::NodeId;
use crate::node::restore::RestoringVoter;
use crate::node::stopped::StoppedVoter;
use crate::node::{Network, NetworkError};

/// How many times a backup is requested from a voter before `save` fails.
const TRIES_MAX: u32 = 3;

/// A pass over a backup file.
#[derive(Debug, Clone, Copy)]
pub enum BackupStep {
    /// The file is being written.
    Saving,
    /// The file is being read, to check every row.
    Verifying,
    /// The file is being copied into a data directory.
    Restoring,
}

type Report = Arc<dyn Fn(BackupStep, u64, u64) + Send + Sync>;

/// A file that holds a backup, or is to hold one.
pub struct BackupFile<'a> {
    file: &'a File,
    report: Report,
}

impl<'a> BackupFile<'a> {
    pub(super) fn new(file: &'a File) -> Self {
        Self::with_progress(file, |_, _, _| {})
    }

    /// Creates a handle that calls `report` for each frame, with the step, the bytes that it has
    /// covered, and the current size of the file.
    pub fn with_progress(
        file: &'a File,
        report: impl Fn(BackupStep, u64, u64) + Send + Sync + 'static,
    ) -> Self {
        let report = Arc::new(report);
        Self { file, report }
    }

    /// Returns what another thread needs to work on the file.
    fn share(&self) -> Result<(File, Report), BackupError> {
        let file = self.file.try_clone().map_err(BackupError::File)?;
        Ok((file, self.report.clone()))
    }

    /// Saves and verifies a backup of a running cluster.
    pub async fn save(&self, network: &Network) -> Result<Backup, BackupError> {
        let mut last_error = BackupError::Offline;
        let mut tried = Vec::new();
        let mut warnings = Vec::new();

        for _ in 0..TRIES_MAX {
            let tried_before = tried.len();
            // An interrupted transfer cannot be resumed, so each try starts over.
            let result = boxed_in_runtime(self.receive(network, &mut tried)).await;

            let voter = tried.get(tried_before);
            let name = voter.and_then(|(_, name)| name.as_ref());
            let with_name = |reason: String| match name {
                Some(name) => format!("{name}: {reason}"),
                None => reason,
            };

            match result {
                Ok(true) => {
                    let backup = self.check().await?;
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

    /// Writes one voter's backup to the file, and returns whether it arrived completely.
    ///
    /// Prefers a voter that is not in `tried`, and adds the chosen one there. Its name is recorded
    /// immediately, because an observer knows it only while it is connected.
    async fn receive(
        &self,
        network: &Network,
        tried: &mut Vec<(NodeId, Option<String>)>,
    ) -> Result<bool, BackupError> {
        let (output, report) = self.share()?;
        let client = network.client();
        let earlier: Vec<NodeId> = tried.iter().map(|(voter, _)| *voter).collect();
        let mut record = |voter| tried.push((voter, network.name_of(voter)));

        // A voter uses its own state, unless that has already been tried and there are other voters.
        let has_alternative =
            earlier.contains(&network.node_id()) && network.status().voters.len() > 1;
        if !has_alternative && let Some(pages) = client.local_backup().await {
            record(network.node_id());
            let to_error = |error: StorageError| BackupError::Voter(error.to_string());
            let pages = pages.map_err(to_error)?;
            run_blocking(move || write_all(pages, output, &report, to_error)).await?;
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
            let bytes = writer.written_bytes();
            report(BackupStep::Saving, bytes, bytes);
            if is_last {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Saves and verifies a backup of a stopped voter.
    pub async fn save_stopped(&self, data_dir: &Path) -> Result<Backup, BackupError> {
        let dir = data_dir.to_owned();
        let (output, report) = self.share()?;

        let has_torn_log = run_blocking(move || {
            let voter = StoppedVoter::open(&dir).map_err(|error| error.into_network_error(&dir))?;
            let to_error = |error: &dyn std::fmt::Display| NetworkError::invalid_data(&dir, error);

            let pages = voter.backup()?;
            let pages = pages.ok_or_else(|| to_error(&"it has never joined a cluster"))?;
            write_all(pages, output, &report, |error| to_error(&error).into())?;
            Ok(voter.has_torn_log())
        })
        .await?;

        let mut backup = self.check().await?;
        if has_torn_log {
            let warning = "the last write of the voter's log is incomplete, and is not in the backup. \
                       Unless the voter crashed during that write, it may have been acknowledged: \
                       prefer the directory of another voter";
            backup.warnings.push(warning.into());
        }
        Ok(backup)
    }

    /// Verifies the whole file.
    pub async fn check(&self) -> Result<Backup, BackupError> {
        let (file, report) = self.share()?;
        let checked = run_blocking(move || {
            let total = file.metadata().map_err(BackupError::File)?.len();
            read(&file, |bytes, _| {
                report(BackupStep::Verifying, bytes, total);
                Ok(())
            })
        });
        checked.await.map(Backup::from)
    }

    /// Creates a voter's data directory. Call [`check`](Self::check) first, so that a corrupt file
    /// leaves no partial directory.
    pub async fn restore_checked(
        &self,
        data_dir: &Path,
        voter: String,
    ) -> Result<Backup, BackupError> {
        check_voter_name(&voter).map_err(NetworkError::from)?;
        let (file, report) = self.share()?;
        let dir = data_dir.to_owned();

        let restored = run_blocking(move || {
            let total = file.metadata().map_err(BackupError::File)?.len();
            let new_voter = RestoringVoter::begin(&dir)?;
            let contents = read(&file, |bytes, piece| {
                report(BackupStep::Restoring, bytes, total);
                match piece {
                    BackupPiece::Page(page) => Ok(new_voter.put_page(page)?),
                    _ => Ok(()),
                }
            })?;
            block_on(new_voter.finish(&contents.head, &voter, &contents.active_jobs))?;
            Ok(contents)
        });
        restored.await.map(Backup::from)
    }
}

fn write_all(
    mut pages: BackupPages,
    file: File,
    report: &Report,
    to_error: impl Fn(StorageError) -> BackupError,
) -> Result<(), BackupError> {
    let mut writer = BackupWriter::new(file)?;
    while let Some(piece) = pages.next().map_err(&to_error)? {
        writer = writer.write(&piece.encode())?;
        let bytes = writer.written_bytes();
        report(BackupStep::Saving, bytes, bytes);
    }
    Ok(())
}

/// Runs disk I/O on the blocking pool, so that it does not stall the caller's executor.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    let result = boxed_in_runtime(async { tokio::task::spawn_blocking(work).await }).await;
    result.unwrap_or_else(|join_error| Err(BackupError::File(join_error.into())))
}
