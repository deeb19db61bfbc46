//! A cross-process semaphore that limits concurrent handshakes on one machine.
//!
//! It prevents a thundering herd: if hundreds of processes dialed in the same second, each would
//! get so little CPU that no handshake finished in time, not even in a voter on the same machine.
//!
//! The wait has no deadline, because the processes of a burst would all reach it together. It ends
//! early only if the queue has stalled, or if dials are slow although the machine has CPU to spare.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::thread;
use std::time::{Duration, SystemTime};

use nix::fcntl::OFlag;
use nix::unistd::geteuid;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

/// The number of a user's processes that may dial concurrently, per CPU core.
const DIALERS_PER_CORE: u32 = 2;

/// A dial that takes this long beside an idle core waits for DNS, the network or a dead voter.
const IDLE_HOLD_TIMEOUT: Duration = Duration::from_millis(900);

/// How long a dialer keeps its permit on a machine that stays busy.
const HOLD_TIMEOUT: Duration = Duration::from_secs(10);

/// How often a permit's holder looks at the load, and updates the file's modification time.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);

/// If the file is not modified for this long, its holder has been suspended.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Permission to dial, released on drop.
///
/// The permit is a lock on a file in the temporary directory, so it is also released when the
/// process dies. The file is one byte long if the last dialer got no response in time. Dialers
/// then do not wait for each other, because they would only add up their waits for the network.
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

            if file.metadata()?.len() > 0 {
                file.unlock()?;
            }
            Ok(file)
        };
        Self(permit.await)
    }

    /// Keeps the permit until `response` resolves or is overdue, and records which it was. That is
    /// within `answer_within`, so that a process has recorded an outage before it gives up.
    pub(super) async fn hold_until(self, response: impl Future, answer_within: Duration) {
        let time_limit = HOLD_TIMEOUT.min(answer_within);
        self.hold(response, time_limit, is_machine_busy).await;
    }

    async fn hold(self, response: impl Future, time_limit: Duration, is_busy: impl Fn() -> bool) {
        let Ok(file) = self.0 else {
            return;
        };

        let overdue = async {
            let mut idle_time = Duration::ZERO;
            while idle_time < IDLE_HOLD_TIMEOUT {
                let _ = file.set_modified(SystemTime::now());
                sleep(HEARTBEAT_INTERVAL).await;
                if !is_busy() {
                    idle_time += HEARTBEAT_INTERVAL;
                }
            }
        };

        let length = tokio::select! {
            biased;
            _ = timeout(time_limit, overdue) => 1,
            _ = response => 0,
        };
        let _ = file.set_len(length);
    }
}

/// Returns whether more threads are runnable than there are cores. Only Linux reports that.
fn is_machine_busy() -> bool {
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let cores = thread::available_parallelism().map_or(1, usize::from);
    runnable_threads(&load).is_some_and(|runnable| runnable > cores)
}

/// Parses the 3 out of `0.20 0.18 0.12 3/80 11206`.
fn runnable_threads(load: &str) -> Option<usize> {
    let (runnable, _total) = load.split(' ').nth(3)?.split_once('/')?;
    runnable.parse().ok()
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
    let is_trusted = metadata.uid() == user && metadata.nlink() == 1 && metadata.len() <= 1;
    if is_trusted {
        Ok(file)
    } else {
        Err(ErrorKind::PermissionDenied.into())
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::path::Path;
    use std::pin::pin;

    use futures::poll;
    use tokio::time::Instant;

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

        first.hold_until(async {}, HOLD_TIMEOUT).await;
        let _second = second.await;
        assert!(is_locked(&path));
    }

    #[tokio::test(start_paused = true)]
    async fn slow_response_is_awaited_only_on_a_busy_machine() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("turn");
        let response_time = Duration::from_secs(5);

        for (is_busy, held_for) in [(false, IDLE_HOLD_TIMEOUT), (true, response_time)] {
            let (permit, start) = (acquire_at(&path).await, Instant::now());
            permit
                .hold(sleep(response_time), HOLD_TIMEOUT, || is_busy)
                .await;
            assert_eq!(start.elapsed(), held_for);

            // After the overdue response, dialers take no turns until one has been in time.
            let _next = acquire_at(&path).await;
            assert_eq!(is_locked(&path), is_busy);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn holder_on_a_busy_machine_sends_heartbeats_until_the_hold_timeout() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("turn");
        tokio::spawn(
            acquire_at(&path)
                .await
                .hold(pending::<()>(), HOLD_TIMEOUT, || true),
        );
        let file = File::open(&path).unwrap();

        sleep(HOLD_TIMEOUT / 2).await;
        file.set_modified(SystemTime::UNIX_EPOCH).unwrap();
        sleep(2 * HEARTBEAT_INTERVAL).await;
        assert!(file.metadata().unwrap().modified().unwrap() > SystemTime::UNIX_EPOCH);
        assert!(is_locked(&path));

        sleep(HOLD_TIMEOUT / 2).await;
        let _next = acquire_at(&path).await;
        assert!(!is_locked(&path));
    }

    #[tokio::test(start_paused = true)]
    async fn outage_is_recorded_within_the_time_to_answer() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("turn");
        let (answer_within, start) = (IDLE_HOLD_TIMEOUT / 2, Instant::now());

        let permit = acquire_at(&path).await;
        permit.hold_until(pending::<()>(), answer_within).await;
        assert_eq!(start.elapsed(), answer_within);

        let _next = acquire_at(&path).await;
        assert!(!is_locked(&path));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn load_counts_the_thread_that_reads_it() {
        let load = fs::read_to_string("/proc/loadavg").unwrap();
        assert!(runnable_threads(&load) >= Some(1), "{load}");
        assert_eq!(runnable_threads("0.20 0.18 0.12 3/80 11206\n"), Some(3));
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
