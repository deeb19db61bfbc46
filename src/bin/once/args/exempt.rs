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
