//! Lets the command take part in the last step of a shutdown, in which voters stay for the work of
//! other nodes: see `drain`. Its own work, a child process, is unknown to the library.

use tokio::time::Instant;

use super::Network;
use super::drain::{Activity, DEFAULT_GRACE};
use crate::engine::peer;

/// Keeps stopping voters in the quorum for their grace period, until the result is dropped.
pub fn track_execution(network: &Network) -> impl Send + use<> {
    network.drain().track(Activity::Execution)
}

/// Waits until no other node needs this voter. The wait for a node that is stopping has no limit,
/// so that `once serve` can apply `--drain` to it, and end it on a second signal.
pub async fn wait_for_work_of_peers(network: &Network) {
    let grace_ends_at = Instant::now() + DEFAULT_GRACE;
    peer::wait_for_work_of_peers(&network.node.links, grace_ends_at).await;
}
