//! The voter's HTTP server: health checks, the API and the dashboard.
//!
//! ```text
//! port.rs -> slots.rs -> connection.rs -> health.rs
//! (accept)   (budget)    (deadlines)   -> routes.rs -> auth.rs -> permits.rs -> cells.rs, leases.rs,
//!                                                                (shedding)    jobs.rs, kube/, ...
//! ```
//!
//! The API port accepts both plaintext and TLS. The API server of a Kubernetes cluster may forward
//! requests to it: see `front_proxy.rs`.

mod aggregator;
mod api;
mod auth;
mod body;
mod cells;
mod certificate_authority;
mod client_certificate;
mod connection;
mod expiring_maps;
mod front_proxy;
mod gate;
mod health;
mod jobs;
mod kube;
mod kube_client;
mod leases;
mod metrics;
mod operator_certificate;
mod overview;
mod parameters;
mod pem;
mod permissions;
mod permits;
mod phase;
mod port;
mod progress;
mod query;
mod reservations;
mod response;
mod routes;
mod slots;
mod tls;
mod token;
mod watchdog;

pub(super) use self::metrics::HttpMetrics;
pub(super) use aggregator::Aggregator;
pub(super) use api::Api;
pub(super) use certificate_authority::Authority;
pub(super) use health::{Exporter, start_health_checks};
pub(super) use operator_certificate::OperatorCertificate;
pub(super) use port::Port;
pub(super) use routes::serve_api;
pub(super) use tls::{CERTIFIED_NAME, Certificate};
pub(super) use token::Token;
