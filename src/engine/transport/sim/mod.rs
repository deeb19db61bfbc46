//! A simulated network, for tests of many nodes in one process.
//!
//! Time is tokio's, so a paused clock works. Nothing here reads a clock, a socket or a random
//! source other than the seed: on a current-thread runtime one seed gives one history.
//!
//! - [`net`]: which links are up, what was sent, when it arrives
//! - [`link`]: the state of one connection, both ends
//! - [`node`]: the tenant of the transport seam
//! - [`stream`]: long streams, in order
//! - [`weather`]: how long a message is under way, and what a test can cut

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

/// What a [`SimNet`](SimNet) has carried since it was made.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SimCounts {
    /// Messages that arrived: requests, replies, and what ends a stream or a connection.
    pub delivered: u64,
    /// Messages that were lost for good.
    pub dropped: u64,
    /// Those of them that were lost on links that are up
    /// ([`SimNet::set_loss`](SimNet::set_loss)).
    pub lost: u64,
    /// Requests that arrived twice.
    pub doubled: u64,
    /// Messages that arrived before one that was sent earlier in the same direction.
    pub reordered: u64,
    /// Connections that were opened.
    pub connections: u64,
}
