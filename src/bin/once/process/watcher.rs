//! A process that ends the command of a cluster's `once lock` if that `once` is killed.
//!
//! The lease of a dead `once` expires, so its command would work on beside the next holder. A local
//! lock needs no watcher, because the command inherits it.
//!
//! The watcher is this program under another name. It reads the command's identity from a pipe, and
//! then waits for the pipe to close. A living `once` kills its watcher before it closes the pipe.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::{Duration, Instant};

use nix::unistd::{Pid, setsid};
use raft_once::internal::supervisor::{ProcessTree, has_proc, start_time};
use serde::{Deserialize, Serialize};

/// When the program is invoked under this name, it is a watcher.
pub(crate) const NAME: &str = "once-lock-watcher";

/// What `once` sends through the pipe.
#[derive(Serialize, Deserialize)]
struct Order {
    pid: i32,
    /// Distinguishes the command from a later process with its ID. It is unknown without `/proc`.
    started_at: Option<u64>,
    /// The time between SIGTERM and SIGKILL.
    grace: Duration,
}

/// A running watcher, which is dismissed on drop.
pub(super) struct Watcher {
    process: Child,
    grace: Duration,
}

impl Watcher {
    pub(super) fn spawn(grace: Duration) -> io::Result<Self> {
        // This link still works after an upgrade has replaced the program's file. It also gives the
        // watcher the short name `exe`, so that `pkill -9 once` spares it.
        let program = if has_proc() {
            PathBuf::from("/proc/self/exe")
        } else {
            std::env::current_exe()?
        };

        let process = Command::new(program)
            .arg0(NAME)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        Ok(Self { process, grace })
    }

    pub(super) fn pid(&self) -> Pid {
        Pid::from_raw(self.process.id() as i32)
    }

    /// Names the command, which must not have been reaped yet.
    pub(super) fn watch(&self, command: Pid) {
        let order = Order {
            pid: command.as_raw(),
            started_at: start_time(command),
            grace: self.grace,
        };

        if let (Some(mut pipe), Ok(order)) =
            (self.process.stdin.as_ref(), serde_json::to_vec(&order))
        {
            // This fails only if the watcher has been killed.
            let _ = pipe.write_all(&order);
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        // If the watcher was killed, it has been reaped with the command's orphans, and its ID may
        // belong to another process.
        if let Ok(None) = self.process.try_wait() {
            let _ = self.process.kill();
            let _ = self.process.wait();
        }
    }
}

/// Runs the watcher itself.
pub(crate) fn main() -> ExitCode {
    // Signals for the terminal or for the process group of `once` must not end its watcher.
    let _ = setsid();

    // This returns when the pipe closes. Without an order, no command was started.
    let Ok(order) = serde_json::from_reader::<_, Order>(io::stdin()) else {
        return ExitCode::FAILURE;
    };

    let deadline = Instant::now() + order.grace;
    if let Some(processes) = ProcessTree::abandoned(Pid::from_raw(order.pid), order.started_at) {
        processes.terminate_blocking(deadline, || false);
    }
    ExitCode::SUCCESS
}
