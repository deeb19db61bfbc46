//! A network namespace that has only loopback.

use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use anyhow::Result;

use crate::child::find;

/// The hidden flag that marks a process as already isolated.
pub const FLAG: &str = "--isolated";

/// Re-executes this program in a new network namespace. Returns if none can be created.
pub fn enter(args: &[String]) -> Result<()> {
    let (Some(unshare), Some(ip)) = (find("unshare"), find("ip")) else {
        return Ok(());
    };
    let command = |then: &str| {
        let mut command = Command::new(&unshare);
        command.arg("--net");
        // An unprivileged user needs a user namespace for that.
        if !is_root() {
            command.arg("--map-root-user");
        }
        command.args(["sh", "-c"]);
        command.arg(format!("\"$0\" link set lo up && {then}"));
        command.arg(&ip);
        command
    };
    let mut trial = command("true");
    let trial = trial.stdin(Stdio::null()).stderr(Stdio::null()).status();
    if !trial.is_ok_and(|status| status.success()) {
        return Ok(());
    }
    let mut command = command("exec \"$@\"");
    command.arg(std::env::current_exe()?).arg(FLAG).args(args);
    // It returns only if it fails.
    Err(command.exec().into())
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}
