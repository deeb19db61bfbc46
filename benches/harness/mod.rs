//! The harness of the benchmarks: statistics, process metrics and clusters.
//!
//! `benches/peers` is a separate package that includes `format`, `load`, `ports`, `proc` and
//! `samples` by path and compiles their unit tests, so those files import each other via `super`.

#![allow(
    dead_code,
    unused_imports,
    reason = "benches/peers uses the rest, and runs the unit tests"
)]

pub mod format;
pub mod ports;
pub mod proc;
pub mod samples;
pub mod servers;

use tempfile::TempDir;

pub const VOTERS: [&str; 3] = ["a", "b", "c"];

/// Creates a directory under `target/`, because `/tmp` may be in memory, where fsync is free.
pub fn temp_dir() -> TempDir {
    TempDir::new_in(env!("CARGO_TARGET_TMPDIR")).expect("a temporary directory")
}

/// Returns each voter's name with a free address.
pub fn voter_addresses() -> Vec<(&'static str, String)> {
    let ports = ports::free_udp::<3>().expect("free ports");
    let addresses = ports.map(|port| format!("127.0.0.1:{port}"));
    VOTERS.into_iter().zip(addresses).collect()
}
