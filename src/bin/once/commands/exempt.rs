//! `once exempt`: marks this process so that the supervisors above it leave it alone, and replaces
//! it with the command, whose descendants inherit the mark.

use std::fs::File;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use nix::unistd::setsid;
use raft_once::internal::supervisor::{INSIDE_ENV, MARKER_ENV, exempt_this_process};
use raft_once::internal::{OUTER_CLUSTER, describe_exec_error};

use crate::args::exempt::ExemptArgs;
use crate::error::{CliError, ExitResult, NOT_EXECUTABLE, NOT_FOUND};

/// The first descriptor after the standard streams.
const FIRST_NON_STDIO_FD: i32 = 3;

/// Returns only if the command could not be started.
pub(crate) fn exempt(args: &ExemptArgs) -> ExitResult {
    let Some((program, arguments)) = args.command.split_first() else {
        return Err(CliError::usage("no command to run"));
    };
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
    // hold it for as long as it runs.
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
