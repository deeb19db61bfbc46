//! The state of a node as programs see it. `engine::node_state` derives it.

use std::fmt;
use std::mem::discriminant;
use std::sync::{Arc, Weak};

use futures::{Stream, StreamExt, stream};

use super::start::Node;
use crate::engine::node_state::{Service, State};

/// Whether a node can serve calls, and why not. Returned by
/// [`Network::state`](crate::Network::state) and [`watch_state`](crate::Network::watch_state).
///
/// `Display` gives the cause, for people to read. Match a variant with `{ .. }`:
///
/// ```
/// use raft_once::{Network, NodeState};
///
/// /// Returns the status and the body of a response to a load balancer.
/// fn health_check(network: &Network) -> (u16, String) {
///     match network.state() {
///         NodeState::Serving => (200, "ok".into()),
///         state @ (NodeState::Refused { .. } | NodeState::Stopped { .. }) => {
///             (500, format!("needs an operator: {state}"))
///         }
///         state => (503, state.to_string()),
///     }
/// }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeState {
    /// No Raft leader has responded since the node started, for example because the other voters
    /// are not up yet. Calls wait, or fail after the write timeout.
    #[non_exhaustive]
    Joining {
        #[doc(hidden)]
        cause: String,
    },
    /// A Raft leader with a quorum responds. Only in this state is
    /// [`can_write`](crate::Network::can_write) true.
    Serving,
    /// The node was serving, but now reaches no Raft leader that has a quorum. Calls wait, or fail
    /// after the write timeout. Every election passes through this state for a moment.
    #[non_exhaustive]
    NoQuorum {
        #[doc(hidden)]
        cause: String,
    },
    /// The voters reject this node, for example because of a wrong secret, a revoked ticket or a
    /// restored disk. Retrying does not help until an operator has acted.
    #[non_exhaustive]
    Refused {
        #[doc(hidden)]
        cause: String,
    },
    /// [`shutdown`](crate::Network::shutdown) was called. Work that has begun may finish, and new
    /// work fails with `NetworkDown`.
    Draining,
    /// The node was shut down or has failed. This is final: handles can still read the values they
    /// have, and all their other calls fail with `NetworkDown`.
    #[non_exhaustive]
    Stopped {
        #[doc(hidden)]
        cause: String,
    },
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Joining { cause } => write!(f, "joining: {cause}"),
            Self::Serving => f.write_str("serving"),
            Self::NoQuorum { cause } => write!(f, "no quorum: {cause}"),
            Self::Refused { cause } => write!(f, "refused: {cause}"),
            Self::Draining => f.write_str("draining: the node is shutting down"),
            Self::Stopped { cause } => write!(f, "stopped: {cause}"),
        }
    }
}

impl NodeState {
    /// Converts the internal state. `outage` describes the missing voters, which are not part of
    /// `state`.
    pub(crate) fn new(state: State, outage: impl FnOnce() -> String) -> Self {
        match state {
            State::Running(Service::Joining) => Self::Joining { cause: outage() },
            State::Running(Service::Serving(_)) => Self::Serving,
            State::Running(Service::NoQuorum) => Self::NoQuorum { cause: outage() },
            State::Running(Service::Refused(reason)) => Self::Refused {
                cause: reason.to_string(),
            },
            State::Draining(..) => Self::Draining,
            State::Stopped(cause) => Self::Stopped {
                cause: cause.to_string(),
            },
        }
    }
}

/// Implements [`Network::watch_state`](super::Network::watch_state).
pub(super) fn watch(node: &Arc<Node>) -> impl Stream<Item = NodeState> + Send + Unpin + use<> {
    let watcher = Watcher {
        states: node.state.subscribe(),
        node: Arc::downgrade(node),
        last: None,
    };

    let states = stream::unfold(watcher, |mut watcher| async move {
        Some((watcher.next().await?, watcher))
    });
    states.fuse().boxed()
}

struct Watcher {
    states: tokio::sync::watch::Receiver<State>,
    /// Weak, so that the stream does not keep the node running.
    node: Weak<Node>,
    last: Option<NodeState>,
}

impl Watcher {
    /// Waits for a state whose variant differs from the last one that was returned. Returns `None`
    /// after `Stopped`.
    async fn next(&mut self) -> Option<NodeState> {
        if let Some(NodeState::Stopped { .. }) = self.last {
            return None;
        }

        loop {
            let state = self.states.borrow_and_update().clone();
            let state = NodeState::new(state, || match self.node.upgrade() {
                Some(node) => node.diagnose().reason(),
                None => "the node is being dropped".into(),
            });

            if self.last.as_ref().map(discriminant) != Some(discriminant(&state)) {
                self.last = Some(state.clone());
                return Some(state);
            }
            self.states.changed().await.ok()?;
        }
    }
}
