//! A cross-process semaphore that limits concurrent handshakes on one machine.
//!
//! It prevents a thundering herd: if hundreds of processes dialed in the same second, each would
//! get so little CPU that no handshake finished in time, not even in a voter on the same machine.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::thread;
use std::time::{Duration, SystemTime};

use nix::fcntl::OFlag;
use nix::unistd::geteuid;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// The number of a user's processes that may dial concurrently, per CPU core.
const DIALERS_PER_CORE: u32 = 2;

/// A permit is held for about a second at most. If none is released for this long, its holder has
/// been suspended.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Permission to dial, released on drop.
///
/// The permit is a lock on a file in the temporary directory, so it is also released when the
/// process dies. The file is one byte long if no voter responded to the last dialer. In that case
/// dialers do not wait for each other, because all voters may be down. They also do not wait if the
/// file cannot be opened.
pub(super) struct DialPermit(io::Result<File>);

impl DialPermit {
    /// Waits up to `max_wait` for a permit. Permits only smooth the load, so the caller dials even
    /// if it got none.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(super) async fn acquire(max_wait: Duration) -> Self {
        Self::acquire_file(open_permit_file(), max_wait).await
    }

    async fn acquire_file(file: io::Result<File>, max_wait: Duration) -> Self {
        let permit = async {
            let file = file?;
            if file.try_lock().is_err() {
                timeout(max_wait, lock_unless_stalled(&file)).await??;
            }

            // No voter responded to the last dialer, so do not make the next one wait.
            if file.metadata()?.len() > 0 {
                file.unlock()?;
            }
            Ok(file)
        };
        Self(permit.await)
    }

    /// Releases the permit, and records whether a voter responded.
    pub(super) fn release(self, has_response: bool) {
        if let Ok(file) = self.0 {
            let length = if has_response { 0 } else { 1 };
            let _ = file.set_len(length);

            // Not every system counts an unchanged length as a modification.
            let _ = file.set_modified(SystemTime::now());
        }
    }
}

/// Waits for the lock as long as the queue makes progress. Each release updates the file's
/// modification time.
async fn lock_unless_stalled(file: &File) -> io::Result<()> {
    let modified = || file.metadata()?.modified();
    let mut last_modified = modified()?;

    // A wait for a file lock cannot be canceled. If the caller has closed its file by the time this
    // thread gets the lock, closing the clone releases it.
    let (tx, mut rx) = oneshot::channel();
    let clone = file.try_clone()?;
    thread::Builder::new().spawn(move || {
        let result = clone.lock();
        drop(clone);
        let _ = tx.send(result);
    })?;

    loop {
        if let Ok(result) = timeout(STALL_TIMEOUT, &mut rx).await {
            return result.map_err(io::Error::other)?;
        }

        let modified_at = modified()?;
        if modified_at == last_modified {
            return Err(ErrorKind::TimedOut.into());
        }
        last_modified = modified_at;
    }
}

/// Opens one of this user's permit files, chosen by the process ID. Each file is one permit.
fn open_permit_file() -> io::Result<File> {
    let user = geteuid().as_raw();
    let cores = thread::available_parallelism()?.get() as u32;
    let shard = std::process::id() % (DIALERS_PER_CORE * cores);
    let path = std::env::temp_dir().join(format!("once-{user}-dials.{shard}"));

    let file = OpenOptions::new()
        .create(true)
        .write(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags(OFlag::O_NOFOLLOW.bits())
        .open(path)?;

    // Any user can plant a file there, or a hard link to another file.
    let metadata = file.metadata()?;
    let is_trusted = metadata.uid() == user && metadata.nlink() == 1 && metadata.len() <= 1;
    if is_trusted {
        Ok(file)
    } else {
        Err(ErrorKind::PermissionDenied.into())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::pin::pin;

    use futures::poll;
    use tokio::time::{Instant, sleep};

    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    async fn acquire_at(path: &Path, max_wait: Duration) -> DialPermit {
        DialPermit::acquire_file(
            File::options().create(true).append(true).open(path),
            max_wait,
        )
        .await
    }

    #[tokio::test]
    async fn dialer_waits_for_permit_unless_no_voter_responded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("turn");
        let acquire = || acquire_at(&path, HOUR);
        let first = acquire().await;
        let mut second = pin!(acquire());
        assert!(poll!(&mut second).is_pending());
        first.release(true);
        second.await.release(false);
        let (third, fourth) = (acquire().await, acquire().await);
        third.release(true);
        drop(fourth);
        let _fifth = acquire().await;
        assert!(poll!(pin!(acquire())).is_pending());
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_holder_delays_others_by_the_stall_timeout_or_their_deadline() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("turn");
        let _stalled = acquire_at(&path, HOUR).await;
        for max_wait in [Duration::from_secs(2), HOUR] {
            let start = Instant::now();
            acquire_at(&path, max_wait).await;
            assert_eq!(
                start.elapsed().as_secs(),
                max_wait.min(STALL_TIMEOUT).as_secs()
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn moving_queue_is_waited_for_until_the_deadline() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("turn");
        let holder = acquire_at(&path, HOUR).await.0.unwrap();
        let simulate_releases = async {
            for second in 0..=u64::MAX {
                let time = SystemTime::UNIX_EPOCH + Duration::from_secs(second);
                holder.set_modified(time).unwrap();
                sleep(Duration::from_secs(1)).await;
            }
        };
        let start = Instant::now();
        tokio::select! {
            _ = acquire_at(&path, Duration::from_secs(30)) => {}
            () = simulate_releases => {}
        }
        assert_eq!(start.elapsed().as_secs(), 30);
    }
}
