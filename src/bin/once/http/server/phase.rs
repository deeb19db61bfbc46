//! The phases of a connection, each of which has its own timeout.
//!
//! ```text
//! New -> Head -> Body -> Handling -> Streaming -> Response -> Idle -> Head ...
//! ```

use std::time::Duration;

/// The maximum duration of a watch. The client then starts a new one.
pub(crate) const WATCH_S_MAX: u64 = 3_600;

/// How long the rest of a refused request is read and discarded.
const LINGER_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// No byte of the first request has arrived.
    New,
    /// The client is sending a request's head, or its part of a TLS handshake.
    Head,
    /// The client is sending a request's body, if it has one.
    Body,
    /// The voter is working on the request.
    Handling,
    /// The response is a watch, which has not ended yet.
    Streaming,
    /// The response is complete, but the client has not received all of it.
    Response,
    /// Between two requests.
    Idle,
    /// The last response was sent, but the client may still be sending its request.
    Lingering,
}

/// The timeouts of a port's connections.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Timeouts {
    /// For the first byte of a connection, and for the rest of each request head.
    pub(crate) head: Duration,
    /// For each later phase of a request.
    pub(crate) request: Duration,
    /// Between requests. With zero, each connection serves one request.
    pub(crate) idle: Duration,
    /// How long a client may stay in one phase before it can be evicted to free its permit.
    pub(crate) grace: Duration,
}

impl Timeouts {
    pub(crate) fn of(&self, phase: Phase) -> Duration {
        match phase {
            Phase::New | Phase::Head => self.head,
            Phase::Body | Phase::Handling | Phase::Response => self.request,
            // A watch cannot enforce its own deadline while its client is not reading.
            Phase::Streaming => Duration::from_secs(WATCH_S_MAX) + self.request,
            // A connection that is not persistent is idle while it closes.
            Phase::Idle => self.idle.max(self.head),
            Phase::Lingering => LINGER_TIMEOUT,
        }
    }
}
