//! A folder in which `once` of any release runs: its voters, its state and its files.
#![allow(dead_code, reason = "each program uses its own part")]

use std::fs::{self, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

pub const NAMES: [&str; 3] = ["a", "b", "c"];

/// What any single thing may take. This only ends a program that hangs.
const PATIENCE: Duration = Duration::from_secs(120);

/// In a script: waits for a file, but not for ever, so that a failed test leaves nothing behind.
pub const UNTIL: &str = "until_there() { i=0; while [ ! -e $1 ] && [ $i -lt 15000 ]; do sleep 0.01; i=$((i+1)); done; }; ";

/// What a command came to.
#[derive(Debug)]
pub struct Went {
    pub code: Option<i32>,
    pub out: String,
    pub err: String,
}

impl Went {
    #[track_caller]
    pub fn expect(self, code: i32) -> String {
        assert_eq!(self.code, Some(code), "{self:?}");
        self.out
    }
}

impl From<Output> for Went {
    fn from(output: Output) -> Self {
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Self {
            code: output.status.code(),
            out: text(&output.stdout),
            err: text(&output.stderr),
        }
    }
}

pub struct Lab {
    folder: PathBuf,
    /// `a=127.0.0.1:7400`, and so on; empty on one machine without a cluster.
    pub voters: Vec<String>,
    nodes: [Option<Child>; 3],
}

impl Drop for Lab {
    fn drop(&mut self) {
        for node in self.nodes.iter_mut().flatten() {
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

impl Lab {
    /// `addrs` are those of the voters.
    pub fn new(folder: &Path, addrs: &[String]) -> Self {
        let voters = NAMES.iter().zip(addrs);
        Self {
            folder: folder.into(),
            voters: voters
                .map(|(name, addr)| format!("{name}={addr}"))
                .collect(),
            nodes: Default::default(),
        }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    pub fn write(&self, name: &str, text: &str) {
        let mut options = OpenOptions::new();
        options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(self.path(name)).expect("a file");
        file.write_all(text.as_bytes()).expect("a file");
    }

    /// The lines of a file; none if it is not there.
    pub fn lines(&self, name: &str) -> Vec<String> {
        let text = fs::read_to_string(self.path(name)).unwrap_or_default();
        text.lines().map(Into::into).collect()
    }

    pub fn until_file(&self, name: &str) {
        until(name, || self.path(name).exists().then_some(()));
    }

    /// `once` with the state of this folder, and no arguments yet.
    pub fn command(&self, once: impl AsRef<Path>) -> Command {
        let mut command = Command::new(once.as_ref());
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("ONCE_") {
                command.env_remove(name);
            }
        }
        command
            .current_dir(&self.folder)
            .env("ONCE_STATE_DIR", self.path("state"))
            // The name of this machine is nobody's business.
            .env("ONCE_EXECUTOR", "host")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Starts `once` with the words of `line`. Text behind ` -- ` is a line for `sh -c`.
    pub fn spawn(&self, once: impl AsRef<Path>, line: &str) -> Child {
        let (line, script) = match line.split_once(" -- ") {
            Some((line, script)) => (line, Some(script)),
            None => (line, None),
        };
        let mut command = self.command(once);
        command.args(line.split_whitespace());
        if let Some(script) = script {
            command.args(["--", "sh", "-c", &format!("{UNTIL}{script}")]);
        }
        let has_ticket = self.path("ticket").exists() && !line.contains("--ticket-file");
        if has_ticket {
            command.env("ONCE_TICKET_FILE", self.path("ticket"));
        }
        command.spawn().expect("once starts")
    }

    /// The same, to its end.
    pub fn once(&self, once: impl AsRef<Path>, line: &str) -> Went {
        ended(self.spawn(once, line))
    }

    /// All documents that `once` prints.
    pub fn json(&self, once: impl AsRef<Path>, line: &str) -> Value {
        let out = self.once(once, line).expect(0);
        let all = serde_json::Deserializer::from_str(&out).into_iter::<Value>();
        all.map(|document| document.expect("JSON")).collect()
    }

    /// Makes a secret and the ticket of an operator.
    pub fn make_secret(&self, once: impl AsRef<Path>) {
        self.once(&once, "secret --out secret").expect(0);
        self.make_ticket(once, "ticket", "--may admin --name operator");
    }

    pub fn make_ticket(&self, once: impl AsRef<Path>, file: &str, scope: &str) {
        let voters = self.voters.join(",");
        let line = format!("ticket {scope} --voters {voters} --secret-file secret");
        let ticket = self.once(once, &line).expect(0);
        self.write(file, &ticket);
    }

    /// Starts a voter with this build and these arguments. It may not be ready yet.
    pub fn serve(&mut self, at: usize, once: impl AsRef<Path>, more: &str) {
        let (name, voters) = (NAMES[at], self.voters.join(","));
        let line = format!(
            "serve --voter {name} --voters {voters} --secret-file secret --data-dir data-{name} {more}"
        );
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(self.path(&format!("{name}.log")));
        let mut command = self.command(once);
        command
            .args(line.split_whitespace())
            .stdout(Stdio::null())
            .stderr(log.expect("a file"));
        self.nodes[at] = Some(command.spawn().expect("once starts"));
    }

    /// Waits until a majority answers.
    pub fn answers(&self, once: impl AsRef<Path>) {
        until("a majority answers", || {
            (self.once(&once, "list").code == Some(0)).then_some(())
        });
    }

    /// SIGKILL.
    pub fn kill(&mut self, at: usize) {
        let mut node = self.nodes[at].take().expect("it runs");
        node.kill().expect("it runs");
        node.wait().expect("it ends");
    }

    /// SIGTERM. The voter hands over the leadership before it ends.
    pub fn stop(&mut self, at: usize) {
        signal(self.nodes[at].as_ref().expect("it runs"), Signal::SIGTERM);
        assert_eq!(self.end_of(at), Some(0), "{}", self.log(at));
    }

    /// Waits until a voter ends by itself, and returns its exit code.
    pub fn end_of(&mut self, at: usize) -> Option<i32> {
        ended(self.nodes[at].take().expect("it runs")).code
    }

    /// What a voter has logged, with all builds.
    pub fn log(&self, at: usize) -> String {
        self.lines(&format!("{}.log", NAMES[at])).join("\n")
    }

    /// Packs these files, without the zeros that fill a log in advance.
    pub fn pack(&self, archive: &Path, files: &[&str]) {
        let mut tar = Command::new("tar");
        tar.args(["--sparse", "--owner=0", "--group=0", "--sort=name", "-czf"])
            .arg(archive)
            .arg("-C")
            .arg(&self.folder)
            .args(files);
        assert!(tar.status().expect("there is tar").success());
    }

    pub fn unpack(&self, archive: &Path) {
        let mut tar = Command::new("tar");
        tar.args(["--no-same-owner", "-xpzf"])
            .arg(archive)
            .arg("-C")
            .arg(&self.folder);
        assert!(tar.status().expect("there is tar").success());
    }
}

pub fn ended(mut child: Child) -> Went {
    let err = child.stderr.take().map(read);
    let out = child.stdout.take().map(read);
    let status = until("a command ends", || child.try_wait().expect("a child"));
    let said = |from: Option<std::thread::JoinHandle<Vec<u8>>>| {
        from.map_or_else(Vec::new, |from| from.join().expect("text"))
    };
    Went::from(Output {
        status,
        stdout: said(out),
        stderr: said(err),
    })
}

/// Meanwhile: a command may say more than fits into a pipe.
fn read(mut from: impl std::io::Read + Send + 'static) -> std::thread::JoinHandle<Vec<u8>> {
    std::thread::spawn(move || {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes).expect("a pipe");
        bytes
    })
}

pub fn signal(child: &Child, signal: Signal) {
    let pid = Pid::from_raw(child.id() as i32);
    kill(pid, signal).expect("it runs");
}

/// Looks again and again until there is something.
#[track_caller]
pub fn until<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let give_up = Instant::now() + PATIENCE;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < give_up, "in vain awaited: {what}");
        std::thread::sleep(Duration::from_millis(10));
    }
}
