//! Listeners and connections, which serve any router and know nothing of cells.
//!
//! ```text
//! port.rs (accept) -> capacity.rs (limit, eviction) -> connection.rs (TLS, HTTP/1.1, deadlines)
//! ```

mod capacity;
mod connection;
pub(super) mod operator_certificate;
pub(super) mod phase;
pub(super) mod port;
mod progress;
pub(super) mod tls;
