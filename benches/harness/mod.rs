//! The harness of all benchmarks: load generation, statistics, process metrics and clusters.
//!
//! `benches/peers` is a separate package that includes `format`, `load`, `ports`, `proc` and
//! `samples` by path and compiles their unit tests, so those files import each other via `super`.

#![allow(
    dead_code,
    unused_imports,
    reason = "each benchmark uses a part, and none runs the unit tests"
)]

pub mod format;
pub mod load;
pub mod ports;
pub mod proc;
pub mod samples;
pub mod servers;

use samples::Samples;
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

/// Prints one line with the latencies of `samples`.
pub fn print_latencies(name: &str, samples: &Samples) {
    let [median, p90, p99, max] = [0.5, 0.9, 0.99, 1.0].map(|quantile| {
        samples
            .quantile(quantile)
            .map_or("-".into(), format::duration)
    });
    println!(
        "{name:<42} median {median:>8}, p90 {p90:>8}, p99 {p99:>8}, max {max:>8} ({} samples)",
        format::count(samples.count())
    );
}
