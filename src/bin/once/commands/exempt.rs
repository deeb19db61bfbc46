//! `once exempt`: marks this process so that the supervisors above it leave it alone, and replaces
//! it with the command, whose descendants inherit the mark.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use clap::Args;
use nix::unistd::setsid;
use raft_once::internal::supervisor::{INSIDE_ENV, MARKER_ENV, exempt_this_process};
use raft_once::internal::{OUTER_CLUSTER, describe_exec_error};

use crate::error::{CliError, ExitResult, NOT_EXECUTABLE, NOT_FOUND};

/// The first descriptor after the standard streams.
const FIRST_NON_STDIO_FD: i32 = 3;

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
pub(super) struct ExemptArgs {
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

/// Returns only if the command could not be started.
pub(super) fn exempt(args: &ExemptArgs) -> ExitResult {
    let (program, arguments) = args.command.split_first().expect("clap requires a command");
    let name = program.display();

    exempt_this_process().map_err(|error| {
        let message = format!(
            "cannot exempt {name}: {error}; remove the hard limit on file locks (`ulimit -Hx`)"
        );
        CliError::new(NOT_EXECUTABLE, message)
    })?;

    // Leave the process group, because a worker signals its command's whole group. `setsid` fails
    // only in a group leader, which is either outside the command's group already or is the command
    // itself.
    if needs_own_session(Path::new(program)) {
        let _ = setsid();
    }

    // Close inherited files on exec. A local lock is one of them, and the service would otherwise
    // keep it if the surrounding `once` is killed.
    close_fds::set_fds_cloexec(FIRST_NON_STDIO_FD, &[]);

    // The service is no longer part of the outer process tree, so it may wait for that tree's
    // locks, and use local state.
    let error = Command::new(program)
        .args(arguments)
        .env_remove(INSIDE_ENV)
        .env_remove(MARKER_ENV)
        .env_remove(OUTER_CLUSTER)
        .exec();
    let code = match error.kind() {
        io::ErrorKind::NotFound => NOT_FOUND,
        _ => NOT_EXECUTABLE,
    };
    let cause = describe_exec_error(&error);
    Err(CliError::new(
        code,
        format!("{name} could not be started: {cause}"),
    ))
}

/// Returns whether `program` must get its own session, because it may be part of a job. Elsewhere it
/// keeps the session, whose terminal a prompt needs.
fn needs_own_session(program: &Path) -> bool {
    if std::env::var_os(MARKER_ENV).is_some() {
        return true;
    }

    // setsid(1) leaves the group anyway, and as a group leader it would fork and lose its command's
    // exit code. Only the scripts of jobs have always been able to rely on that fork.
    if program.ends_with("setsid") {
        return false;
    }

    // `sudo` removes the variables of jobs, tasks and locks alike, but a job never has a terminal.
    std::env::var_os(INSIDE_ENV).is_none() && File::open("/dev/tty").is_err()
}
