//! Nodes as processes of their own.
//!
//! A child is the same test binary, executed again with [`CHILD`] in its environment, so that its
//! test `child_entry` runs a node instead of returning immediately. Parent and child talk by lines
//! on the child's stdin and stdout. A child ends when its stdin does, so it never outlives its test.

mod child;
mod cluster;
mod node;

use std::path::PathBuf;

pub use child::{child_entry, child_entry_with};
pub use cluster::Cluster;
pub use node::{Node, Reply};

/// What a child is to run: lines of `key=value`.
const CHILD: &str = "RAFT_ONCE_TEST_CHILD";

/// In front of every line of a child that is meant for its parent.
const MARK: &str = "@@ ";

/// Between the fields of a command or a reply, and between the records of a status.
const FIELD: char = '\x1f';
const RECORD: char = '\x1e';

/// A secret for tests.
pub const SECRET: &str = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";

/// The node that a child is to run.
#[derive(Debug, Clone, Default)]
pub struct Spec {
    pub network: String,
    pub voters: Vec<(String, String)>,
    pub voter: Option<String>,
    pub dir: Option<PathBuf>,
    pub secret: Option<String>,
    pub bind: Option<String>,
    pub write_timeout_ms: Option<u64>,
    /// An `EnvFilter` for what the child logs; `warn` if there is none.
    pub log: Option<String>,
    /// Whether its log has timestamps.
    pub log_times: bool,
    /// How big a segment of the log grows; needs the feature `testing`.
    pub segment_bytes: Option<u64>,
    /// The child aborts after this many changes of its disk; needs the feature `testing`.
    pub abort_after_changes: Option<u64>,
    /// The same test binary of another release, in place of this one.
    pub program: Option<PathBuf>,
    /// More of the child's environment.
    pub env: Vec<(String, String)>,
    /// The network namespace to run in.
    pub netns: Option<String>,
    /// In a namespace: the file that is the child's `/etc/hosts`.
    pub hosts: Option<PathBuf>,
}

/// Returns whether the calling test is alone in its process. If it is not, this runs the test in a
/// child process, where no other test has threads or files, and fails if it fails there.
pub fn alone() -> bool {
    const ALONE: &str = "RAFT_ONCE_TEST_ALONE";
    if std::env::var_os(ALONE).is_some() {
        return true;
    }
    let test = current_test();
    let output = std::process::Command::new(std::env::current_exe().expect("has a path"))
        .args([&test, "--exact", "--nocapture", "--test-threads=1"])
        .env(ALONE, "1")
        .output()
        .expect("a test binary can be executed");
    let (out, err) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    assert!(
        output.status.success(),
        "{test} failed alone:\n{out}\n{err}"
    );
    assert!(out.contains("1 passed"), "{test} did not run alone:\n{out}");
    false
}

/// Returns the full name of the calling test, which Rust's harness gives to its thread.
pub fn current_test() -> String {
    let thread = std::thread::current();
    thread.name().expect("the thread of a test").into()
}

/// The seed of this run, printed so that a failing one can be run again.
pub fn seed() -> u64 {
    const SEED: &str = "RAFT_ONCE_SEED";
    let seed = match std::env::var(SEED) {
        Ok(text) => text.parse().expect("RAFT_ONCE_SEED is a number"),
        Err(_) => rand::random(),
    };
    println!("{SEED}={seed}");
    seed
}
