//! The readiness check of a voter, which `once serve` offers as `/readyz`.

use std::time::Duration;

use super::Network;
use super::status::{is_connected, leader};
use crate::engine::node_state::{Service, State, StopCause};

/// How long a ready voter may take to apply committed entries, in addition to its leader's latency.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(300);

/// Checks that this voter is serving, is connected to a quorum itself, and has applied all committed
/// entries. While it lags, stopping another voter is unsafe.
pub async fn check_readiness(network: &Network) -> Result<(), String> {
    let node = &network.node;

    let is_candidate = node.state.get().is_ready() && is_connected(node);
    let has_caught_up = is_candidate && node.client.has_caught_up(CATCH_UP_TIMEOUT).await;

    // Read the state again, because it may have changed during the request.
    match node.state.get() {
        State::Running(Service::Serving(_)) if has_caught_up => Ok(()),
        State::Running(Service::Refused(reason)) | State::Stopped(StopCause::Failed(reason)) => {
            Err(reason.to_string())
        }
        State::Draining(..) | State::Stopped(_) => Err("it is stopping".into()),
        State::Running(_) if !is_connected(node) => Err(node.diagnose().reason()),
        State::Running(_) => Err(node.diagnose().with_delays(lag_symptom(network))),
    }
}

/// Describes a voter that is connected to a quorum but has not confirmed that it is up to date.
fn lag_symptom(network: &Network) -> &'static str {
    let health = network.node.health.latest().remove(&network.node_id());
    let is_behind = health.is_some_and(|health| health.is_behind);

    match leader(&network.node) {
        None => "the voters have no leader yet",
        Some(_) if is_behind => "it does not have all data yet",
        Some(_) => "it could not confirm in time that it is up to date",
    }
}
