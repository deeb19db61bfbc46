//! Runs a job's command in its own session, and captures its output.
//!
//! Invariant: unless the command succeeds by itself, all its descendants have ended before its
//! result is returned.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::fchown;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, OnceLock};

use nix::sys::signal::Signal;
use nix::unistd::{Pid, User, geteuid};
use process_wrap::tokio::{CommandWrap, CommandWrapper, ProcessSession};
use tokio::net::unix::pipe::Receiver;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::output_log::OutputLog;
use super::supervised::{CommandRecord, GRACE_TIMEOUT, Supervised, warn_if_marker_is_unreadable};
pub(crate) use super::supervised::{TERMINATION_TIMEOUT, terminate_leftovers};
use crate::engine::state_machine::task::{Failure, Outcome};
use crate::job::outcome::{ActionResult, OutputTail};
use crate::supervisor::{MARKER_ENV, ProcessEntry, SETTLE_TIMEOUT, describe, describe_first};

/// Prefix of the voter's environment variables. They include secrets, so commands do not inherit
/// them.
const VOTER_ENV_PREFIX: &str = "ONCE_";

/// The environment variable that marks a command as running on behalf of a cluster, so that a
/// nested `once` without a ticket does not use local state.
pub const OUTER_CLUSTER: &str = "ONCE_OUTER_CLUSTER";

/// Called with each command before it starts. `once serve` uses it to undo its changes to the
/// settings that a process inherits.
pub static BEFORE_SPAWN: OnceLock<CommandHook> = OnceLock::new();

type CommandHook = Box<dyn Fn(&mut Command) + Send + Sync>;

/// The first descriptor after the standard streams.
const FIRST_NON_STDIO_FD: i32 = 3;

/// The size of one read of the output, and the number of such reads after the command exits. The
/// number is bounded because a background child may keep writing forever.
const CHUNK_BYTES: usize = 4 * 1024;
const DRAIN_CHUNKS_MAX: usize = 256;

/// How many terminated processes the history names. It has little space, which the error message
/// needs too.
const ENDED_NAMED_MAX: usize = 2;

/// Runs a command with the additional variables `env`, as `user` if given, passes its output to
/// `log` and captures the end of it. If `interrupt` resolves first, terminates the command and
/// returns that result, whatever the exit status. Dropping the future kills the command and its
/// descendants.
///
/// If this process is killed, [`terminate_leftovers`] finds the command by its `scope`.
pub(crate) async fn command(
    argv: &[String],
    key: &str,
    env: &[(&str, &str)],
    user: Option<&str>,
    scope: u64,
    mut log: Option<OutputLog>,
    interrupt: impl Future<Output = ActionResult>,
) -> ActionResult {
    let Some((program, arguments)) = argv.split_first() else {
        return ActionResult::failed("the command is empty");
    };

    let mut command = build_command(program, arguments, key, env);
    let user = match user.map(|user| run_as(&mut command, user)).transpose() {
        Ok(user) => user,
        Err(reason) => return ActionResult::failed(reason),
    };

    let record = CommandRecord::create(scope);
    command.env(MARKER_ENV, &record.marker);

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

    let (child, output) = match spawned {
        Ok(spawned) => spawned,
        Err(error) => {
            let cause = describe_exec_error(&error);
            return ActionResult::failed(format!("cannot start {program:?}: {cause}"));
        }
    };

    if let Some(id) = child.id() {
        let is_other_user = user.is_some_and(|user| user != geteuid().as_raw());
        warn_if_marker_is_unreadable(Pid::from_raw(id as i32), is_other_user);
    }

    let mut running = Running::new(child, record);
    let mut tail = OutputTail::default();
    let mut capture = |chunk: &[u8]| {
        tail.push(chunk);
        if let Some(log) = &mut log {
            log.push(chunk);
        }
    };

    // Reading continues during termination, or a command that logs its cleanup could block.
    let reading = async {
        read_all(&output, &mut capture).await;
        std::future::pending().await
    };
    let end = tokio::select! {
        end = running.wait_or_terminate(interrupt) => end,
        never = reading => never,
    };

    // A log filter may still be writing. After a failure, the wait for the process tree has covered
    // it. If the command has left nothing behind, the pipe is closed and this returns immediately.
    if end.result.outcome.is_success() {
        let _ = timeout(SETTLE_TIMEOUT, read_all(&output, &mut capture)).await;
    }

    if let Err(error) = read_remaining(output, &mut capture) {
        tracing::warn!(%error, "cannot read the output of {program:?}");
    }

    if !end.ended.is_empty() {
        let processes = describe(&end.ended);
        tracing::warn!(key, "ended the unfinished work of {program:?}: {processes}");

        // The result of an interruption already implies that the process tree was terminated.
        if !end.is_interrupted {
            let first = describe_first(ENDED_NAMED_MAX, &end.ended);
            tail.push(format!("\nonce: ended {first}").as_bytes());
        }
    }

    end.result.with_output(tail.as_bytes())
}

/// Describes why a program could not be executed. The kernel reports a missing interpreter, as of a
/// script with Windows line endings, like a missing program.
pub fn describe_exec_error(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => format!("{error}: check the program or its interpreter"),
        _ => error.to_string(),
    }
}

fn outcome_of(exit_status: io::Result<ExitStatus>) -> Outcome {
    match exit_status {
        Ok(status) if status.success() => Outcome::SUCCESS,
        Ok(status) => Outcome::Failed(match status.code() {
            Some(code) => Failure::Exit(code),
            None => signal_failure(status.signal().unwrap_or(0)),
        }),
        Err(error) => Outcome::failed(format!("cannot wait for the command: {error}")),
    }
}

/// Describes a signal by its number and name. Only the worker can name it, because the numbers
/// differ between systems. The text of [`Failure::Signal`] must not change either, because every
/// voter stores it in notifications.
fn signal_failure(number: i32) -> Failure {
    let failure = Failure::Signal(number);
    match Signal::try_from(number) {
        Ok(name) => Failure::Error(format!("{failure} ({name})")),
        Err(_) => failure,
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

    if let Some(hook) = BEFORE_SPAWN.get() {
        hook(&mut command);
    }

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

/// A command that has been spawned. Dropping it before it has ended kills it with its descendants.
struct Running {
    command: Child,
    processes: Option<Arc<Supervised>>,
}

/// How a command's process tree has ended.
struct End {
    result: ActionResult,
    is_interrupted: bool,
    /// The processes that had to be signaled.
    ended: Vec<ProcessEntry>,
}

impl Running {
    fn new(command: Child, record: CommandRecord) -> Self {
        let pid = command.id().map(|id| Pid::from_raw(id as i32));
        let processes = pid.map(|pid| Supervised::new(pid, record));
        Self { command, processes }
    }

    /// Waits for the command or for `interrupt`. If the command has failed or was interrupted, also
    /// terminates whatever remains of its process tree.
    async fn wait_or_terminate(&mut self, interrupt: impl Future<Output = ActionResult>) -> End {
        let (result, is_interrupted) = tokio::select! {
            biased;
            status = self.command.wait() => (ActionResult::from(outcome_of(status)), false),
            result = interrupt => (result, true),
        };

        let mut ended = Vec::new();
        if let Some(processes) = &self.processes {
            // Processes that a failed command has left behind would run concurrently with the retry
            // or the next tick.
            let has_failed = !result.outcome.is_success();
            if is_interrupted || (has_failed && !processes.settle().await) {
                (ended, _) = tokio::join!(processes.terminate(GRACE_TIMEOUT), self.command.wait());
            }
        }
        self.processes = None;

        End {
            result,
            is_interrupted,
            ended,
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(processes) = &self.processes {
            processes.kill();
        }
    }
}

/// Reads what a command wrote before it exited. That output is already in the pipe, but the runtime
/// may not have seen the readiness event, so this reads from the descriptor directly.
fn read_remaining(output: Receiver, mut capture: impl FnMut(&[u8])) -> io::Result<()> {
    let mut pipe = File::from(output.into_nonblocking_fd()?);
    let mut chunk = [0; CHUNK_BYTES];
    for _ in 0..DRAIN_CHUNKS_MAX {
        match pipe.read(&mut chunk) {
            Ok(0) | Err(_) => break,
            Ok(count) => capture(&chunk[..count]),
        }
    }

    // Keep draining the pipe, because background children may continue to write.
    let background_output = Receiver::from_owned_fd(pipe.into())?;
    tokio::spawn(async move { read_all(&background_output, |_| {}).await });
    Ok(())
}

/// Reads until every writer has closed the pipe.
async fn read_all(output: &Receiver, mut capture: impl FnMut(&[u8])) {
    let mut chunk = [0; CHUNK_BYTES];
    while output.readable().await.is_ok() {
        match output.try_read(&mut chunk) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => return,
            Ok(count) => capture(&chunk[..count]),
        }

        // Yield, so that a command that never stops writing cannot starve its own timeout.
        tokio::task::consume_budget().await;
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;
    use std::io::Write as _;
    use std::time::Duration;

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
    async fn missing_interpreter_is_named_as_a_cause() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("report");
        let argv = [file.display().to_string()];

        // Another process writes the script, or a concurrent fork could keep it open for writing.
        let write = ["sh", "-c", r#"printf '#!/bin/sh\r\n' > "$0""#, &argv[0]].map(String::from);
        command(&write, "k", &[], None, 0, None, pending()).await;

        for (mode, is_named) in [(0o755, true), (0o644, false)] {
            std::fs::set_permissions(&file, PermissionsExt::from_mode(mode)).unwrap();
            let reason = command(&argv, "k", &[], None, 0, None, pending())
                .await
                .reason();
            assert!(reason.starts_with("cannot start"), "{reason}");
            assert_eq!(reason.contains("or its interpreter"), is_named, "{reason}");
        }
    }

    #[tokio::test]
    async fn cancelled_command_is_killed_with_its_children() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pid");
        let mut argv = script(&file, "wait");
        if cfg!(target_os = "linux") {
            argv[2].insert_str(0, "setsid ");
        }
        let running = command(&argv, "k", &[], None, 0, None, pending());
        let child = tokio::select! {
            outcome = running => panic!("the command exited early: {outcome:?}"),
            child = wait_for_child_pid(&file) => child,
        };
        while is_alive(child) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test]
    async fn interrupt_waits_for_the_cleanup_of_a_child_that_outlives_the_command() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pid");
        // The child cleans up only after the command has been reaped.
        let cleanup = "while kill -0 $PPID 2>&-; do sleep 0.01; done; echo cleaned up; exit";
        let [_, _, start] = script(&file, "wait");
        let child = format!("trap '{cleanup}' TERM; {start}");
        let argv = ["sh", "-c", r#"sh -c "$0" & wait"#, &child].map(String::from);
        let interrupt = async {
            wait_for_child_pid(&file).await;
            ActionResult::failed("interrupted")
        };
        let result = command(&argv, "k", &[], None, 0, None, interrupt).await;
        assert_eq!(result.reason(), "interrupted: cleaned up");
    }

    #[tokio::test]
    async fn tree_that_ignores_sigterm_is_killed_after_the_grace_period() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pid");
        let script = format!("trap '' TERM; {}", script(&file, "wait")[2]);
        let mut command = build_command("sh", &["-c".into(), script], "k", &[]);
        isolate(&mut command).unwrap();
        let mut running = Running::new(command.spawn().unwrap(), CommandRecord::create(0));
        let child = wait_for_child_pid(&file).await;
        let processes = running.processes.take().unwrap();
        let grace = Duration::from_millis(20);
        let (_, status) = tokio::join!(processes.terminate(grace), running.command.wait());
        assert_eq!(status.unwrap().signal(), Some(Signal::SIGKILL as i32));
        while is_alive(child) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test]
    async fn background_child_survives_normal_exit() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pid");
        let result = command(&script(&file, "exit 0"), "k", &[], None, 0, None, pending()).await;
        assert_eq!(result.outcome, Outcome::SUCCESS);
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
        let outcome = command(&argv, "k", &[], None, 0, None, pending())
            .await
            .outcome;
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
        let outcome = command(&argv, "k", &[], Some("nobody"), 0, None, pending())
            .await
            .outcome;
        assert_eq!(outcome, Outcome::SUCCESS);
    }
}
