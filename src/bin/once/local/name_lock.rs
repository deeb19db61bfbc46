//! Local named locks: one file lock per name, with a FIFO queue in which each waiter watches its
//! predecessor.
//!
//! `once` unlocks the file when the command has ended. The command also inherits the lock, so if
//! `once` is killed, it stays held until the command and all its background processes have exited.
//!
//! ```text
//! locks/NAME      locked by the holder
//! locks/NAME.7    a queue entry, locked by a waiter
//! locks/NAME.8    waits until 7 has acquired the lock, given up or died
//! ```

use std::fs::{File, Metadata, TryLockError, read_dir, remove_file};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use raft_once::admin::GroupId;
use serde::{Deserialize, Serialize};

use super::lock_heirs::Heirs;
use super::state_dir::StateDir;
use crate::error::CliError;
use crate::nesting;
use crate::output::console;

const LOCKS_DIR: &str = "locks";

/// `true` for a waiter, `false` for the holder of a lock.
pub(crate) type IsWaiting = bool;

/// The maximum number of bytes read from a lock file.
const USER_BYTES_MAX: u64 = 4 * 1024;

/// A holder or waiter of a lock. It is stored in the lock file or queue entry, for display.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LockUser {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) who: String,
}

impl LockUser {
    /// Returns the ID by which a nested `once` detects a self-deadlock.
    pub(crate) fn id(&self) -> String {
        nesting::id(&format!("{self:?}"))
    }

    /// Records this process in `file`, and returns the record.
    fn write_to(&self, mut file: &File) -> Self {
        let who = console::process_label(&self.who);
        let user = Self {
            who,
            ..self.clone()
        };

        // Mutual exclusion does not depend on this, so errors are ignored.
        let _ = file.set_len(0);
        if let Ok(text) = serde_json::to_vec(&user) {
            let _ = file.write_all(&text);
        }
        user
    }

    fn read(path: &Path) -> Option<Self> {
        let mut text = Vec::new();
        let file = File::open(path).ok()?;
        file.take(USER_BYTES_MAX).read_to_end(&mut text).ok()?;
        serde_json::from_slice(&text).ok()
    }
}

/// A held lock. If it is dropped without [`release`](Self::release), it stays held until all
/// processes that inherited it have exited.
pub(crate) struct NameLock {
    file: File,
    files: LockFiles,
    /// The record of this process as the holder.
    pub(crate) user: LockUser,
}

/// The lock file and queue entries of one name.
#[derive(Clone)]
pub(crate) struct LockFiles {
    dir: StateDir,
    locks_dir: PathBuf,
    /// The path of the lock file.
    path: PathBuf,
    /// The requester.
    user: LockUser,
}

impl LockFiles {
    pub(crate) fn new(state_dir: &Path, user: LockUser) -> Result<Self, CliError> {
        let dir = StateDir::create(state_dir)?;
        let locks_dir = dir.path().join(LOCKS_DIR);

        // Hash the name, because it may contain characters that are invalid in a file name.
        let group = GroupId::of_leases(&user.namespace);
        let digest = blake3::keyed_hash(group.as_bytes(), user.name.as_bytes()).to_hex();
        let path = locks_dir.join(digest.as_str());

        let owner = dir.act_as_owner()?;
        let created = dir.create_dir(&locks_dir);
        created.map_err(|error| CliError::io("cannot lock", &path, &error))?;
        drop(owner);

        Ok(Self {
            dir,
            locks_dir,
            path,
            user,
        })
    }

    /// Acquires the lock without waiting. Returns `None` if it has a holder or waiters.
    pub(crate) fn try_lock(&self) -> Result<Option<NameLock>, CliError> {
        let queue = self.queue().map_err(|error| self.lock_error(&error))?;
        if queue.is_empty() {
            self.lock_file(false)
        } else {
            Ok(None)
        }
    }

    /// Blocks until all earlier waiters have had the lock or given up, then acquires it. Calls
    /// `on_queued` as soon as this process has its position in the queue.
    pub(crate) fn lock_blocking(&self, on_queued: impl FnOnce()) -> Result<NameLock, CliError> {
        let lock_error = |error| self.lock_error(&error);
        let (number, entry) = self.enqueue()?;
        on_queued();

        // Wait for the nearest live entry before this one, until there is none. A predecessor that
        // gives up may leave earlier waiters behind, so the queue is read again each time.
        let predecessor = || {
            let mut queue = self.queue()?.into_iter();
            Ok(queue.rfind(|(other, _)| *other < number))
        };
        while let Some((_, path)) = predecessor().map_err(lock_error)? {
            // The predecessor may have just left the queue.
            if let Ok(file) = File::open(path) {
                file.lock_shared().map_err(lock_error)?;
            }
        }

        // Leave the queue only after acquiring the lock, so that the next waiter cannot overtake.
        let lock = self.lock_file(true)?;
        // A leftover entry is removed by a later sweep.
        let _ = remove_file(self.entry_path(number));
        drop(entry);

        lock.ok_or_else(|| lock_error(ErrorKind::WouldBlock.into()))
    }

    /// Returns the lock's holder, if it is recorded.
    pub(crate) fn holder(&self) -> Option<LockUser> {
        LockUser::read(&self.path)
    }

    /// Describes the lock's holder for a message.
    pub(crate) fn describe_holder(&self) -> Option<String> {
        let who = self.holder()?.who;
        let heirs = heirs(&self.path, &who);
        Some(heirs.map(|heirs| heirs.describe(&who)).unwrap_or(who))
    }

    fn lock_error(&self, error: &io::Error) -> CliError {
        CliError::io("cannot lock", &self.path, error)
    }

    /// Locks the lock file, regardless of the queue. Returns `None` if it has a holder and
    /// `should_block` is not set.
    fn lock_file(&self, should_block: bool) -> Result<Option<NameLock>, CliError> {
        let lock_error = |error| self.lock_error(&error);
        loop {
            let file = {
                let _owner = self.dir.act_as_owner()?;
                self.dir.open(&self.path).map_err(lock_error)?
            };

            if should_block {
                file.lock().map_err(lock_error)?;
            } else {
                match file.try_lock() {
                    Ok(()) => {}
                    Err(TryLockError::WouldBlock) => return Ok(None),
                    Err(TryLockError::Error(error)) => return Err(lock_error(error)),
                }
            }

            // The previous holder may have unlinked this file, and another process may have locked
            // a new one at the same path.
            if is_same_file(&file, &self.path) {
                let user = self.user.write_to(&file);
                let files = self.clone();
                return Ok(Some(NameLock { file, files, user }));
            }
        }
    }

    fn entry_path(&self, number: u64) -> PathBuf {
        self.path.with_extension(number.to_string())
    }

    /// Returns the live queue entries of this name, in order.
    fn queue(&self) -> io::Result<Vec<(u64, PathBuf)>> {
        let mut queue = Vec::new();
        for entry in read_dir(&self.locks_dir)? {
            let path = entry?.path();
            let is_same_lock = path.with_extension("") == self.path;
            if is_same_lock
                && let Some(number) = queue_position(&path)
                && is_held(&path)
            {
                queue.push((number, path));
            }
        }

        queue.sort_unstable();
        Ok(queue)
    }

    /// Appends a queue entry, which is live until the returned file is dropped.
    fn enqueue(&self) -> Result<(u64, File), CliError> {
        let _owner = self.dir.act_as_owner()?;
        let enqueue = || {
            // Serialize enqueuing and sweeping, because a new entry is briefly unlocked and would
            // look stale.
            let locks_dir = File::open(&self.locks_dir)?;
            locks_dir.lock()?;

            // Remove the entries of dead waiters, for all names.
            for entry in read_dir(&self.locks_dir)? {
                let path = entry?.path();
                if queue_position(&path).is_some() && !is_held(&path) {
                    let _ = remove_file(path);
                }
            }

            let last = self.queue()?.pop();
            let number = last.map_or(0, |(number, _)| number + 1);
            let entry = self.dir.open(&self.entry_path(number))?;
            entry.lock()?;
            self.user.write_to(&entry);
            Ok((number, entry))
        };
        enqueue().map_err(|error| self.lock_error(&error))
    }
}

impl NameLock {
    pub(crate) fn file(&self) -> &File {
        &self.file
    }

    /// Releases the lock and removes its file, even if a process that inherited the lock is still
    /// running.
    pub(crate) fn release(self) {
        let Self { file, files, .. } = self;

        // Remove the file while it is locked, because afterward it may be the next holder's. A
        // leftover file is reused.
        if let Ok(_owner) = files.dir.act_as_owner()
            && is_same_file(&file, &files.path)
        {
            let _ = remove_file(&files.path);
        }

        // Closing the file would leave it locked by the inherited descriptors, and its waiter
        // blocked. Unlocking fails only for an invalid descriptor.
        let _ = file.unlock();
    }
}

/// Lists the locks of a namespace, each with its holder followed by its waiters.
pub(crate) fn lock_users(
    state_dir: &Path,
    namespace: &str,
) -> Result<Vec<(LockUser, IsWaiting, Option<Heirs>)>, CliError> {
    let Some(dir) = StateDir::find(state_dir)? else {
        return Ok(Vec::new());
    };

    let owner = dir.act_as_owner()?;
    let locks_dir = dir.path().join(LOCKS_DIR);
    let files = match read_dir(&locks_dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        files => files.map_err(|error| CliError::io("cannot access", &locks_dir, &error))?,
    };

    let users = files.flatten().filter_map(|entry| {
        let path = entry.path();
        let user = LockUser::read(&path).filter(|user| user.namespace == namespace)?;
        is_held(&path).then(|| (user, queue_position(&path), path))
    });
    let mut users: Vec<_> = users.collect();

    // Acting as the owner would keep root from inspecting processes.
    drop(owner);

    // A holder has no position, and therefore sorts before its waiters.
    users.sort_by_cached_key(|(user, position, _)| (user.name.clone(), *position));

    let users = users.into_iter().map(|(user, position, path)| {
        let is_waiting = position.is_some();
        let heirs = if is_waiting {
            None
        } else {
            heirs(&path, &user.who)
        };
        (user, is_waiting, heirs)
    });
    Ok(users.collect())
}

/// Returns the processes that hold the lock in place of `who`, unless it has just been released.
fn heirs(path: &Path, who: &str) -> Option<Heirs> {
    let heirs = Heirs::find(path, who)?;

    // The lock may have been released or acquired by another process during the search.
    let is_unchanged = is_held(path) && LockUser::read(path).is_some_and(|user| user.who == who);
    is_unchanged.then_some(heirs)
}

/// Returns the sequence number of a queue entry, or `None` for a lock file.
fn queue_position(path: &Path) -> Option<u64> {
    path.extension()?.to_str()?.parse().ok()
}

fn is_held(path: &Path) -> bool {
    let file = File::open(path);
    file.is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Returns whether `path` still refers to the same inode as `file`.
pub(crate) fn is_same_file(file: &File, path: &Path) -> bool {
    let inode = |metadata: Metadata| (metadata.dev(), metadata.ino());
    let locked = file.metadata().map(inode);
    let current = path.metadata().map(inode);
    matches!((locked, current), (Ok(locked), Ok(current)) if locked == current)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(state_dir: &Path, name: &str) -> LockFiles {
        let user = LockUser {
            namespace: "default".into(),
            name: name.into(),
            who: "tests".into(),
        };
        LockFiles::new(state_dir, user).unwrap()
    }

    fn lock(state_dir: &Path, name: &str) -> Option<NameLock> {
        files(state_dir, name).try_lock().unwrap()
    }

    #[test]
    fn lock_is_exclusive_and_leaves_no_file() {
        let state_dir = tempfile::tempdir().unwrap();
        let held = lock(state_dir.path(), "a/b\n").unwrap();
        assert!(lock(state_dir.path(), "a/b\n").is_none());
        lock(state_dir.path(), "other").unwrap().release();
        held.release();
        let entries = read_dir(state_dir.path().join(LOCKS_DIR)).unwrap();
        assert_eq!(entries.count(), 0);
        lock(state_dir.path(), "a/b\n").unwrap();
    }

    #[test]
    fn inherited_lock_outlives_a_holder_that_does_not_release_it() {
        let state_dir = tempfile::tempdir().unwrap();
        let held = lock(state_dir.path(), "a").unwrap();
        let inherited = held.file().try_clone().unwrap();
        drop(held);
        assert!(lock(state_dir.path(), "a").is_none());
        drop(inherited);
        assert!(lock(state_dir.path(), "a").is_some());
    }

    #[test]
    fn lock_is_granted_in_fifo_order() {
        const WAITERS: usize = 8;
        let state_dir = tempfile::tempdir().unwrap();
        let held = lock(state_dir.path(), "a").unwrap();
        let files = files(state_dir.path(), "a");
        let order = std::sync::Mutex::new(Vec::new());
        std::thread::scope(|scope| {
            // This waiter gives up later.
            let canceled_entry = files.enqueue().unwrap();
            for number in 0..WAITERS {
                let (files, order) = (&files, &order);
                scope.spawn(move || {
                    let held = files.lock_blocking(|| {}).unwrap();
                    raft_once::internal::lock(order).push(number);
                    held.release();
                });
                while files.queue().unwrap().len() < number + 2 {
                    std::thread::yield_now();
                }
            }
            let users = lock_users(state_dir.path(), "default").unwrap();
            let waiting = users.iter().map(|(_, is_waiting, _)| *is_waiting);
            assert_eq!(
                waiting.collect::<Vec<_>>(),
                [[false].as_slice(), &[true; 9]].concat()
            );
            held.release();
            // The lock is free now, but a new request must not jump the queue.
            assert!(files.try_lock().unwrap().is_none());
            drop(canceled_entry);
        });
        assert_eq!(order.into_inner().unwrap(), Vec::from_iter(0..WAITERS));
        lock(state_dir.path(), "a").unwrap().release();
    }
}
