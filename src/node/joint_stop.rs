//! The `once` command's entry points to the shutdown sequence: see `drain`.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::Network;
use super::builder::SHUTDOWN_GRACE_MAX;
use super::drain::{Activity, DEFAULT_GRACE, DrainLimits};
use super::stay::{STAY_TIMEOUT, StayLimits};

/// Tells stopping voters about a command that this node runs. `once` must report that itself,
/// because the library knows nothing of a child process.
pub struct CommandGuard {
    network: Network,
    _running: Option<TaskTrackerToken>,
}

impl CommandGuard {
    /// Reports that this node runs the command of a task, and must then record its outcome.
    ///
    /// A sole voter treats the command like a lock. Every one of its restarts would otherwise wait
    /// while its worker misses ticks, and the command survives a restart anyway.
    pub fn for_task(network: &Network) -> Self {
        if network.status().voters.len() == 1 {
            Self::for_lock(network)
        } else {
            Self::for_outcome(network)
        }
    }

    /// Reports that this node must record the outcome of a task.
    pub fn for_outcome(network: &Network) -> Self {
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
        running_beside_older_voter: grace.min(DEFAULT_GRACE),
        stopping_observers: grace,
    };
    network
        .drain()
        .run(&DrainLimits { grace, stay, hurry })
        .await;
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::node::tests::machines::{SimCluster, settings};

    const SECOND: Duration = Duration::from_secs(1);
    const DRAIN: Duration = Duration::from_secs(30);

    /// Returns for how many whole seconds a needed voter stays for the command of a task. `then`
    /// happens after half a second. The observer's ticket names only that voter.
    async fn stay_secs<T>(voters: &str, then: impl FnOnce(&Network, &CommandGuard) -> T) -> u64 {
        let cluster = SimCluster::voters(1, voters).await;
        let observer = settings("a").name('d').simulated(&cluster.net);
        let observer = observer.start().await.unwrap();
        assert!(observer.ready().await);
        sleep(2 * SECOND).await;

        if let Some(third) = cluster.nodes.get(&'c') {
            third.shutdown().await;
        }

        let guard = CommandGuard::for_task(&observer);
        let began = Instant::now();
        let stop = drain_voter(cluster.node('a'), DRAIN, CancellationToken::new());
        let event = async {
            sleep(SECOND / 2).await;
            then(&observer, &guard)
        };

        let _kept = tokio::join!(stop, event);
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn sole_voter_stays_a_second_for_a_command_that_keeps_running() {
        assert_eq!(stay_secs("a", |_, _| ()).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn sole_voter_stays_for_a_command_that_stops_too_or_has_ended() {
        let stop = |_: &Network, guard: &CommandGuard| guard.mark_stopping();
        assert_eq!(stay_secs("a", stop).await, DRAIN.as_secs());

        let end = |node: &Network, _: &CommandGuard| CommandGuard::for_outcome(node);
        assert_eq!(stay_secs("a", end).await, STAY_TIMEOUT.as_secs());
    }

    #[tokio::test(start_paused = true)]
    async fn needed_voter_of_three_stays_for_a_command_that_keeps_running() {
        assert_eq!(stay_secs("abc", |_, _| ()).await, STAY_TIMEOUT.as_secs());
    }
}
