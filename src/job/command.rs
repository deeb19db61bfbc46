//! A command of a job: in a session of its own. Its process group is killed as a whole when the
//! command is given up.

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

use super::outcome::Tail;
use crate::engine::state_machine::task::{Failure, Outcome};

/// Settings of the voter, its secrets among them: none is for commands.
const SETTINGS: &str = "ONCE_";

/// Set for a command that runs on behalf of a cluster, so that a `once` in it warns if it has no
/// ticket.
pub const OUTER_CLUSTER: &str = "ONCE_OUTER_CLUSTER";

/// The first descriptor after the standard streams.
const FIRST_FILE: i32 = 3;

/// How many bytes of output are read at once, and how many such pieces are read after the end of
/// the command. A child in the background may write for ever.
const PIECE_BYTES: usize = 4 * 1024;
const REST_PIECES_MAX: usize = 256;

/// Runs a command with some variables, as `user` if there is one. `tail` gets the end of the output. If the future is
/// dropped, the command dies with all processes of its group.
pub(super) async fn command(
    argv: &[String],
    key: &str,
    variables: &[(&str, &str)],
    user: Option<&str>,
    tail: &mut Tail,
) -> Outcome {
    let Some((program, arguments)) = argv.split_first() else {
        return Outcome::failed("there is no program");
    };
    let mut command = prepared(program, arguments, key, variables);
    let user = match user.map(|user| run_as(&mut command, user)).transpose() {
        Ok(user) => user,
        Err(reason) => return Outcome::failed(reason),
    };
    let started = io::pipe().and_then(|(output, input)| {
        // Scripts open `/dev/stderr`, and only the owner of a pipe may do that. A container may
        // forbid this change. Then only such scripts fail.
        if user.is_some() {
            let _ = fchown(&input, user, None);
        }
        command.stdout(input.try_clone()?).stderr(input);
        let output = Receiver::from_owned_fd(output.into())?;
        separate(&mut command)?;
        Ok((command.spawn()?, output))
    });
    // The command has the only ends to write to.
    drop(command);
    let ended = match started {
        Ok((child, output)) => Group(child).ended(output, tail).await,
        Err(error) => return Outcome::failed(format!("cannot start {program:?}: {error}")),
    };
    match ended {
        Ok(status) if status.success() => Outcome::SUCCESS,
        Ok(status) => Outcome::Failed(match status.code() {
            Some(code) => Failure::Exit(code),
            None => Failure::Signal(status.signal().unwrap_or(0)),
        }),
        Err(error) => Outcome::failed(format!("it could not be waited for: {error}")),
    }
}

fn prepared(program: &str, arguments: &[String], key: &str, variables: &[(&str, &str)]) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(SETTINGS.as_bytes()) {
            command.env_remove(name);
        }
    }
    command
        .args(arguments)
        .env("ONCE_IDEMPOTENCY_KEY", key)
        .env(OUTER_CLUSTER, "1")
        .envs(variables.iter().copied())
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

/// The command may run as a user who must not reach what this process has. With the terminal, it
/// could type into the shell that has started this process.
fn separate(command: &mut Command) -> io::Result<()> {
    ProcessSession.pre_spawn(command, &CommandWrap::with_new("", |_| {}))?;
    // The standard library does so with all that it opens, but not with what was open before.
    close_fds::set_fds_cloexec_threadsafe(FIRST_FILE, &[]);
    Ok(())
}

/// Returns the number of the user.
fn run_as(command: &mut Command, name: &str) -> Result<u32, String> {
    let user = User::from_name(name).map_err(|error| error.to_string());
    let user = user.and_then(|user| user.ok_or("there is no such user".into()));
    let user = user.map_err(|why| format!("cannot run it as {name}: {why}"))?;
    let uid = user.uid.as_raw();
    // The groups of root go with its rights.
    command
        .uid(uid)
        .gid(user.gid.as_raw())
        .env("HOME", user.dir)
        .env("USER", name)
        .env("LOGNAME", name)
        .current_dir("/");
    Ok(uid)
}

/// The command, and what it has started.
struct Group(Child);

impl Group {
    async fn ended(mut self, output: Receiver, tail: &mut Tail) -> io::Result<ExitStatus> {
        let reading = async {
            read_all(&output, tail).await;
            std::future::pending::<()>().await;
        };
        let status = tokio::select! {
            status = self.0.wait() => status,
            () = reading => unreachable!("it never ends"),
        };
        // What the command itself has written is there by now, whether the runtime knows it or not.
        let mut rest = File::from(output.into_nonblocking_fd()?);
        let mut piece = [0; PIECE_BYTES];
        for _ in 0..REST_PIECES_MAX {
            match rest.read(&mut piece) {
                Ok(0) | Err(_) => break,
                Ok(count) => tail.push(&piece[..count]),
            }
        }
        // What it has left in the background may write on.
        let late = Receiver::from_owned_fd(rest.into())?;
        tokio::spawn(async move { read_all(&late, &mut Tail::default()).await });
        status
    }
}

/// Reads until there is nobody left to write.
async fn read_all(output: &Receiver, tail: &mut Tail) {
    let mut piece = [0; PIECE_BYTES];
    while output.readable().await.is_ok() {
        match output.try_read(&mut piece) {
            Ok(0) => return,
            Ok(count) => tail.push(&piece[..count]),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => return,
        }
        // A command that never stops writing must not hold up its own timeout.
        tokio::task::consume_budget().await;
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // A child that was waited for has no number any more: it may be another's by now.
        if let Some(group) = self.0.id() {
            // There may be nobody left in it.
            let _ = killpg(Pid::from_raw(group as i32), Signal::SIGKILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use std::io::Write as _;

    use super::*;

    /// A command that leaves a child in the background, which says its number in `file`.
    fn script(file: &std::path::Path, then: &str) -> [String; 3] {
        let file = file.display();
        let script = format!("sleep 1000 & echo $! > {file}.new; mv {file}.new {file}; {then}");
        ["sh".into(), "-c".into(), script]
    }

    async fn child_of(file: &std::path::Path) -> nix::unistd::Pid {
        loop {
            if let Ok(text) = std::fs::read_to_string(file) {
                return nix::unistd::Pid::from_raw(text.trim().parse().unwrap());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// A zombie is dead, too: the process that inherits it may not look.
    fn is_alive(pid: nix::unistd::Pid) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"));
        match stat {
            Ok(stat) => !stat.contains(") Z "),
            Err(_) => cfg!(not(target_os = "linux")) && nix::sys::signal::kill(pid, None).is_ok(),
        }
    }

    #[tokio::test]
    async fn what_is_given_up_is_killed_with_all_that_it_has_started() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("pid");
        let argv = script(&file, "wait");
        let mut tail = Tail::default();
        let running = command(&argv, "k", &[], None, &mut tail);
        let child = tokio::select! {
            outcome = running => panic!("it ends: {outcome:?}"),
            child = child_of(&file) => child,
        };
        while is_alive(child) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    #[tokio::test]
    async fn what_has_ended_is_not_signalled_any_more() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("pid");
        let mut tail = Tail::default();
        assert_eq!(
            command(&script(&file, "exit 0"), "k", &[], None, &mut tail).await,
            Outcome::SUCCESS
        );
        let child = child_of(&file).await;
        assert!(is_alive(child));
        nix::sys::signal::kill(child, nix::sys::signal::Signal::SIGKILL).unwrap();
    }

    #[tokio::test]
    async fn command_gets_neither_the_terminal_nor_the_open_files_of_the_voter() {
        use std::os::fd::AsRawFd;
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("pid");
        // As one that a shell has opened with `exec 9<key`.
        let key = File::open("/dev/null").unwrap();
        rustix::io::fcntl_setfd(&key, rustix::io::FdFlags::empty()).unwrap();
        let argv = script(&file, &format!("[ ! -e /dev/fd/{} ]", key.as_raw_fd()));
        let outcome = command(&argv, "k", &[], None, &mut Tail::default()).await;
        let child = child_of(&file).await;
        // A session has one terminal, or none.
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
        let mut tail = Tail::default();
        let outcome = command(&argv, "k", &[], Some("nobody"), &mut tail).await;
        assert_eq!(outcome, Outcome::SUCCESS);
    }
}
