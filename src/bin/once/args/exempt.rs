//! The arguments of `once exempt`.

use std::ffi::OsString;

use clap::Args;

/// Start a daemon that the surrounding task, lock or job leaves running.
///
/// When a command is stopped, or fails in a job, all processes that it has started are ended. Put
/// `once exempt --` before one that must outlive it, such as a database or a shared ssh master.
/// That process and its descendants are not ended, suspended or awaited, and no lock protects their
/// work.
///
/// `once exempt` replaces itself with the command, so it neither puts it in the background nor
/// redirects its output. Put it after `sudo`, `su` or `runuser`, because they cancel the exemption.
///
/// The daemon inherits only the standard streams, so it does not keep a local lock. In a task or
/// under a lock, it keeps its session, so Ctrl-C and Ctrl-Z reach it unless you add `setsid`. It
/// gets its own session in a job, and wherever it has neither a terminal nor the variables of a
/// surrounding `once`. In a job, `setsid` therefore forks, and needs `--wait` to return the exit
/// code. In the other case, it does so only behind another program, as in `env A=1 setsid`.
///
/// A `once` in the daemon waits for the surrounding task or lock like any other caller, so the
/// surrounding command must not wait for that `once`.
///
/// The exemption is a value of the soft limit on file locks (`ulimit -x`), which Linux does not
/// enforce. It never applies to the command of the task, lock or job itself, and it does not work
/// in these cases:
///
/// The daemon stays in the foreground of `sudo`, `su` or `runuser`, which pass on their own
/// SIGTERM. Let it detach, as with `sudo once exempt -- setsid -f DAEMON`.
///
/// In a job, the daemon is started by a `sudo once run` or `sudo once lock` that has exited since.
/// Let it detach with `setsid -f` too.
///
/// `hidepid` hides the daemon from the surrounding `once` or worker. Run both as the same user, or
/// use a service manager.
///
/// A service manager stops the whole container or cgroup. Give the daemon a unit or container of
/// its own.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples, in the script of a task, lock or job:
  trap 'once exempt -- pg_ctl start -l postgres.log' EXIT
  once exempt -- ssh -o ControlMaster=auto -o ControlPersist=1h db1 true")]
pub(crate) struct ExemptArgs {
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}
