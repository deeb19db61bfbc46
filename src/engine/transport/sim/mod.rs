//! A deterministic simulated network, for testing many nodes in one process.
//!
//! It uses tokio's clock, so paused time works. It opens no socket and draws all randomness from
//! the seed, so on a current-thread runtime a seed always produces the same history.
//!
//! - `net`: topology and message delivery
//! - `link`: the state of both ends of a connection
//! - `node`: the `Transport` and `Connection` implementations
//! - `stream`: ordered long-lived streams
//! - `faults`: fault injection (partitions, latency, loss and duplication)

mod faults;
mod link;
mod net;
mod node;
mod stream;
#[cfg(test)]
mod tests;

pub use net::SimNet;
pub(crate) use node::SimIncoming;
#[cfg(test)]
pub(crate) use node::SimTransport;
pub(crate) use stream::{SimReceiver, SimSender};

/// Message counters of a [`SimNet`](SimNet) since its creation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SimCounts {
    /// Messages that were delivered: requests, replies, and the ends of streams and connections.
    pub delivered: u64,
    /// Messages that were never delivered.
    pub dropped: u64,
    /// Dropped messages that are due to random loss ([`SimNet::set_loss`](SimNet::set_loss)).
    pub lost: u64,
    /// Requests that were duplicated.
    pub doubled: u64,
    /// Messages that were delivered out of order within one direction of a connection.
    pub reordered: u64,
    /// Connections that were opened.
    pub connections: u64,
}
