//! Who is alive: a claim has a file, and the command that runs for it holds a lock on that file.
//! The system frees the lock when the command ends, however it ends, also if `once` has died
//! before.
//!
//! Such a file is made only within a transaction that writes, and before the claim is committed. A
//! script that claims ends before its action does, and has nothing to hold a lock with: its file
//! says so, and counts as held for as long as it is there.

use std::fs::{self, File, OpenOptions, Permissions, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::PathBuf;

use raft_once::internal::protocol::Process;
use raft_once::task::ClaimId;

use super::state_dir::Folder;

/// The folder of these files.
pub(super) const CLAIMS: &str = "claims";

const SCRIPT: &str = "script";

/// Who is to keep the task, once it is claimed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keeper {
    /// This process and its command, until both have ended.
    Process,
    /// Nobody, until the claim is finished.
    Script,
}

fn claims(folder: &Folder) -> PathBuf {
    folder.path().join(CLAIMS)
}

fn path(folder: &Folder, claim: ClaimId) -> PathBuf {
    claims(folder).join(claim.to_string())
}

/// Makes the file of a claim that is about to be made, and locks it.
pub(super) fn hold(folder: &Folder, claim: ClaimId, keeper: Keeper) -> io::Result<File> {
    folder.create_dir(&claims(folder))?;
    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true);
    let mode = folder.file_mode();
    let mut file = options.mode(mode).open(path(folder, claim))?;
    // Whatever the umask.
    file.set_permissions(Permissions::from_mode(mode))?;
    match keeper {
        Keeper::Process => file.lock()?,
        Keeper::Script => file.write_all(SCRIPT.as_bytes())?,
    }
    Ok(file)
}

/// Notes what runs now for a claim whose file this is, for people.
pub(crate) fn note(mut file: &File, process: &Process) {
    // It changes nothing if this is lost.
    let _ = write!(file, "{} {}", process.pid, process.command);
}

pub(super) fn process(folder: &Folder, claim: ClaimId) -> Option<Process> {
    let text = fs::read_to_string(path(folder, claim)).ok()?;
    let (pid, command) = text.split_once(' ')?;
    Some(Process {
        pid: pid.parse().ok()?,
        command: command.into(),
    })
}

pub(super) fn release(folder: &Folder, claim: ClaimId) {
    // What is left is swept away later.
    let _ = fs::remove_file(path(folder, claim));
}

/// Whether nobody runs a claim any more. Called within a transaction, so that a process that has
/// just recorded its outcome is not taken for dead.
pub(super) fn has_died(folder: &Folder, claim: ClaimId) -> bool {
    match File::open(path(folder, claim)) {
        Ok(file) => is_free(&file) && !is_script(&file),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

/// Whether a process holds the lock of a claim.
pub(super) fn is_held(folder: &Folder, claim: ClaimId) -> bool {
    let file = File::open(path(folder, claim));
    file.is_ok_and(|file| !is_free(&file))
}

fn is_free(file: &File) -> bool {
    match file.try_lock_shared() {
        Ok(()) => true,
        // An error tells nothing, and what may run counts as running.
        Err(TryLockError::WouldBlock | TryLockError::Error(_)) => false,
    }
}

fn is_script(mut file: &File) -> bool {
    let mut text = String::new();
    file.read_to_string(&mut text).is_ok() && text == SCRIPT
}

/// Returns when nobody runs a claim any more, or at once if that cannot be waited for.
pub(super) fn wait(folder: &Folder, claim: ClaimId) {
    if let Ok(file) = File::open(path(folder, claim))
        && !is_script(&file)
    {
        // The caller looks at the task then.
        let _ = file.lock_shared();
    }
}

/// Removes the files of dead executors: without its file, a claim counts as dead, too. Called
/// within a transaction that writes, or a file could go that is about to be locked.
pub(super) fn sweep(folder: &Folder) {
    let files = fs::read_dir(claims(folder)).into_iter().flatten();
    for entry in files.flatten() {
        let file = File::open(entry.path());
        if file.is_ok_and(|file| is_free(&file) && !is_script(&file)) {
            let _ = fs::remove_file(entry.path());
        }
    }
}
