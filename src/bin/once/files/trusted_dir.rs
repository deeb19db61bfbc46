//! Whether a voter can trust its data directory: who can write there can change what the voter has
//! promised, and take its place.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use nix::unistd::{User, geteuid};
use raft_once::internal::storage::permissions;

use crate::error::Problem;

/// Refuses a folder that belongs to another user, or that all users can write to.
///
/// The group may write: Kubernetes gives the group of a pod all rights to a volume. Of a volume
/// itself, this voter cannot say who reaches it: many are mounted with all rights for everybody, or
/// with the owner that they have on the host, and only one container sees them.
pub(crate) fn check(dir: &Path) -> Result<(), Problem> {
    let about = match fs::metadata(dir) {
        // The voter makes it, for its own user alone.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        about => about.map_err(|error| Problem::io("cannot look at", dir, &error))?,
    };
    if is_mounted(dir, &about) {
        return Ok(());
    }
    let (dir, own) = (dir.display(), geteuid());
    if about.permissions().mode() & 0o002 != 0 {
        return Err(Problem::usage(format!(
            "every user can write to {dir}, and change the data of the voter: run `chmod o-w {dir}`, or \
             name a folder inside it"
        )));
    }
    if [0, own.as_raw()].contains(&about.uid()) {
        return Ok(());
    }
    // In a container, a volume may have the number of a user of the host, or of an older image.
    // Nobody can act as a user who has no account here.
    match User::from_uid(about.uid().into()) {
        Ok(Some(user)) => Err(Problem::usage(format!(
            "{dir} belongs to {}, who can change the data of the voter: run `chown -R {own} {dir}` as root, \
             or start the voter as {}",
            user.name, user.name
        ))),
        _ => Ok(()),
    }
}

fn is_mounted(dir: &Path, about: &fs::Metadata) -> bool {
    let parent = fs::metadata(dir.join(".."));
    parent.is_ok_and(|parent| parent.dev() != about.dev())
}

/// Makes a folder and its missing parents, for this user alone.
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
    use std::os::unix::fs::chown;

    use super::*;

    #[test]
    fn folder_that_all_users_can_write_is_refused_and_one_of_the_group_is_not() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        for (mode, is_good) in [
            (0o700, true),
            (0o755, true),
            // As Kubernetes leaves it.
            (0o2770, true),
            (0o2775, true),
            (0o777, false),
            // As /tmp.
            (0o1777, false),
        ] {
            fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
            assert_eq!(check(path).is_ok(), is_good, "{mode:o}");
        }
        assert_eq!(check(&path.join("none")), Ok(()));
    }

    #[test]
    fn folder_of_another_user_is_refused_unless_nobody_can_be_that_user() {
        let nobody = User::from_name("nobody").unwrap().unwrap().uid.as_raw();
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        if chown(path, Some(nobody), None).is_err() {
            let _ = writeln!(std::io::stderr(), "LEFT OUT: only root can give files away");
            return;
        }
        let refused = check(path).unwrap_err();
        assert!(refused.message.contains("chown"), "{}", refused.message);
        chown(path, Some(4_242), None).unwrap();
        assert_eq!(check(path), Ok(()));
    }
}
