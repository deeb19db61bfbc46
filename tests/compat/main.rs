//! Compatibility with earlier releases: the stored data of each, and the processes of the latest.

#[cfg(target_os = "linux")]
#[macro_use(apply)]
extern crate macro_rules_attribute;

#[macro_use]
#[path = "../support/mod.rs"]
mod support;

#[cfg(target_os = "linux")]
mod same_rows;
#[cfg(target_os = "linux")]
mod stored_data;
#[cfg(target_os = "linux")]
mod upgrades;

fn main() -> std::process::ExitCode {
    support::harness::run()
}
