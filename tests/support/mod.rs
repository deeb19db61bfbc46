//! Fixtures shared by the four test binaries. There is one cluster type for each kind of node:
//!
//! | Module | Its nodes |
//! |---|---|
//! | [`simulated`] | in this process, on a simulated network in paused time |
//! | [`process`] | the library in child processes, on real sockets and disks |
//! | [`once`] | `once serve` processes, of this build or of the latest release |
//! | [`container`] | `once serve` in Docker containers |
#![allow(
    dead_code,
    unused_imports,
    unused_macros,
    reason = "each binary uses its own part"
)]

#[cfg(all(target_os = "linux", feature = "cli", feature = "own-tests"))]
pub mod container;
#[cfg(all(unix, feature = "own-tests"))]
#[macro_use]
pub mod harness;
pub mod logs;
#[cfg(target_os = "linux")]
pub mod netns;
#[cfg(all(unix, feature = "cli", feature = "own-tests"))]
pub mod once;
pub mod output;
pub mod ports;
#[cfg(all(unix, feature = "own-tests"))]
pub mod prerequisites;
pub mod process;
pub mod releases;
pub mod simulated;
pub mod wait;
#[cfg(all(unix, feature = "cli", feature = "own-tests"))]
pub mod webhook;
