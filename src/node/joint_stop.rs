//! Lets the `once` command take part in the last step of a shutdown, in which voters stay for the
//! work of other nodes: see `drain`. The command must report its own work, because that is a child
//! process, which the library does not know about.

use std::sync::OnceLock;

use tokio::time::Instant;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Network;
use super::drain::{Activity, DEFAULT_GRACE};
use crate::engine::peer;

/// Keeps stopping voters in the quorum for their grace period, until it is dropped.
pub struct Execution {
    network: Network,
    _running: TaskTrackerToken,
    stopping: OnceLock<TaskTrackerToken>,
}

impl Execution {
    /// Reports that this node runs a command whose outcome it must record.
    pub fn begin(network: &Network) -> Self {
        Self {
            network: network.clone(),
            _running: network.drain().track(Activity::Execution),
            stopping: OnceLock::new(),
        }
    }

    /// Reports that the execution is being stopped, so that the voters wait for its outcome.
    pub fn mark_stopping(&self) {
        let drain = self.network.drain();
        self.stopping
            .get_or_init(|| drain.track(Activity::LastExecution));
    }
}

/// Waits until no other node needs this voter. The wait for a node that is stopping has no limit,
/// so that `once serve` can apply `--drain` to it, and end it on a second signal.
pub async fn wait_for_work_of_peers(network: &Network) {
    let grace_ends_at = Instant::now() + DEFAULT_GRACE;
    peer::wait_for_work_of_peers(&network.node.links, grace_ends_at).await;
}
