//! `once backup` and `once restore`.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use raft_once::Network;
use raft_once::backup::{self, Backup, BackupError};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::args::Common;
use crate::args::cluster::{BackupArgs, Restore};
use crate::error::{ExitResult, FAILED, Problem, UNAVAILABLE};
use crate::files::owner::OwnersFolder;
use crate::local::name_lock::is_at;
use crate::output::console;
use crate::store::cluster::{AGAIN, join, leave};
use crate::store::ticket;

pub(crate) async fn backup(args: &BackupArgs, common: &Common) -> ExitResult {
    let file = NewFile::create(&args.file)?;
    let saved = match &args.data_dir {
        Some(dir) => {
            let folder = OwnersFolder::of(dir)?;
            let saved = backup::save_stopped(folder.path(), &file.file).await;
            saved.map_err(|error| folder.explain(problem("write", &file.path, error)))
        }
        None => save_running(&file, common).await,
    }?;
    file.keep(&args.file)?;
    tell(common, &saved, "saved")
}

async fn save_running(file: &NewFile, common: &Common) -> Result<Backup, Problem> {
    let Some(ticket) = ticket(common)? else {
        return Err(Problem::usage(
            "name the file of a ticket with --ticket-file, or a stopped voter with --data-dir",
        ));
    };
    let network = join(ticket, common).await?;
    let saved = save_from(&network, file, Instant::now() + common.answer_within).await;
    leave(&network).await;
    saved
}

async fn save_from(network: &Network, file: &NewFile, until: Instant) -> Result<Backup, Problem> {
    loop {
        match backup::save(network, &file.file).await {
            Err(BackupError::Offline) if Instant::now() < until && !network.is_refused() => {
                sleep(AGAIN).await;
            }
            saved => {
                return saved
                    .map_err(|error| problem("write", &file.path, error).with_reason(network));
            }
        }
    }
}

fn problem(what: &str, path: &Path, error: BackupError) -> Problem {
    match error {
        BackupError::File(error) => failed(what, path, &error),
        BackupError::Damaged(why) => {
            let text = format!("{} is damaged, or is not a backup: {why}", path.display());
            Problem::new(FAILED, text)
        }
        BackupError::Offline => Problem::new(UNAVAILABLE, "no voter could send all of its data"),
        BackupError::Voter(_) => Problem::new(UNAVAILABLE, error.to_string()),
        BackupError::Denied(denied) => denied.into(),
        BackupError::DataDir(error) => error.into(),
        _ => Problem::new(FAILED, error.to_string()),
    }
}

pub(crate) async fn restore(args: &Restore, common: &Common) -> ExitResult {
    let file = File::open(&args.file).map_err(|error| failed("read", &args.file, &error))?;
    let to_problem = |error| problem("read", &args.file, error);
    // Before a folder is made.
    backup::check(&file).await.map_err(to_problem)?;
    let folder = OwnersFolder::of(&args.data_dir)?;
    let restored = backup::restore(&file, folder.path(), &args.voter).await;
    let restored = restored.map_err(|error| folder.explain(to_problem(error)))?;
    drop(folder);
    tell(common, &restored, "restored")?;
    let text = format!(
        "everything after {} is forgotten, and {} jobs are paused. Start this voter with a new \
         secret: with the old one, old voters that come back take over, and revoked tickets work \
         again. Start the others with empty data directories, and add them with `once members set`",
        console::time(restored.at),
        restored.active_jobs
    );
    console::note(common.json, &text);
    Ok(0)
}

fn tell(common: &Common, backup: &Backup, how: &str) -> ExitResult {
    let at = console::time(backup.at);
    let (name, decided) = (&backup.network, backup.decided);
    let (tasks, jobs) = (backup.tasks, backup.jobs);
    let all = json!({
        "cluster": name,
        "at": at,
        "version": backup.version.as_u64(),
        "decided": decided,
        "tasks": tasks,
        "jobs": jobs,
    });
    console::result(common.json, &all, || {
        format!(
            "{how}: cluster {}, as of {at}: {decided} decided values, {tasks} tasks, {jobs} jobs\n",
            console::plain(name)
        )
    })
}

/// A file that gets its name once it is whole. It is locked until then. So the next backup can tell
/// the file of a running process from that of a killed one, which it deletes.
struct NewFile {
    path: PathBuf,
    file: File,
}

/// Only the process that has locked the file at this path may rename or delete it.
fn lock(file: &File, path: &Path) -> Result<(), Problem> {
    // Not every file system of a backup has locks. The other process may also have ended just now,
    // and given the file its name.
    if matches!(file.try_lock(), Err(TryLockError::WouldBlock)) || !is_at(file, path) {
        Err(busy(path))
    } else {
        Ok(())
    }
}

fn busy(path: &Path) -> Problem {
    let text = format!(
        "another backup writes to {}: wait until it has ended, then try again",
        path.display()
    );
    Problem::new(FAILED, text)
}

impl NewFile {
    fn create(path: &Path) -> Result<Self, Problem> {
        let mut name = path.as_os_str().to_owned();
        name.push(".new");
        let new = PathBuf::from(name);
        let cannot = |error| failed("write", &new, &error);
        let mut options = OpenOptions::new();
        options.read(true).write(true).mode(0o600);
        // Others may have made it, to read the backup or to lead it into another file. So it is
        // deleted, never used.
        match options.custom_flags(OFlag::O_NOFOLLOW.bits()).open(&new) {
            Ok(left) => {
                lock(&left, &new)?;
                std::fs::remove_file(&new).map_err(cannot)?;
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(cannot(error)),
        }
        let file = options.create_new(true).open(&new).map_err(cannot)?;
        lock(&file, &new)?;
        Ok(Self { path: new, file })
    }

    fn keep(mut self, path: &Path) -> Result<(), Problem> {
        // On some network disks, locks end at the machine.
        if !is_at(&self.file, &self.path) {
            return Err(busy(&self.path));
        }
        let synced = self.file.sync_all();
        let kept = synced.and_then(|()| std::fs::rename(&self.path, path));
        kept.map_err(|error| failed("write", path, &error))?;
        // The next backup may have made a new file there.
        self.path.clear();
        let folder = path.parent().filter(|path| !path.as_os_str().is_empty());
        let folder = File::open(folder.unwrap_or(Path::new(".")));
        // Some file systems refuse this. The file has its name all the same.
        let _ = folder.and_then(|folder| folder.sync_all());
        Ok(())
    }
}

/// What was not kept is no backup.
impl Drop for NewFile {
    fn drop(&mut self) {
        // There is no path if it was kept.
        if is_at(&self.file, &self.path) {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

fn failed(what: &str, path: &Path, error: &dyn std::fmt::Display) -> Problem {
    Problem::new(FAILED, format!("cannot {what} {}: {error}", path.display()))
}
