//! Owner-only files and directories, regardless of the umask.
//!
//! A new file is created with its final mode, so there is no window in which another user can open
//! it. Existing files and directories are restricted with chmod. If that fails, because another
//! user owns them or the file system has no permissions, it is a warning and not an error.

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

/// Makes a directory private, creating it if it is missing. The parent must exist.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    #[cfg_attr(not(unix), expect(unused_mut))]
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);

    match builder.create(dir) {
        // The directory may exist already, or another process may have just created it.
        Err(error) if !dir.is_dir() => return Err(error),
        _ => {}
    }

    #[cfg(unix)]
    restrict(dir, &fs::metadata(dir)?, 0o700, |mode| {
        fs::set_permissions(dir, mode)
    });
    Ok(())
}

/// Returns whether other users have access to this file. Group access is allowed if root owns the
/// file, because container engines mount secrets that way for non-root processes.
#[cfg(unix)]
pub fn is_open_to_others(file: &fs::Metadata) -> bool {
    use std::os::unix::fs::MetadataExt;
    let forbidden_bits = match file.uid() {
        0 => 0o007,
        _ => 0o077,
    };
    file.is_file() && file.mode() & forbidden_bits != 0
}

/// Sets the permissions to `mode` unless they already match, and logs a warning if that fails.
#[cfg(unix)]
fn restrict(
    path: &Path,
    metadata: &fs::Metadata,
    mode: u32,
    set_permissions: impl FnOnce(fs::Permissions) -> io::Result<()>,
) {
    use std::os::unix::fs::PermissionsExt;
    if metadata.permissions().mode() & 0o777 == mode {
        return;
    }

    if let Err(error) = set_permissions(fs::Permissions::from_mode(mode)) {
        tracing::warn!(
            path = %path.display(), %error,
            "cannot restrict permissions, so other users may have access: run chmod {mode:o} as \
             the owner"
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
    fn create_dir_fails_on_existing_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = create_dir(file.path()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
    }

    #[test]
    fn group_access_is_allowed_only_if_root_owns_file() {
        let metadata = |mode| file_with_mode(mode).metadata().unwrap();
        assert!(!is_open_to_others(&metadata(0o600)));
        assert!(is_open_to_others(&metadata(0o604)));
        let group_readable = metadata(0o640);
        assert_eq!(
            is_open_to_others(&group_readable),
            group_readable.uid() != 0
        );
    }

    /// A redundant chmod that fails would log a spurious warning.
    #[test]
    fn private_file_is_not_modified() {
        let metadata = file_with_mode(0o600).metadata().unwrap();
        restrict(Path::new("file"), &metadata, 0o600, |_| {
            panic!("permissions were modified")
        });
    }
}
