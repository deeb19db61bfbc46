//! The TLS crypto provider for job calls and the HTTP API.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// Returns the ring provider. iroh also uses ring, so a program links only one crypto library.
#[allow(
    deprecated,
    reason = "rustls prefers aws-lc-rs, which needs more tools to build"
)]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
