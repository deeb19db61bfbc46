//! The cryptography behind all TLS of jobs and of the API.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// iroh uses ring as well, so a program has one such library.
#[allow(
    deprecated,
    reason = "rustls prefers aws-lc-rs, which needs more tools to build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
