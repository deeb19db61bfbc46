//! Drops root privileges while working in another user's directory.
//!
//! Files that root creates there must belong to the owner, and the owner's symlinks must not
//! redirect root's access.

use std::fs::{self, File, OpenOptions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use nix::unistd::{Gid, Uid, getegid, geteuid, setegid, seteuid};

use crate::error::CliError;

/// The user and group that own a file.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FileOwner {
    uid: Uid,
    gid: Gid,
}

impl FileOwner {
    pub(crate) fn of(metadata: &fs::Metadata) -> Self {
        Self {
            uid: Uid::from_raw(metadata.uid()),
            gid: Gid::from_raw(metadata.gid()),
        }
    }
}

/// A directory in which root acts as the owner until this is dropped.
pub(crate) struct OwnedDir {
    /// The path as the operator specified it.
    display_path: PathBuf,
    path: PathBuf,
    /// Keeps open the descriptor that `path` may refer to, and restores root's privileges on drop.
    _guard: Option<(File, PrivilegeGuard)>,
}

impl OwnedDir {
    /// Switches root to the directory's owner. A missing directory takes the owner of its nearest
    /// existing ancestor.
    pub(crate) fn enter(dir: &Path) -> Result<Self, CliError> {
        let io_error = |error| CliError::io("cannot access", dir, &error);
        let mut this = Self {
            display_path: dir.into(),
            path: dir.into(),
            _guard: None,
        };
        if !geteuid().is_root() {
            return Ok(this);
        }

        let absolute = std::path::absolute(dir).map_err(io_error)?;
        let existing = absolute
            .ancestors()
            .find_map(|ancestor| Some((ancestor, fs::canonicalize(ancestor).ok()?)));
        let Some((ancestor, canonical)) = existing else {
            return Ok(this);
        };

        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
        let handle = OpenOptions::new()
            .read(true)
            .custom_flags(flags.bits())
            .open(canonical)
            .map_err(io_error)?;
        let metadata = handle.metadata().map_err(io_error)?;
        if metadata.uid() == 0 {
            return Ok(this);
        }

        // Go through the descriptor, because the owner may be unable to traverse the path, as with
        // systemd's `DynamicUser=`.
        let fd_path = PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()));
        if fd_path.exists() {
            let suffix = absolute.strip_prefix(ancestor).unwrap_or(Path::new(""));
            // `join` would append a slash if the suffix is empty.
            this.path = fd_path.components().chain(suffix.components()).collect();
        }

        let owner = FileOwner::of(&metadata);
        this._guard = Some((handle, act_as(owner, dir)?));
        Ok(this)
    }

    /// Returns the path that this process must use, which may be under `/proc/self/fd`.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Rewrites an error message to use the path that the operator specified.
    pub(crate) fn restore_display_path(&self, mut error: CliError) -> CliError {
        let path = self.path.to_string_lossy();
        error.message = error
            .message
            .replace(&*path, &self.display_path.to_string_lossy());
        error
    }
}

/// Sets root's effective user and group to the directory's owner until the guard is dropped. Does
/// nothing for other users.
pub(crate) fn act_as(
    FileOwner { uid, gid }: FileOwner,
    dir: &Path,
) -> Result<PrivilegeGuard, CliError> {
    if !geteuid().is_root() || uid.is_root() {
        return Ok(PrivilegeGuard(None));
    }

    // Change the group first, while this process still has the privilege to do so. The guard is
    // created before an error is returned, so that it also undoes a partial switch.
    let original_gid = getegid();
    let switched = setegid(gid).and_then(|()| seteuid(uid));
    let guard = PrivilegeGuard(Some(original_gid));
    switched.map_err(|error| CliError::io("cannot act as the owner of", dir, &error.into()))?;
    Ok(guard)
}

/// Restores root's effective user and group on drop.
pub(crate) struct PrivilegeGuard(Option<Gid>);

impl Drop for PrivilegeGuard {
    fn drop(&mut self) {
        if let Some(original_gid) = self.0 {
            // This cannot fail, because the saved set-user-ID is still root.
            let restored = seteuid(Uid::from_raw(0)).and_then(|()| setegid(original_gid));
            restored.expect("root can restore its own privileges");
        }
    }
}
