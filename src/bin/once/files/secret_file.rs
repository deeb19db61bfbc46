//! Files with something secret in them: only their owner may read them.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use nix::fcntl::OFlag;
use nix::unistd::geteuid;
use raft_once::internal::storage::permissions;

use crate::error::{FAILED, Problem};

/// What the mode of a file may not have: rights of others than its owner and its group.
const OTHERS: u32 = 0o007;
const GROUP: u32 = 0o070;

/// Reads a small file that the operator has named.
///
/// A file that other users can read is refused.
pub(crate) fn read(path: &Path, bytes_max: u64) -> Result<String, Problem> {
    let file = File::open(path).map_err(|error| Problem::unreadable(path, &error))?;
    read_from(&file, path, bytes_max)
}

/// Reads a small file that `once` has made.
///
/// It follows no link: another user may have made the link, and would choose the file. It takes
/// only the rights of the group away. Kubernetes gives the group of a pod rights to all files of a
/// volume, each time that it mounts the volume.
pub(crate) fn read_own(path: &Path, bytes_max: u64) -> Result<String, Problem> {
    let mut options = OpenOptions::new();
    options.read(true).custom_flags(OFlag::O_NOFOLLOW.bits());
    let file = options.open(path).map_err(|error| {
        if path.is_symlink() {
            Problem::usage(format!(
                "{} is a link, which another user may have made: put a copy in its place",
                path.display()
            ))
        } else {
            Problem::unreadable(path, &error)
        }
    })?;
    let about = file
        .metadata()
        .map_err(|error| Problem::unreadable(path, &error))?;
    let mode = about.permissions().mode();
    if about.uid() == geteuid().as_raw() && mode & GROUP != 0 && mode & OTHERS == 0 {
        // If that fails, the next line says what is wrong.
        let _ = file.set_permissions(Permissions::from_mode(0o600));
    }
    read_from(&file, path, bytes_max)
}

fn read_from(file: &File, path: &Path, bytes_max: u64) -> Result<String, Problem> {
    let failed = |error| Problem::unreadable(path, &error);
    let about = file.metadata().map_err(failed)?;
    let is_trusted = about.uid() == 0 || about.uid() == geteuid().as_raw();
    if about.is_file() && !is_trusted {
        return Err(Problem::usage(format!(
            "{} belongs to another user, who can read and change it: copy it to a file of your own",
            path.display()
        )));
    }
    // A pipe, as of `<(..)`, is there for one reader.
    if permissions::is_open_to_others(&about) {
        return Err(Problem::usage(format!(
            "other users can read the secret in {path} (mode {mode:o}): run `chmod 600 {path}`. If \
             somebody may have read it, make a new one",
            path = path.display(),
            mode = about.mode() & 0o777
        )));
    }
    let mut text = String::new();
    let length = file
        .take(bytes_max + 1)
        .read_to_string(&mut text)
        .map_err(failed)?;
    if length as u64 > bytes_max {
        return Err(Problem::usage(format!(
            "{} is too long for a secret, ticket or token",
            path.display()
        )));
    }
    Ok(text)
}

/// Writes a line to a file that only this user can read, in the place of the one that is there.
pub(crate) fn replace(path: &Path, line: &str) -> Result<(), Problem> {
    // Several voters of one user may start at the same time.
    let new = path.with_extension(format!("{:016x}", rand::random::<u64>()));
    write_new(&new, line)?;
    let moved = fs::rename(&new, path);
    moved.map_err(|error| {
        let _ = fs::remove_file(&new);
        Problem::io("cannot write", path, &error)
    })
}

/// Writes a line to a new file, which only this user can read.
pub(crate) fn write_new(path: &Path, line: &str) -> Result<(), Problem> {
    let mut options = OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600).open(path);
    let written = file.and_then(|mut file| {
        let written = file.write_all(format!("{line}\n").as_bytes());
        // Half a secret would be taken for a whole one at the next start.
        written.and_then(|()| file.sync_all()).inspect_err(|_| {
            let _ = fs::remove_file(path);
        })
    });
    written
        .map_err(|error| Problem::new(FAILED, format!("cannot write {}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_file_that_others_can_read_or_choose_is_refused_as_it_is() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("http.token");
        let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        fs::write(&path, "token").unwrap();
        for (before, is_good, after) in [
            (0o600, true, 0o600),
            (0o660, true, 0o600),
            (0o644, false, 0o644),
            (0o602, false, 0o602),
        ] {
            fs::set_permissions(&path, Permissions::from_mode(before)).unwrap();
            let read = read_own(&path, 100);
            assert_eq!((read.is_ok(), mode()), (is_good, after), "{before:o}");
        }
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        let link = folder.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let refused = read_own(&link, 100).unwrap_err();
        assert!(refused.message.contains("is a link"), "{refused:?}");
        assert_eq!(mode(), 0o640);
    }

    /// It was one file for all, and a voter that lost the race ended.
    #[test]
    fn several_processes_replace_a_file_at_the_same_time() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("serve.ticket");
        std::thread::scope(|scope| {
            for _ in 0..8 {
                scope.spawn(|| {
                    for _ in 0..50 {
                        replace(&path, "ticket").unwrap();
                    }
                });
            }
        });
        assert_eq!(fs::read_to_string(&path).unwrap(), "ticket\n");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
