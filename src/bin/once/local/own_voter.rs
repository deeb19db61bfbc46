//! The ticket file of the user's own voter, which also shows whether that voter is running.
//!
//! The voter holds a POSIX read lock on the file. Unlike a `flock`, that can be queried without
//! taking a lock, so concurrent queries cannot mistake each other for the voter.

use std::fs::File;
use std::path::PathBuf;

use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::process::{Flock, FlockType, fcntl_getlk};

use super::state_dir;
use crate::error::CliError;

/// Returns the path of the ticket with which `once jobs` reaches this user's voter.
pub(crate) fn ticket_path() -> Result<PathBuf, CliError> {
    Ok(state_dir()?.join("serve.ticket"))
}

/// Marks the voter as running until the returned file is dropped. The process must not open the
/// ticket again meanwhile, because closing any descriptor of a file drops its POSIX locks.
pub(crate) fn mark_running() -> Option<File> {
    let file = File::open(ticket_path().ok()?).ok()?;
    fcntl_lock(&file, FlockOperation::NonBlockingLockShared).ok()?;
    Some(file)
}

/// Returns the path of the ticket if the voter is running.
pub(crate) fn running_ticket_path() -> Option<PathBuf> {
    let path = ticket_path().ok().filter(|path| path.is_file())?;

    // Query which lock would conflict with a write lock. Only the voter's read lock can.
    let holder = fcntl_getlk(File::open(&path).ok()?, &Flock::from(FlockType::WriteLock));
    let is_running = matches!(holder, Ok(Some(_)));
    is_running.then_some(path)
}
