//! Nodes on real sockets and disks, most of them in child processes.

mod disks;
mod durability;
mod logging;
mod members;
mod rebind;
#[cfg(target_os = "linux")]
mod shortages;
#[cfg(target_os = "linux")]
mod shutdown;
