//! The voter's HTTP server: health checks, the API and the dashboard.
//!
//! ```text
//! server/ -> health.rs
//!         -> routes.rs -> auth.rs -> shedding/ -> api/, kube/
//! ```
//!
//! The API port accepts both plaintext and TLS. The API server of a Kubernetes cluster may forward
//! requests to it: `kube_auth/` authenticates them, and `aggregator.rs` keeps its settings current.

mod aggregator;
mod api;
mod auth;
mod headers;
mod health;
mod kube;
mod kube_auth;
mod metrics;
mod pem;
mod response;
mod routes;
mod server;
mod shedding;
mod token;
mod watchdog;

pub(super) use self::metrics::HttpMetrics;
pub(super) use aggregator::Aggregator;
pub(super) use api::Api;
pub(super) use health::{Exporter, start_health_checks};
pub(super) use kube_auth::certificate_authority::Authority;
pub(super) use routes::serve_api;
pub(super) use server::operator_certificate::OperatorCertificate;
pub(super) use server::port::Port;
pub(super) use server::tls::{CERTIFIED_NAME, Certificate};
pub(super) use token::Token;
