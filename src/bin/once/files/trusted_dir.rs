//! Checks the ownership and permissions of a voter's data directory. Anyone who can write to it can
//! alter the voter's votes and log, and impersonate the voter.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use nix::unistd::{User, geteuid};
use raft_once::internal::permissions;

use crate::error::CliError;

/// The permission bit that lets every user write.
const WORLD_WRITABLE: u32 = 0o002;

/// Rejects a directory that belongs to another user or is world-writable.
///
/// Group write access is allowed, because Kubernetes grants it to the pod's group. Mount points are
/// not checked: many volumes are world-writable or keep their owner from the host, although only
/// one container sees them.
pub(crate) fn check(dir: &Path) -> Result<(), CliError> {
    let metadata = match fs::metadata(dir) {
        // The voter creates it with private permissions.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        metadata => metadata.map_err(|error| CliError::io("cannot access", dir, &error))?,
    };
    if is_mount_point(dir, &metadata) {
        return Ok(());
    }

    let dir = dir.display();
    let euid = geteuid();
    if metadata.mode() & WORLD_WRITABLE != 0 {
        return Err(CliError::usage(format!(
            "{dir} is world-writable, so any user can change the voter's data: run `chmod o-w \
             {dir}`, or use a subdirectory"
        )));
    }

    let is_owner_trusted = metadata.uid() == 0 || metadata.uid() == euid.as_raw();
    if is_owner_trusted {
        return Ok(());
    }

    // In a container, the files may have the UID of a host user or of an older image. That is
    // accepted if the UID has no account here, because no one can log in as it.
    match User::from_uid(metadata.uid().into()) {
        Ok(Some(user)) => Err(CliError::usage(format!(
            "{dir} belongs to {}, who can change the voter's data: run `chown -R {euid} {dir}` \
             as root, or start the voter as {}",
            user.name, user.name
        ))),
        _ => Ok(()),
    }
}

fn is_mount_point(dir: &Path, metadata: &fs::Metadata) -> bool {
    let parent = fs::metadata(dir.join(".."));
    parent.is_ok_and(|parent| parent.dev() != metadata.dev())
}

/// Creates a directory and its missing parents, accessible only to this user.
pub(crate) fn create_dir_all(dir: &Path) -> io::Result<()> {
    if let Some(parent) = dir.parent()
        && !parent.as_os_str().is_empty()
        && !parent.is_dir()
    {
        create_dir_all(parent)?;
    }
    permissions::create_dir(dir)
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::fs::{PermissionsExt, chown};

    use super::*;

    #[test]
    fn world_writable_dir_is_rejected_but_group_writable_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        for (mode, is_accepted) in [
            (0o700, true),
            (0o755, true),
            // The mode that Kubernetes sets.
            (0o2770, true),
            (0o2775, true),
            (0o777, false),
            // The mode of /tmp.
            (0o1777, false),
        ] {
            fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
            assert_eq!(check(path).is_ok(), is_accepted, "{mode:o}");
        }
        assert_eq!(check(&path.join("none")), Ok(()));
    }

    #[test]
    fn dir_of_another_user_is_rejected_unless_the_uid_has_no_account() {
        let nobody = User::from_name("nobody").unwrap().unwrap().uid.as_raw();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path();
        if chown(path, Some(nobody), None).is_err() {
            let _ = writeln!(std::io::stderr(), "LEFT OUT: only root can give files away");
            return;
        }
        let error = check(path).unwrap_err();
        assert!(error.message.contains("chown"), "{}", error.message);
        chown(path, Some(4_242), None).unwrap();
        assert_eq!(check(path), Ok(()));
    }
}
