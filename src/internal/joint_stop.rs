//! The `once` command's entry points to the shutdown sequence: see `node::drain`.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::node::Network;
use crate::node::builder::SHUTDOWN_GRACE_MAX;
use crate::node::drain::{Activity, DrainLimits};
use crate::node::stay::{STAY_TIMEOUT, StayLimits};

/// Tells stopping voters about a command that this node runs. `once` must report that itself,
/// because the library knows nothing of a child process.
pub struct CommandGuard {
    network: Network,
    _running: Option<TaskTrackerToken>,
}

impl CommandGuard {
    /// Reports that this node runs the command of a task, and must then record its outcome.
    pub fn for_task(network: &Network) -> Self {
        Self {
            network: network.clone(),
            _running: Some(network.drain().track(Activity::Execution)),
        }
    }

    /// Reports that this node runs a command under a lock, and exits after releasing it. An expired
    /// lock repeats no work, so voters stay only to see whether this node is stopped with them.
    pub fn for_lock(network: &Network) -> Self {
        network.drain().mark_holding();
        Self {
            network: network.clone(),
            _running: None,
        }
    }

    /// Reports that the command is being stopped, so that stopping voters wait for its end. The
    /// node is `Draining` from then on, but its grace period begins only with `shutdown`.
    pub fn mark_stopping(&self) {
        self.network.drain().begin();
    }
}

/// Runs the shutdown sequence of `once serve`, after which `Network::shutdown` only closes the
/// node. `drain` is the grace period, and also limits the stay for observers and for nodes that are
/// not stopping. `hurry` ends both early.
pub async fn drain_voter(network: &Network, drain: Duration, hurry: CancellationToken) {
    let grace = drain.min(SHUTDOWN_GRACE_MAX);
    let stay = StayLimits {
        running: grace.min(STAY_TIMEOUT),
        stopping_observers: grace,
    };
    network
        .drain()
        .run(&DrainLimits { grace, stay, hurry })
        .await;
}
