//! A cross-process semaphore that limits concurrent handshakes on one machine.
//!
//! It prevents a thundering herd: if hundreds of processes dialed in the same second, each would
//! get so little CPU that no handshake finished in time, not even in a voter on the same machine.
//!
//! The wait has no deadline, because the processes of a burst would all reach it together. A
//! process stops waiting only if the queue has stalled, or if the voters seem to be down.

use std::fs::{File, OpenOptions};
use std::future::pending;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::thread;
use std::time::{Duration, SystemTime};

use nix::fcntl::OFlag;
use nix::unistd::geteuid;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

/// The number of a user's processes that may dial concurrently, per CPU core.
const DIALERS_PER_CORE: u32 = 2;

/// How long a dialer keeps its permit without a response. A permit that is released early would let
/// processes dial faster than a busy machine completes their handshakes.
const HOLD_TIMEOUT: Duration = Duration::from_secs(5);

/// After this many dials in a row without a response, all voters may be down, and dialers no longer
/// wait for each other. A single one may just have been interrupted.
const UNANSWERED_DIALS_MAX: u64 = 2;

/// How often a permit's holder updates the file's modification time.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// If the file is not modified for this long, its holder has been suspended.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Permission to dial, released on drop.
///
/// The permit is a lock on a file in the temporary directory, so it is also released when the
/// process dies. The file's length is the number of dials that have started since a voter last
/// responded.
pub(super) struct DialPermit(io::Result<File>);

impl DialPermit {
    /// Waits for a permit. Permits only smooth the load, so the caller dials even if it got none,
    /// for example because the file cannot be opened.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(super) async fn acquire() -> Self {
        Self::acquire_file(open_permit_file()).await
    }

    async fn acquire_file(file: io::Result<File>) -> Self {
        let permit = async {
            let file = file?;
            if file.try_lock().is_err() {
                lock_unless_stalled(&file).await?;
            }

            let unanswered = file.metadata()?.len();
            if unanswered < UNANSWERED_DIALS_MAX {
                file.set_len(unanswered + 1)?;
            } else {
                file.unlock()?;
            }
            Ok(file)
        };
        Self(permit.await)
    }

    /// Keeps the permit until `response` resolves, but at most for [`HOLD_TIMEOUT`]. Its output is
    /// whether a voter has responded, which is recorded even if that is late.
    pub(super) async fn hold_until(self, response: impl Future<Output = bool>) {
        let Ok(file) = self.0 else {
            return;
        };

        let hold = async {
            let release_at = Instant::now() + HOLD_TIMEOUT;
            while Instant::now() < release_at {
                let _ = file.set_modified(SystemTime::now());
                sleep(HEARTBEAT_INTERVAL).await;
            }

            let _ = file.unlock();
            pending().await
        };

        let has_response = tokio::select! {
            has_response = response => has_response,
            never = hold => never,
        };
        if has_response {
            let _ = file.set_len(0);
        }
    }
}

/// Waits for the lock as long as the queue makes progress. Its holder updates the file's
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
    let is_own = metadata.uid() == user && metadata.nlink() == 1;
    let is_trusted = is_own && metadata.len() <= UNANSWERED_DIALS_MAX;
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

    use super::*;

    async fn acquire_at(path: &Path) -> DialPermit {
        DialPermit::acquire_file(File::options().create(true).append(true).open(path)).await
    }

    fn is_locked(path: &Path) -> bool {
        File::open(path).unwrap().try_lock().is_err()
    }

    #[tokio::test]
    async fn dialer_waits_until_the_holder_has_a_response() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("turn");

        let first = acquire_at(&path).await;
        let mut second = pin!(acquire_at(&path));
        assert!(poll!(&mut second).is_pending());

        first.hold_until(async { true }).await;
        assert!(second.await.0.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn holder_without_a_response_sends_heartbeats_until_the_hold_timeout() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("turn");
        tokio::spawn(acquire_at(&path).await.hold_until(pending()));
        let file = File::open(&path).unwrap();

        sleep(HOLD_TIMEOUT / 2).await;
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        sleep(HEARTBEAT_INTERVAL).await;
        assert!(file.metadata().unwrap().modified().unwrap() > SystemTime::UNIX_EPOCH);
        assert!(is_locked(&path));

        sleep(HOLD_TIMEOUT / 2).await;
        assert!(!is_locked(&path));
    }

    #[tokio::test(start_paused = true)]
    async fn dialers_take_turns_unless_several_in_a_row_have_no_response() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("turn");

        let mut voters = Vec::new();
        for _ in 0..UNANSWERED_DIALS_MAX {
            let (voter, response) = oneshot::channel();
            let permit = acquire_at(&path).await;
            assert!(is_locked(&path));

            let holder = tokio::spawn(permit.hold_until(async { response.await.is_ok() }));
            voters.push((voter, holder));
            sleep(2 * HOLD_TIMEOUT).await;
        }
        let _unlocked = acquire_at(&path).await;
        assert!(!is_locked(&path));

        // A late response shows that the machine is only busy.
        let (voter, holder) = voters.remove(0);
        voter.send(()).unwrap();
        holder.await.unwrap();
        let _locked = acquire_at(&path).await;
        assert!(is_locked(&path));
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_holder_delays_others_by_the_stall_timeout() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("turn");
        let _stalled = acquire_at(&path).await;

        let start = Instant::now();
        acquire_at(&path).await;
        assert_eq!(start.elapsed().as_secs(), STALL_TIMEOUT.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn queue_is_waited_for_as_long_as_it_moves() {
        const MOVES_FOR: Duration = Duration::from_secs(3_600);
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("turn");
        let holder = acquire_at(&path).await.0.unwrap();

        let simulate_dials = async {
            for second in 0..MOVES_FOR.as_secs() {
                let time = SystemTime::UNIX_EPOCH + Duration::from_secs(second);
                holder.set_modified(time).unwrap();
                sleep(Duration::from_secs(1)).await;
            }
        };
        let start = Instant::now();
        tokio::join!(acquire_at(&path), simulate_dials);

        let expected = MOVES_FOR + STALL_TIMEOUT..=MOVES_FOR + 2 * STALL_TIMEOUT;
        assert!(expected.contains(&start.elapsed()), "{:?}", start.elapsed());
    }
}
