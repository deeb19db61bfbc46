//! Reads the process table from `/proc`. See proc_pid_stat(5).

use std::collections::BTreeSet;
use std::sync::{Arc, LazyLock, Mutex, OnceLock};
use std::time::Instant;
use std::{fmt, fs};

use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::{Pid, getpgid, getpid, getsid};

use crate::sync::lock;

/// The environment variable by which the orphans of a job's command are recognized.
pub(crate) const MARKER_ENV: &str = "ONCE_WORK_ID";

/// Identifies a process even if its ID is reused. Processes are ordered by creation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    /// In clock ticks since boot, or 0 if the process is hidden.
    pub(crate) started_at: u64,
    pub(crate) pid: Pid,
}

impl Process {
    /// Returns the process with this ID, even if it is a zombie.
    pub(crate) fn of(pid: Pid) -> Option<Self> {
        Some(Entry::read(pid)?.process)
    }

    /// Returns a value that is ordered after all existing processes and before all future ones.
    /// Clock ticks are too coarse for that, so it is the identity of a new thread.
    pub fn now() -> Option<Self> {
        let thread = std::thread::Builder::new().spawn(|| Entry::read("thread-self"));
        Some(thread.ok()?.join().ok()??.process)
    }

    pub(crate) fn is_running(self) -> bool {
        match Entry::read(self.pid) {
            Some(entry) => entry.process == self && !entry.has_exited,
            None => kill(self.pid, None) != Err(Errno::ESRCH),
        }
    }
}

/// A process as one scan saw it. It is displayed with its name and ID.
#[derive(Clone)]
pub struct Entry {
    /// Its identity.
    pub process: Process,
    pub(super) parent: Pid,
    pub(super) group: Pid,
    pub(super) session: Pid,
    pub(super) is_stopped: bool,
    has_exited: bool,
    pub(super) name: String,
    marker: OnceLock<Option<Vec<u8>>>,
}

impl Entry {
    /// Reads `/proc/{dir}/stat`.
    pub fn read(dir: impl fmt::Display) -> Option<Self> {
        let stat = has_proc().then(|| fs::read(format!("/proc/{dir}/stat")));
        let stat = stat?.ok()?;
        // The program's name may contain any bytes.
        let stat = String::from_utf8_lossy(&stat);
        let (pid, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;
        let fields: Vec<&str> = rest.split(' ').collect();
        let field = |number: usize| fields.get(number - 3).copied();
        let id = |text: &str| text.parse().ok().map(Pid::from_raw);
        Some(Self {
            process: Process {
                started_at: field(22)?.parse().ok()?,
                pid: id(pid)?,
            },
            parent: id(field(4)?)?,
            group: id(field(5)?)?,
            session: id(field(6)?)?,
            is_stopped: field(3)? == "T",
            // A process whose main thread has ended shows as a zombie while its other threads run.
            has_exited: matches!(field(3)?, "Z" | "X") && matches!(field(20)?, "0" | "1"),
            name: name.into(),
            marker: OnceLock::new(),
        })
    }

    /// Describes a child of this process that `/proc` does not show.
    pub(super) fn hidden(pid: Pid) -> Self {
        Self {
            process: Process { started_at: 0, pid },
            parent: getpid(),
            group: getpgid(Some(pid)).unwrap_or(pid),
            session: getsid(Some(pid)).unwrap_or(pid),
            is_stopped: false,
            has_exited: false,
            name: "a process".into(),
            marker: OnceLock::from(None),
        }
    }

    /// Returns whether the process was started with this value of [`MARKER_ENV`].
    pub(super) fn has_marker(&self, marker: &str) -> bool {
        let read = || {
            let environment = fs::read(format!("/proc/{}/environ", self.process.pid)).ok()?;
            let mut variables = environment.split(|byte| *byte == 0);
            let value = variables.find_map(|variable| {
                variable
                    .strip_prefix(MARKER_ENV.as_bytes())?
                    .strip_prefix(b"=")
            });
            value.map(Vec::from)
        };
        self.marker.get_or_init(read).as_deref() == Some(marker.as_bytes())
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (pid {})", self.name.escape_debug(), self.process.pid)
    }
}

/// Lists the first few processes for a message.
pub fn describe(processes: &[Entry]) -> String {
    const NAMED_MAX: usize = 8;
    let named = processes.iter().take(NAMED_MAX).map(Entry::to_string);
    let named = named.collect::<Vec<_>>().join(", ");
    match processes.len().saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Returns whether `/proc` exists and shows this PID namespace. The IDs of another namespace would
/// name unrelated processes here.
pub fn has_proc() -> bool {
    static HAS_PROC: LazyLock<bool> = LazyLock::new(|| {
        fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == &*getpid().to_string())
    });
    *HAS_PROC
}

/// Returns the running processes, oldest first, from a scan that began after `since`.
///
/// Concurrent callers share a scan, or stopping a thousand commands would take quadratic time.
pub(super) fn scan(since: Instant) -> Option<Arc<[Entry]>> {
    static LATEST: Mutex<Option<(Instant, Arc<[Entry]>)>> = Mutex::new(None);
    let mut latest = lock(&LATEST);
    if latest.as_ref().is_none_or(|(began, _)| *began <= since) {
        *latest = Some((Instant::now(), read_table()?.into()));
    }
    latest.as_ref().map(|(_, table)| table.clone())
}

fn read_table() -> Option<Vec<Entry>> {
    let dirs = fs::read_dir("/proc").ok().filter(|_| has_proc())?.flatten();
    let pids = dirs.filter_map(|dir| dir.file_name().to_str()?.parse::<i32>().ok());
    let mut table: Vec<Entry> = pids.filter_map(Entry::read).collect();
    // `hidepid` hides setuid programs and ssh-agent even from their parent, but not from this list.
    let seen: BTreeSet<Pid> = table.iter().map(|entry| entry.process.pid).collect();
    for thread in fs::read_dir("/proc/self/task").ok()?.flatten() {
        let children = fs::read_to_string(thread.path().join("children")).unwrap_or_default();
        let children = children.split_whitespace().flat_map(str::parse);
        let unseen = children
            .map(Pid::from_raw)
            .filter(|pid| !seen.contains(pid));
        table.extend(unseen.map(|pid| Entry::read(pid).unwrap_or_else(|| Entry::hidden(pid))));
    }
    table.retain(|entry| !entry.has_exited);
    table.sort_unstable_by_key(|entry| entry.process);
    Some(table)
}
