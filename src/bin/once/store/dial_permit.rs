//! Hundreds of processes that start on one machine at the same second dial in turn. All at once,
//! each would get so little of the processor that no handshake ended in time, not even in a voter
//! that runs here, too.

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::thread;
use std::time::{Duration, SystemTime};

use nix::fcntl::OFlag;
use nix::unistd::geteuid;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// So many processes of a user dial at a time, for each core.
const DIALERS_A_CORE: u32 = 2;

/// A turn lasts about a second at most. If none ends for this long, its holder has been stopped.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A turn to dial, until it is dropped.
///
/// It is a lock on a file in the folder for temporary files, so it ends with the process. The file has
/// one byte if no voter has answered the last dialer. Then nobody waits for his turn: each voter may
/// be down. Without such a file, nobody waits either.
pub(super) struct DialTurn(io::Result<File>);

impl DialTurn {
    /// Waits for a turn, for `within` at most. Turns only smooth the load, so the caller dials even
    /// if it got none.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(super) async fn take(within: Duration) -> Self {
        Self::at(open(), within).await
    }

    async fn at(file: io::Result<File>, within: Duration) -> Self {
        let turn = async {
            let file = file?;
            if file.try_lock().is_err() {
                timeout(within, lock_unless_stalled(&file)).await??;
            }
            if file.metadata()?.len() > 0 {
                file.unlock()?;
            }
            Ok(file)
        };
        Self(turn.await)
    }

    /// Ends the turn, and says whether a voter has answered.
    pub(super) fn end(self, is_linked: bool) {
        if let Ok(file) = self.0 {
            let _ = file.set_len(u64::from(!is_linked));
            // Not every system counts an unchanged length as a modification.
            let _ = file.set_modified(SystemTime::now());
        }
    }
}

/// Waits for the lock as long as the queue moves. Each turn that ends modifies the file.
async fn lock_unless_stalled(file: &File) -> io::Result<()> {
    let modified = || file.metadata()?.modified();
    let mut last_modified = modified()?;
    let (sender, mut locked) = oneshot::channel();
    let clone = file.try_clone()?;
    // A wait for a file lock cannot be canceled. If the caller has closed its file by the time this
    // thread gets the lock, closing the clone releases it.
    thread::Builder::new().spawn(move || {
        let result = clone.lock();
        drop(clone);
        let _ = sender.send(result);
    })?;
    loop {
        if let Ok(result) = timeout(STALL_TIMEOUT, &mut locked).await {
            return result.map_err(io::Error::other)?;
        }
        if std::mem::replace(&mut last_modified, modified()?) == last_modified {
            return Err(ErrorKind::TimedOut.into());
        }
    }
}

fn open() -> io::Result<File> {
    let user = geteuid().as_raw();
    let cores = thread::available_parallelism()?.get() as u32;
    let number = std::process::id() % (DIALERS_A_CORE * cores);
    let path = std::env::temp_dir().join(format!("once-{user}-dials.{number}"));
    let file = OpenOptions::new()
        .create(true)
        .write(true)
        .truncate(false)
        .mode(0o600)
        .custom_flags(OFlag::O_NOFOLLOW.bits())
        .open(path)?;
    // Anybody may put a file there, or a link to another one.
    let found = file.metadata()?;
    if found.uid() == user && found.nlink() == 1 && found.len() <= 1 {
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

    async fn take_within(path: &Path, within: Duration) -> DialTurn {
        DialTurn::at(File::options().create(true).append(true).open(path), within).await
    }

    #[tokio::test]
    async fn next_one_waits_for_his_turn_unless_no_voter_has_answered() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("turn");
        let take = || take_within(&path, HOUR);
        let first = take().await;
        let mut second = pin!(take());
        assert!(poll!(&mut second).is_pending());
        first.end(true);
        second.await.end(false);
        let (third, fourth) = (take().await, take().await);
        third.end(true);
        drop(fourth);
        let _fifth = take().await;
        assert!(poll!(pin!(take())).is_pending());
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_holder_delays_others_by_the_stall_timeout_or_their_deadline() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("turn");
        let _stalled = take_within(&path, HOUR).await;
        for within in [Duration::from_secs(2), HOUR] {
            let start = Instant::now();
            take_within(&path, within).await;
            assert_eq!(
                start.elapsed().as_secs(),
                within.min(STALL_TIMEOUT).as_secs()
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn moving_queue_is_waited_for_until_the_deadline() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("turn");
        let holder = take_within(&path, HOUR).await.0.unwrap();
        let end_turns = async {
            for second in 0.. {
                let time = SystemTime::UNIX_EPOCH + Duration::from_secs(second);
                holder.set_modified(time).unwrap();
                sleep(Duration::from_secs(1)).await;
            }
        };
        let start = Instant::now();
        tokio::select! {
            _ = take_within(&path, Duration::from_secs(30)) => {}
            () = end_turns => {}
        }
        assert_eq!(start.elapsed().as_secs(), 30);
    }
}
