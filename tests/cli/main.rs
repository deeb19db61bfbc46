//! Tests of the `once` command, which run the real binary in separate processes.
//!
//! Tasks, locks, cells and the manual are tested at this level, and the other subjects each have a
//! directory. `voter` and `web` are shared fixtures.

#[macro_use(apply)]
extern crate macro_rules_attribute;

#[macro_use]
#[path = "../support/mod.rs"]
mod support;

mod bursts;
mod cells;
mod cluster;
#[cfg(target_os = "linux")]
mod container_layer;
mod credential_files;
mod dial_turns;
mod exit_codes;
mod exported_tasks;
mod hanging_dns;
mod help;
mod http;
mod jobs;
mod koncli_check;
#[cfg(target_os = "linux")]
mod koncli_namespaces;
mod kube;
mod listed_names;
mod local_fallback;
mod local_mode;
mod lock_order;
mod locks;
mod lost_state;
mod manual;
mod operations;
mod periods;
mod processes;
mod published_commands;
mod reference;
mod repair;
mod revocation;
mod scripts;
mod shipped_scripts;
mod supervision;
mod terminal;
mod unused_options;
mod voter;
mod web;

fn main() -> std::process::ExitCode {
    support::harness::run()
}
