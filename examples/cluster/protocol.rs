//! The messages between the parent and a node, as one line of JSON each.

use serde::{Deserialize, Serialize};

/// A request from the parent, to which the node sends one [`Response`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Claims the cell with this value.
    Claim(String),
    /// Writes this value, without learning whether it won.
    Write(String),
    /// Returns the node's current view.
    View,
    /// Returns a ticket with which another process can join as an observer.
    Ticket,
    /// Shuts the node down.
    Stop,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Response {
    /// The node has started, with this ID.
    Ready(String),
    /// The node did not start, because another process uses its address.
    PortTaken(String),
    Won {
        version: u64,
    },
    Lost {
        winner: String,
    },
    Written {
        version: u64,
    },
    /// No quorum confirmed the write of this value in time.
    Offline(String),
    View(View),
    /// Sent without a request, whenever the view changes.
    ViewChanged(View),
    Ticket(String),
    Stopped,
    Failed(String),
}

/// A node's view of the cell and of its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct View {
    pub value: Option<String>,
    pub version: u64,
    pub decision: Option<Decision>,
    pub online: bool,
    /// How many voters this node is connected to, counting itself if it is one.
    pub voters: usize,
    /// Whether the node has stopped waiting for other voters to bootstrap.
    pub ready: bool,
    /// The node ID of the Raft leader, if this node knows it.
    pub leader: Option<String>,
}

/// The node that decided the cell, and when.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    pub winner: String,
    pub version: u64,
    pub proposed_at: std::time::SystemTime,
}

pub fn encode(message: &impl Serialize) -> String {
    serde_json::to_string(message).expect("the messages have only string keys")
}
