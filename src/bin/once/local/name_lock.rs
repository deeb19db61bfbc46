//! Locks with names, on one machine: a file for each name, and a lock of the system on that file.
//!
//! The command inherits the lock, so the name is free when the command and all that it has left in
//! the background have ended, however they end.
//!
//! ```text
//! locks/NAME      locked by the holder
//! locks/NAME.7    a place in the queue, locked by a process that waits for the name
//! locks/NAME.8    waits until 7 has left the queue, however it does
//! ```
//!
//! `once` 0.1.0 knows no queue, and takes a name that is free.

use std::fs::{File, Metadata, TryLockError, read_dir, remove_file};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use raft_once::GroupId;
use serde::{Deserialize, Serialize};

use super::state_dir::Folder;
use crate::error::Problem;
use crate::nesting;
use crate::output::console;

const LOCKS: &str = "locks";

/// Whether somebody waits for a lock, and does not hold it.
pub(crate) type Waits = bool;

/// What is read of a file at most.
const USER_BYTES_MAX: u64 = 4 * 1024;

/// Who holds a lock or waits for it. It stands in the file, for people.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LockUser {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) who: String,
}

impl LockUser {
    /// For [`inside`].
    pub(crate) fn id(&self) -> String {
        nesting::id(&format!("{self:?}"))
    }

    /// Notes in a file that this process uses it from now on.
    fn note(&self, mut file: &File) -> Self {
        let who = console::this_process(&self.who);
        let user = Self {
            who,
            ..self.clone()
        };
        // It decides nothing, so it changes nothing if this is lost.
        let _ = file.set_len(0);
        let _ = serde_json::to_vec(&user).map(|text| file.write_all(&text));
        user
    }

    fn read(path: &Path) -> Option<Self> {
        let mut text = Vec::new();
        let file = File::open(path).ok()?;
        file.take(USER_BYTES_MAX).read_to_end(&mut text).ok()?;
        serde_json::from_slice(&text).ok()
    }
}

/// A name that is locked, until this is dropped and all who inherit it have ended.
pub(crate) struct NameLock {
    file: File,
    files: LockFiles,
    /// This process, since it has the lock.
    pub(crate) user: LockUser,
}

/// The files of one name.
#[derive(Clone)]
pub(crate) struct LockFiles {
    folder: Folder,
    locks: PathBuf,
    /// Of the lock itself.
    path: PathBuf,
    /// Who asks.
    user: LockUser,
}

impl LockFiles {
    pub(crate) fn of(state: &Path, user: LockUser) -> Result<Self, Problem> {
        let folder = Folder::make(state)?;
        let locks = folder.path().join(LOCKS);
        // A name may have characters that no file can have.
        let group = GroupId::of_leases(&user.namespace);
        let digits = blake3::keyed_hash(group.as_bytes(), user.name.as_bytes()).to_hex();
        let path = locks.join(digits.as_str());
        let owner = folder.act_as_owner()?;
        let made = folder.create_dir(&locks);
        made.map_err(|error| Problem::io("cannot lock", &path, &error))?;
        drop(owner);
        Ok(Self {
            folder,
            locks,
            path,
            user,
        })
    }

    /// Locks the name. `None`: somebody else holds it, or waits for it.
    pub(crate) fn try_lock(&self) -> Result<Option<NameLock>, Problem> {
        let queue = self.queue().map_err(|error| self.failed(&error))?;
        if queue.is_empty() {
            self.take(false)
        } else {
            Ok(None)
        }
    }

    /// Locks the name when all who have asked before have had it, or have given up. Calls
    /// `on_queued` as soon as this process has its position in the queue.
    pub(crate) fn lock(&self, on_queued: impl FnOnce()) -> Result<NameLock, Problem> {
        let failed = |error| self.failed(&error);
        let (number, place) = self.queue_up()?;
        on_queued();
        let before = || {
            let queue = self.queue().map_err(failed)?;
            let mut before = queue.into_iter().rev().filter(|(other, _)| *other < number);
            Ok::<_, Problem>(before.next())
        };
        while let Some((_, path)) = before()? {
            // It may have left just now.
            if let Ok(file) = File::open(path) {
                file.lock_shared().map_err(failed)?;
            }
        }
        let lock = self.take(true)?;
        // What is left is swept away later.
        let _ = remove_file(self.place(number));
        drop(place);
        lock.ok_or_else(|| failed(ErrorKind::WouldBlock.into()))
    }

    /// Who holds the name, if it is known.
    pub(crate) fn holder(&self) -> Option<LockUser> {
        LockUser::read(&self.path)
    }

    fn failed(&self, error: &io::Error) -> Problem {
        Problem::io("cannot lock", &self.path, error)
    }

    fn take(&self, is_patient: bool) -> Result<Option<NameLock>, Problem> {
        let failed = |error| self.failed(&error);
        loop {
            let file = {
                let _owner = self.folder.act_as_owner()?;
                self.folder.open(&self.path).map_err(failed)?
            };
            if is_patient {
                file.lock().map_err(failed)?;
            } else {
                match file.try_lock() {
                    Ok(()) => {}
                    Err(TryLockError::WouldBlock) => return Ok(None),
                    Err(TryLockError::Error(error)) => return Err(failed(error)),
                }
            }
            // The one before may have removed the file, and another one locks a new file now.
            if is_at(&file, &self.path) {
                let user = self.user.note(&file);
                let files = self.clone();
                return Ok(Some(NameLock { file, files, user }));
            }
        }
    }

    fn place(&self, number: u64) -> PathBuf {
        self.path.with_extension(number.to_string())
    }

    /// The places in which somebody waits for this name, in their order.
    fn queue(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut queue = Vec::new();
        for entry in read_dir(&self.locks)? {
            let path = entry?.path();
            let is_own = path.with_extension("") == self.path;
            if let Some(number) = number_of(&path).filter(|_| is_own)
                && is_held(&path)
            {
                queue.push((number, path));
            }
        }
        queue.sort_unstable();
        Ok(queue)
    }

    /// Takes the last place in the queue, until the file is dropped.
    fn queue_up(&self) -> Result<(u64, File), Problem> {
        let _owner = self.folder.act_as_owner()?;
        let queue_up = || {
            // One process at a time, also to sweep: a new file is not locked at once.
            let locks = File::open(&self.locks)?;
            locks.lock()?;
            for entry in read_dir(&self.locks)? {
                let path = entry?.path();
                if number_of(&path).is_some() && !is_held(&path) {
                    let _ = remove_file(path);
                }
            }
            let last = self.queue()?.pop();
            let number = last.map_or(0, |(number, _)| number + 1);
            let place = self.folder.open(&self.place(number))?;
            place.lock()?;
            self.user.note(&place);
            Ok((number, place))
        };
        queue_up().map_err(|error| self.failed(&error))
    }
}

impl NameLock {
    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// Frees the name, if nobody has inherited the lock, and removes its file then.
    pub(crate) fn release(self) {
        let Self { file, files, .. } = self;
        drop(file);
        let Ok(_owner) = files.folder.act_as_owner() else {
            return;
        };
        if let Ok(there) = File::open(&files.path)
            && there.try_lock().is_ok()
            && is_at(&there, &files.path)
        {
            // What is left is used again.
            let _ = remove_file(&files.path);
        }
    }
}

/// The locks of a namespace: who holds each, and then who waits for it. Locks that `once` 0.1.0 holds
/// are not among them.
pub(crate) fn lock_users(state: &Path, namespace: &str) -> Result<Vec<(LockUser, Waits)>, Problem> {
    let Some(folder) = Folder::find(state)? else {
        return Ok(Vec::new());
    };
    let _owner = folder.act_as_owner()?;
    let locks = folder.path().join(LOCKS);
    let files = match read_dir(&locks) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        files => files.map_err(|error| Problem::io("cannot look at", &locks, &error))?,
    };
    let users = files.flatten().filter_map(|entry| {
        let path = entry.path();
        let user = LockUser::read(&path).filter(|user| user.namespace == namespace)?;
        is_held(&path).then(|| (user, number_of(&path)))
    });
    let mut users: Vec<_> = users.collect();
    users.sort_unstable_by(|(a, at), (b, bt)| (&a.name, at).cmp(&(&b.name, bt)));
    let users = users.into_iter();
    Ok(users.map(|(user, place)| (user, place.is_some())).collect())
}

/// The number of a place in a queue. The file of a lock itself has none.
fn number_of(path: &Path) -> Option<u64> {
    path.extension()?.to_str()?.parse().ok()
}

fn is_held(path: &Path) -> bool {
    let file = File::open(path);
    file.is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Whether a path still leads to this file.
pub(crate) fn is_at(file: &File, path: &Path) -> bool {
    let place = |about: Metadata| (about.dev(), about.ino());
    let (locked, there) = (file.metadata().map(place), path.metadata().map(place));
    matches!((locked, there), (Ok(locked), Ok(there)) if locked == there)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(state: &Path, name: &str) -> LockFiles {
        let user = LockUser {
            namespace: "default".into(),
            name: name.into(),
            who: "tests".into(),
        };
        LockFiles::of(state, user).unwrap()
    }

    fn lock(state: &Path, name: &str) -> Option<NameLock> {
        files(state, name).try_lock().unwrap()
    }

    #[test]
    fn name_has_one_holder_and_leaves_no_file() {
        let state = tempfile::tempdir().unwrap();
        let held = lock(state.path(), "a/b\n").unwrap();
        assert!(lock(state.path(), "a/b\n").is_none());
        lock(state.path(), "other").unwrap().release();
        held.release();
        let left = read_dir(state.path().join(LOCKS)).unwrap();
        assert_eq!(left.count(), 0);
        lock(state.path(), "a/b\n").unwrap();
    }

    #[test]
    fn inherited_lock_outlives_its_holder() {
        let state = tempfile::tempdir().unwrap();
        let held = lock(state.path(), "a").unwrap();
        let inherited = held.file().try_clone().unwrap();
        held.release();
        assert!(lock(state.path(), "a").is_none());
        drop(inherited);
        assert!(lock(state.path(), "a").is_some());
    }

    #[test]
    fn lock_is_given_in_the_order_of_asking() {
        const WAITING: usize = 8;
        let state = tempfile::tempdir().unwrap();
        let held = lock(state.path(), "a").unwrap();
        let files = files(state.path(), "a");
        let order = std::sync::Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            // This one gives up.
            let gone = files.queue_up().unwrap();
            for number in 0..WAITING {
                let (files, order) = (&files, &order);
                scope.spawn(move || {
                    let held = files.lock(|| {}).unwrap();
                    raft_once::internal::sync::lock(order).push(number);
                    held.release();
                });
                while files.queue().unwrap().len() < number + 2 {
                    std::thread::yield_now();
                }
            }
            let users = lock_users(state.path(), "default").unwrap();
            let waiting = users.iter().map(|(_, waits)| *waits);
            assert_eq!(
                waiting.collect::<Vec<_>>(),
                [[false].as_slice(), &[true; 9]].concat()
            );
            held.release();
            // The name is free now, and only those who wait may have it.
            assert!(files.try_lock().unwrap().is_none());
            drop(gone);
        });
        assert_eq!(order.into_inner().unwrap(), Vec::from_iter(0..WAITING));
        lock(state.path(), "a").unwrap().release();
    }
}
