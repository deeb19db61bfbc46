//! The contents of the watch cache: tasks by namespace, and tombstones of recent removals.
//!
//! Invariant: a client that has received every event up to some version, and resumes from that
//! version at any voter, either misses nothing or gets a 410 and must list again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::UNIX_EPOCH;

use raft_once::Version;
use raft_once::admin::GroupId;
use raft_once::internal::{Removals, TasksDelta};
use raft_once::task::{Policy, State, Status};

use crate::task_steps::expires_at;

/// How many removed tasks are remembered for watches that resume from an earlier version.
const TOMBSTONES_MAX: usize = 1_024;

/// The maximum number of expired tasks that one expiry check covers.
const EXPIRIES_MAX: usize = 1_024;

#[derive(Default)]
pub(super) struct TaskCache {
    /// Whether every namespace is cached, instead of only the watched ones.
    caches_all: bool,
    namespaces: BTreeMap<GroupId, CachedNamespace>,
    /// The version of the last command in any cached namespace.
    version: Version,

    /// The tombstones, oldest first.
    removals: VecDeque<Removal>,

    /// The tasks that have ended and have a TTL, ordered by expiry time in Unix milliseconds.
    expiring: BTreeSet<(u64, GroupId, String)>,
    /// The claimed at-most-once tasks, which can switch between running and abandoned without a log
    /// entry.
    running: BTreeSet<(GroupId, String)>,

    /// False until the first snapshot has been applied.
    is_loaded: bool,
}

#[derive(Default)]
struct CachedNamespace {
    tasks: BTreeMap<String, Arc<Status>>,
    version: Version,
    /// Removals up to this version have no tombstones.
    compacted: Version,
    /// False until the first read, which produces no events.
    is_loaded: bool,
    /// Alive while any watch holds the guard that `TaskCache::track` returned.
    watchers: Weak<()>,
}

/// The tombstones of the tasks that one refresh found removed from a namespace.
struct Removal {
    group: GroupId,
    /// The removals happened after this version, and no later than `version`.
    after: Version,
    version: Version,
    changes: Vec<CacheChange>,
}

/// A task's transition. A reset is two changes: a removal and a creation.
#[derive(Clone)]
pub(super) struct CacheChange {
    pub(super) group: GroupId,
    /// The version from which a client that has received this change resumes.
    pub(super) version: Version,
    /// `None` if the task was created.
    pub(super) before: Option<Arc<Status>>,
    /// `None` if the task was removed.
    pub(super) after: Option<Arc<Status>>,
    /// Set if the change is replayed to a resuming client. The earlier state is then unknown, so
    /// the task may have had any labels.
    pub(super) is_replayed: bool,
}

/// A periodic query to the leader, for state changes that have no log entry yet.
#[derive(Clone, Copy)]
pub(super) enum LeaderCheck {
    Expiry,
    Liveness,
}

impl TaskCache {
    pub(super) fn new(caches_all: bool) -> Self {
        Self {
            caches_all,
            ..Self::default()
        }
    }

    pub(super) fn version(&self) -> Version {
        self.version
    }

    /// Keeps a namespace cached until the returned guard is dropped.
    pub(super) fn track(&mut self, group: GroupId) -> Arc<()> {
        if self.caches_all {
            return Arc::new(());
        }

        // All watches of a namespace share one guard. If none is left, this creates a new one.
        let namespace = self.namespaces.entry(group).or_default();
        let guard = namespace.watchers.upgrade().unwrap_or_default();
        namespace.watchers = Arc::downgrade(&guard);
        guard
    }

    /// Returns whether a watched namespace has yet to be read for the first time.
    pub(super) fn has_unloaded(&self) -> bool {
        self.namespaces
            .values()
            .any(|namespace| !namespace.is_loaded)
    }

    pub(super) fn caches_all(&self) -> bool {
        self.caches_all
    }

    /// Returns the version up to which each namespace is cached.
    pub(super) fn versions(&self) -> BTreeMap<GroupId, Version> {
        let namespaces = self.namespaces.iter();
        namespaces
            .map(|(group, namespace)| (*group, namespace.version))
            .collect()
    }

    /// Applies the deltas of one snapshot, and returns the changes in log order.
    pub(super) fn apply(&mut self, deltas: Vec<TasksDelta>) -> Vec<CacheChange> {
        let previous = self.version;
        let mut changes = Vec::new();
        for delta in deltas {
            self.version = self.version.max(delta.version);
            changes.extend(self.apply_delta(delta, previous));
        }

        self.is_loaded = true;
        for namespace in self.namespaces.values_mut() {
            namespace.is_loaded = true;
        }

        self.compact();
        sort(&mut changes);
        changes
    }

    /// Applies the delta of one namespace, and returns its changes, unsorted. `previous` is the
    /// cache's version before this snapshot.
    fn apply_delta(&mut self, delta: TasksDelta, previous: Version) -> Vec<CacheChange> {
        let group = delta.group;
        let namespace = self.namespaces.entry(group).or_default();
        namespace.version = delta.version;

        // If all namespaces are cached, one that appears after the first snapshot is new, so its
        // tasks do produce events.
        let was_loaded = namespace.is_loaded || (self.caches_all && self.is_loaded);
        let is_first_read = !was_loaded;

        let mut removed = Vec::new();
        let mut changes = Vec::new();
        for mut status in delta.changed {
            // Another generation means that the task was reset or recreated. The old one is
            // reported as removed, at a version that sorts before the creation of the new one.
            let mut before = namespace.tasks.remove(&status.name);
            if let Some(old) = before.take_if(|old| old.generation != status.generation) {
                removed.push(CacheChange::removal(
                    group,
                    old,
                    just_before(status.generation),
                ));
            }

            // Abandonment is not in the log, so preserve it, or a label change would revive the
            // task.
            let is_abandoned =
                |old: &Arc<Status>| old.state == State::Abandoned && old.claimed == status.claimed;
            if status.state == State::Running && before.as_ref().is_some_and(is_abandoned) {
                status.state = State::Abandoned;
            }

            let status = Arc::new(status);
            namespace.tasks.insert(status.name.clone(), status.clone());
            changes.push(CacheChange::update(group, before, status));
        }

        if let Some(removals) = &delta.removals {
            // The delta has only the version of the last removal, and only the last event may carry
            // it. Otherwise a client that resumes after an earlier event would miss the remaining
            // removals. If an update has the same version, that update is the last event.
            let mut removed_tasks = namespace.remove(removals).into_iter().peekable();
            let is_version_shared = changes.iter().any(|change| change.version == delta.removed);
            while let Some(old) = removed_tasks.next() {
                let version = match removed_tasks.peek() {
                    None if !is_version_shared => delta.removed,
                    _ => just_before(delta.removed),
                };
                removed.push(CacheChange::removal(group, old, version));
            }
        }

        // Removals before the first read have no tombstones, so no watch can resume before them.
        if is_first_read {
            namespace.compacted = delta.removed;
        } else if delta.removals.is_some() {
            self.removals.push_back(Removal {
                group,
                after: previous,
                version: delta.removed,
                changes: removed.clone(),
            });
        }

        // Removals go first, because the old and the new generation of a task share their name in
        // the indexes.
        let mut all_changes = removed;
        all_changes.extend(changes);
        for change in &all_changes {
            self.update_indexes(change);
        }

        if is_first_read {
            Vec::new()
        } else {
            all_changes
        }
    }

    /// Keeps `running` and `expiring` consistent with a change.
    fn update_indexes(&mut self, change: &CacheChange) {
        let group = change.group;
        if let Some(old) = &change.before {
            self.running.remove(&(group, old.name.clone()));
            if let Some(at_ms) = expiry_ms(old) {
                self.expiring.remove(&(at_ms, group, old.name.clone()));
            }
        }

        if let Some(new) = &change.after {
            // Reading an unresponsive at-least-once task would expire its attempt, which a watch
            // must not cause.
            if is_claimed(new) && new.policy == Policy::AtMostOnce {
                self.running.insert((group, new.name.clone()));
            }
            if let Some(at_ms) = expiry_ms(new) {
                self.expiring.insert((at_ms, group, new.name.clone()));
            }
        }
    }

    /// Drops the oldest tombstones beyond `TOMBSTONES_MAX`. Watches can no longer resume from
    /// before them.
    fn compact(&mut self) {
        // An entry without tombstones counts as one, so that the queue itself stays bounded.
        let size = |removal: &Removal| removal.changes.len().max(1);
        let mut total: usize = self.removals.iter().map(size).sum();

        while total > TOMBSTONES_MAX
            && let Some(oldest) = self.removals.pop_front()
        {
            total -= size(&oldest);
            if let Some(namespace) = self.namespaces.get_mut(&oldest.group) {
                namespace.compacted = namespace.compacted.max(oldest.version);
            }
        }
    }

    /// Evicts the namespaces that no watch needs, with their tombstones and index entries.
    fn drop_unwatched(&mut self) {
        let count = self.namespaces.len();
        let is_kept =
            |namespace: &CachedNamespace| self.caches_all || namespace.watchers.strong_count() > 0;
        self.namespaces.retain(|_, namespace| is_kept(namespace));

        if self.namespaces.len() < count {
            let is_cached = |group: &GroupId| self.namespaces.contains_key(group);
            self.removals.retain(|removal| is_cached(&removal.group));
            self.expiring.retain(|(_, group, _)| is_cached(group));
            self.running.retain(|(group, _)| is_cached(group));
        }
    }

    /// Evicts unwatched namespaces, and returns the tasks that are due for `check`.
    pub(super) fn tasks_to_check(
        &mut self,
        check: LeaderCheck,
        now_ms: u64,
    ) -> Vec<(GroupId, String)> {
        self.drop_unwatched();
        match check {
            LeaderCheck::Liveness => self.running.iter().cloned().collect(),
            LeaderCheck::Expiry => {
                let expired = self
                    .expiring
                    .iter()
                    .take_while(|(at_ms, _, _)| *at_ms <= now_ms);
                let expired = expired.take(EXPIRIES_MAX);
                expired
                    .map(|(_, group, name)| (*group, name.clone()))
                    .collect()
            }
        }
    }

    /// Records that the leader considers a claimed task running or abandoned. Returns the change,
    /// unless the cache already agrees or holds another attempt.
    pub(super) fn set_liveness(&mut self, group: GroupId, current: &Status) -> Option<CacheChange> {
        let tasks = &mut self.namespaces.get_mut(&group)?.tasks;
        let cached = tasks.get_mut(&current.name)?;
        let is_same_attempt =
            is_claimed(cached) && is_claimed(current) && cached.claimed == current.claimed;
        if !is_same_attempt || cached.state == current.state {
            return None;
        }

        let mut status = Status::clone(cached);
        status.state = current.state;
        // This change has no log entry and so no version. It takes the cache's, because the task's
        // own version would move a resuming client backward.
        status.version = self.version;
        let status = Arc::new(status);
        let before = std::mem::replace(cached, status.clone());
        Some(CacheChange::update(group, Some(before), status))
    }

    /// Iterates over the namespace `scope`, or over all namespaces if it is `None`.
    fn in_scope(
        &self,
        scope: Option<GroupId>,
    ) -> impl Iterator<Item = (&GroupId, &CachedNamespace)> {
        match scope {
            Some(group) => self.namespaces.range(group..=group),
            None => self.namespaces.range(..),
        }
    }

    fn removals_after(
        &self,
        scope: Option<GroupId>,
        client_version: Version,
    ) -> impl Iterator<Item = &Removal> {
        let is_in_scope = move |group| scope.is_none_or(|scope| scope == group);
        let removals = self.removals.iter();
        removals
            .filter(move |removal| removal.version > client_version && is_in_scope(removal.group))
    }

    pub(super) fn groups_with_tasks(&self, scope: Option<GroupId>) -> Vec<GroupId> {
        let with_tasks = self
            .in_scope(scope)
            .filter(|(_, namespace)| !namespace.tasks.is_empty());
        with_tasks.map(|(group, _)| *group).collect()
    }

    /// Returns whether every task that existed at `client_version` is still cached or has a
    /// tombstone. A task that was created and removed between two refreshes has neither.
    pub(super) fn can_replay(&self, scope: Option<GroupId>, client_version: Version) -> bool {
        let has_all_tombstones = self
            .in_scope(scope)
            .all(|(_, namespace)| namespace.compacted <= client_version);

        // If the client's version lies between two refreshes that have a removal between them, the
        // client may know a task that this cache has never seen.
        has_all_tombstones
            && self
                .removals_after(scope, client_version)
                .all(|removal| removal.after >= client_version)
    }

    /// Returns the latest state of each task that changed after `client_version`. If `is_resumed`,
    /// the client knows the tasks of that version and also gets the removals.
    pub(super) fn replay(
        &self,
        scope: Option<GroupId>,
        client_version: Version,
        is_resumed: bool,
    ) -> Vec<CacheChange> {
        let replayed = |group, status: &Arc<Status>| {
            // The state at `client_version` is unknown. If the task existed then, its latest state
            // stands in for it, so that the client gets a modification instead of a creation.
            let existed = status.generation <= client_version;
            let before = existed.then(|| status.clone());
            (status.version > client_version).then(|| CacheChange {
                is_replayed: is_resumed,
                ..CacheChange::update(group, before, status.clone())
            })
        };

        let mut changes = Vec::new();
        if is_resumed {
            let removals = self.removals_after(scope, client_version);
            for removal in removals.flat_map(|removal| &removal.changes) {
                // The client may also have missed the task's last change before its removal.
                if let Some(last) = &removal.before {
                    changes.extend(replayed(removal.group, last));
                }
                changes.push(removal.clone());
            }
        }

        for (group, namespace) in self.in_scope(scope) {
            let tasks = namespace.tasks.values();
            changes.extend(tasks.filter_map(|status| replayed(*group, status)));
        }

        sort(&mut changes);
        changes
    }
}

impl CachedNamespace {
    /// Removes tasks, and returns those that were cached.
    fn remove(&mut self, removals: &Removals) -> Vec<Arc<Status>> {
        match removals {
            Removals::Named(names) => {
                let removed = names.iter().filter_map(|name| self.tasks.remove(name));
                removed.collect()
            }
            Removals::AllExcept(remaining) => {
                let removed = self
                    .tasks
                    .extract_if(.., |name, _| !remaining.contains(name));
                removed.map(|(_, status)| status).collect()
            }
        }
    }
}

impl CacheChange {
    fn update(group: GroupId, before: Option<Arc<Status>>, after: Arc<Status>) -> Self {
        Self {
            group,
            version: after.version,
            before,
            after: Some(after),
            is_replayed: false,
        }
    }

    fn removal(group: GroupId, before: Arc<Status>, version: Version) -> Self {
        Self {
            group,
            version,
            before: Some(before),
            after: None,
            is_replayed: false,
        }
    }
}

/// Sorts by version. A removal that shares its version with an update happened after it.
fn sort(changes: &mut [CacheChange]) {
    changes.sort_by_key(|change| (change.version, change.after.is_none()));
}

fn just_before(version: Version) -> Version {
    Version::new(version.as_u64().saturating_sub(1))
}

fn is_claimed(status: &Status) -> bool {
    matches!(status.state, State::Running | State::Abandoned)
}

/// Returns when a task expires, in Unix milliseconds, if it has ended and has a TTL.
pub(super) fn expiry_ms(status: &Status) -> Option<u64> {
    let since_epoch = expires_at(status)?.duration_since(UNIX_EPOCH).ok()?;
    since_epoch.as_millis().try_into().ok()
}
