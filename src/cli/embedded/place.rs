//! Where the tasks of this machine are, and who may be there.

use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use nix::sys::statfs::statfs;
use nix::unistd::{Gid, Uid, geteuid};

use crate::cli::owner::{ActsAsOwner, OwnersFolder, act_as};
use crate::cli::problem::{Problem, UNAVAILABLE};
use crate::cli::trusted_dir;

/// Names the folder of the store.
const VARIABLE: &str = "ONCE_STATE_DIR";

/// File systems whose locks or syncs other machines share, or may not: the magic numbers of
/// statfs(2).
const REMOTE: [(i64, &str); 17] = [
    (0x6969, "NFS"),
    (0x517b, "SMB"),
    (0xff53_4d42, "CIFS"),
    (0xfe53_4d42, "SMB2"),
    (0x5346_414f, "AFS"),
    (0x6b41_4653, "kAFS"),
    (0x7375_7245, "Coda"),
    (0x00c3_6400, "Ceph"),
    (0x0102_1997, "9P"),
    (0x0bd0_0bd0, "Lustre"),
    (0x0116_1970, "GFS2"),
    (0x7461_636f, "OCFS2"),
    (0x1983_0326, "BeeGFS"),
    (0x4750_4653, "GPFS"),
    (0xaad7_aaea, "PanFS"),
    (0x786f_4256, "a shared folder of VirtualBox"),
    (0xbacb_acbc, "a shared folder of VMware"),
];

/// The magic number of FUSE. Local disks have it, too.
const FUSE: i64 = 0x6573_5546;

/// Those of FUSE whose files other machines share.
const REMOTE_FUSE: [&str; 15] = [
    "virtiofs",
    "blobfuse",
    "blobfuse2",
    "ceph",
    "ceph-fuse",
    "curlftpfs",
    "gcsfuse",
    "glusterfs",
    "goofys",
    "grpcfuse",
    "juicefs",
    "rclone",
    "s3fs",
    "sshfs",
    "vmhgfs-fuse",
];

/// The disk of a container that was started without root.
const CONTAINER_FUSE: &str = "fuse-overlayfs";

const OF_CONTAINER: &str = "of a container";

/// File systems that end with a container or a machine.
const SHORT_LIVED: [(i64, &str); 3] = [
    (0x794c_7630, OF_CONTAINER),
    (0x0102_1994, "in memory"),
    (0x8584_58f6, "in memory"),
];

/// The folder that the tasks of this user are in.
pub(in crate::cli) fn state_dir() -> Result<PathBuf, Problem> {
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
pub(in crate::cli) fn make_anywhere(folder: &Path) -> Result<(), Problem> {
    if !folder.is_dir() {
        let owners = OwnersFolder::of(folder)?;
        trusted_dir::create_dir_all(owners.path())
            .map_err(|error| Problem::io("cannot make the folder", folder, &error))?;
        sync_above(owners.path());
    }
    Ok(())
}

/// The same, on a file system whose locks can be relied on.
pub(in crate::cli) fn make(folder: &Path) -> Result<(), Problem> {
    make_anywhere(folder)?;
    let kind = kind_of(folder)?;
    let known = REMOTE.iter().find(|(magic, _)| *magic == kind);
    let name = match kind {
        FUSE => fuse_of(folder).and_then(remote),
        _ => known.map(|(_, name)| (*name).into()),
    };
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

fn kind_of(folder: &Path) -> Result<i64, Problem> {
    let kind = statfs(folder)
        .map_err(|error| Problem::io("cannot look at the file system of", folder, &error.into()))?;
    // The kernel's numbers have 32 bits, and a sign on some machines.
    Ok(i64::from(kind.filesystem_type().0 as u32))
}

/// A mount of FUSE: its kind and its source.
type FuseMount = (String, String);

fn fuse_of(folder: &Path) -> Option<FuseMount> {
    let opened = File::open(folder).ok()?;
    let about = fs::read_to_string(format!("/proc/self/fdinfo/{}", opened.as_raw_fd())).ok()?;
    let mount = about.lines().find_map(|line| line.strip_prefix("mnt_id:"));
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    mount_at(&mounts, mount?.trim())
}

/// The mount with this number.
fn mount_at(mounts: &str, number: &str) -> Option<FuseMount> {
    let mut mounts = mounts.lines();
    let mount = mounts.find(|mount| mount.split(' ').next() == Some(number))?;
    let mut about = mount.split_once(" - ")?.1.split(' ');
    let (kind, source) = (about.next()?, about.next()?);
    let kind = kind.strip_prefix("fuse.").unwrap_or(kind);
    Some((kind.into(), source.into()))
}

/// Its kind, if other machines share its files.
fn remote((kind, source): FuseMount) -> Option<String> {
    // WebDAV has no name of its own, but a URL.
    let is_remote = REMOTE_FUSE.contains(&&*kind) || source.contains("://");
    is_remote.then_some(kind)
}

/// The folder of the tasks. Its owner decides who else may use it.
#[derive(Debug, Clone)]
pub(super) struct Folder {
    path: PathBuf,
    owner: (Uid, Gid),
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
            owner: (Uid::from_raw(about.uid()), Gid::from_raw(about.gid())),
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
    let (there, kind) = above.find_map(|at| Some((at, kind_of(at).ok()?)))?;
    if kind == FUSE && fuse_of(there).is_some_and(|(driver, _)| driver == CONTAINER_FUSE) {
        return Some(OF_CONTAINER);
    }
    let known = SHORT_LIVED.iter().find(|(magic, _)| *magic == kind);
    known.map(|(_, what)| *what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fuse_that_other_machines_share_is_refused() {
        let mounts = "\
            21 1 8:1 / / rw - ext4 /dev/sda1 rw\n\
            22 21 0:40 / /a rw shared:1 - fuse.sshfs me@host:/a rw\n\
            23 21 0:41 / /b rw - virtiofs shared rw\n\
            24 21 0:42 / /c rw - fuse https://host/c rw\n\
            25 21 8:2 / /d rw - fuseblk /dev/sda2 rw\n\
            26 21 0:43 / /e rw - fuse.gocryptfs /f rw\n\
            27 21 0:44 / / rw - fuse.fuse-overlayfs fuse-overlayfs rw\n";
        let found = ["22", "23", "24", "25", "26", "27"].map(|number| mount_at(mounts, number));
        assert_eq!(found[5].as_ref().unwrap().0, CONTAINER_FUSE);
        let found = found.map(|mount| mount.and_then(remote));
        let found = found.each_ref().map(Option::as_deref);
        let expected = [
            Some("sshfs"),
            Some("virtiofs"),
            Some("fuse"),
            None,
            None,
            None,
        ];
        assert_eq!(found, expected);
    }
}
