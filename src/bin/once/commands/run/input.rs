//! Drains standard input when the command is skipped, so that the pipeline feeding it does not
//! fail.

use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;

use nix::unistd::getppid;
use tokio::task::spawn_blocking;

/// If one repeated line fills this many bytes, the input is assumed to be endless, like the output
/// of `yes`.
const REPEATED_LINE_BYTES_MAX: usize = 1024 * 1024;

/// Drains standard input if it comes from an earlier command in a pipeline. Otherwise SIGPIPE would
/// kill that command and, with `set -o pipefail`, fail the whole script.
pub(super) async fn drain_stdin() {
    if is_exclusive_pipe() {
        // Errors do not matter: the writer has exited or is about to.
        let _ = spawn_blocking(|| drain(io::stdin())).await;
    }
}

/// Reads and discards `input` to its end, unless it appears to be endless.
fn drain(mut input: impl Read) -> io::Result<()> {
    let mut prefix = Vec::new();
    let mut limited = input.by_ref().take(REPEATED_LINE_BYTES_MAX as u64);
    limited.read_to_end(&mut prefix)?;

    // The prefix repeats one line if it still matches itself after that line is removed.
    let first_newline = prefix.iter().position(|byte| *byte == b'\n');
    let is_repeating = first_newline.is_some_and(|end| prefix.starts_with(&prefix[end + 1..]));
    let is_endless = prefix.len() >= REPEATED_LINE_BYTES_MAX && is_repeating;
    if !is_endless {
        io::copy(&mut input, &mut io::sink())?;
    }
    Ok(())
}

/// Returns whether standard input is a pipe that the parent process does not use. The parent also
/// reads it if it is a piped script or a `while read` loop, and a parent that writes to it may
/// never close it. Returns `false` without `/proc`.
fn is_exclusive_pipe() -> bool {
    let Ok(pipe) = fs::read_link("/proc/self/fd/0") else {
        return false;
    };
    let Ok(parent_fds) = fs::read_dir(format!("/proc/{}/fd", getppid())) else {
        return false;
    };

    let is_used_by_parent = |file: fs::DirEntry| {
        // The permissions of a link in `/proc/PID/fd` show how the descriptor was opened.
        let link = file.path().symlink_metadata();
        let is_write_end = link.is_ok_and(|metadata| metadata.permissions().mode() & 0o200 != 0);
        let is_same_pipe = fs::read_link(file.path()).is_ok_and(|other| other == pipe);

        // A read end counts only as the parent's standard input, because a shell holds the pipes
        // that it creates for its commands under other descriptors.
        is_same_pipe && (is_write_end || file.file_name() == "0")
    };
    pipe.to_string_lossy().starts_with("pipe:") && !parent_fds.flatten().any(is_used_by_parent)
}
