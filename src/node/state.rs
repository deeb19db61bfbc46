//! The state of a node as programs see it, and why it is not ready. `engine::node_state` derives it.

use std::fmt;
use std::mem::discriminant;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::{Stream, StreamExt, stream};

use super::readiness::{ReadinessError, describe_learner, hangs_alone, is_ready};
use super::start::Node;
use super::status::{is_connected, leader};
use crate::engine::node_state::{Service, State, StopCause};
use crate::executor::{poll_end_of_stream, timeout};

/// How often a watcher looks for a new cause while the node cannot serve. It reports one that it
/// finds twice in a row, which skips the steps of an ordinary start or election.
const CAUSE_INTERVAL: Duration = Duration::from_secs(1);

/// Whether a node can serve calls, and why not. Returned by
/// [`Network::state`](crate::Network::state) and [`watch_state`](crate::Network::watch_state).
///
/// A voter is `Serving` before it has caught up with the log, so a rolling restart must wait for
/// [`check_readiness`](crate::Network::check_readiness) instead.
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
    /// are not up yet. Calls such as `claim` fail after the write timeout, whereas `get_or_init`
    /// waits.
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
    /// restored disk. Retrying does not help until an operator has acted: correct the secret, start
    /// a new node with a new ticket, or [replace](crate::Network::replace_voter) the voter.
    ///
    /// A wrong secret counts as a refusal only once every other voter has rejected it, because a
    /// stale address that leads to another cluster looks the same. While one voter is unreachable,
    /// calls such as `get_or_init` therefore keep waiting.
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

/// Implements [`Network::check_readiness`](super::Network::check_readiness).
pub(super) async fn check_readiness(node: &Node) -> Result<(), ReadinessError> {
    let server = node.server.as_ref();
    let local_id = node.links.local.id();
    let has_hung_disk = server.is_some_and(|server| hangs_alone(server, local_id, &node.health));

    let checking = is_ready(&node.state, server);
    let stopped = node.context.shutdown_token();
    let is_ready = !has_hung_disk && stopped.run_until_cancelled(checking).await == Some(true);

    // This comes after the check, during which this voter may have received its promotion.
    let learner = server.and_then(|server| describe_learner(server, &node.links.local.member()?));
    if is_ready && learner.is_none() {
        return Ok(());
    }

    Err(match node.state.get() {
        State::Running(Service::Refused(reason)) | State::Stopped(StopCause::Failed(reason)) => {
            let cause = reason.to_string();
            ReadinessError::Faulty { cause }
        }
        State::Draining(..) | State::Stopped(_) => ReadinessError::Stopping,
        State::Running(_) if has_hung_disk => {
            let cause =
                "its disk hangs: an fsync has not returned; do not stop another voter".into();
            ReadinessError::Behind { cause }
        }
        State::Running(_) if node.server.is_none() || !is_connected(node) => {
            let cause = node.diagnose().reason();
            ReadinessError::NoQuorum { cause }
        }
        State::Running(_) => match learner {
            Some(cause) => ReadinessError::Behind { cause },
            None => describe_lag(node),
        },
    })
}

/// Describes a voter that is connected to a quorum but has not confirmed that it is up to date.
fn describe_lag(node: &Node) -> ReadinessError {
    let diagnosis = node.diagnose();
    if leader(node).is_none() {
        let cause = diagnosis.with_delays("the voters have no leader yet");
        return ReadinessError::NoQuorum { cause };
    }

    let health = node.health.latest().remove(&node.links.local.id());
    let symptom = if health.is_some_and(|health| health.is_behind) {
        "it does not have all data yet"
    } else {
        "it could not confirm in time that it is up to date"
    };
    let cause = diagnosis.with_delays(symptom);
    ReadinessError::Behind { cause }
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
    states.chain(stream::poll_fn(poll_end_of_stream)).boxed()
}

struct Watcher {
    states: tokio::sync::watch::Receiver<State>,
    /// Weak, so that the stream does not keep the node running.
    node: Weak<Node>,
    /// The last state that was returned, with its `standing_cause`.
    last: Option<(NodeState, Option<String>)>,
}

impl Watcher {
    /// Waits for a state whose variant or cause differs from the last one that was returned.
    /// Returns `None` after `Stopped`.
    async fn next(&mut self) -> Option<NodeState> {
        if let Some((NodeState::Stopped { .. }, _)) = self.last {
            return None;
        }

        // The cause that has stood since the previous check, if the state has not changed.
        let mut earlier_cause = None;
        loop {
            let state = self.states.borrow_and_update().clone();
            let state = NodeState::new(state, || match self.node.upgrade() {
                Some(node) => node.diagnose().reason(),
                None => "the node is being dropped".into(),
            });
            let cause = self.standing_cause(&state);

            let is_new = self.last.as_ref().is_none_or(|(last, last_cause)| {
                let has_new_cause = cause != *last_cause && cause == earlier_cause;
                discriminant(last) != discriminant(&state) || has_new_cause
            });
            if is_new {
                self.last = Some((state.clone(), cause));
                return Some(state);
            }

            earlier_cause = None;
            if cause.is_none() {
                self.states.changed().await.ok()?;
            } else if let Ok(changed) = timeout(CAUSE_INTERVAL, self.states.changed()).await {
                changed.ok()?;
            } else {
                earlier_cause = cause;
            }
        }
    }

    /// Returns the cause of a state that can change its cause, without the measured latencies,
    /// which change all the time.
    fn standing_cause(&self, state: &NodeState) -> Option<String> {
        match state {
            NodeState::Joining { .. } | NodeState::NoQuorum { .. } => {
                Some(self.node.upgrade()?.diagnose().missing())
            }
            NodeState::Refused { cause } => Some(cause.clone()),
            NodeState::Serving | NodeState::Draining | NodeState::Stopped { .. } => None,
        }
    }
}
