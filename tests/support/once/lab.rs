//! A temporary directory for each test, with the local state and the files that commands write.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io::Read;
use std::ops::{Deref, DerefMut};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::build::Build;
use crate::support::output::Finished;
use crate::support::ports::free_addr;
use crate::support::prerequisites::unshare_mounts;
use crate::support::wait::{HANG_TIMEOUT, Polling, REAL_TIME, until};

/// A shell function that waits for the file `go`. It times out, so that a failed test leaves no
/// process behind.
const UNTIL_GO: &str =
    "until_go() { i=0; while [ ! -e go ] && [ $i -lt 15000 ]; do sleep 0.01; i=$((i+1)); done; }; ";

#[derive(Clone)]
pub struct Lab {
    dir: Arc<TempDir>,
    build: Build,
    /// The ticket file that commands get.
    pub ticket: Option<PathBuf>,
}

impl Lab {
    pub fn new() -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        Self {
            dir: Arc::new(dir),
            build: Build::Current,
            ticket: None,
        }
    }

    /// Returns a lab with the same directory and ticket that runs the `once` of `build`.
    pub fn using(&self, build: Build) -> Self {
        Self {
            build,
            ..self.clone()
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a file that other users cannot read. The private directory protects it until its mode
    /// is set.
    pub fn write_private(&self, name: &str, text: &str) {
        use std::os::unix::fs::PermissionsExt;
        let path = self.path(name);
        fs::write(&path, text).expect("a file");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("a file");
    }

    /// The lines of a file; none if it is not there.
    pub fn lines(&self, name: &str) -> Vec<String> {
        let text = fs::read_to_string(self.path(name)).unwrap_or_default();
        text.lines().map(Into::into).collect()
    }

    /// Waits until a command has written a line to the file `name`.
    #[track_caller]
    pub fn until_written(&self, name: &str) {
        until(format!("a line in {name}"), || !self.lines(name).is_empty());
    }

    /// Asserts that no line of `out` is repeated, and returns the number of lines.
    #[track_caller]
    pub fn count_unique_runs(&self) -> usize {
        let lines = self.lines("out");
        let unique: BTreeSet<_> = lines.iter().collect();
        assert_eq!(unique.len(), lines.len(), "a command was started twice");
        lines.len()
    }

    /// Returns a command that runs in the test's directory, without inherited `ONCE_` variables.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ONCE_") {
                command.env_remove(name);
            }
        }
        command
            .current_dir(self.dir.path())
            .env("ONCE_STATE_DIR", self.path("state"))
            .env("TZ", "UTC");
        if let Some(ticket) = &self.ticket {
            command.env("ONCE_TICKET_FILE", ticket);
        }
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Returns a command like [`Self::command`] that runs in a new mount namespace.
    pub fn command_with_own_mounts(&self, program: &str) -> Command {
        let mut words = unshare_mounts().split(' ');
        let mut command = self.command(words.next().expect("a program"));
        command.args(words).arg(program);
        command
    }

    pub fn start<S: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = S>) -> Child {
        let mut command = self.command(self.build.once());
        command.args(args).spawn().expect("once starts")
    }

    /// Runs `once` with the words of `line`. The text after ` -- ` is a script for `sh -c`.
    pub fn once(&self, line: &str) -> Finished {
        ended(self.start(words(line)))
    }

    /// Races ten threads for `keys` keys, or `ONCE_RACE_KEYS` if it is set. Each starts at another
    /// key.
    pub fn race_for_keys(&self, keys: usize) {
        let keys = std::env::var("ONCE_RACE_KEYS")
            .ok()
            .and_then(|keys| keys.parse().ok())
            .unwrap_or(keys);
        let race = |racer: usize| {
            for key in 0..keys {
                let key = (key + racer * 7) % keys;
                self.once(&format!("run {key} -- echo {key} >> out"))
                    .expect(0);
            }
        };
        std::thread::scope(|scope| {
            for racer in 0..10 {
                scope.spawn(move || race(racer));
            }
        });
        let mut lines: Vec<usize> = self
            .lines("out")
            .iter()
            .map(|line| line.parse().expect("a key"))
            .collect();
        lines.sort_unstable();
        assert_eq!(lines, (0..keys).collect::<Vec<_>>());
    }

    /// Kills a run of each key: some before they claim, some after they finish, and others in
    /// between. A command that runs writes its key to `out`. Returns the number of keys used, which
    /// is a multiple of `keys`.
    pub fn kill_at_any_moment(&self, keys: usize) -> usize {
        let mut killed = 0;
        until("some commands run before the kill, and some do not", || {
            // A run takes longer when the machine has other work, which comes and goes.
            let began = Instant::now();
            self.once(&format!("run whole-{killed} -- true")).expect(0);
            let whole = began.elapsed();
            for step in 0..keys {
                let wrapper = self.start_line(&format!("run {killed} -- echo {killed} >> out"));
                std::thread::sleep(2 * whole * step as u32 / keys as u32);
                kill(wrapper);
                killed += 1;
            }
            let ran = self.lines("out").len();
            (1..killed).contains(&ran).then_some(killed)
        })
    }

    pub fn start_line(&self, line: &str) -> Child {
        self.start(words(line))
    }

    /// Runs a script in which `koncli` and `once` are this binary.
    pub fn script(&self, text: &str) -> Finished {
        self.script_within(text, HANG_TIMEOUT)
    }

    pub fn script_within(&self, text: &str, timeout: Duration) -> Finished {
        let bin = self.path("bin");
        if fs::create_dir(&bin).is_ok() {
            for name in ["koncli", "once"] {
                std::os::unix::fs::symlink(self.build.once(), bin.join(name)).expect("a link");
            }
        }
        let paths = std::env::var_os("PATH").unwrap_or_default();
        let paths = std::env::join_paths([bin].into_iter().chain(std::env::split_paths(&paths)));
        let mut command = self.command("/bin/sh");
        command
            .arg("-c")
            .arg(text)
            .env("PATH", paths.expect("paths"));
        ended_within(command.spawn().expect("sh starts"), timeout)
    }

    /// Makes a program of this name on the PATH of scripts.
    pub fn stub(&self, name: &str, text: &str) {
        use std::os::unix::fs::PermissionsExt;
        self.script("true").expect(0);
        let path = self.path("bin").join(name);
        fs::write(&path, text).expect("a stub");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("a stub");
    }

    pub fn json(&self, line: &str) -> serde_json::Value {
        let out = self.once(line).expect(0);
        serde_json::from_str(&out).unwrap_or_else(|error| panic!("{error}: {out}"))
    }

    pub fn state_of(&self, name: &str) -> String {
        let task = self.json(&format!("get {name} -o json"));
        task["status"]["state"].as_str().unwrap_or_default().into()
    }
}

pub(super) fn words(line: &str) -> Vec<String> {
    let (line, script) = match line.split_once(" -- ") {
        Some((line, script)) => (line, Some(script)),
        None => (line, None),
    };
    let mut words: Vec<String> = line.split_whitespace().map(Into::into).collect();
    if let Some(script) = script {
        let script = if script.contains("until_go") {
            format!("{UNTIL_GO}{script}")
        } else {
            script.into()
        };
        words.extend(["--", "sh", "-c", &script].map(Into::into));
    }
    words
}

/// A process that is killed when it is dropped, so that a failed test leaves none behind.
pub struct KillOnDrop(pub Child);

impl Deref for KillOnDrop {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for KillOnDrop {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Waits until a process has exited and closed its output.
pub fn ended(child: Child) -> Finished {
    ended_within(child, HANG_TIMEOUT)
}

pub fn ended_within(mut child: Child, timeout: Duration) -> Finished {
    // Read concurrently, because the output may exceed a pipe's capacity.
    let out = child.stdout.take().map(read);
    let err = child.stderr.take().map(read);
    let polling = Polling {
        timeout,
        ..REAL_TIME
    };
    let code = polling.until("a command exits", || {
        child
            .try_wait()
            .expect("a child")
            .map(|status| match status.signal() {
                // As a shell reports it.
                Some(signal) => Some(128 + signal),
                None => status.code(),
            })
    });
    let join = |reader: Option<JoinHandle<String>>| match reader {
        Some(reader) => reader.join().expect("text"),
        None => String::new(),
    };
    Finished {
        code,
        out: join(out),
        err: join(err),
    }
}

fn read(mut from: impl Read + Send + 'static) -> JoinHandle<String> {
    std::thread::spawn(move || {
        let mut text = String::new();
        from.read_to_string(&mut text).expect("text");
        text
    })
}

/// Kills a process without reading its output, because its children may keep the pipes open.
pub fn kill(mut child: Child) {
    child.kill().expect("it is there");
    child.wait().expect("it ends");
}

/// Three voters, as `--voters` names them, at free ports.
pub fn three_voters() -> [String; 3] {
    ["a", "b", "c"].map(|name| format!("{name}={}", free_addr()))
}

/// Sends a signal to a process.
pub fn signal(child: &Child, signal: nix::sys::signal::Signal) {
    let pid = nix::unistd::Pid::from_raw(child.id() as i32);
    nix::sys::signal::kill(pid, signal).expect("it is there");
}
