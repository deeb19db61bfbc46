//! What every part of a node needs in order to run: its tasks, its randomness and the signal that
//! ends those tasks.
//!
//! All randomness comes from one seeded generator, so that the simulator can replay a run.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::backoff::Backoff;
use crate::sync::lock;

/// How long a shutdown waits for canceled tasks to end.
const TASKS_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Context {
    rng: Mutex<StdRng>,
    runtime: Handle,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

impl Context {
    /// Creates a context whose tasks run on the current runtime.
    pub(crate) fn new(rng_seed: [u8; 32]) -> Arc<Self> {
        Arc::new(Self {
            rng: Mutex::new(StdRng::from_seed(rng_seed)),
            runtime: Handle::current(),
            tasks: TaskTracker::new(),
            shutdown: CancellationToken::new(),
        })
    }

    pub(crate) fn random(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        lock(&self.rng).fill_bytes(&mut bytes);
        bytes
    }

    pub(crate) fn random_u64(&self) -> u64 {
        lock(&self.rng).random()
    }

    /// Returns a random delay between `ms` and twice `ms`, so that nodes do not retry in lockstep.
    pub(crate) fn jittered(&self, ms: u64) -> Duration {
        let mut rng = lock(&self.rng);
        Duration::from_millis(ms + rng.random_range(0..=ms))
    }

    /// Advances `backoff`, and returns a random delay between half of its delay and all of it.
    pub(crate) fn next_jittered(&self, backoff: &mut Backoff) -> Duration {
        self.jittered(backoff.next_delay().as_millis() as u64 / 2)
    }

    /// Spawns a task that is canceled on shutdown.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(Box::pin(task));
    }

    /// tokio compiles its task code once for each type of future, so this gives it only one.
    fn spawn_boxed(&self, task: BoxFuture<'static, ()>) {
        let shutdown = self.shutdown.clone();
        let task = async move {
            shutdown.run_until_cancelled(task).await;
        };
        self.tasks.spawn_on(task, &self.runtime);
    }

    /// Returns the token that is canceled on shutdown.
    pub(crate) fn shutdown_token(&self) -> &CancellationToken {
        &self.shutdown
    }

    /// Waits until the tasks have ended after a shutdown.
    pub(crate) async fn wait_for_tasks(&self) {
        self.tasks.close();

        let ended = tokio::time::timeout(TASKS_TIMEOUT, self.tasks.wait()).await;
        if ended.is_err() {
            tracing::warn!("timed out waiting for connection tasks to stop");
        }
    }

    #[cfg(test)]
    pub(crate) fn task_count(&self) -> usize {
        self.tasks.len()
    }
}
