//! Where the tasks of this machine are, and who may be there.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use nix::unistd::geteuid;

use super::file_system;
use crate::error::{Problem, UNAVAILABLE};
use crate::files::owner::{ActsAsOwner, FileOwner, OwnersFolder, act_as};
use crate::files::trusted_dir;

/// Names the folder of the store.
const VARIABLE: &str = "ONCE_STATE_DIR";

/// The folder that the tasks of this user are in.
pub(crate) fn state_dir() -> Result<PathBuf, Problem> {
    let from = |name| {
        std::env::var_os(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    if let Some(folder) = from(VARIABLE) {
        return Ok(folder);
    }
    if let Some(state) = from("XDG_STATE_HOME").filter(|state| state.is_absolute()) {
        return Ok(state.join("once"));
    }
    let home = from("HOME").filter(|home| home.is_absolute());
    let home = home.ok_or_else(|| {
        Problem::usage(format!(
            "there is no HOME to keep the state in: set {VARIABLE} to a folder on a local disk"
        ))
    })?;
    Ok(home.join(".local/state/once"))
}

/// Makes a folder for its user alone, if there is none. Root often has the HOME of another user.
pub(crate) fn make_anywhere(folder: &Path) -> Result<(), Problem> {
    if !folder.is_dir() {
        let owners = OwnersFolder::of(folder)?;
        trusted_dir::create_dir_all(owners.path())
            .map_err(|error| Problem::io("cannot make the folder", folder, &error))?;
        sync_above(owners.path());
    }
    Ok(())
}

/// The same, on a file system whose locks can be relied on.
pub(crate) fn make(folder: &Path) -> Result<(), Problem> {
    make_anywhere(folder)?;
    let name = file_system::network_type(folder)
        .map_err(|error| Problem::io("cannot look at the file system of", folder, &error))?;
    match name {
        Some(name) => Err(Problem::new(
            UNAVAILABLE,
            format!(
                "{} is on a network file system ({name}), whose locks cannot be relied on: set {VARIABLE} to a \
                 folder on a local disk, or use a cluster (--ticket-file)",
                folder.display()
            ),
        )),
        None => Ok(()),
    }
}

/// So that the folders themselves are there after a crash.
fn sync_above(folder: &Path) {
    let above = folder.ancestors().take(4);
    for parent in above.filter(|path| !path.as_os_str().is_empty()) {
        if let Ok(opened) = File::open(parent) {
            // One that is not ours may refuse it, and was there before.
            let _ = opened.sync_all();
        }
    }
}

/// The folder of the tasks. Its owner decides who else may use it.
#[derive(Debug, Clone)]
pub(super) struct Folder {
    path: PathBuf,
    owner: FileOwner,
    /// The owner shares it with its group.
    is_shared: bool,
}

impl Folder {
    /// `None`: there is no such folder, and so no task.
    pub(super) fn find(path: &Path) -> Result<Option<Self>, Problem> {
        // Links are followed here, and nowhere below.
        let path = match fs::canonicalize(path) {
            Ok(path) => path,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Problem::io("cannot look at", path, &error)),
        };
        let about = fs::metadata(&path);
        let about = about.map_err(|error| Problem::io("cannot look at", &path, &error))?;
        let mode = about.permissions().mode();
        if mode & 0o002 != 0 {
            let message = format!(
                "every user can write to {path} and change what runs: run `chmod o-w {path}`",
                path = path.display()
            );
            return Err(Problem::usage(message));
        }
        if path.join("tasks").is_dir() && !path.join("once.db").exists() {
            let message = format!(
                "{path} has tasks of an older version of once, and this version cannot read \
                 them: look at them with the old version, then move {path}/tasks away",
                path = path.display()
            );
            return Err(Problem::new(UNAVAILABLE, message));
        }
        Ok(Some(Self {
            path,
            owner: FileOwner::of(&about),
            is_shared: mode & 0o020 != 0,
        }))
    }

    pub(super) fn make(path: &Path) -> Result<Self, Problem> {
        make(path)?;
        let found = Self::find(path)?;
        found.ok_or_else(|| Problem::new(UNAVAILABLE, format!("{} is gone", path.display())))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn file_mode(&self) -> u32 {
        if self.is_shared { 0o660 } else { 0o600 }
    }

    /// Opens a file below this folder to write, and makes it if it is missing.
    pub(super) fn open(&self, path: &Path) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        let mode = self.file_mode();
        self.open_shared(options.mode(mode), OFlag::empty(), path, mode)
    }

    /// Gives a file below this folder the right mode, if it is there.
    ///
    /// It opens the file only for that: when a process closes a file, it also loses the locks that
    /// SQLite has there.
    pub(super) fn repair_mode(&self, path: &Path) -> io::Result<()> {
        let mode = self.file_mode();
        if is_wrong(&fs::symlink_metadata(path)?, mode) {
            let mut options = OpenOptions::new();
            self.open_shared(options.read(true), OFlag::empty(), path, mode)
                .map(drop)
        } else {
            Ok(())
        }
    }

    /// Makes a folder below this one, if there is none.
    pub(super) fn create_dir(&self, path: &Path) -> io::Result<()> {
        if let Err(error) = fs::create_dir(path)
            && !path.is_dir()
        {
            return Err(error);
        }
        let mode = if self.is_shared { 0o2770 } else { 0o700 };
        let mut options = OpenOptions::new();
        self.open_shared(options.read(true), OFlag::O_DIRECTORY, path, mode)
            .map(drop)
    }

    /// Gives what belongs to this user the right mode: the umask may differ, or this folder may
    /// have been shared since. Follows no link, since others of the group may have made it.
    fn open_shared(
        &self,
        options: &mut OpenOptions,
        flags: OFlag,
        path: &Path,
        mode: u32,
    ) -> io::Result<File> {
        let flags = flags | OFlag::O_NOFOLLOW;
        let file = options.custom_flags(flags.bits()).open(path)?;
        if is_wrong(&file.metadata()?, mode) {
            file.set_permissions(Permissions::from_mode(mode))?;
        }
        Ok(file)
    }

    /// Until the guard is dropped, root acts as the owner of the folder: it makes no file that the
    /// owner cannot use, and a link that the owner has made leads nowhere that the owner cannot go.
    pub(super) fn act_as_owner(&self) -> Result<ActsAsOwner, Problem> {
        let acts = act_as(self.owner, &self.path)?;
        // `DynamicUser=` of systemd does that. SQLite needs the whole path.
        if let Err(error) = self.path.metadata() {
            let message = format!(
                "the owner of {} cannot reach it by this path ({error}): run `once` as that user, \
                 from within its service",
                self.path.display()
            );
            return Err(Problem::new(UNAVAILABLE, message));
        }
        Ok(acts)
    }
}

/// Whether this user can give a file the right mode, and has to.
fn is_wrong(about: &fs::Metadata, mode: u32) -> bool {
    about.uid() == geteuid().as_raw() && about.permissions().mode() & 0o7777 != mode
}

/// Why what is kept in a folder will soon be forgotten. In a new container, this folder is not
/// there yet: it will be on the disk of the nearest one that is.
pub(super) fn is_short_lived(folder: &Path) -> Option<&'static str> {
    let path = std::path::absolute(folder).ok()?;
    let mut above = path.ancestors();
    above.find_map(|at| file_system::short_lived(at).ok())?
}
