//! The watch cache: one copy of the watched tasks per voter, from which all watches get their
//! events.
//!
//! The cache is compared with snapshots of the voter's own state, so events are in log order across
//! namespaces. Expiry and abandonment are not logged until the leader is queried about the task, so
//! the feed sends that query when one may be due.

use std::sync::Arc;
use std::time::Duration;

use futures::stream::{TryStreamExt, iter};
use raft_once::internal::protocol::{RequestBody, Response, TasksQuery, TasksResponse};
use raft_once::internal::server::{Server, local_tasks};
use raft_once::internal::state_machine::task::listing;
use raft_once::task::{Status, TaskError};
use raft_once::{GroupId, Network, Version};
use tokio::sync::{Mutex, broadcast, watch};
use tokio::time::{Instant, sleep, timeout};

use super::cache::{CacheChange, DueCheck, TaskCache};
use super::error::KubeError;

/// The shortest time between two comparisons. Changes of one task within it become one event.
const REFRESH_INTERVAL: Duration = Duration::from_millis(20);

/// How many batches a watch may lag before it is ended. Its client then resumes or lists again.
const BATCHES_MAX: usize = 1_024;

const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
const LIVENESS_INTERVAL: Duration = Duration::from_secs(3);
const CONCURRENT_CHECKS: usize = 16;

/// A voter that fails two checks in a row ends its watches, so that they move to another voter.
const STALENESS_INTERVAL: Duration = Duration::from_secs(10);

const RETRY_BACKOFF: Duration = Duration::from_millis(100);

pub(super) struct TaskFeed {
    network: Network,
    server: Arc<Server>,
    state: Mutex<LockedFeed>,
}

struct LockedFeed {
    cache: TaskCache,
    batches: broadcast::Sender<Arc<ChangeBatch>>,
    /// Marked as changed whenever the cache may be stale.
    signal: watch::Receiver<()>,
}

/// Changes in the order of their versions.
pub(super) struct ChangeBatch {
    pub(super) changes: Vec<CacheChange>,
    /// The batch completes the history up to this version.
    pub(super) version: Version,
}

/// Where a watch begins.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WatchStart {
    /// With an event for each existing task.
    Existing,
    After(Version),
    Now,
}

pub(super) struct FeedSubscription {
    pub(super) initial: ChangeBatch,
    pub(super) updates: broadcast::Receiver<Arc<ChangeBatch>>,
    /// The namespaces in scope that have tasks.
    pub(super) groups: Vec<GroupId>,
    /// Keeps the namespace in the cache.
    pub(super) interest: Option<Arc<()>>,
}

impl TaskFeed {
    /// With `caches_all`, every namespace stays cached even without a watch. Behind an API server,
    /// a client's list and its watch reach different voters, and each must know recent deletions.
    pub(super) fn new(network: &Network, caches_all: bool) -> Self {
        let server = network.client().local_server();
        let server = server.expect("only voters serve HTTP").clone();
        let mut signal = local_tasks::subscribe_changes(&server);
        signal.mark_changed();
        Self {
            network: network.clone(),
            server,
            state: Mutex::new(LockedFeed {
                cache: TaskCache::new(caches_all),
                batches: broadcast::Sender::new(BATCHES_MAX),
                signal,
            }),
        }
    }

    /// Keeps the cache current. Never returns.
    pub(super) async fn run(&self) {
        tokio::join!(
            self.run_refresh(),
            self.run_checks(DueCheck::Expiry, EXPIRY_INTERVAL),
            self.run_checks(DueCheck::Liveness, LIVENESS_INTERVAL),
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
                match local_tasks::catch_up(&self.server).await {
                    Some(version) => return version,
                    None => sleep(RETRY_BACKOFF).await,
                }
            }
        };
        let latest = timeout(self.network.write_timeout(), retry).await;
        let latest = latest.map_err(|_| KubeError::from_task_error(TaskError::Offline, ""))?;
        match client_version {
            Some(client_version) if client_version > latest => {
                Err(KubeError::too_new(client_version, latest))
            }
            _ => Ok(latest),
        }
    }

    /// Returns the namespaces that have ever had a task, with their versions.
    pub(super) async fn namespaces(&self) -> Result<Vec<(GroupId, Version)>, KubeError> {
        let namespaces = local_tasks::read_snapshot(&self.server, listing::namespaces).await;
        namespaces.ok_or_else(storage_failed)
    }

    /// Subscribes to one namespace, or to all.
    pub(super) async fn subscribe(
        &self,
        scope: Option<GroupId>,
        start: WatchStart,
    ) -> Result<FeedSubscription, KubeError> {
        let mut state = self.state.lock().await;
        let interest = scope.map(|group| state.cache.track(group));
        if state.cache.has_unloaded() {
            state.signal.mark_changed();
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
            updates: state.batches.subscribe(),
            groups: cache.groups_with_tasks(scope),
            interest,
        })
    }

    async fn run_refresh(&self) {
        let mut signal = local_tasks::subscribe_changes(&self.server);
        loop {
            let started_at = Instant::now();
            // After a storage failure the voter stops.
            let _ = self.refresh(&mut *self.state.lock().await).await;
            // A comparison reads a row per namespace. This keeps it below a fifth of a core.
            sleep(REFRESH_INTERVAL.max(4 * started_at.elapsed().min(EXPIRY_INTERVAL))).await;
            let _ = signal.changed().await;
        }
    }

    /// Publishes what has changed. Cancel safe: the state changes only after the last await.
    async fn refresh(&self, state: &mut LockedFeed) -> Option<()> {
        let mut signal = state.signal.clone();
        let reader = state.cache.reader();
        if !signal.has_changed().ok()? || reader.is_idle() {
            return Some(());
        }
        signal.mark_unchanged();
        let deltas = local_tasks::read_snapshot(&self.server, move |rows| reader.read(rows));
        let changes = state.cache.apply(deltas.await?);
        state.signal = signal;
        state.publish(changes);
        Some(())
    }

    async fn run_checks(&self, check: DueCheck, interval: Duration) {
        loop {
            sleep(interval).await;
            let now_ms = self.network.clock().now_ms();
            let due = self.state.lock().await.cache.due(check, now_ms);
            let due = iter(due.into_iter().map(Ok));
            let checks = due.try_for_each_concurrent(CONCURRENT_CHECKS, |(group, name)| {
                self.check(group, name)
            });
            // Without a leader, the next round tries again.
            let _ = checks.await;
        }
    }

    /// Reads a task at the leader, which removes it if it has expired.
    async fn check(&self, group: GroupId, name: String) -> Result<(), TaskError> {
        let query = TasksQuery::Get { task: name.clone() };
        let deadline = Instant::now() + self.network.write_timeout();
        let client = self.network.client();
        let response = client
            .request(RequestBody::Tasks { group, query }, deadline)
            .await?;
        if let Response::Tasks(TasksResponse::Task {
            observed: Some(snapshot),
            ..
        }) = response
        {
            let mut state = self.state.lock().await;
            let change = state
                .cache
                .set_liveness(group, &Status::new(name, &snapshot));
            state.publish(change.into_iter().collect());
        }
        Ok(())
    }

    async fn run_staleness_check(&self) {
        let mut was_stale = false;
        loop {
            sleep(STALENESS_INTERVAL).await;
            let has_watches = self.state.lock().await.batches.receiver_count() > 0;
            let is_stale = has_watches && !self.server.has_caught_up(STALENESS_INTERVAL).await;
            if is_stale && was_stale {
                self.state.lock().await.batches = broadcast::Sender::new(BATCHES_MAX);
            }
            was_stale = is_stale;
        }
    }
}

impl LockedFeed {
    fn publish(&self, changes: Vec<CacheChange>) {
        if !changes.is_empty() {
            let version = self.cache.version();
            // Sending fails only if there are no watches.
            let _ = self
                .batches
                .send(Arc::new(ChangeBatch { changes, version }));
        }
    }
}

fn storage_failed() -> KubeError {
    KubeError::unavailable("this voter cannot read its data: try another voter".into())
}
