//! Transport errors.

use std::net::SocketAddr;

use super::PeerKey;

/// Why a connection was closed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {reason}", if *by_peer { "closed by the peer" } else { "closed" })]
pub(crate) struct Closed {
    /// The code passed to `close`, or `None` if neither side called it, as after an idle timeout.
    pub(crate) code: Option<u32>,
    pub(crate) reason: String,
    /// Whether the peer closed it. `false` for an idle timeout or a local close.
    pub(crate) by_peer: bool,
}

impl Closed {
    /// Returns the reason for a connection that received nothing for the idle timeout.
    pub(crate) fn idle_timeout() -> Self {
        Self {
            code: None,
            reason: "no packets from the peer within the idle timeout".into(),
            by_peer: false,
        }
    }

    /// Returns the reason for a local close.
    pub(crate) fn locally(code: u32, reason: &str) -> Self {
        Self {
            code: Some(code),
            reason: reason.into(),
            by_peer: false,
        }
    }
}

/// Why a dial, a request or a bind failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TransportError {
    #[error("cannot bind {addr}: {reason}")]
    Bind { addr: SocketAddr, reason: String },
    /// Nothing is listening at the address, or there is no route to it.
    #[error("{addr} is unreachable: {reason}")]
    Unreachable { addr: SocketAddr, reason: String },
    /// The remote is not `peer`, or does not speak this protocol.
    #[error("handshake with {peer:?} at {addr} failed: {reason}")]
    Handshake {
        peer: PeerKey,
        addr: SocketAddr,
        reason: String,
    },
    /// The relay's settings are invalid, or a dial that also tried the relay timed out.
    #[error("{0}")]
    Relay(String),
    #[error("timed out")]
    TimedOut,
    #[error("the connection is {0}")]
    Closed(#[from] Closed),
    #[error("a frame of {bytes} bytes is larger than {bytes_max}")]
    FrameTooLarge { bytes: usize, bytes_max: usize },
    /// The peer's memory budget is exhausted. It should retry later.
    #[error("a frame of {bytes} bytes exceeds the peer's remaining memory budget")]
    OverBudget { bytes: usize },
    #[error("malformed frame: {0}")]
    Malformed(&'static str),
    /// The peer reset this stream. The connection remains usable.
    #[error("the peer reset the stream")]
    Reset,
}
