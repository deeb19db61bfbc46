//! Tests of the `once` command, which run the real binary in separate processes.

#[macro_use(apply)]
extern crate macro_rules_attribute;

#[macro_use]
#[path = "../support/mod.rs"]
mod support;

mod addresses;
mod alerts;
mod api;
mod api_server;
mod apiservice;
mod backup;
mod bursts;
mod cells;
mod cluster;
mod corruption;
mod dashboard;
#[cfg(target_os = "linux")]
mod descendants;
mod dial_turns;
mod disasters;
mod examples;
#[cfg(target_os = "linux")]
mod exemptions;
mod exit_codes;
mod expiring_maps;
mod failed_disk;
mod file_permissions;
mod hanging_dns;
mod health;
mod http_cells_and_leases;
mod http_certificate;
mod http_clients;
mod http_connections;
mod http_semantics;
mod http_shedding;
mod http_voter;
mod idempotency;
mod inspect;
#[cfg(target_os = "linux")]
mod interruptions;
mod job_failures;
mod job_files;
mod job_termination;
mod jobs;
mod jobs_killed;
mod kube_deletions;
mod kube_selectors;
mod kube_writes;
mod kubectl;
mod large_values;
mod lease_release;
mod listed_names;
mod local_fallback;
mod local_mode;
mod lock_order;
mod locks;
#[cfg(target_os = "linux")]
mod log_filters;
mod lost_state;
mod manifests;
mod manual;
mod members;
mod nested;
#[cfg(target_os = "linux")]
mod nested_stops;
mod notifications;
mod openapi_tools;
mod parity;
mod pipelines;
mod pod_namespace;
#[cfg(target_os = "linux")]
mod proc_reads;
mod processes;
mod proxies;
mod reference;
mod refusals;
mod relay;
mod repair;
mod reservations;
mod restored_disks;
mod screenshot;
mod scripts;
mod signals;
mod split_brain;
mod stalls;
mod terminal;
mod tickets;
#[cfg(target_os = "linux")]
mod unreadable_proc;
mod unused_options;
mod voter;
mod voter_states;
mod web;
#[cfg(target_os = "linux")]
mod whole_work;

fn main() -> std::process::ExitCode {
    support::harness::run()
}
