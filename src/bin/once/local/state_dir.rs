//! The local state directory: its location, ownership and permissions.
//!
//! It must be on a local file system and must not be world-writable. If it is group-writable, its
//! files are shared with the group.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use nix::unistd::geteuid;
use raft_once::internal::file_system;

use crate::error::CliError;
use crate::files::owner::{FileOwner, OwnedDir, PrivilegeGuard, act_as};
use crate::files::trusted_dir;

/// Overrides the location of the state directory.
const STATE_DIR_ENV: &str = "ONCE_STATE_DIR";

/// The permission bit that lets every user write.
const WORLD_WRITABLE: u32 = 0o002;
/// The permission bit that lets the members of a file's group write.
const GROUP_WRITABLE: u32 = 0o020;

/// How many directories are fsynced after one was created: `~/.local/state/once` and its three
/// nearest ancestors, for example.
const SYNCED_DIRS_MAX: usize = 4;

/// Returns this user's state directory: `$ONCE_STATE_DIR`, `$XDG_STATE_HOME/once` or
/// `~/.local/state/once`.
pub(crate) fn state_dir() -> Result<PathBuf, CliError> {
    if let Some(dir) = env_path(STATE_DIR_ENV) {
        return Ok(dir);
    }
    if let Some(state) = env_path("XDG_STATE_HOME").filter(|state| state.is_absolute()) {
        return Ok(state.join("once"));
    }

    let home = env_path("HOME").filter(|home| home.is_absolute());
    let home = home.ok_or_else(|| {
        CliError::usage(format!(
            "HOME is not set to an absolute path: set {STATE_DIR_ENV} to a directory on a local \
             disk"
        ))
    })?;
    Ok(home.join(".local/state/once"))
}

fn env_path(name: &str) -> Option<PathBuf> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty());
    value.map(PathBuf::from)
}

/// Returns whether the user has chosen the state directory with `ONCE_STATE_DIR`.
pub(crate) fn is_state_dir_named() -> bool {
    env_path(STATE_DIR_ENV).is_some()
}

/// Fails if `path` is missing and would be created in the default state directory on a container's
/// layer, where each new container would start without it. A directory that the user has named is
/// accepted anywhere.
pub(crate) fn refuse_container_layer(path: &Path) -> Result<(), CliError> {
    if is_state_dir_named() || path.exists() {
        return Ok(());
    }

    let dir = state_dir()?;
    if !path.starts_with(&dir) || !file_system::is_container_layer(path) {
        return Ok(());
    }

    // In the image, the default directory is a link to the place for a volume.
    let dir = fs::canonicalize(&dir).unwrap_or(dir);
    Err(CliError::usage(format!(
        "{dir} is lost with this container, so the next one would run tasks again and find no \
         cells or jobs: mount a volume there, or use a cluster (--ticket-file). If the state may \
         be lost, set {STATE_DIR_ENV}={dir}",
        dir = dir.display()
    )))
}

/// Creates a private directory if it is missing. Root acts as the owner of the parent, because it
/// often runs with another user's HOME.
pub(crate) fn create_private_dir(dir: &Path) -> Result<(), CliError> {
    if !dir.is_dir() {
        let owned_dir = OwnedDir::enter(dir)?;
        trusted_dir::create_dir_all(owned_dir.path())
            .map_err(|error| CliError::io("cannot create the directory", dir, &error))?;
        sync_ancestors(owned_dir.path());
    }
    Ok(())
}

/// Creates a private directory if it is missing, and fails if it is on a network file system, where
/// locks are unreliable.
pub(crate) fn create_state_dir(dir: &Path) -> Result<(), CliError> {
    create_private_dir(dir)?;

    let name = file_system::network_type(dir)
        .map_err(|error| CliError::io("cannot inspect the file system of", dir, &error))?;
    match name {
        Some(name) => Err(CliError::unavailable(format!(
            "{} is on a network file system ({name}), where locks are unreliable: set \
             {STATE_DIR_ENV} to a directory on a local disk, or use a cluster (--ticket-file)",
            dir.display()
        ))),
        None => Ok(()),
    }
}

/// Fsyncs a directory and its nearest ancestors, so that newly created ones survive a crash.
fn sync_ancestors(dir: &Path) {
    let ancestors = dir.ancestors().take(SYNCED_DIRS_MAX);
    for parent in ancestors.filter(|path| !path.as_os_str().is_empty()) {
        if let Ok(file) = File::open(parent) {
            // This may fail for a directory of another user, which existed already.
            let _ = file.sync_all();
        }
    }
}

/// An existing state directory. Its owner and mode determine who else may use it.
#[derive(Debug, Clone)]
pub(super) struct StateDir {
    path: PathBuf,
    owner: FileOwner,
    /// Whether the directory is group-writable.
    is_shared: bool,
}

impl StateDir {
    /// Opens and validates the directory. Returns `None` if it does not exist.
    pub(super) fn find(path: &Path) -> Result<Option<Self>, CliError> {
        // Symlinks are followed only here, never inside the directory.
        let path = match fs::canonicalize(path) {
            Ok(path) => path,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(CliError::io("cannot access", path, &error)),
        };

        let metadata = fs::metadata(&path);
        let metadata = metadata.map_err(|error| CliError::io("cannot access", &path, &error))?;
        let mode = metadata.mode();
        if mode & WORLD_WRITABLE != 0 {
            let message = format!(
                "{path} is world-writable, so any user can change what runs: run `chmod o-w \
                 {path}`",
                path = path.display()
            );
            return Err(CliError::usage(message));
        }

        Ok(Some(Self {
            path,
            owner: FileOwner::of(&metadata),
            is_shared: mode & GROUP_WRITABLE != 0,
        }))
    }

    pub(super) fn create(path: &Path) -> Result<Self, CliError> {
        create_state_dir(path)?;
        let dir = Self::find(path)?;
        dir.ok_or_else(|| CliError::unavailable(format!("{} no longer exists", path.display())))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn file_mode(&self) -> u32 {
        if self.is_shared { 0o660 } else { 0o600 }
    }

    /// Opens a file in this directory for writing, creating it if necessary.
    pub(super) fn open(&self, path: &Path) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        let mode = self.file_mode();
        open_with_mode(options.mode(mode), OFlag::empty(), path, mode)
    }

    /// Corrects the mode of a file in this directory.
    ///
    /// The file is opened only if its mode is wrong, because closing any descriptor of a file drops
    /// the POSIX locks that SQLite holds on it in this process.
    pub(super) fn repair_mode(&self, path: &Path) -> io::Result<()> {
        let mode = self.file_mode();
        if needs_chmod(&fs::symlink_metadata(path)?, mode) {
            open_with_mode(File::options().read(true), OFlag::empty(), path, mode)?;
        }
        Ok(())
    }

    /// Creates a subdirectory if it is missing.
    pub(super) fn create_dir(&self, path: &Path) -> io::Result<()> {
        if let Err(error) = fs::create_dir(path)
            && !path.is_dir()
        {
            return Err(error);
        }

        // In a shared directory, the setgid bit gives new files the directory's group.
        let mode = if self.is_shared { 0o2770 } else { 0o700 };
        open_with_mode(File::options().read(true), OFlag::O_DIRECTORY, path, mode)?;
        Ok(())
    }

    /// Makes root act as the directory's owner until the guard is dropped. This way root creates no
    /// file that the owner cannot use, and the owner's symlinks cannot escalate privileges.
    pub(super) fn act_as_owner(&self) -> Result<PrivilegeGuard, CliError> {
        let guard = act_as(self.owner, &self.path)?;

        // With systemd's `DynamicUser=`, the owner cannot traverse this path, but SQLite needs the
        // full path.
        if let Err(error) = self.path.metadata() {
            let message = format!(
                "the owner of {} cannot reach it by this path ({error}): run `once` as that user, \
                 from within its service",
                self.path.display()
            );
            return Err(CliError::unavailable(message));
        }

        Ok(guard)
    }
}

/// Opens `path` and corrects its mode if this user owns it, because the umask may differ or the
/// directory may have been shared since. Does not follow symlinks, which another group member may
/// have planted.
fn open_with_mode(
    options: &mut OpenOptions,
    flags: OFlag,
    path: &Path,
    mode: u32,
) -> io::Result<File> {
    let flags = flags | OFlag::O_NOFOLLOW;
    let file = options.custom_flags(flags.bits()).open(path)?;
    if needs_chmod(&file.metadata()?, mode) {
        file.set_permissions(Permissions::from_mode(mode))?;
    }
    Ok(file)
}

/// Returns whether this user owns the file and its mode differs from `mode`.
fn needs_chmod(metadata: &fs::Metadata, mode: u32) -> bool {
    metadata.uid() == geteuid().as_raw() && metadata.mode() & 0o7777 != mode
}
