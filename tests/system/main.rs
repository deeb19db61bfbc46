//! Whole systems: network namespaces, injected faults, power cuts, containers, pods and systemd hosts.
//!
//! Most of these tests need root or Docker, and all need Linux.
#![cfg_attr(not(target_os = "linux"), allow(unused))]

#[macro_use(apply)]
extern crate macro_rules_attribute;

#[macro_use]
#[path = "../support/mod.rs"]
mod support;

#[cfg(target_os = "linux")]
mod containers;
#[cfg(target_os = "linux")]
mod faults;
#[cfg(target_os = "linux")]
mod full_disks;
#[cfg(target_os = "linux")]
mod kubernetes;
#[cfg(target_os = "linux")]
mod nat;
#[cfg(target_os = "linux")]
mod partitions;
#[cfg(target_os = "linux")]
mod platforms;
#[cfg(target_os = "linux")]
mod power_cuts;
#[cfg(target_os = "linux")]
mod relay;
#[cfg(target_os = "linux")]
mod scratch;

/// Runs a node if `support::process` started this binary as a child.
#[cfg(target_os = "linux")]
#[apply(test_case!)]
fn child_entry() {
    support::process::child_entry_with(faults::client::handle_command);
}

fn main() -> std::process::ExitCode {
    support::harness::run()
}
