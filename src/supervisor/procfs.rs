//! Reads single processes from `/proc`. See proc_pid_stat(5) and proc_tid_children(5).
//!
//! Invariant: a read that fails is an error, and never stands for a process that has exited. No
//! function holds more than one descriptor, so they all still work in a process that is close to
//! its limit.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;
use std::sync::LazyLock;

use nix::errno::Errno;
use nix::sys::signal::kill;
use nix::unistd::{Pid, getpgid, getpid, getsid};

/// Enough for most files to be read in one call.
const READ_BYTES: usize = 8 * 1024;

/// The fields of `/proc/PID/stat`, numbered from 1 as in proc_pid_stat(5).
mod stat_field {
    pub(super) const STATE: usize = 3;
    pub(super) const PARENT: usize = 4;
    pub(super) const GROUP: usize = 5;
    pub(super) const SESSION: usize = 6;
    pub(super) const THREAD_COUNT: usize = 20;
    pub(super) const START_TIME: usize = 22;
    pub(super) const VIRTUAL_SIZE: usize = 23;
    pub(super) const CODE_START: usize = 26;
}

/// Identifies a process even if its ID is reused. Processes are ordered by creation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Process {
    /// In clock ticks since boot, or 0 if the process is hidden.
    pub(crate) started_at: u64,
    pub(crate) pid: Pid,
}

impl Process {
    /// Returns the process with this ID, even if it is a zombie, or `None` if `/proc` does not show
    /// it or cannot be read.
    pub(crate) fn of(pid: Pid) -> Option<Self> {
        let entry = ProcessEntry::read_stat(pid).ok().flatten()?;
        Some(entry.process)
    }

    /// Returns a value that is ordered after all existing processes and before all future ones.
    /// Clock ticks are too coarse for that, so it is the identity of a new thread.
    pub fn now() -> Option<Self> {
        let thread = std::thread::Builder::new()
            .spawn(|| ProcessEntry::read_stat("thread-self"))
            .ok()?;
        let stat = thread.join().ok()?;

        let entry = stat.ok().flatten()?;
        Some(entry.process)
    }

    /// Returns whether the process runs. If a hidden process has its ID, that is assumed to be the
    /// same process.
    pub(crate) fn is_running(self) -> io::Result<bool> {
        Ok(ProcessEntry::read(self.pid)?.is_some_and(|entry| entry.is_running_as(self)))
    }
}

/// Returns when the process with this ID was started, in clock ticks since boot, or `None` if
/// `/proc` does not show it.
pub fn start_time(pid: Pid) -> Option<u64> {
    Process::of(pid).map(|process| process.started_at)
}

/// A process as it was last seen. It is displayed with its name and ID.
#[derive(Debug, Clone)]
pub struct ProcessEntry {
    /// The identity of the process.
    pub process: Process,
    pub(super) parent: Pid,
    pub(super) group: Pid,
    pub(super) session: Pid,
    pub(super) name: String,

    pub(super) is_stopped: bool,
    pub(super) has_exited: bool,
    /// Whether the process is in the middle of an `exec`, and has no environment yet.
    pub(super) is_loading: bool,
    /// Whether the process exists although `/proc` does not show it. With `hidepid`, that applies
    /// to setuid programs and ssh-agent even for their parent.
    pub(super) is_hidden: bool,
}

impl ProcessEntry {
    /// Returns the process with this ID, even if it is a zombie or hidden.
    pub fn read(pid: Pid) -> io::Result<Option<Self>> {
        if let Some(entry) = Self::read_stat(pid)? {
            return Ok(Some(entry));
        }

        let exists = kill(pid, None) != Err(Errno::ESRCH);
        Ok(exists.then(|| Self::hidden(pid)))
    }

    /// Returns the process's ID.
    pub fn pid(&self) -> Pid {
        self.process.pid
    }

    fn read_stat(dir: impl fmt::Display) -> io::Result<Option<Self>> {
        let Some(stat) = read_file(format_args!("{dir}/stat"))? else {
            return Ok(None);
        };

        // The program's name may contain any bytes.
        match Self::parse(&String::from_utf8_lossy(&stat)) {
            Some(entry) => Ok(Some(entry)),
            None => Err(io::Error::other(format!("/proc/{dir}/stat is malformed"))),
        }
    }

    fn parse(stat: &str) -> Option<Self> {
        // The name is in parentheses and may itself contain them, so it ends at the last one.
        let (pid, rest) = stat.split_once(" (")?;
        let (name, rest) = rest.rsplit_once(") ")?;

        // The state is the first field after the name.
        let fields: Vec<&str> = rest.split(' ').collect();
        let field = |number: usize| fields.get(number - stat_field::STATE).copied();
        let id = |text: &str| text.parse().ok().map(Pid::from_raw);

        // A process whose main thread has ended shows as a zombie while its other threads run.
        let state = field(stat_field::STATE)?;
        let is_zombie = matches!(state, "Z" | "X");
        let has_exited = is_zombie && matches!(field(stat_field::THREAD_COUNT)?, "0" | "1");

        // During an `exec`, a process has memory but no code. The kernel sets the address of the
        // code after that of the environment, so a process with code has its environment too.
        let has_memory = field(stat_field::VIRTUAL_SIZE)? != "0";
        let is_loading = has_memory && field(stat_field::CODE_START)? == "0";

        Some(Self {
            process: Process {
                started_at: field(stat_field::START_TIME)?.parse().ok()?,
                pid: id(pid)?,
            },
            parent: id(field(stat_field::PARENT)?)?,
            group: id(field(stat_field::GROUP)?)?,
            session: id(field(stat_field::SESSION)?)?,
            name: name.into(),
            is_stopped: state == "T",
            has_exited,
            is_loading,
            is_hidden: false,
        })
    }

    /// Returns the entry for a process that exists, but that `/proc` does not show.
    pub(super) fn hidden(pid: Pid) -> Self {
        Self {
            process: Process { started_at: 0, pid },
            parent: Pid::from_raw(0),
            group: getpgid(Some(pid)).unwrap_or(pid),
            session: getsid(Some(pid)).unwrap_or(pid),
            name: "a process".into(),
            is_stopped: false,
            has_exited: false,
            is_loading: false,
            is_hidden: true,
        }
    }

    /// Returns whether this entry shows that `process`, which had the same ID, still runs.
    pub(super) fn is_running_as(&self, process: Process) -> bool {
        self.is_hidden || (self.process == process && !self.has_exited)
    }
}

impl fmt::Display for ProcessEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (pid {})", self.name.escape_debug(), self.process.pid)
    }
}

/// Lists the first few processes for a message.
pub fn describe(processes: &[ProcessEntry]) -> String {
    const NAMED_MAX: usize = 8;
    describe_first(NAMED_MAX, processes)
}

/// Names the first `count` processes, and counts the others.
pub(crate) fn describe_first(count: usize, processes: &[ProcessEntry]) -> String {
    let named = processes.iter().take(count).map(ProcessEntry::to_string);
    let named = named.collect::<Vec<_>>().join(", ");

    match processes.len().saturating_sub(count) {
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

/// Returns whether the kernel lists the children of a process, which needs `CONFIG_PROC_CHILDREN`.
pub(super) fn lists_children() -> bool {
    static LISTS_CHILDREN: LazyLock<bool> = LazyLock::new(|| {
        let path = format!("/proc/self/task/{}/children", getpid());
        has_proc() && Path::new(&path).exists()
    });
    *LISTS_CHILDREN
}

/// Returns the IDs of all processes that `/proc` shows.
pub(super) fn all_pids() -> io::Result<Vec<Pid>> {
    read_ids("")
}

/// Returns the IDs of a process's threads.
pub(super) fn threads(pid: Pid) -> io::Result<Vec<Pid>> {
    read_ids(&format!("{pid}/task"))
}

/// Returns the IDs of the children of a process with these threads. One can be missing if another
/// child or a thread exits meanwhile.
pub(super) fn children(pid: Pid, threads: &[Pid]) -> io::Result<Vec<Pid>> {
    let mut children = Vec::new();
    for thread in threads {
        let list = read_file(format_args!("{pid}/task/{thread}/children"))?.unwrap_or_default();
        let list = String::from_utf8_lossy(&list);
        let ids = list.split_whitespace().flat_map(str::parse);
        children.extend(ids.map(Pid::from_raw));
    }
    Ok(children)
}

/// Reads `/proc/{path}`. Returns `None` if its process is gone or may not be inspected.
pub(super) fn read_file(path: fmt::Arguments<'_>) -> io::Result<Option<Vec<u8>>> {
    if !has_proc() {
        return Ok(None);
    }

    // `fs::read` would begin with a few bytes, because these files report no size. A list of
    // children should be read in one call, because the kernel resumes it by position: a further
    // read skips a child if an earlier child has exited meanwhile.
    let read = || {
        let mut bytes = Vec::with_capacity(READ_BYTES);
        File::open(format!("/proc/{path}"))?.read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    unless_absent(read())
}

/// Returns the numeric names in `/proc/{dir}`.
fn read_ids(dir: &str) -> io::Result<Vec<Pid>> {
    if !has_proc() {
        return Ok(Vec::new());
    }

    let read = || {
        let mut ids = Vec::new();
        for file in fs::read_dir(format!("/proc/{dir}"))? {
            let id = file?.file_name().to_str().and_then(|id| id.parse().ok());
            ids.extend(id.map(Pid::from_raw));
        }
        Ok(ids)
    };
    Ok(unless_absent(read())?.unwrap_or_default())
}

/// Turns an error that describes the file or its process into `None`. An error that describes the
/// reader, such as `EMFILE` or `ENOMEM`, remains an error.
pub(crate) fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) => match error.raw_os_error().map(Errno::from_raw) {
            Some(Errno::ENOENT | Errno::ESRCH | Errno::EACCES | Errno::EPERM) => Ok(None),
            _ => Err(error),
        },
    }
}
