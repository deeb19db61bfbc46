//! Reads and writes files that contain credentials, which only their owner may read.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;

use nix::fcntl::OFlag;
use nix::unistd::geteuid;
use raft_once::internal::permissions;

use super::{atomic, text};
use crate::error::CliError;

/// The permission bits of other users and of the group.
const OTHERS: u32 = 0o007;
const GROUP: u32 = 0o070;

/// Reads a small credential file that the operator specified. Fails if other users can read it.
pub(crate) fn read(path: &Path, bytes_max: u64) -> Result<String, CliError> {
    text::decode(&read_bytes(path, bytes_max)?, path)
}

/// Works like [`read`], for a file that need not be UTF-8.
pub(crate) fn read_bytes(path: &Path, bytes_max: u64) -> Result<Vec<u8>, CliError> {
    let file = File::open(path).map_err(|error| CliError::unreadable(path, &error))?;
    read_from(&file, path, bytes_max)
}

/// Reads a small credential file that `once` created.
///
/// Symlinks are not followed, because another user could plant one to choose the file. Group
/// permissions are removed instead of rejected, because Kubernetes grants them to the pod's group
/// each time it mounts a volume.
pub(crate) fn read_generated(path: &Path, bytes_max: u64) -> Result<String, CliError> {
    let mut options = OpenOptions::new();
    options.read(true).custom_flags(OFlag::O_NOFOLLOW.bits());
    let file = options.open(path).map_err(|error| {
        if path.is_symlink() {
            CliError::usage(format!(
                "{} is a link, which another user may have created: replace it with a copy",
                path.display()
            ))
        } else {
            CliError::unreadable(path, &error)
        }
    })?;

    let metadata = file
        .metadata()
        .map_err(|error| CliError::unreadable(path, &error))?;
    let mode = metadata.mode();
    let is_own_file = metadata.uid() == geteuid().as_raw();
    let is_shared_only_with_group = mode & GROUP != 0 && mode & OTHERS == 0;
    if is_own_file && is_shared_only_with_group {
        // If this fails, `read_from` reports the wrong mode.
        let _ = file.set_permissions(Permissions::from_mode(0o600));
    }

    text::decode(&read_from(&file, path, bytes_max)?, path)
}

/// Checks the owner and the permissions of an open credential file, and reads it.
fn read_from(file: &File, path: &Path, bytes_max: u64) -> Result<Vec<u8>, CliError> {
    let read_error = |error| CliError::unreadable(path, &error);
    let metadata = file.metadata().map_err(read_error)?;
    let is_trusted = metadata.uid() == 0 || metadata.uid() == geteuid().as_raw();
    if metadata.is_file() && !is_trusted {
        return Err(CliError::usage(format!(
            "{} belongs to another user, who can read and change it: copy it to a file that you \
             own",
            path.display()
        )));
    }

    // A pipe, such as `<(...)`, has a single reader and passes this check.
    if permissions::is_open_to_others(&metadata) {
        return Err(CliError::usage(format!(
            "other users can read the secret in {path} (mode {mode:o}): run `chmod 600 {path}`. \
             If it may have leaked, create a new one",
            path = path.display(),
            mode = metadata.mode() & 0o777
        )));
    }

    let bytes = text::read_at_most(file, bytes_max).map_err(read_error)?;
    bytes.ok_or_else(|| {
        CliError::usage(format!(
            "{} is too long for a secret, ticket or token",
            path.display()
        ))
    })
}

/// Makes this user's own regular file private if every user has access, as after `> FILE` with the
/// usual umask. Access for the group alone is deliberate, and stays. Returns whether other users
/// still have access.
pub(crate) fn close_to_others(file: &File) -> io::Result<bool> {
    let metadata = file.metadata()?;
    let is_own_file = metadata.is_file() && metadata.uid() == geteuid().as_raw();
    if is_own_file && metadata.mode() & OTHERS != 0 {
        // Some file systems refuse or ignore this, which the result shows.
        let _ = file.set_permissions(Permissions::from_mode(0o600));
    }

    Ok(permissions::is_open_to_others(&file.metadata()?))
}

/// Atomically replaces a file with one line that only this user can read.
pub(crate) fn replace(path: &Path, line: &str) -> Result<(), CliError> {
    atomic::replace(path, format!("{line}\n").as_bytes())
        .map_err(|error| CliError::io("cannot write", path, &error))
}

/// Writes one line to a new file that only this user can read.
pub(crate) fn write_new(path: &Path, line: &str) -> Result<(), CliError> {
    let write_error = |error| CliError::file("write", path, error);
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(write_error)?;

    let written = file
        .write_all(format!("{line}\n").as_bytes())
        .and_then(|()| file.sync_all());
    if written.is_err() {
        // Remove a partial file, or the next start would use a truncated secret.
        let _ = fs::remove_file(path);
    }
    written.map_err(write_error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn world_accessible_file_or_symlink_is_rejected_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("http.token");
        let mode = || fs::metadata(&path).unwrap().permissions().mode() & 0o777;
        fs::write(&path, "token").unwrap();
        for (before, is_accepted, after) in [
            (0o600, true, 0o600),
            (0o660, true, 0o600),
            (0o644, false, 0o644),
            (0o602, false, 0o602),
        ] {
            fs::set_permissions(&path, Permissions::from_mode(before)).unwrap();
            let read = read_generated(&path, 100);
            assert_eq!((read.is_ok(), mode()), (is_accepted, after), "{before:o}");
        }
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let error = read_generated(&link, 100).unwrap_err();
        assert!(error.message.contains("is a link"), "{error:?}");
        assert_eq!(mode(), 0o640);
    }

    /// With a shared temporary name, the voter that lost the race would fail.
    #[test]
    fn concurrent_replacements_all_succeed() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("serve.ticket");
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
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
