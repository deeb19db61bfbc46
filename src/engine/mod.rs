//! The private layers behind the public API. Each layer uses only those below it.
//!
//! ```text
//! client               retries, subscriptions and cached views, on every node
//! server               request routing, reads, watches and the leader's duties, on voters
//! protocol             the messages between clients and servers
//! raft                 consensus, through openraft
//! node_state           whether this node can serve, and why a call waits or fails
//! peer                 authentication, bootstrap and the connections between nodes
//! transport, storage   QUIC and the disk, each with a simulated implementation
//! state_machine        the deterministic rules for cells, tasks, jobs and leases
//! context              a node's tasks, randomness and shutdown signal
//! ```

pub(crate) mod client;
pub(crate) mod context;
pub(crate) mod node_state;
pub(crate) mod peer;
pub(crate) mod protocol;
pub(crate) mod raft;
pub(crate) mod server;
pub(crate) mod state_machine;
pub(crate) mod storage;
pub(crate) mod transport;
