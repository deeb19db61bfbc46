//! Detects that the node's thread is stuck, by giving it an empty task every second.

use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use raft_once::Network;
use tokio::time::{sleep, timeout};

const TICK: Duration = Duration::from_secs(1);

/// After this many ticks without a response, the node's thread counts as stuck. That is far longer
/// than a busy machine or a read from a slow disk delays it.
const MISSED_TICKS_MAX: u32 = 20;

#[derive(Default)]
pub(super) struct Watchdog {
    /// Counts the watchdog's own wakeups instead of elapsed time, so that a pause of the whole
    /// process counts as a single tick.
    missed_ticks: AtomicU32,
}

impl Watchdog {
    /// Watches the node's thread forever. This must run on another thread.
    pub(super) async fn run(&self, network: &Network) -> ! {
        loop {
            let mut ping = pin!(network.client().ping_node_thread());
            while timeout(TICK, &mut ping).await.is_err() {
                let missed_ticks = self.missed_ticks.fetch_add(1, Ordering::Relaxed) + 1;
                if missed_ticks == MISSED_TICKS_MAX {
                    tracing::error!(failure = self.failure(), "/livez fails");
                }
            }

            self.missed_ticks.store(0, Ordering::Relaxed);
            sleep(TICK).await;
        }
    }

    /// Returns the reason for `/livez` to fail, if the node's thread is stuck.
    pub(super) fn failure(&self) -> Option<String> {
        let seconds = self.missed_ticks.load(Ordering::Relaxed);
        (seconds >= MISSED_TICKS_MAX)
            .then(|| format!("the node's thread is stuck for {seconds} s: restart this voter"))
    }
}
