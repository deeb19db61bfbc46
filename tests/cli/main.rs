//! The command `once`, as scripts and people see it: the real binary, in processes of its own.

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
mod cells;
mod cluster;
mod corruption;
mod crowds;
#[cfg(target_os = "linux")]
mod descendants;
mod dial_turns;
mod examples;
mod exit_codes;
mod expiring_maps;
mod failed_disk;
mod hanging_dns;
mod health;
mod http_certificate;
mod http_clients;
mod http_connections;
mod http_semantics;
mod http_shedding;
mod http_voter;
mod idempotency;
mod job_failures;
mod job_files;
mod job_termination;
mod jobs;
mod jobs_killed;
mod kube_deletions;
mod kube_selectors;
mod kube_writes;
mod kubectl;
mod lease_release;
mod listed_names;
mod local_fallback;
mod lock_order;
mod locks;
mod lost_state;
mod manifests;
mod manual;
mod members;
mod nested;
mod networks;
mod notifications;
mod one_machine;
mod openapi_tools;
mod page;
mod parity;
mod pipelines;
mod pod_namespace;
mod private;
mod processes;
mod programs;
mod proxies;
mod reference;
mod refusals;
mod relay;
mod repair;
mod reservations;
mod screenshot;
mod scripts;
mod signals;
mod terminal;
mod tickets;
mod unused_options;
mod voter;
mod web;

fn main() -> std::process::ExitCode {
    support::harness::run()
}
