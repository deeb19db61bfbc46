//! Liveness of local claims, based on file locks. Each claim has a file that its command keeps
//! locked. The kernel releases the lock however the command exits, even if `once` has died first.
//!
//! Invariant: a claim file is created only inside a write transaction, before the claim is
//! committed.
//!
//! `once claim` exits before the script's work is done and cannot hold a lock. Its file contains a
//! marker instead, and counts as held as long as it exists.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::PathBuf;

use raft_once::internal::Process;
use raft_once::task::ClaimId;

use super::state_dir::StateDir;

/// The directory of claim files, within the state directory.
pub(super) const CLAIMS_DIR: &str = "claims";

const SCRIPT_MARKER: &str = "script";

/// What keeps a claim alive.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClaimHolder {
    /// This process and its command, until both have exited.
    Process,
    /// No process: the claim stays alive until it is finished.
    Script,
}

fn claims_dir(dir: &StateDir) -> PathBuf {
    dir.path().join(CLAIMS_DIR)
}

fn claim_path(dir: &StateDir, claim: ClaimId) -> PathBuf {
    claims_dir(dir).join(claim.to_string())
}

/// Creates the file for a claim that is about to be committed, and locks or marks it.
pub(super) fn acquire(dir: &StateDir, claim: ClaimId, holder: ClaimHolder) -> io::Result<File> {
    dir.create_dir(&claims_dir(dir))?;

    let mut options = OpenOptions::new();
    options.read(true).write(true).create_new(true);
    let mode = dir.file_mode();
    let mut file = options.mode(mode).open(claim_path(dir, claim))?;
    // Override the umask.
    file.set_permissions(Permissions::from_mode(mode))?;

    match holder {
        ClaimHolder::Process => file.lock()?,
        ClaimHolder::Script => file.write_all(SCRIPT_MARKER.as_bytes())?,
    }
    Ok(file)
}

/// Records the PID and command line in a claim file, for display.
pub(crate) fn write_process(mut file: &File, process: &Process) {
    // This is only informational, so errors are ignored.
    let _ = write!(file, "{} {}", process.pid, process.command);
}

pub(super) fn read_process(dir: &StateDir, claim: ClaimId) -> Option<Process> {
    let text = fs::read_to_string(claim_path(dir, claim)).ok()?;
    let (pid, command) = text.split_once(' ')?;
    Some(Process {
        pid: pid.parse().ok()?,
        command: command.into(),
    })
}

pub(super) fn release(dir: &StateDir, claim: ClaimId) {
    // A leftover file is removed by a later sweep.
    let _ = fs::remove_file(claim_path(dir, claim));
}

/// Returns whether a claim's executor is dead. Must be called inside a transaction, so that a
/// process that has just recorded its outcome is not mistaken for dead.
pub(super) fn has_died(dir: &StateDir, claim: ClaimId) -> bool {
    match File::open(claim_path(dir, claim)) {
        Ok(file) => is_unlocked(&file) && !is_script(&file),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

/// Returns whether a process holds the claim's lock, or may hold it because it cannot be checked.
pub(super) fn is_held(dir: &StateDir, claim: ClaimId) -> bool {
    match File::open(claim_path(dir, claim)) {
        Ok(file) => !is_unlocked(&file),
        Err(error) => error.kind() != ErrorKind::NotFound,
    }
}

/// Returns `false` after an error too, because the command may then still be running.
fn is_unlocked(file: &File) -> bool {
    file.try_lock_shared().is_ok()
}

fn is_script(mut file: &File) -> bool {
    let mut text = String::new();
    file.read_to_string(&mut text).is_ok() && text == SCRIPT_MARKER
}

/// Blocks until the claim's lock is released. Returns immediately for a script's claim or a missing
/// file.
pub(super) fn wait_for_release_blocking(dir: &StateDir, claim: ClaimId) {
    if let Ok(file) = File::open(claim_path(dir, claim))
        && !is_script(&file)
    {
        // The caller rereads the task afterwards, so errors are ignored.
        let _ = file.lock_shared();
    }
}

/// Removes the files of dead executors; a claim without a file also counts as dead. Must be called
/// inside a write transaction, or it could remove a file that is about to be locked.
pub(super) fn sweep(dir: &StateDir) {
    let files = fs::read_dir(claims_dir(dir)).into_iter().flatten();
    for entry in files.flatten() {
        let file = File::open(entry.path());
        if file.is_ok_and(|file| is_unlocked(&file) && !is_script(&file)) {
            let _ = fs::remove_file(entry.path());
        }
    }
}
