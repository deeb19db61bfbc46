//! `once backup` and `once restore`.
//!
//! A backup is written to a temporary file, fsynced and then renamed, so the target path never
//! holds a partial backup.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::Args;
use indicatif::DecimalBytes;
use nix::fcntl::OFlag;
use raft_once::Network;
use raft_once::backup::{self, Backup, BackupError};
use raft_once::internal::{BackupFile, BackupStep};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::args::CommonArgs;
use crate::error::{CliError, ExitResult};
use crate::files::owner::OwnedDir;
use crate::local::name_lock::is_same_file;
use crate::output::console;
use crate::output::progress::Progress;
use crate::store::cluster::{RETRY_BACKOFF, join, leave};
use crate::store::load_ticket;

/// Save all decided values, tasks and jobs to a file.
///
/// The file is not encrypted: anyone who can read it can read all values.
///
/// The voter that sends the data first verifies its rows. If they are corrupt, this names that
/// voter on standard error and uses another. With --data-dir, the directory is not changed, and may
/// be read-only.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once --ticket-file ticket backup /backup/once
  once backup --data-dir /var/lib/once /backup/once   # from a stopped voter, after quorum loss")]
pub(super) struct BackupArgs {
    /// The output file. An existing file is replaced when the backup is complete.
    file: PathBuf,
    /// Read the data directory of a stopped voter. It may contain values that were never
    /// acknowledged.
    #[arg(long, value_name = "FOLDER")]
    pub(super) data_dir: Option<PathBuf>,
}

pub(super) async fn backup(args: &BackupArgs, common: &CommonArgs) -> ExitResult {
    if let Some(dir) = &args.data_dir {
        check_destination(&args.file, dir).await?;
    }

    let file = StagedFile::create(&args.file)?;
    let saved = match &args.data_dir {
        Some(dir) => {
            let dir = OwnedDir::enter(dir)?;
            let output = with_progress(&file.file, "reading the data directory");
            let saved = output.save_stopped(dir.path()).await;
            saved
                .map_err(|error| dir.restore_display_path(to_cli_error("write", &file.path, error)))
        }
        None => save_running(&file, common).await,
    }?;
    file.persist(&args.file)?;

    for warning in &saved.warnings {
        let text = match args.data_dir {
            Some(_) => format!("the backup is saved, but {warning}"),
            None => format!("the backup is saved, but an earlier try failed: {warning}"),
        };
        console::note(text);
    }
    if args.data_dir.is_some() {
        let text = format!(
            "this voter's data ends at version {} in term {}, and may lack changes from before the \
             backup's time. `once inspect` compares it with the data of other voters",
            saved.version, saved.term
        );
        console::note(text);
    }
    print_summary(&saved, "saved")
}

/// Refuses to replace a file of the data directory, unless that is an earlier backup.
async fn check_destination(path: &Path, data_dir: &Path) -> Result<(), CliError> {
    let (Ok(real_path), Ok(real_dir)) = (path.canonicalize(), data_dir.canonicalize()) else {
        return Ok(());
    };
    if !real_path.starts_with(real_dir) {
        return Ok(());
    }

    if let Ok(existing) = File::open(path)
        && backup::check(&existing).await.is_ok()
    {
        return Ok(());
    }
    Err(CliError::usage(format!(
        "{} is part of the data directory: save the backup under another name",
        path.display()
    )))
}

/// Connects to the cluster, and saves a backup from its running voters.
async fn save_running(file: &StagedFile, common: &CommonArgs) -> Result<Backup, CliError> {
    let Some(ticket) = load_ticket(common)? else {
        return Err(CliError::usage(
            "nothing to back up: pass a ticket with --ticket-file, or the directory of a stopped \
             voter with --data-dir",
        ));
    };

    let network = join(ticket, common).await?;
    let saved = save_from(&network, &file.file, common).await;
    let saved =
        saved.map_err(|error| to_cli_error("write", &file.path, error).with_reason(&network));
    leave(&network).await;
    saved
}

/// Saves a backup, retrying for up to `--answer-within` while the cluster is unreachable.
async fn save_from(
    network: &Network,
    file: &File,
    common: &CommonArgs,
) -> Result<Backup, BackupError> {
    let deadline = Instant::now() + common.answer_within;
    let output = with_progress(file, "waiting for a voter's data");

    loop {
        match output.save(network).await {
            Err(BackupError::Offline)
                if Instant::now() < deadline && network.permanent_fault().is_none() =>
            {
                sleep(RETRY_BACKOFF).await;
            }
            saved => return saved,
        }
    }
}

/// Returns a handle that shows the progress of its work until it is dropped, beginning with `text`.
fn with_progress<'a>(file: &'a File, text: &str) -> BackupFile<'a> {
    let progress = Progress::new();
    progress.spin(text);

    BackupFile::with_progress(file, move |step, bytes, total| match step {
        BackupStep::Saving => progress.spin(format_args!("saving: {}", DecimalBytes(bytes))),
        BackupStep::Verifying => progress.advance("verifying", bytes, total),
        BackupStep::Restoring => progress.advance("restoring", bytes, total),
    })
}

fn to_cli_error(action: &str, path: &Path, error: BackupError) -> CliError {
    match error {
        BackupError::File(error) => CliError::file(action, path, error),
        BackupError::Damaged(reason) => {
            let text = format!("{} is corrupt or is not a backup: {reason}", path.display());
            CliError::failed(text)
        }
        BackupError::Offline => {
            CliError::unavailable("no voter could send a complete copy of its data")
        }
        BackupError::Voter(_) => CliError::unavailable(error.to_string()),
        BackupError::Denied(denied) => denied.into(),
        BackupError::DataDir(error) => error.into(),
        _ => CliError::failed(error.to_string()),
    }
}

/// Create a data directory from a backup. Its voter bootstraps a new cluster.
#[derive(Debug, Args)]
#[command(after_help = "\
Example, after all voters of the old cluster have stopped permanently:
  once restore /backup/once --voter a --data-dir /var/lib/once
  once serve --voter a --voters a=a.internal:7400,b=b.internal:7400,c=c.internal:7400 \\
    --secret-file /etc/once/secret --data-dir /var/lib/once
  # generate a new secret and ticket first. When `once status` shows a as the leader,
  # move the data directories of b and c aside, start them, then
  once --ticket-file ticket members set a=a.internal:7400,b=b.internal:7400,c=c.internal:7400")]
pub(super) struct RestoreArgs {
    /// The backup file.
    file: PathBuf,
    /// The new data directory. It must be missing, empty, or that of a stopped voter that has never
    /// joined a cluster.
    #[arg(long, value_name = "FOLDER", env = "ONCE_DATA_DIR")]
    data_dir: PathBuf,
    /// The name of the voter.
    #[arg(long, value_name = "NAME", default_value = "a", env = "ONCE_VOTER")]
    voter: String,
}

pub(super) async fn restore(args: &RestoreArgs) -> ExitResult {
    let file = File::open(&args.file).map_err(|error| CliError::file("read", &args.file, error))?;
    let read_error = |error| to_cli_error("read", &args.file, error);

    // Validate the backup before creating the data directory.
    let input = with_progress(&file, "reading the backup");
    input.check().await.map_err(read_error)?;

    let dir = OwnedDir::enter(&args.data_dir)?;
    let restored = input.restore_checked(dir.path(), args.voter.clone()).await;
    let restored = restored.map_err(|error| dir.restore_display_path(read_error(error)))?;
    drop((dir, input));

    print_summary(&restored, "restored")?;
    let text = format!(
        "changes after version {} are lost, and {} jobs are paused. Start this voter with a new \
         secret: with the old one, returning old voters take over and revoked tickets work again. \
         Move the other voters' data directories aside, start them, and add them with `once members \
         set`: see docs/recovery.md#disaster-recovery",
        restored.version, restored.active_jobs
    );
    console::note(text);
    Ok(0)
}

fn print_summary(backup: &Backup, action: &str) -> ExitResult {
    let at = console::format_time(backup.at);
    let Backup {
        network,
        decided,
        tasks,
        jobs,
        ..
    } = backup;
    let summary = json!({
        "cluster": network,
        "at": at,
        "version": backup.version.as_u64(),
        "term": backup.term,
        "decided": decided,
        "tasks": tasks,
        "jobs": jobs,
    });

    let text = format!(
        "{action}: cluster {}, as of {at}: {decided} decided values, {tasks} tasks, {jobs} jobs\n",
        console::escape(network)
    );
    console::print_result(&summary, text)
}

/// A temporary file that is renamed into place when it is complete. It stays locked until then, so
/// the next backup can distinguish a file in use from the leftover of a killed process, which it
/// deletes.
struct StagedFile {
    path: PathBuf,
    file: File,
}

/// Locks the file. Only the process that holds the lock may rename or delete the file at `path`.
fn lock_staged_file(file: &File, path: &Path) -> Result<(), CliError> {
    // Other lock errors are ignored, because not every backup file system supports locks. The path
    // is checked because the previous holder may have just finished and renamed the file.
    let is_locked_elsewhere = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
    if is_locked_elsewhere || !is_same_file(file, path) {
        Err(busy_error(path))
    } else {
        Ok(())
    }
}

fn busy_error(path: &Path) -> CliError {
    let text = format!(
        "another backup is writing to {}: wait for it to finish, then try again",
        path.display()
    );
    CliError::failed(text)
}

impl StagedFile {
    /// Creates and locks the file `PATH.new`.
    fn create(path: &Path) -> Result<Self, CliError> {
        let mut name = path.as_os_str().to_owned();
        name.push(".new");
        let staged_path = PathBuf::from(name);
        let write_error = |error| CliError::file("write", &staged_path, error);
        let mut options = OpenOptions::new();
        options.read(true).write(true).mode(0o600);

        // Another user may have planted the file, to read the backup or to redirect it through a
        // symlink. An existing file is therefore deleted, never reused.
        match options
            .custom_flags(OFlag::O_NOFOLLOW.bits())
            .open(&staged_path)
        {
            Ok(leftover) => {
                lock_staged_file(&leftover, &staged_path)?;
                std::fs::remove_file(&staged_path).map_err(write_error)?;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(write_error(error)),
        }

        let file = options
            .create_new(true)
            .open(&staged_path)
            .map_err(write_error)?;
        lock_staged_file(&file, &staged_path)?;
        Ok(Self {
            path: staged_path,
            file,
        })
    }

    /// Fsyncs the file and renames it to `path`.
    fn persist(mut self, path: &Path) -> Result<(), CliError> {
        // On some network file systems, locks do not exclude other machines, so another backup may
        // have replaced the file.
        if !is_same_file(&self.file, &self.path) {
            return Err(busy_error(&self.path));
        }

        let synced = self.file.sync_all();
        let renamed = synced.and_then(|()| std::fs::rename(&self.path, path));
        renamed.map_err(|error| CliError::file("write", path, error))?;

        // Disarm `Drop`: the next backup may already have created a new file at this path.
        self.path.clear();

        // Fsync the directory, so that the rename survives a crash.
        let dir = File::open(path.with_file_name("."));
        // Some file systems cannot fsync a directory. The rename has succeeded regardless.
        let _ = dir.and_then(|dir| dir.sync_all());
        Ok(())
    }
}

/// Deletes the file unless it was persisted.
impl Drop for StagedFile {
    fn drop(&mut self) {
        // The path is empty after `persist`.
        if is_same_file(&self.file, &self.path) {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}
