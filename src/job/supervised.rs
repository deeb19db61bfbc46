//! Ends the work of a job's command, even if the worker that started it was killed.
//!
//! While a command runs, a file in the temporary directory is named after its marker and holds its
//! process identity. A file whose worker is dead therefore stands for unfinished work, as opposed to
//! a daemon that a finished command has left. The cluster cannot tell them apart, because a retry
//! overwrites the attempt, a deletion removes it, and notifications have none.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, LazyLock, Once};
use std::time::{Duration, Instant};

use futures::future::join_all;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, geteuid, getpid};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::supervisor::{Process, Work, describe};

/// The grace period between SIGTERM and SIGKILL. With one heartbeat interval, it is below the
/// liveness timeout, so the commands of a worker that shuts down end before another worker retries.
pub(super) const GRACE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time in which all work ends, unless it cannot be killed.
pub(super) const TERMINATION_TIMEOUT: Duration = Duration::from_secs(11);

const KILL_INTERVAL: Duration = Duration::from_millis(100);

/// The file of a command. It is removed when this is dropped.
pub(super) struct Record {
    pub(super) marker: String,
    path: Option<PathBuf>,
    /// Open until the command has been spawned.
    file: Option<File>,
}

impl Record {
    /// Records a command before it starts, so that no kill leaves it unrecorded. A failure does not
    /// keep it from starting, because a container may have no writable directory, and needs none.
    pub(super) fn create(scope: u64) -> Self {
        static WORKER: LazyLock<Option<Process>> = LazyLock::new(|| Process::of(getpid()));
        let worker = WORKER.map(format_process).unwrap_or_default();
        let marker = format!("{}{worker}.{:x}", prefix(scope), rand::random::<u64>());
        let path = std::env::temp_dir().join(&marker);
        let warn = |error: &std::io::Error| {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                tracing::warn!(
                    "cannot write {}: {error}; if this worker is killed, its restart will not end \
                     its commands, so set TMPDIR to a writable directory",
                    path.display()
                );
            });
        };
        let file = WORKER.and_then(|_| File::create_new(&path).inspect_err(warn).ok());
        let path = file.is_some().then_some(path);
        Self { marker, path, file }
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let _ = self.path.as_ref().map(fs::remove_file);
    }
}

/// The work of a command, with its record.
pub(super) struct Supervised {
    work: Work,
    _record: Record,
}

impl Supervised {
    /// Tracks a command that has just been spawned with the record's marker.
    pub(super) fn new(pid: Pid, mut record: Record) -> Arc<Self> {
        let command = Process::of(pid);
        if let Some((mut file, command)) = record.file.take().zip(command) {
            // The marker alone still finds most of the work.
            let _ = file.write_all(format_process(command).as_bytes());
        }
        let command = command.unwrap_or(Process { started_at: 0, pid });
        Arc::new(Self {
            work: Work::marked(record.marker.clone(), command),
            _record: record,
        })
    }

    /// Sends SIGTERM, and SIGKILL after `grace`, and waits until all processes have ended. That
    /// continues if the future is dropped.
    pub(super) async fn terminate(self: &Arc<Self>, grace: Duration) {
        let mut ended = std::pin::pin!(async {
            if self.terminate_on_thread(grace).await.is_err() {
                // There is no thread to spare.
                while !self.work.running().is_empty() {
                    self.work.kill_promptly();
                    sleep(KILL_INTERVAL).await;
                }
            }
        });
        if timeout(TERMINATION_TIMEOUT, &mut ended).await.is_err() {
            tracing::warn!(
                "waiting for processes of a command that cannot be killed, because they run as \
                 another user or hang in the kernel: end {}",
                describe(&self.work.running())
            );
            ended.await;
        }
    }

    /// Kills the work without waiting for it.
    pub(super) fn kill(self: &Arc<Self>) {
        self.work.kill_promptly();
        drop(self.terminate_on_thread(Duration::ZERO));
    }

    /// Uses a thread, because a hung process can block reads of `/proc`, and a runtime's pool has
    /// fewer threads than a worker has commands.
    fn terminate_on_thread(self: &Arc<Self>, grace: Duration) -> oneshot::Receiver<()> {
        let (ended_tx, ended_rx) = oneshot::channel();
        let (this, deadline) = (self.clone(), Instant::now() + grace);
        let _ = std::thread::Builder::new().spawn(move || {
            this.work.stop(Signal::SIGTERM);
            this.work.wait_blocking(deadline, || false);
            drop(this);
            let _ = ended_tx.send(());
        });
        ended_rx
    }
}

/// Terminates the unfinished commands of killed workers with this scope, user and machine.
pub(super) async fn terminate_leftovers(scope: u64) {
    let (prefix, since) = (prefix(scope), Instant::now());
    let files = fs::read_dir(std::env::temp_dir()).into_iter().flatten();
    let leftovers = files
        .flatten()
        .filter_map(|file| recover(&file, &prefix, since));
    let leftovers: Vec<_> = leftovers.collect();
    let terminating = leftovers.iter().map(|one| one.terminate(GRACE_TIMEOUT));
    // One process that cannot be killed must not keep this worker from all jobs.
    let _ = timeout(TERMINATION_TIMEOUT, join_all(terminating)).await;
    for stopped in leftovers.iter().filter_map(|one| one.work.stopped()) {
        if !stopped.is_empty() {
            let processes = describe(stopped);
            tracing::warn!("terminated a command that a killed worker had left: {processes}");
        }
    }
}

fn recover(file: &fs::DirEntry, prefix: &str, since: Instant) -> Option<Arc<Supervised>> {
    let marker = file.file_name().into_string().ok()?;
    let (worker, _) = marker.strip_prefix(prefix)?.split_once('.')?;
    // Any user can create files here.
    let metadata = file.metadata().ok()?;
    let is_own = metadata.is_file() && metadata.uid() == geteuid().as_raw();
    if !is_own || parse_process(worker)?.is_running() {
        return None;
    }
    let command = parse_process(&fs::read_to_string(file.path()).ok()?);
    let work = Work::recovered(&marker, command, since)?;
    let (path, file) = (Some(file.path()), None);
    let _record = Record { marker, path, file };
    Some(Arc::new(Supervised { work, _record }))
}

/// Returns how the markers of a scope begin. A process identity is valid only within one boot and
/// PID namespace, so those are included.
fn prefix(scope: u64) -> String {
    static MACHINE: LazyLock<String> = LazyLock::new(|| {
        let boot = fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let namespace = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
        let both = [&boot, namespace.as_os_str().as_encoded_bytes()].concat();
        blake3::hash(&both).to_hex()[..16].into()
    });
    format!("once-work-{scope:x}-{}-", *MACHINE)
}

fn format_process(process: Process) -> String {
    format!("{}-{}", process.pid, process.started_at)
}

fn parse_process(text: &str) -> Option<Process> {
    let (pid, started_at) = text.split_once('-')?;
    Some(Process {
        started_at: started_at.parse().ok()?,
        pid: Pid::from_raw(pid.parse().ok()?),
    })
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::supervisor::MARKER_ENV;

    #[tokio::test]
    async fn only_work_of_a_dead_worker_in_the_same_scope_is_a_leftover() {
        let scope: u64 = rand::random();
        let this = Process::of(getpid()).unwrap();
        // A dead worker whose ID this process has reused.
        let started_at = this.started_at - 1;
        let dead = Process { started_at, ..this };
        for (of_scope, worker, is_leftover) in [
            (scope, this, false),
            (!scope, dead, false),
            (scope, dead, true),
        ] {
            let marker = format!("{}{}.0", prefix(of_scope), format_process(worker));
            let mut command = Command::new("sleep");
            let mut child = command.arg("150").env(MARKER_ENV, &marker).spawn().unwrap();
            // The environment is not readable during an `exec`.
            while fs::read(format!("/proc/{}/environ", child.id()))
                .unwrap()
                .is_empty()
            {
                sleep(Duration::from_millis(5)).await;
            }
            let path = std::env::temp_dir().join(&marker);
            fs::write(&path, "").unwrap();
            terminate_leftovers(scope).await;
            assert_eq!(child.try_wait().unwrap().is_some(), is_leftover);
            assert_eq!(fs::remove_file(path).is_err(), is_leftover);
            let _ = child.kill();
            child.wait().unwrap();
        }
    }
}
