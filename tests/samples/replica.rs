//! Runs a sample as a child process, because it reads its environment. The child is the same test,
//! started again, which then runs the sample.

use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};

use raft_once::Secret;
use tempfile::TempDir;

use crate::support::ports::free_addr;
use crate::support::process::current_test;
use crate::support::wait::HANG_TIMEOUT;

const VOTERS: &str = "RAFT_ONCE_VOTERS";

/// Whether this process is to run the program.
pub fn is_child() -> bool {
    std::env::var_os(VOTERS).is_some()
}

/// A list for `RAFT_ONCE_VOTERS`, with free ports of this machine.
pub fn voters(names: &[&str]) -> String {
    let voters = names.iter().map(|name| format!("{name}={}", free_addr()));
    voters.collect::<Vec<_>>().join(",")
}

/// Creates a directory for replicas, with a file `secret` that only its owner can read.
pub fn temp_dir() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut options = OpenOptions::new();
    let file = options.write(true).create_new(true).mode(0o600);
    let mut file = file.open(dir.path().join("secret")).unwrap();
    file.write_all(Secret::generate().to_hex().as_bytes())
        .unwrap();
    dir
}

pub struct Replica {
    pub process: Child,
    lines: Receiver<String>,
}

impl Replica {
    /// Starts a replica. `dir` holds the data of all replicas and their `secret`.
    pub fn start(name: &str, voters: &str, dir: &Path) -> Self {
        assert!(!is_child(), "a replica must run its program, not the test");
        let mut process = Command::new(std::env::current_exe().unwrap())
            .args([&current_test(), "--exact", "--nocapture"])
            .env(VOTERS, voters)
            .env("RAFT_ONCE_NAME", name)
            .env("RAFT_ONCE_DATA_DIR", dir.join(name))
            .env("RAFT_ONCE_SECRET_FILE", dir.join("secret"))
            .env("HTTP", "127.0.0.1:0")
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (lines_tx, lines) = channel();
        let stdout = BufReader::new(process.stdout.take().unwrap());
        std::thread::spawn(move || {
            // The receiver is gone once the test has ended.
            stdout
                .lines()
                .map_while(Result::ok)
                .try_for_each(|line| lines_tx.send(line).ok())
        });
        Self { process, lines }
    }

    /// Waits for a line with this text, and returns what follows the text.
    pub fn wait_for_line(&self, text: &str) -> String {
        loop {
            let line = self.lines.recv_timeout(HANG_TIMEOUT);
            let line = line.unwrap_or_else(|error| panic!("no line has {text:?}: {error}"));
            if let Some((_, rest)) = line.split_once(text) {
                return rest.to_owned();
            }
        }
    }

    /// Returns the lines printed since the last call, without waiting.
    pub fn new_lines(&self) -> Vec<String> {
        self.lines.try_iter().collect()
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
