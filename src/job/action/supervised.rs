//! Ends the process tree of a job's command, even if the worker that started it was killed.
//!
//! While a command runs, a file in the temporary directory is named after its marker and holds its
//! process identity. A file whose worker is dead therefore stands for unfinished work, as opposed
//! to a daemon that a finished command has left behind. The cluster's state cannot distinguish the
//! two, because a retry overwrites the attempt, a deletion removes it, and a command that sends a
//! notification has no attempt.
//!
//! A *scope* is a hash of the cluster's ID and the jobs' namespace. It is part of each marker, so a
//! worker ends only the leftovers of its own cluster and namespace.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::{Arc, Once, OnceLock};
use std::time::{Duration, Instant};

use futures::future::join_all;
use nix::unistd::{Pid, geteuid, getpid};
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::supervisor::{
    Process, ProcessEntry, ProcessTree, SETTLE_TIMEOUT, ScanError, describe, has_proc,
    unless_absent,
};

/// The grace period between SIGTERM and SIGKILL. This plus one heartbeat interval is less than the
/// liveness timeout, so the commands of a worker that shuts down end before another worker retries.
pub(crate) const GRACE_TIMEOUT: Duration = Duration::from_secs(10);

/// The time in which every process tree ends, unless it cannot be killed.
pub(crate) const TERMINATION_TIMEOUT: Duration = Duration::from_secs(11);

/// The delay before retrying a step that has failed for lack of threads, descriptors or memory.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The file that records a running command. The file is removed when this is dropped.
pub(crate) struct CommandRecord {
    /// The name of the file, which the command's processes also have in their environment.
    pub(crate) marker: String,
    /// `None` if the file could not be created.
    path: Option<PathBuf>,
    /// Open until the command has been spawned.
    file: Option<File>,
}

impl CommandRecord {
    /// Records a command before it starts, so that it has a record whenever the worker is killed.
    ///
    /// A failure does not keep the command from starting, because a container may have no writable
    /// directory, and needs none.
    pub(crate) fn create(scope: u64) -> Self {
        let this = this_process();
        let worker = this.map(format_process).unwrap_or_default();
        let prefix = prefix(scope).unwrap_or_default();
        let marker = format!("{prefix}{worker}.{:x}", rand::random::<u64>());
        let path = std::env::temp_dir().join(&marker);

        let warn = |error: &io::Error| {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                tracing::warn!(
                    "cannot write {}: {error}; if this worker is killed, its restart will not end \
                     its commands, so set TMPDIR to a writable directory",
                    path.display()
                );
            });
        };

        // Without this worker's identity in its name, no other worker would recognize the file.
        let file = this.and_then(|_| File::create_new(&path).inspect_err(warn).ok());
        let path = file.is_some().then_some(path);

        Self { marker, path, file }
    }
}

/// Returns this process's identity. A failure to read it is not cached, because it may be
/// temporary.
fn this_process() -> Option<Process> {
    static THIS: OnceLock<Process> = OnceLock::new();
    if let Some(this) = THIS.get() {
        return Some(*this);
    }

    let this = Process::of(getpid())?;
    Some(*THIS.get_or_init(|| this))
}

impl Drop for CommandRecord {
    fn drop(&mut self) {
        if let Some(path) = &self.path {
            let _ = fs::remove_file(path);
        }
    }
}

/// The process tree of a command, with its record.
pub(crate) struct Supervised {
    processes: ProcessTree,
    _record: CommandRecord,
}

impl Supervised {
    /// Tracks a command that has just been spawned with the record's marker.
    pub(crate) fn new(pid: Pid, mut record: CommandRecord) -> Arc<Self> {
        let command = Process::of(pid);
        if let Some((mut file, command)) = record.file.take().zip(command) {
            // An error is ignored, because the marker alone still finds most of the process tree.
            let _ = file.write_all(format_process(command).as_bytes());
        }

        // If the start time is unknown, zero makes the search for orphans consider processes of any
        // age.
        let command = command.unwrap_or(Process { started_at: 0, pid });
        Arc::new(Self {
            processes: ProcessTree::marked(record.marker.clone(), command),
            _record: record,
        })
    }

    /// Waits briefly for the processes that an exited command has left behind, and returns whether
    /// they have all ended by themselves.
    pub(crate) async fn settle(self: &Arc<Self>) -> bool {
        let settling =
            self.on_thread(|processes| processes.settle_blocking(SETTLE_TIMEOUT, <[_]>::is_empty));
        settling.await.unwrap_or(false)
    }

    /// Sends SIGTERM, and SIGKILL after `grace`, and waits until all processes have ended. Returns
    /// the processes that it has signaled. The termination continues if the future is dropped.
    pub(crate) async fn terminate(self: &Arc<Self>, grace: Duration) -> Vec<ProcessEntry> {
        let mut ended = std::pin::pin!(async {
            while self.terminate_on_thread(grace).await.is_err() {
                // There is no thread to spare, perhaps because the process tree has used them up.
                self.processes.kill_promptly();
                sleep(RETRY_BACKOFF).await;
            }
        });

        if timeout(TERMINATION_TIMEOUT, &mut ended).await.is_err() {
            if let Some(delay) = self.processes.explain_delay() {
                tracing::warn!("{delay}");
            }
            ended.await;
        }

        self.processes.ended()
    }

    /// Kills the process tree without waiting for it. Its orphans are killed as soon as the search
    /// for them has found them.
    pub(crate) fn kill(self: &Arc<Self>) {
        self.processes.kill_promptly();
        drop(self.terminate_on_thread(Duration::ZERO));
    }

    fn terminate_on_thread(self: &Arc<Self>, grace: Duration) -> oneshot::Receiver<()> {
        let deadline = Instant::now() + grace;
        self.on_thread(move |processes| processes.terminate_blocking(deadline, || false))
    }

    /// Runs `wait` on a new thread, because the runtime's threads send heartbeats, and its blocking
    /// pool has fewer threads than a worker has commands. The receiver fails if no thread can be
    /// started.
    fn on_thread<T: Send + 'static>(
        self: &Arc<Self>,
        wait: impl FnOnce(&ProcessTree) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (result_tx, result_rx) = oneshot::channel();
        let this = self.clone();
        let _ = std::thread::Builder::new().spawn(move || {
            let result = wait(&this.processes);
            drop(this);
            let _ = result_tx.send(result);
        });
        result_rx
    }
}

/// Warns once if this worker cannot read the marker of `command`, because it then cannot read the
/// markers of the command's orphans either.
pub(crate) fn warn_if_marker_is_unreadable(command: Pid, is_other_user: bool) {
    static WARNING: Once = Once::new();
    if !cfg!(target_os = "linux") || WARNING.is_completed() {
        return;
    }

    // A command of the same user is not checked, because its environment is unreadable for a moment
    // as it starts or exits.
    let is_refused = || {
        File::open(format!("/proc/{command}/environ")).is_err_and(|error| {
            matches!(
                error.kind(),
                io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound
            )
        })
    };
    let (cause, remedy) = if !has_proc() {
        (
            "/proc does not show its processes",
            "mount /proc in its PID namespace",
        )
    } else if is_other_user && is_refused() {
        (
            "it may not read the environment of another user's processes",
            "run it as root with CAP_SYS_PTRACE (in Docker, --cap-add SYS_PTRACE)",
        )
    } else {
        return;
    };

    WARNING.call_once(|| {
        tracing::warn!(
            "this worker cannot recognize the orphans of its commands, because {cause}, so they \
             may run beside the next execution: {remedy}"
        );
    });
}

/// Terminates the unfinished commands of killed workers with this scope, user and machine.
pub(crate) async fn terminate_leftovers(scope: u64) {
    let deadline = Instant::now() + TERMINATION_TIMEOUT;
    let leftovers = loop {
        match find_leftovers(scope).await {
            Ok(leftovers) => break leftovers,
            Err(_) if Instant::now() < deadline => sleep(RETRY_BACKOFF).await,
            Err(error) => {
                tracing::warn!("commands that a killed worker has left may still run: {error}");
                return;
            }
        }
    };

    // The wait has a timeout, because one process that cannot be killed must not keep this worker
    // from running any job.
    let terminating = leftovers
        .iter()
        .map(|processes| processes.terminate(GRACE_TIMEOUT));
    let _ = timeout(TERMINATION_TIMEOUT, join_all(terminating)).await;

    for ended in leftovers.iter().map(|leftover| leftover.processes.ended()) {
        if !ended.is_empty() {
            let processes = describe(&ended);
            tracing::warn!("terminated a command that a killed worker had left: {processes}");
        }
    }
}

async fn find_leftovers(scope: u64) -> Result<Vec<Arc<Supervised>>, ScanError> {
    let prefix = prefix(scope)?;
    let dir = match fs::read_dir(std::env::temp_dir()) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => None,
        dir => unless_absent(dir)?,
    };

    let mut files = Vec::new();
    for file in dir.into_iter().flatten().flatten() {
        files.extend(LeftoverFile::read(&file, &prefix)?);
    }
    if files.is_empty() {
        return Ok(Vec::new());
    }

    let recovering = spawn_blocking(move || recover(files));
    recovering.await.map_err(io::Error::other)?
}

/// The record of a command whose worker is dead.
struct LeftoverFile {
    marker: String,
    path: PathBuf,
    command: Option<Process>,
}

impl LeftoverFile {
    /// Returns `None` unless `file` is the record of a command whose worker is dead.
    fn read(file: &fs::DirEntry, prefix: &str) -> io::Result<Option<Self>> {
        // A marker consists of the prefix, the worker's identity, a dot and a random number.
        let marker = file.file_name().into_string().unwrap_or_default();
        let worker = marker.strip_prefix(prefix);
        let Some(worker) = worker.and_then(|rest| parse_process(rest.split_once('.')?.0)) else {
            return Ok(None);
        };

        // Any user can create files in the temporary directory, so trust only this user's.
        let metadata = file.metadata();
        let is_own = metadata
            .is_ok_and(|metadata| metadata.is_file() && metadata.uid() == geteuid().as_raw());
        if !is_own || worker.is_running()? {
            return Ok(None);
        }

        // If the file is gone, another worker has already ended the command.
        let path = file.path();
        let Some(text) = unless_absent(fs::read(&path))? else {
            return Ok(None);
        };

        let command = parse_process(&String::from_utf8_lossy(&text));
        Ok(Some(Self {
            marker,
            path,
            command,
        }))
    }
}

fn recover(files: Vec<LeftoverFile>) -> Result<Vec<Arc<Supervised>>, ScanError> {
    let host = ProcessTree::scan_host_blocking()?;
    let mut found = Vec::new();
    for file in files {
        // A tree that includes this worker's own process is skipped, and keeps its file. A tree
        // with no process left is still returned, so that its file is removed.
        if let Some(processes) = ProcessTree::recovered(&file.marker, file.command, &host)? {
            found.push((processes, file));
        }
    }

    // Dropping a record removes its file, so none is created while a step can still fail.
    let supervise = |(processes, file): (ProcessTree, LeftoverFile)| {
        let _record = CommandRecord {
            marker: file.marker,
            path: Some(file.path),
            file: None,
        };
        Arc::new(Supervised { processes, _record })
    };
    Ok(found.into_iter().map(supervise).collect())
}

/// Returns the prefix of the markers of a scope. It includes a hash of the boot ID and the PID
/// namespace, because a process identity is valid only within those.
fn prefix(scope: u64) -> io::Result<String> {
    static MACHINE: OnceLock<String> = OnceLock::new();
    let machine = match MACHINE.get() {
        Some(machine) => machine,
        None => {
            let boot = unless_absent(fs::read("/proc/sys/kernel/random/boot_id"))?;
            let namespace = fs::read_link("/proc/self/ns/pid").unwrap_or_default();
            let identity = [
                &boot.unwrap_or_default(),
                namespace.as_os_str().as_encoded_bytes(),
            ]
            .concat();
            MACHINE.get_or_init(|| blake3::hash(&identity).to_hex()[..16].into())
        }
    };

    Ok(format!("once-work-{scope:x}-{machine}-"))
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
            let marker = format!("{}{}.0", prefix(of_scope).unwrap(), format_process(worker));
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
