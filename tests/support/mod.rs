//! Fixtures shared by the test binaries. There is one cluster type for each kind of node:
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

#[cfg(target_os = "linux")]
pub mod container;
#[macro_use]
pub mod harness;
pub mod logs;
#[cfg(target_os = "linux")]
pub mod netns;
pub mod once;
pub mod output;
pub mod ports;
pub mod prerequisites;
pub mod process;
pub mod releases;
pub mod simulated;
pub mod wait;
pub mod webhook;
