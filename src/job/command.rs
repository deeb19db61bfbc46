//! Runs a job's command in its own session. Cancelling it kills the whole process group.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::fchown;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, User};
use process_wrap::tokio::{CommandWrap, CommandWrapper, ProcessSession};
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, Command};

use super::outcome::OutputTail;
use crate::engine::state_machine::task::{Failure, Outcome};

/// Prefix of the voter's environment variables. They include secrets, so commands do not inherit
/// them.
const VOTER_ENV_PREFIX: &str = "ONCE_";

/// The environment variable that marks a command as running on behalf of a cluster, so that a
/// nested `once` warns if it has no ticket.
pub const OUTER_CLUSTER: &str = "ONCE_OUTER_CLUSTER";

/// The first descriptor after the standard streams.
const FIRST_NON_STDIO_FD: i32 = 3;

/// The size of one read of the output, and the number of such reads after the command exits. The
/// number is bounded because a background child may keep writing forever.
const CHUNK_BYTES: usize = 4 * 1024;
const DRAIN_CHUNKS_MAX: usize = 256;

/// Runs a command with the additional variables `env`, as `user` if given, and captures the end of
/// its output in `tail`. Dropping the future kills the command's process group.
pub(super) async fn command(
    argv: &[String],
    key: &str,
    env: &[(&str, &str)],
    user: Option<&str>,
    tail: &mut OutputTail,
) -> Outcome {
    let Some((program, arguments)) = argv.split_first() else {
        return Outcome::failed("the command is empty");
    };
    let mut command = build_command(program, arguments, key, env);
    let user = match user.map(|user| run_as(&mut command, user)).transpose() {
        Ok(user) => user,
        Err(reason) => return Outcome::failed(reason),
    };
    let spawned = io::pipe().and_then(|(output, input)| {
        // Scripts open `/dev/stderr`, which requires owning the pipe. If a container forbids the
        // change of owner, only those scripts fail.
        if user.is_some() {
            let _ = fchown(&input, user, None);
        }
        command.stdout(input.try_clone()?).stderr(input);
        let output = Receiver::from_owned_fd(output.into())?;
        isolate(&mut command)?;
        Ok((command.spawn()?, output))
    });
    // Close our copies of the pipe's write end, or the reader would never see EOF.
    drop(command);
    let exit_status = match spawned {
        Ok((child, output)) => ProcessGroup(child).wait_for_exit(output, tail).await,
        Err(error) => return Outcome::failed(format!("cannot start {program:?}: {error}")),
    };
    match exit_status {
        Ok(status) if status.success() => Outcome::SUCCESS,
        Ok(status) => Outcome::Failed(match status.code() {
            Some(code) => Failure::Exit(code),
            None => Failure::Signal(status.signal().unwrap_or(0)),
        }),
        Err(error) => Outcome::failed(format!("cannot wait for the command: {error}")),
    }
}

fn build_command(program: &str, arguments: &[String], key: &str, env: &[(&str, &str)]) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name
            .as_encoded_bytes()
            .starts_with(VOTER_ENV_PREFIX.as_bytes())
        {
            command.env_remove(name);
        }
    }
    command
        .args(arguments)
        .env("ONCE_IDEMPOTENCY_KEY", key)
        .env(OUTER_CLUSTER, "1")
        .envs(env.iter().copied())
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

/// Detaches the command from this process's terminal and file descriptors.
///
/// The command may run as a less privileged user. With the terminal, it could inject input into the
/// shell that started this process.
fn isolate(command: &mut Command) -> io::Result<()> {
    ProcessSession.pre_spawn(command, &CommandWrap::with_new("", |_| {}))?;
    // The standard library sets close-on-exec on what it opens, but not on inherited descriptors.
    close_fds::set_fds_cloexec_threadsafe(FIRST_NON_STDIO_FD, &[]);
    Ok(())
}

/// Configures the command to run as user `name`, and returns that user's UID.
fn run_as(command: &mut Command, name: &str) -> Result<u32, String> {
    let user = User::from_name(name).map_err(|error| error.to_string());
    let user = user.and_then(|user| user.ok_or("no such user".into()));
    let user = user.map_err(|error| format!("cannot run the command as {name}: {error}"))?;
    let uid = user.uid.as_raw();
    // Setting the UID also drops root's supplementary groups.
    command
        .uid(uid)
        .gid(user.gid.as_raw())
        .env("HOME", user.dir)
        .env("USER", name)
        .env("LOGNAME", name)
        .current_dir("/");
    Ok(uid)
}

/// A command and its descendants. Dropping it before the command has been reaped kills them all.
struct ProcessGroup(Child);

impl ProcessGroup {
    async fn wait_for_exit(
        mut self,
        output: Receiver,
        tail: &mut OutputTail,
    ) -> io::Result<ExitStatus> {
        let reading = async {
            read_all(&output, tail).await;
            std::future::pending::<()>().await;
        };
        let status = tokio::select! {
            status = self.0.wait() => status,
            () = reading => unreachable!("the reader never completes"),
        };
        // The command's own output is in the pipe by now, but the runtime may not have seen the
        // readiness event, so read it directly.
        let mut pipe = File::from(output.into_nonblocking_fd()?);
        let mut chunk = [0; CHUNK_BYTES];
        for _ in 0..DRAIN_CHUNKS_MAX {
            match pipe.read(&mut chunk) {
                Ok(0) | Err(_) => break,
                Ok(count) => tail.push(&chunk[..count]),
            }
        }
        // Keep draining the pipe, because background children may continue to write.
        let background_output = Receiver::from_owned_fd(pipe.into())?;
        tokio::spawn(async move { read_all(&background_output, &mut OutputTail::default()).await });
        status
    }
}

/// Reads until every writer has closed the pipe.
async fn read_all(output: &Receiver, tail: &mut OutputTail) {
    let mut chunk = [0; CHUNK_BYTES];
    while output.readable().await.is_ok() {
        match output.try_read(&mut chunk) {
            Ok(0) => return,
            Ok(count) => tail.push(&chunk[..count]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => return,
        }
        // Yield, so that a command that never stops writing cannot starve its own timeout.
        tokio::task::consume_budget().await;
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // A reaped child has no ID, which prevents signaling a recycled PID.
        if let Some(group) = self.0.id() {
            // The group may already be empty.
            let _ = killpg(Pid::from_raw(group as i32), Signal::SIGKILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use std::io::Write as _;

    use super::*;

    /// Returns a command that starts a background child and writes its PID to `file`.
    fn script(file: &std::path::Path, then: &str) -> [String; 3] {
        let file = file.display();
        let script = format!("sleep 1000 & echo $! > {file}.new; mv {file}.new {file}; {then}");
        ["sh".into(), "-c".into(), script]
    }

    async fn wait_for_child_pid(file: &std::path::Path) -> nix::unistd::Pid {
        loop {
            if let Ok(text) = std::fs::read_to_string(file) {
                return nix::unistd::Pid::from_raw(text.trim().parse().unwrap());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// A zombie counts as dead, because the process that inherits it may never reap it.
    fn is_alive(pid: nix::unistd::Pid) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
        match stat {
            Ok(stat) => !stat.contains(") Z "),
            Err(_) => cfg!(not(target_os = "linux")) && nix::sys::signal::kill(pid, None).is_ok(),
        }
    }

    #[tokio::test]
    async fn cancelled_command_is_killed_with_its_children() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pid");
        let argv = script(&file, "wait");
        let mut tail = OutputTail::default();
        let running = command(&argv, "k", &[], None, &mut tail);
        let child = tokio::select! {
            outcome = running => panic!("the command exited early: {outcome:?}"),
            child = wait_for_child_pid(&file) => child,
        };
        while is_alive(child) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test]
    async fn background_child_survives_normal_exit() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pid");
        let mut tail = OutputTail::default();
        assert_eq!(
            command(&script(&file, "exit 0"), "k", &[], None, &mut tail).await,
            Outcome::SUCCESS
        );
        let child = wait_for_child_pid(&file).await;
        assert!(is_alive(child));
        nix::sys::signal::kill(child, nix::sys::signal::Signal::SIGKILL).unwrap();
    }

    #[tokio::test]
    async fn command_inherits_neither_terminal_nor_open_files() {
        use std::os::fd::AsRawFd;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pid");
        // Mimics a descriptor inherited from a shell that ran `exec 9<key`.
        let key = File::open("/dev/null").unwrap();
        rustix::io::fcntl_setfd(&key, rustix::io::FdFlags::empty()).unwrap();
        let argv = script(&file, &format!("[ ! -e /dev/fd/{} ]", key.as_raw_fd()));
        let outcome = command(&argv, "k", &[], None, &mut OutputTail::default()).await;
        let child = wait_for_child_pid(&file).await;
        // A controlling terminal belongs to a single session, so comparing sessions is enough.
        let session = nix::unistd::getsid(Some(child));
        nix::sys::signal::kill(child, Signal::SIGKILL).unwrap();
        assert_ne!(session, nix::unistd::getsid(None));
        assert_eq!(outcome, Outcome::SUCCESS);
    }

    #[tokio::test]
    async fn script_of_another_user_opens_its_standard_streams() {
        if !nix::unistd::geteuid().is_root() {
            let _ = writeln!(
                std::io::stderr(),
                "LEFT OUT: only root can act as other users"
            );
            return;
        }
        let script = "echo out > /dev/stdout && echo err > /dev/stderr";
        let argv = ["sh", "-c", script].map(String::from);
        let mut tail = OutputTail::default();
        let outcome = command(&argv, "k", &[], Some("nobody"), &mut tail).await;
        assert_eq!(outcome, Outcome::SUCCESS);
    }
}
