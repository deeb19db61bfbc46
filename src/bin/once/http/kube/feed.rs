//! The change feed behind all watches of a voter. It keeps one `TaskCache` current and broadcasts
//! its changes.
//!
//! Each refresh compares the cache with a snapshot of the voter's own state, so events are in log
//! order across namespaces. Expiry and abandonment take effect only when the leader is queried
//! about the task, so the feed sends that query when either may be due.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{TryStreamExt, iter};
use raft_once::admin::GroupId;
use raft_once::internal::VoterTasks;
use raft_once::task::TaskError;
use raft_once::{Network, Version};
use tokio::sync::{Mutex, broadcast, watch};
use tokio::time::{Instant, sleep, timeout};

use super::cache::{CacheChange, LeaderCheck, TaskCache};
use super::error::KubeError;

/// The minimum time between two refreshes. Changes to one task within it are coalesced into one
/// event.
const REFRESH_INTERVAL: Duration = Duration::from_millis(20);

/// How many batches a watch may lag before it is ended. Its client then resumes or lists again.
const BATCHES_MAX: usize = 1_024;

/// How often the leader is queried about tasks that may have expired, and about running ones.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
const LIVENESS_INTERVAL: Duration = Duration::from_secs(3);
const CONCURRENT_CHECKS: usize = 16;

/// How often a voter with watches checks that it is up to date. After two consecutive failures it
/// ends them, so that their clients move to another voter.
const STALENESS_CHECK_INTERVAL: Duration = Duration::from_secs(10);

const RETRY_BACKOFF: Duration = Duration::from_millis(100);

pub(super) struct TaskFeed {
    network: Network,
    tasks: VoterTasks,
    state: Mutex<FeedState>,
}

struct FeedState {
    cache: TaskCache,
    batch_tx: broadcast::Sender<Arc<ChangeBatch>>,
    /// Marked as changed whenever the cache may be stale.
    changed_rx: watch::Receiver<()>,
}

/// Changes in the order of their versions.
pub(super) struct ChangeBatch {
    pub(super) changes: Vec<CacheChange>,
    /// After this batch, a subscriber has seen every change up to this version.
    pub(super) version: Version,
}

/// Where a watch begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WatchStart {
    /// Begins with an event for each existing task.
    Existing,
    /// Replays the changes after this version.
    After(Version),
    /// Reports only future changes.
    Now,
}

pub(super) struct FeedSubscription {
    /// The changes between the start of the watch and the first of `updates`.
    pub(super) initial: ChangeBatch,
    pub(super) updates: broadcast::Receiver<Arc<ChangeBatch>>,
    /// The namespaces in scope that have tasks.
    pub(super) groups: Vec<GroupId>,
    /// Keeps the namespace in the cache.
    pub(super) cache_guard: Option<Arc<()>>,
}

impl TaskFeed {
    /// Creates the feed. With `caches_all`, every namespace stays cached even without a watch:
    /// behind an API server, a client's list and its watch may reach different voters, and each
    /// must know the recent deletions.
    pub(super) fn new(network: &Network, caches_all: bool) -> Self {
        let tasks = VoterTasks::new(network).expect("only voters serve HTTP");
        let mut changed_rx = tasks.subscribe();
        changed_rx.mark_changed();

        Self {
            network: network.clone(),
            tasks,
            state: Mutex::new(FeedState {
                cache: TaskCache::new(caches_all),
                batch_tx: broadcast::Sender::new(BATCHES_MAX),
                changed_rx,
            }),
        }
    }

    /// Keeps the cache current. Never returns.
    pub(super) async fn run(&self) {
        tokio::join!(
            self.run_refresh(),
            self.run_checks(LeaderCheck::Expiry, EXPIRY_INTERVAL),
            self.run_checks(LeaderCheck::Liveness, LIVENESS_INTERVAL),
            self.run_staleness_check(),
        );
    }

    /// Waits until this voter has applied everything committed before the call, and returns the
    /// latest version. Fails if the cluster has not reached `client_version`.
    pub(super) async fn catch_up(
        &self,
        client_version: Option<Version>,
    ) -> Result<Version, KubeError> {
        let retry = async {
            loop {
                match self.tasks.catch_up().await {
                    Some(version) => return version,
                    None => sleep(RETRY_BACKOFF).await,
                }
            }
        };
        let latest = timeout(self.network.write_timeout(), retry).await;
        let latest = latest.map_err(|_| KubeError::from_task_error(TaskError::NO_RESPONSE, ""))?;

        match client_version {
            Some(client_version) if client_version > latest => {
                Err(KubeError::too_new(client_version, latest))
            }
            _ => Ok(latest),
        }
    }

    /// Returns the namespaces that have ever had a task, with their versions.
    pub(super) async fn namespaces(&self) -> Result<Vec<(GroupId, Version)>, KubeError> {
        self.tasks.namespaces().await.ok_or_else(storage_failed)
    }

    /// Subscribes to one namespace, or to all.
    pub(super) async fn subscribe(
        &self,
        scope: Option<GroupId>,
        start: WatchStart,
    ) -> Result<FeedSubscription, KubeError> {
        // The lock is held until the receiver exists, so that no batch is published between the
        // initial changes and the first update.
        let mut state = self.state.lock().await;
        let cache_guard = scope.map(|group| state.cache.track(group));

        // A namespace that was not watched before must be read even if no task has changed.
        if state.cache.has_unloaded() {
            state.changed_rx.mark_changed();
        }
        self.refresh(&mut state).await.ok_or_else(storage_failed)?;

        let cache = &state.cache;
        let changes = match start {
            WatchStart::Existing => cache.replay(scope, Version::ZERO, false),
            WatchStart::After(client_version) if cache.can_replay(scope, client_version) => {
                cache.replay(scope, client_version, true)
            }
            WatchStart::After(_) => return Err(KubeError::too_old()),
            WatchStart::Now => Vec::new(),
        };

        Ok(FeedSubscription {
            initial: ChangeBatch {
                changes,
                version: cache.version(),
            },
            updates: state.batch_tx.subscribe(),
            groups: cache.groups_with_tasks(scope),
            cache_guard,
        })
    }

    async fn run_refresh(&self) {
        let mut changed_rx = self.tasks.subscribe();
        loop {
            let started_at = Instant::now();
            // The error is ignored, because after a storage failure the voter stops.
            let _ = self.refresh(&mut *self.state.lock().await).await;

            // A refresh reads one row per namespace. Sleeping four times as long keeps it below 20%
            // of a CPU core.
            let refresh_time = started_at.elapsed().min(EXPIRY_INTERVAL);
            sleep(REFRESH_INTERVAL.max(4 * refresh_time)).await;
            let _ = changed_rx.changed().await;
        }
    }

    /// Updates the cache from a snapshot and publishes the changes. Returns `None` if the voter's
    /// state cannot be read.
    ///
    /// Cancel safe: the state changes only after the last await.
    async fn refresh(&self, state: &mut FeedState) -> Option<()> {
        // The notification is consumed on a clone, so that it remains pending if the read is
        // canceled or fails.
        let mut changed_rx = state.changed_rx.clone();
        let versions = state.cache.versions();
        let caches_all = state.cache.caches_all();
        let has_changed = changed_rx.has_changed().ok()?;
        let caches_nothing = versions.is_empty() && !caches_all;
        if !has_changed || caches_nothing {
            return Some(());
        }

        // Consume it before the read, so that a change during the read causes another refresh.
        changed_rx.mark_unchanged();
        let deltas = self.tasks.deltas(versions, caches_all).await?;

        let changes = state.cache.apply(deltas);
        state.changed_rx = changed_rx;
        state.publish(changes);
        Some(())
    }

    /// Queries the leader every `interval` about the tasks that are due for `check`.
    async fn run_checks(&self, check: LeaderCheck, interval: Duration) {
        loop {
            sleep(interval).await;
            let now_ms = self.network.clock().now_ms();
            let due = self.state.lock().await.cache.tasks_to_check(check, now_ms);

            let due = iter(due.into_iter().map(Ok));
            let checks = due.try_for_each_concurrent(CONCURRENT_CHECKS, |(group, name)| {
                self.check(group, name)
            });
            // Without a leader, the next round retries.
            let _ = checks.await;
        }
    }

    /// Reads a task at the leader, which removes it if it has expired, and publishes a change of
    /// its liveness. A removal arrives through the log instead.
    async fn check(&self, group: GroupId, name: String) -> Result<(), TaskError> {
        if let Some(status) = self.tasks.status(group, name).await? {
            let mut state = self.state.lock().await;
            let change = state.cache.set_liveness(group, &status);
            state.publish(change.into_iter().collect());
        }
        Ok(())
    }

    /// Ends all watches if this voter is out of date at two consecutive checks.
    async fn run_staleness_check(&self) {
        let mut was_stale = false;
        loop {
            sleep(STALENESS_CHECK_INTERVAL).await;
            let has_watches = self.state.lock().await.batch_tx.receiver_count() > 0;
            let is_stale = has_watches && !self.tasks.has_caught_up(STALENESS_CHECK_INTERVAL).await;

            if is_stale && was_stale {
                // Dropping the old sender closes every subscription.
                self.state.lock().await.batch_tx = broadcast::Sender::new(BATCHES_MAX);
            }
            was_stale = is_stale;
        }
    }
}

impl FeedState {
    fn publish(&self, changes: Vec<CacheChange>) {
        if !changes.is_empty() {
            let version = self.cache.version();
            // Sending fails only if there are no watches.
            let _ = self
                .batch_tx
                .send(Arc::new(ChangeBatch { changes, version }));
        }
    }
}

fn storage_failed() -> KubeError {
    KubeError::unavailable("this voter cannot read its data: try another voter".into())
}
