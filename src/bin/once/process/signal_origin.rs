//! Distinguishes Ctrl-C, which the terminal sends to the whole process group, from `kill`, which
//! reaches only `once`. Forwarding the first would deliver it to the command twice.

use std::fs::File;

use nix::errno::Errno;
use nix::unistd::{Pid, getpgrp, getsid, tcgetpgrp};
use signal_hook::low_level::siginfo::{Cause, Origin};

/// Returns whether the terminal generated this SIGINT or SIGQUIT.
pub(super) fn is_from_terminal(origin: &Origin) -> bool {
    if cfg!(target_os = "linux") {
        return origin.cause == Cause::Kernel;
    }

    // Other systems do not report the kernel as the cause, so the origin must be inferred.
    let sender = origin.process.map(|process| Pid::from_raw(process.pid));
    is_in_foreground() && may_be_terminal(sender)
}

/// Returns whether this process is in the terminal's foreground process group, the only one that
/// the terminal signals.
fn is_in_foreground() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(&terminal) == Ok(getpgrp()))
}

/// Returns whether a signal from `sender` may have come from the terminal.
///
/// macOS has no `SI_KERNEL`. It reports the process that wrote the keystroke to the terminal as the
/// sender: a terminal emulator or sshd, which is alive and outside this session. The built-in
/// `kill` of a shell in another terminal looks the same, so its SIGINT is not forwarded.
fn may_be_terminal(sender: Option<Pid>) -> bool {
    let Some(sender) = sender.filter(|pid| pid.as_raw() > 0) else {
        return true;
    };
    let session = getsid(Some(sender));
    session != Err(Errno::ESRCH) && session != getsid(None)
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use process_wrap::tokio::{CommandWrap, ProcessSession};

    use super::*;

    #[tokio::test]
    async fn only_a_live_sender_outside_the_session_may_be_the_terminal() {
        assert!(may_be_terminal(None));
        assert!(!may_be_terminal(Some(Pid::this())));

        let mut exited = Command::new("true").spawn().unwrap();
        exited.wait().unwrap();
        assert!(!may_be_terminal(Some(Pid::from_raw(exited.id() as i32))));

        let mut command = CommandWrap::with_new("sleep", |command| {
            command.arg("1000").kill_on_drop(true);
        });
        let outside = command.wrap(ProcessSession).spawn().unwrap();
        assert!(may_be_terminal(
            outside.id().map(|id| Pid::from_raw(id as i32))
        ));
    }
}
