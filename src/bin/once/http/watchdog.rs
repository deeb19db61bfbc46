//! Detects that the node's thread is stuck, by giving it an empty task every second.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use raft_once::Network;
use tokio::time::{sleep, timeout};

const TICK: Duration = Duration::from_secs(1);

/// Far above the time for which a busy machine or a read from a slow disk holds up that thread.
const MISSED_TICKS_MAX: u32 = 20;

#[derive(Default)]
pub(super) struct Watchdog {
    /// Counts this thread's own wakeups instead of time, so a pause of the whole process is one.
    missed_ticks: AtomicU32,
}

impl Watchdog {
    /// Watches the node's thread. It must run on another.
    pub(super) async fn run(&self, network: &Network) -> Infallible {
        loop {
            let mut ping = pin!(network.client().ping_node_thread());
            while timeout(TICK, &mut ping).await.is_err() {
                if self.missed_ticks.fetch_add(1, Ordering::Relaxed) + 1 == MISSED_TICKS_MAX {
                    tracing::error!(failure = self.failure(), "/livez fails");
                }
            }
            self.missed_ticks.store(0, Ordering::Relaxed);
            sleep(TICK).await;
        }
    }

    pub(super) fn failure(&self) -> Option<String> {
        let seconds = self.missed_ticks.load(Ordering::Relaxed);
        (seconds >= MISSED_TICKS_MAX)
            .then(|| format!("the node's thread is stuck for {seconds} s: restart this voter"))
    }
}
