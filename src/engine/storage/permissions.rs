//! Folders and files that only their owner can open, whatever the umask.
//!
//! A new file has its mode from the start, so that nobody can open the file before it is private.
//! Existing files and folders lose the rights of others. The system refuses that where another user
//! owns them, or where the file system has no rights: then there is a warning, and no error.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::Path;

/// Opens a file with these options and makes it private.
pub fn open(options: &mut OpenOptions, path: &Path) -> io::Result<File> {
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(options, 0o600);
    let file = options.open(path)?;
    #[cfg(unix)]
    restrict(path, &file.metadata()?, 0o600, |mode| {
        file.set_permissions(mode)
    });
    Ok(file)
}

/// Makes a folder private. Creates the folder if it is missing; the parent must exist.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    #[cfg_attr(not(unix), expect(unused_mut))]
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    match builder.create(dir) {
        // Another process may have been faster.
        Err(error) if !dir.is_dir() => return Err(error),
        _ => {}
    }
    #[cfg(unix)]
    restrict(dir, &fs::metadata(dir)?, 0o700, |mode| {
        fs::set_permissions(dir, mode)
    });
    Ok(())
}

/// Whether other users can read or change this file. The group may read a file of root: so container
/// engines mount secrets for a process that runs as another user.
#[cfg(unix)]
pub fn is_open_to_others(file: &fs::Metadata) -> bool {
    use std::os::unix::fs::MetadataExt;
    let others = match file.uid() {
        0 => 0o007,
        _ => 0o077,
    };
    file.is_file() && file.mode() & others != 0
}

#[cfg(unix)]
fn restrict(
    path: &Path,
    found: &fs::Metadata,
    mode: u32,
    set: impl FnOnce(fs::Permissions) -> io::Result<()>,
) {
    use std::os::unix::fs::PermissionsExt;
    if found.permissions().mode() & 0o777 == mode {
        return;
    }
    if let Err(error) = set(fs::Permissions::from_mode(mode)) {
        tracing::warn!(
            path = %path.display(), %error,
            "other users of this machine may have rights here: run chmod {mode:o} as the owner"
        );
    }
}

#[cfg(test)]
#[cfg(unix)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use super::*;

    fn file_with_mode(mode: u32) -> File {
        let file = tempfile::tempfile().unwrap();
        file.set_permissions(fs::Permissions::from_mode(mode))
            .unwrap();
        file
    }

    #[test]
    fn a_file_is_not_taken_for_a_folder() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = create_dir(file.path()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
    }

    #[test]
    fn the_group_may_read_only_a_file_of_root() {
        let about = |mode| file_with_mode(mode).metadata().unwrap();
        assert!(!is_open_to_others(&about(0o600)));
        assert!(is_open_to_others(&about(0o604)));
        let of_group = about(0o640);
        assert_eq!(is_open_to_others(&of_group), of_group.uid() != 0);
    }

    /// Where the system refuses the change, there would be a warning for nothing.
    #[test]
    fn what_is_private_already_is_not_changed() {
        let about = file_with_mode(0o600).metadata().unwrap();
        restrict(Path::new("file"), &about, 0o600, |_| {
            panic!("it is changed")
        });
    }
}
