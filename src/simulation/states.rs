//! Checks the state of every node, in every run:
//!
//! - It takes only the transitions of the diagram in docs/design.md.
//! - Every error that a workload gets agrees with the state at that time.
//! - So do `ready`, `can_write`, the status, the metric and the readiness check.
//!
//! No fault excuses a violation, so these are collected apart from those of the history.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use tokio::task::unconstrained;
use tokio::time::{Instant, timeout};

use crate::admin::Role;
use crate::engine::node_state::{RequestError, State};
use crate::error::OnceError;
use crate::sync::lock;
use crate::task::TaskError;
use crate::{CommitError, Error, InitError, Network, NodeState};

const DESIGN: &str = include_str!("../../docs/design.md");

/// The states inside the diagram's box `Running`.
const RUNNING: [&str; 4] = ["Joining", "Serving", "NoQuorum", "Refused"];

/// The longest time between two health checks of a node.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(2);

thread_local! {
    /// `None` on a thread without a run, where time passes between an error and its check.
    static FINDINGS: RefCell<Option<Findings>> = const { RefCell::new(None) };
}

#[derive(Default)]
pub(super) struct Findings {
    pub(super) violations: Vec<String>,
    pub(super) counts: BTreeMap<&'static str, u64>,
}

/// Starts checking on this thread.
pub(super) fn begin() {
    FINDINGS.set(Some(Findings::default()));
}

pub(super) fn finish() -> Findings {
    FINDINGS.take().unwrap_or_default()
}

/// Counts a check under `label`, and records a violation unless it `holds`.
fn record(label: &'static str, holds: bool, violation: impl FnOnce() -> String) {
    FINDINGS.with_borrow_mut(|findings| {
        let Some(findings) = findings else { return };
        *findings.counts.entry(label).or_default() += 1;
        if !holds {
            findings.violations.push(violation());
        }
    });
}

fn name_of(state: &State) -> &'static str {
    match NodeState::new(state.clone(), String::new) {
        NodeState::Joining { .. } => "Joining",
        NodeState::Serving => "Serving",
        NodeState::NoQuorum { .. } => "NoQuorum",
        NodeState::Refused { .. } => "Refused",
        NodeState::Draining => "Draining",
        NodeState::Stopped { .. } => "Stopped",
    }
}

/// Returns whether the diagram has a line `from --> to`.
fn is_in_diagram(from: &str, to: &str) -> bool {
    let (_, diagram) = DESIGN.split_once("stateDiagram").expect("a diagram");
    let (diagram, _) = diagram.split_once("```").expect("the diagram ends");

    diagram.lines().any(|line| {
        let arrow = line.split(':').next().unwrap_or_default().trim();
        arrow.split_once(" --> ").is_some_and(|(source, target)| {
            let is_in_box = source == "Running" && RUNNING.contains(&from);
            (source == from || is_in_box) && target == to
        })
    })
}

/// Checks the whole life of a node that has been shut down.
pub(super) fn check_transitions(network: &Network) {
    let history = lock(&network.state_cell().history);
    let mut names = vec!["[*]"];
    names.extend(history.iter().map(|(_, state)| name_of(state)));
    names.dedup();

    for pair in names.windows(2) {
        let label = match pair[1] {
            "NoQuorum" => "quorums lost",
            "Refused" => "nodes refused",
            _ => "other state changes",
        };
        record(label, is_in_diagram(pair[0], pair[1]), || {
            format!("the diagram has no transition {pair:?}: {names:?}")
        });
    }

    record("nodes stopped", names.last() == Some(&"Stopped"), || {
        format!("a node has not stopped after its shutdown: {names:?}")
    });
}

/// What an error says about the node.
#[derive(Debug)]
pub(super) enum Blame {
    /// The node has stopped or is stopping.
    Down,
    Refused,
    /// The node is running and not refused, but got no response.
    NoResponse,
    Nothing,
}

pub(super) trait Blames: Debug {
    fn blame(&self) -> Blame;
}

/// Checks the result that a call on `network` has just returned, and passes it on.
pub(super) fn checked<T, E: Blames>(network: &Network, result: Result<T, E>) -> Result<T, E> {
    result.inspect_err(|error| check_error(network, error))
}

/// Checks an error that a call on `network` has just returned.
pub(super) fn check_error(network: &Network, error: &impl Blames) {
    let agrees = |state: &State| match error.blame() {
        Blame::Down => state.is_stopping(),
        Blame::Refused => state.refusal().is_some(),
        Blame::NoResponse => !state.has_stopped() && state.refusal().is_none(),
        Blame::Nothing => true,
    };

    // The state may have changed between the failure and this check, but no time has passed.
    let history = lock(&network.state_cell().history);
    let earlier = history.partition_point(|(at, _)| *at < Instant::now());
    let current = &history[earlier.saturating_sub(1)..];

    let holds = current.iter().any(|(_, state)| agrees(state));
    record("errors checked", holds, || {
        format!("the error {error:?} contradicts the state {current:?}")
    });
}

/// Runs the health checks of a node whenever its state changes, and periodically.
pub(super) async fn run_health_checks(network: Network) {
    let mut states = network.watch_state();
    while let Ok(Some(_)) | Err(_) = timeout(HEALTH_CHECK_INTERVAL, states.next()).await {
        check_accessors(&network);
        if network.status().role == Role::Voter {
            let readiness = network.check_readiness().await;
            let state = network.state();
            let holds = readiness.is_err() || state == NodeState::Serving;
            record("readiness checked", holds, || {
                format!("a voter is ready in the state {state}")
            });
        }
    }
}

fn check_accessors(network: &Network) {
    let state = network.state();
    let status = network.status();
    let ready = unconstrained(network.ready()).now_or_never();
    let has_stopped = network.stop_token().is_cancelled();

    let is_serving = state == NodeState::Serving;
    let agrees = match &state {
        NodeState::Serving => ready == Some(true),
        NodeState::Draining => ready == Some(false),
        NodeState::Stopped { cause } => {
            let is_same_cause = status.failure.iter().all(|failure| failure == cause);
            ready == Some(false) && is_same_cause && status.metrics.has_leader == 0
        }
        NodeState::Joining { .. } | NodeState::NoQuorum { .. } | NodeState::Refused { .. } => {
            ready.is_none() && status.metrics.has_leader == 0
        }
    };

    let is_stopped = matches!(state, NodeState::Stopped { .. });
    let holds = agrees
        && network.can_write() == is_serving
        && has_stopped == is_stopped
        && (is_stopped || status.failure.is_none());
    record("health checked", holds, || {
        format!("ready() is {ready:?} in the state {state}, with {status:?}")
    });
}

/// Implements [`Blames`] for each type from its match arms. Other variants blame nothing.
macro_rules! impl_blames {
    ($($error:ty { $($pattern:pat => $blame:expr),+ $(,)? })+) => {$(
        impl Blames for $error {
            fn blame(&self) -> Blame {
                match self {
                    $($pattern => $blame,)+
                    _ => Blame::Nothing,
                }
            }
        }
    )+};
}

impl_blames! {
    RequestError {
        Self::NetworkDown => Blame::Down,
        Self::Refused(_) => Blame::Refused,
        Self::Offline(_) => Blame::NoResponse,
    }
    OnceError {
        Self::NetworkDown => Blame::Down,
        Self::Refused(_) => Blame::Refused,
        Self::Offline(_) | Self::Overloaded => Blame::NoResponse,
    }
    TaskError {
        Self::NetworkDown => Blame::Down,
        Self::Refused(_) => Blame::Refused,
        Self::Offline(_) => Blame::NoResponse,
    }
    Error<u64> {
        Self::NetworkDown => Blame::Down,
        Self::Refused(_, error) => error.blame(),
        Self::Offline(_) => Blame::NoResponse,
    }
    InitError<&str> { Self::Once(error) => error.blame() }
    CommitError<u64> { Self::Once(error) => error.blame() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diagram_is_read_with_its_box() {
        assert!(is_in_diagram("[*]", "Joining"));
        assert!(is_in_diagram("Serving", "NoQuorum"));
        assert!(is_in_diagram("Refused", "Draining"));
        assert!(!is_in_diagram("Serving", "Joining"));
        assert!(!is_in_diagram("Draining", "Serving"));
        assert!(!is_in_diagram("Stopped", "Draining"));
    }
}
