//! Finds the processes that have inherited a local lock from a `once` that was killed.
//!
//! `/proc/locks` keeps naming the process that took the lock, so this searches open files instead.

use std::fs;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::Pid;
use raft_once::internal::supervisor::{ProcessEntry, describe};

use crate::output::console;

/// The processes that hold a lock which they have inherited.
pub(crate) struct Heirs {
    /// Empty if this user may not inspect them.
    processes: Vec<ProcessEntry>,
    path: PathBuf,
}

impl Heirs {
    /// Returns `None` if the lock at `path` may still be held by `who`, which took it.
    pub(super) fn find(path: &Path, who: &str) -> Option<Self> {
        let (_, taker, _) = console::parse_process_label(who)?;
        let path = path.canonicalize().ok()?;

        // If the taker's files cannot be inspected, assume that it holds the lock while it exists.
        let exists = || kill(Pid::from_raw(taker as i32), None) != Err(Errno::ESRCH);
        if holds_lock(taker, &path).unwrap_or_else(exists) {
            return None;
        }

        let dirs = fs::read_dir("/proc").into_iter().flatten().flatten();
        let pids = dirs.filter_map(|dir| dir.file_name().to_str()?.parse().ok());
        let holders = pids.filter(|pid| holds_lock(*pid, &path) == Some(true));
        let processes = holders
            .filter_map(|pid| ProcessEntry::read(Pid::from_raw(pid as i32)).ok()?)
            .collect();
        Some(Self { processes, path })
    }

    pub(crate) fn pids(&self) -> Vec<u32> {
        self.processes
            .iter()
            .map(|entry| entry.pid().as_raw() as u32)
            .collect()
    }

    pub(crate) fn describe(&self, who: &str) -> String {
        if self.processes.is_empty() {
            return format!(
                "a process that cannot be identified, because {who} has exited or is in another \
                 container (as root, run `lsof` on {})",
                self.path.display()
            );
        }
        format!("{}, left behind by {who}", describe(&self.processes))
    }
}

/// Returns whether a process holds the lock at `path`, or `None` if the process is gone or may not
/// be inspected.
fn holds_lock(pid: u32, path: &Path) -> Option<bool> {
    for file in fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten() {
        let target = match fs::read_link(file.path()) {
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => return None,
            target => target,
        };
        if !target.is_ok_and(|target| target == path) {
            continue;
        }

        // A waiter has the file open too, but only a holder's descriptor lists a lock.
        let info = fs::read_to_string(format!("/proc/{pid}/fdinfo/{}", file.file_name().display()));
        if info.is_ok_and(|info| info.contains("FLOCK")) {
            return Some(true);
        }
    }
    Some(false)
}
