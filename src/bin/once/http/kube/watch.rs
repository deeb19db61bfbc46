//! `kubectl get -w`, `kubectl wait` and informers: filters the feed into one client's events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use futures::stream::unfold;
use hyper::header::CONTENT_TYPE;
use raft_once::Version;
use raft_once::admin::GroupId;
use raft_once::task::Status;
use serde_json::{Value, json};
use tokio::sync::broadcast;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, timeout_at};

use super::cache::{CacheChange, expiry_ms};
use super::error::KubeError;
use super::feed::{ChangeBatch, WatchStart};
use super::namespaces::Namespaces;
use super::object::object;
use super::options::QueryOptions;
use super::selector::Selector;
use super::table::ResponseFormat;
use super::watch_limit::WatchPermit;
use super::{KubeApi, KubeResult};
use crate::http::server::phase::WATCH_S_MAX;

const BOOKMARK_INTERVAL: Duration = Duration::from_secs(30);

/// The state of one client's watch.
struct KubeWatch {
    selector: Selector,
    format: ResponseFormat,

    /// The namespaces whose events the client gets.
    names: BTreeMap<GroupId, String>,
    /// Set if the watch covers all namespaces.
    namespaces: Option<Arc<Namespaces>>,
    /// Groups that were not Kubernetes namespaces when their events were due.
    skipped: BTreeSet<GroupId>,

    pending: VecDeque<CacheChange>,
    /// Once `pending` is sent, the client has seen every change up to this version.
    version: Version,
    batch_rx: broadcast::Receiver<Arc<ChangeBatch>>,
    /// Tasks that had expired by this time were omitted from the initial events, so they get no
    /// later events either.
    expiry_cutoff_ms: u64,

    /// Whether the bookmark that ends the initial events has yet to be sent.
    needs_initial_bookmark: bool,
    allows_bookmarks: bool,
    bookmark_interval: Interval,

    /// The watch's permit, and the guard that keeps its namespace in the cache.
    _guards: (WatchPermit, Option<Arc<()>>),
}

/// Starts a watch of one namespace, or of all.
pub(super) async fn start(
    api: &KubeApi,
    namespace: Option<String>,
    options: &QueryOptions,
    format: ResponseFormat,
) -> KubeResult {
    let selector = options.selector()?;
    let client_version = options.resource_version()?;
    let start = options.watch_start()?;

    // As in Kubernetes, 0 means no limit.
    let seconds = options
        .number("timeoutSeconds")?
        .filter(|seconds| *seconds > 0);
    let seconds = seconds.map_or(WATCH_S_MAX, |seconds| seconds.min(WATCH_S_MAX));

    // A watch of all namespaces needs the API server to name them.
    let namespaces = match namespace {
        Some(_) => None,
        None => Some(api.namespaces()?.clone()),
    };
    let permit = api.watch_limit.acquire(&api.identity)?;

    api.feed.catch_up(client_version).await?;
    let scope = namespace.as_deref().map(GroupId::of_tasks);
    let subscription = api.feed.subscribe(scope, start).await?;

    let mut bookmark_interval = interval_at(Instant::now() + BOOKMARK_INTERVAL, BOOKMARK_INTERVAL);
    bookmark_interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut watch = KubeWatch {
        selector,
        format,
        names: scope.zip(namespace).into_iter().collect(),
        namespaces,
        skipped: BTreeSet::new(),
        pending: VecDeque::new(),
        version: client_version.unwrap_or_default(),
        batch_rx: subscription.updates,
        expiry_cutoff_ms: match start {
            WatchStart::Existing => api.network.clock().now_ms(),
            WatchStart::After(_) | WatchStart::Now => 0,
        },
        needs_initial_bookmark: options.is_set("sendInitialEvents"),
        allows_bookmarks: options.is_set("allowWatchBookmarks"),
        bookmark_interval,
        _guards: (permit, subscription.cache_guard),
    };

    watch.resolve(subscription.groups.iter().copied()).await?;
    watch.enqueue(&subscription.initial).await?;

    // `groups` holds the groups that still have tasks. A skipped group outside it may be a deleted
    // namespace, which has no name under which to report removals, so the client must list again.
    let is_emptied = |group| !subscription.groups.contains(group);
    if watch.skipped.iter().any(is_emptied) {
        return Err(KubeError::too_old());
    }

    let deadline = Instant::now() + Duration::from_secs(seconds);
    Ok(respond(watch, deadline))
}

/// Streams the events as lines of JSON until `deadline`. An error is sent as the last event.
fn respond(initial_watch: KubeWatch, deadline: Instant) -> Response {
    let lines = unfold(Some(initial_watch), move |state| async move {
        let mut watch = state?;
        let (event, next_state) = match timeout_at(deadline, watch.next()).await {
            Ok(Ok(Some(event))) => (event, Some(watch)),
            Ok(Err(error)) => (
                json!({ "type": "ERROR", "object": error.to_status() }),
                None,
            ),
            // The watch has ended or timed out, and the client resumes with a new one.
            Ok(Ok(None)) | Err(_) => return None,
        };

        Some((Ok::<_, !>(format!("{event}\n")), next_state))
    });
    let headers = [(CONTENT_TYPE, "application/json")];
    (headers, Body::from_stream(lines)).into_response()
}

impl KubeWatch {
    /// Returns the next event, or `None` if the client should resume with a new watch.
    async fn next(&mut self) -> Result<Option<Value>, KubeError> {
        loop {
            while let Some(change) = self.pending.pop_front() {
                if let Some(event) = self.event(&change) {
                    return Ok(Some(event));
                }
            }

            if self.needs_initial_bookmark {
                self.needs_initial_bookmark = false;
                let annotations = json!({ "k8s.io/initial-events-end": "true" });
                return Ok(Some(self.bookmark(json!({ "annotations": annotations }))));
            }

            tokio::select! {
                batch = self.batch_rx.recv() => match batch {
                    Ok(batch) => self.enqueue(&batch).await?,
                    // The watch has lagged, or the feed has closed it.
                    Err(_) => return Ok(None),
                },
                _ = self.bookmark_interval.tick() => {
                    // A skipped group may have become a namespace, which ends the watch.
                    self.resolve(self.skipped.clone()).await?;
                    if self.allows_bookmarks {
                        return Ok(Some(self.bookmark(json!({}))));
                    }
                }
            }
        }
    }

    /// Queues the changes of `batch` that belong to the watched namespaces.
    async fn enqueue(&mut self, batch: &ChangeBatch) -> Result<(), KubeError> {
        self.resolve(batch.changes.iter().map(|change| change.group))
            .await?;

        let changes = batch.changes.iter();
        let in_scope = changes.filter(|change| self.names.contains_key(&change.group));
        self.pending.extend(in_scope.cloned());
        self.version = self.version.max(batch.version);
        Ok(())
    }

    /// Resolves the names of these groups, if the watch covers all namespaces.
    async fn resolve(
        &mut self,
        groups: impl IntoIterator<Item = GroupId>,
    ) -> Result<(), KubeError> {
        let Some(namespaces) = &self.namespaces else {
            return Ok(());
        };
        let is_new = |group: &GroupId| !self.names.contains_key(group);
        let mut unnamed: BTreeSet<_> = groups.into_iter().filter(is_new).collect();
        if unnamed.is_empty() {
            return Ok(());
        }

        let names = namespaces.resolve(&unnamed).await?;
        // The namespace was created after its tasks, whose events the client has missed.
        if names.keys().any(|group| self.skipped.contains(group)) {
            return Err(KubeError::expired("a namespace with tasks was created"));
        }

        unnamed.retain(|group| !names.contains_key(group));
        self.skipped.extend(unnamed);
        self.names.extend(names);
        Ok(())
    }

    /// Returns the event that a change means to this client, if any. A task that starts to match
    /// the selector is added, and one that stops matching is deleted.
    fn event(&self, change: &CacheChange) -> Option<Value> {
        let namespace = self.names.get(&change.group)?;
        let is_selected = |status: &&Status| {
            expiry_ms(status).is_none_or(|at_ms| at_ms > self.expiry_cutoff_ms)
                && self.selector.matches(namespace, status)
        };
        let before = change.before.as_deref().filter(is_selected);
        let after = change.after.as_deref();

        let (kind, selected) = match (before, after.filter(is_selected)) {
            (None, Some(status)) => ("ADDED", status),
            (Some(_), Some(status)) => ("MODIFIED", status),
            (Some(status), None) => {
                return Some(self.deletion_event(namespace, status, change.version));
            }
            (None, None) => {
                // A replayed change lacks the task's earlier labels, which may have matched. The
                // resuming client gets a deletion unless the immutable fields rule out a match.
                let may_have_matched = |status: &&Status| {
                    change.is_replayed && self.selector.matches_fields(namespace, status)
                };
                let status = after.filter(may_have_matched)?;
                return Some(self.deletion_event(namespace, status, change.version));
            }
        };
        Some(json!({ "type": kind, "object": self.format.render_task(namespace, selected) }))
    }

    fn deletion_event(&self, namespace: &str, last: &Status, version: Version) -> Value {
        let mut object = object(namespace, last);
        object["metadata"]["resourceVersion"] = version.to_string().into();
        // A row with only the name is how `kubectl get -w` shows the deletion.
        let cells = || vec![last.name.clone().into()];
        json!({ "type": "DELETED", "object": self.format.render(object, cells) })
    }

    /// Returns a bookmark with `metadata` and the current version.
    fn bookmark(&self, mut metadata: Value) -> Value {
        metadata["resourceVersion"] = self.version.to_string().into();
        json!({ "type": "BOOKMARK", "object": self.format.bookmark(metadata) })
    }
}

#[cfg(test)]
mod tests;
