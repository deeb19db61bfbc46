//! The three marks that a supervisor reads from a process.
//!
//! | Mark | Meaning | Stored in |
//! |---|---|---|
//! | marker | It descends from a job's command | the environment |
//! | exemption | It is a service that must be left running | a resource limit |
//! | supervisor | It is a nested `once`, which stops its own process tree | the name of a thread |

use std::io;
use std::ops::Range;
use std::thread::sleep;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::procfs::{ProcessEntry, read_file};

/// The environment variable by which the orphans of a job's command are recognized.
pub const MARKER_ENV: &str = "ONCE_WORK_ID";

/// The signal that makes a nested `once` stop its whole process tree. SIGTERM cannot do that,
/// because `once` forwards it to the command alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StopRequest {
    /// A process with a thread of this name handles the signal. Unlike the program's name, it
    /// survives renaming the binary.
    pub thread_name: &'static str,
    /// The signal to send to that process.
    pub signal: Signal,
}

impl StopRequest {
    /// Neither the kernel nor a language's runtime raises this signal, so a wrapper that forwards
    /// all signals never passes it on by accident.
    #[cfg(target_os = "linux")]
    pub const CURRENT: Option<Self> = Some(Self {
        thread_name: "once-stoppable",
        signal: Signal::SIGSTKFLT,
    });

    /// Other systems have no `/proc` that would show the thread, so nothing sends a request there.
    #[cfg(not(target_os = "linux"))]
    pub const CURRENT: Option<Self> = None;
}

/// The environment variable with the space-separated IDs of the tasks and locks that the outer
/// calls hold.
pub const INSIDE_ENV: &str = "ONCE_INSIDE";

/// The soft limits on file locks that mark an exemption: an arbitrary base, plus the ID of the
/// process that was exempted.
///
/// Linux has not enforced this limit since 2.4.25, all descendants inherit it, and any user can
/// read it. An environment variable would not do, because an ssh master overwrites its environment
/// with its title, and ssh-agent makes it unreadable.
const EXEMPT_LIMITS: Range<u64> = 0x6f00_0000..0x7000_0000;

/// How often a process in the middle of an `exec` is read again.
const LOADING_INTERVAL: Duration = Duration::from_millis(1);

/// Returns the value of [`MARKER_ENV`] with which a process was started, if it may be read. Waits
/// until `deadline` for a process in the middle of an `exec`, as an orphan often is when its
/// command has just exited. The read itself blocks if the process hangs in the kernel.
pub(super) fn read_marker(pid: Pid, deadline: Instant) -> io::Result<Option<Vec<u8>>> {
    // An `exec` that begins and ends during a read truncates it without any sign. The marker
    // therefore counts as missing only if two reads in a row do not find it.
    let mut was_missing = false;
    loop {
        let Some(environment) = read_file(format_args!("{pid}/environ"))? else {
            return Ok(None);
        };

        let mut variables = environment.split(|byte| *byte == 0);
        let marker = variables.find_map(|variable| {
            variable
                .strip_prefix(MARKER_ENV.as_bytes())?
                .strip_prefix(b"=")
        });
        if let Some(marker) = marker {
            return Ok(Some(marker.into()));
        }

        let is_loading = environment.is_empty()
            && ProcessEntry::read(pid)?.is_some_and(|entry| entry.is_loading);
        if is_loading && Instant::now() < deadline {
            was_missing = false;
            sleep(LOADING_INTERVAL);
        } else if was_missing {
            return Ok(None);
        } else {
            was_missing = true;
        }
    }
}

/// Returns the signal of the [`StopRequest`] that a process with these `threads` handles, if any.
pub(super) fn read_stop_signal(pid: Pid, threads: &[Pid]) -> io::Result<Option<Signal>> {
    let Some(request) = StopRequest::CURRENT else {
        return Ok(None);
    };

    for thread in threads.iter().filter(|thread| **thread != pid) {
        let name = read_file(format_args!("{pid}/task/{thread}/comm"))?.unwrap_or_default();
        if name.trim_ascii_end() == request.thread_name.as_bytes() {
            return Ok(Some(request.signal));
        }
    }
    Ok(None)
}

/// Exempts this process and its future descendants from the supervisors above it.
pub fn exempt_this_process() -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        use rustix::process::{Resource, getrlimit, setrlimit};

        let mut limit = getrlimit(Resource::Locks);
        limit.current = Some(EXEMPT_LIMITS.start + u64::from(std::process::id()));
        setrlimit(Resource::Locks, limit)?;
    }
    Ok(())
}

/// Returns whether a process is exempt. An exemption that the command has inherited does not count,
/// because a `once` in an exempt tmux server must still supervise its own command. That is the one
/// that this process has too, or the `inherited` one if another process has started the command.
pub(super) fn is_exempt(pid: Pid, inherited: Option<u64>) -> io::Result<bool> {
    let exemption = read_exemption(pid)?;
    if exemption.is_none() || exemption == inherited {
        return Ok(false);
    }
    Ok(exemption != read_exemption(Pid::this())?)
}

/// Returns the value that identifies a process's exemption, if it has one.
pub(super) fn read_exemption(pid: Pid) -> io::Result<Option<u64>> {
    let limits = read_file(format_args!("{pid}/limits"))?.unwrap_or_default();
    let limits = String::from_utf8_lossy(&limits);

    let row = limits.split_once("Max file locks");
    let soft_limit = row.and_then(|(_, row)| row.split_whitespace().next()?.parse().ok());
    Ok(soft_limit.filter(|limit| EXEMPT_LIMITS.contains(limit)))
}
