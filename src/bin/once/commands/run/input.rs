//! The input of a command that has nothing to do.

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;

use nix::unistd::getppid;
use tokio::task::spawn_blocking;

/// If one line makes up so much, in bytes, the input has no end: `yes` writes such a one.
const SAME_LINE_MAX: usize = 1024 * 1024;

/// Reads the input to its end, if it comes from another command of a pipeline. Otherwise SIGPIPE
/// would end that command, and with `set -o pipefail` the whole script.
pub(super) async fn skip() {
    if is_of_pipeline() {
        // An error changes nothing: the other command has ended, or ends now.
        let _ = spawn_blocking(|| read_to_end(io::stdin())).await;
    }
}

fn read_to_end(mut input: impl Read) -> io::Result<()> {
    let mut begin = Vec::new();
    let mut limited = input.by_ref().take(SAME_LINE_MAX as u64);
    limited.read_to_end(&mut begin)?;
    let line = begin.iter().position(|byte| *byte == b'\n');
    let is_same = line.is_some_and(|end| begin.starts_with(&begin[end + 1..]));
    if begin.len() < SAME_LINE_MAX || !is_same {
        io::copy(&mut input, &mut io::sink())?;
    }
    Ok(())
}

/// Whether this process alone reads the pipe. The parent reads it, too, if it is a script that comes
/// from a pipe, or a loop such as `while read`. A program that writes to the pipe itself may never
/// close it. Without `/proc` nobody knows.
fn is_of_pipeline() -> bool {
    let Ok(pipe) = fs::read_link("/proc/self/fd/0") else {
        return false;
    };
    let Ok(of_parent) = fs::read_dir(format!("/proc/{}/fd", getppid())) else {
        return false;
    };
    let is_used = |file: fs::DirEntry| {
        let mode = file.path().symlink_metadata();
        let is_written = mode.is_ok_and(|about| about.permissions().mode() & 0o200 != 0);
        let is_same = fs::read_link(file.path()).is_ok_and(|other| other == pipe);
        // A shell has other numbers for the pipes that it makes for its commands.
        is_same && (is_written || file.file_name() == "0")
    };
    pipe.to_string_lossy().starts_with("pipe:") && !of_parent.flatten().any(is_used)
}
