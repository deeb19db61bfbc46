//! The library as programs use it. Plain `cargo test` runs all that is quick and needs no child
//! process, and the feature `full` adds the rest.

/// The fixtures that need no `once` binary.
#[path = "../support"]
#[allow(
    dead_code,
    unused_imports,
    reason = "the other test binaries use the rest"
)]
mod support {
    pub mod logs;
    #[cfg(target_os = "linux")]
    pub mod netns;
    pub mod output;
    pub mod ports;
    pub mod process;
    pub mod simulated;
    pub mod wait;
}

mod configuration;
mod metrics;
#[cfg(all(unix, feature = "full"))]
mod processes;
mod simulated;
mod surface;

/// Runs a node if `support::process` started this binary as a child.
#[cfg(all(unix, feature = "full"))]
#[test]
fn child_entry() {
    support::process::child_entry();
}
