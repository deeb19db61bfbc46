//! Temporary directories in which tests mount file systems. Each is named after its process, so
//! that a later run can remove the mounts of one that was killed.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

const DIR_PREFIX: &str = "raft-once-faults-";

pub fn new_dir() -> TempDir {
    let prefix = format!("{DIR_PREFIX}{}-", std::process::id());
    let dir = tempfile::Builder::new().prefix(&prefix).tempdir();
    dir.expect("a temporary directory")
}

pub fn unmount(at: &Path) {
    // Lazily: a process that is about to end may have a file of it open.
    let _ = Command::new("umount").arg("-l").arg(at).output();
}

/// Removes what killed runs have left behind.
pub fn sweep() {
    let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
    let mounts = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    for at in mounts.map(Path::new).filter(|at| is_left_behind(at)) {
        unmount(at);
    }
    let dirs = fs::read_dir(std::env::temp_dir()).into_iter().flatten();
    for dir in dirs.flatten().filter(|entry| is_left_behind(&entry.path())) {
        let _ = fs::remove_dir_all(dir.path());
    }
}

fn is_left_behind(path: &Path) -> bool {
    let pid = path.components().find_map(|part| {
        let rest = part.as_os_str().to_str()?.strip_prefix(DIR_PREFIX)?;
        rest.split('-').next()
    });
    pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists())
}
