//! Folders of other users, for root. What root writes there must stay the owner's, and a link that
//! the owner has made must lead root nowhere.

use std::fs::{self, File, OpenOptions};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use nix::fcntl::OFlag;
use nix::unistd::{Gid, Uid, getegid, geteuid, setegid, seteuid};

use crate::error::Problem;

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

/// Until it is dropped, root acts as the owner of a folder.
pub(crate) struct OwnersFolder {
    named: PathBuf,
    path: PathBuf,
    _acts: Option<(File, ActsAsOwner)>,
}

impl OwnersFolder {
    /// A missing folder will belong to the owner of the folder around it.
    pub(crate) fn of(folder: &Path) -> Result<Self, Problem> {
        let failed = |error| Problem::io("cannot look at", folder, &error);
        let mut this = Self {
            named: folder.into(),
            path: folder.into(),
            _acts: None,
        };
        if !geteuid().is_root() {
            return Ok(this);
        }
        let whole = std::path::absolute(folder).map_err(failed)?;
        let there = whole
            .ancestors()
            .find_map(|part| Some((part, fs::canonicalize(part).ok()?)));
        let Some((part, real)) = there else {
            return Ok(this);
        };
        let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW;
        let mut options = OpenOptions::new();
        let open = options.read(true).custom_flags(flags.bits()).open(real);
        let open = open.map_err(failed)?;
        let about = open.metadata().map_err(failed)?;
        if about.uid() == 0 {
            return Ok(this);
        }
        // The owner may not be able to come here by the path: `DynamicUser=` of systemd does that.
        let opened = PathBuf::from(format!("/proc/self/fd/{}", open.as_raw_fd()));
        if opened.exists() {
            let rest = whole.strip_prefix(part).unwrap_or(Path::new(""));
            // To join nothing would add a slash.
            this.path = opened.components().chain(rest.components()).collect();
        }
        let owner = FileOwner::of(&about);
        this._acts = Some((open, act_as(owner, folder)?));
        Ok(this)
    }

    /// Where it is for this process.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// A problem with the folder, by the name that the operator gave it.
    pub(crate) fn explain(&self, mut problem: Problem) -> Problem {
        let (path, named) = (self.path.display(), self.named.display());
        problem.message = problem
            .message
            .replace(&path.to_string(), &named.to_string());
        problem
    }
}

/// Until the guard is dropped, root acts as the owner of this folder.
pub(crate) fn act_as(
    FileOwner { uid, gid }: FileOwner,
    folder: &Path,
) -> Result<ActsAsOwner, Problem> {
    if !geteuid().is_root() || uid.is_root() {
        return Ok(ActsAsOwner(None));
    }
    let own = getegid();
    let acts = setegid(gid).and_then(|()| seteuid(uid));
    let guard = ActsAsOwner(Some(own));
    let failed =
        |error: nix::Error| Problem::io("cannot act as the owner of", folder, &error.into());
    acts.map_err(failed)?;
    Ok(guard)
}

/// Ends with a return to root.
pub(crate) struct ActsAsOwner(Option<Gid>);

impl Drop for ActsAsOwner {
    fn drop(&mut self) {
        if let Some(own) = self.0 {
            // The saved id of the process is still root's: this cannot fail.
            let returned = seteuid(Uid::from_raw(0)).and_then(|()| setegid(own));
            returned.expect("root may return to itself");
        }
    }
}
