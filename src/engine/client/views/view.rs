//! This node's cached state of one watch key, with notifications for the callers that wait on it.

use std::any::Any;
use std::collections::BTreeSet;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Once, OnceLock, Weak};

use tokio::sync::{Mutex, Notify, watch};
use tokio_util::sync::CancellationToken;

use super::pending_loads::{LoadFlag, PendingLoads};
use crate::engine::client::requests::admission::Admission;
use crate::engine::peer::Denied;
use crate::engine::protocol::KeyState;
use crate::engine::server::Server;
use crate::engine::state_machine::{CellName, Record, WatchKey};
use crate::id::Version;
use crate::sync::lock;

/// State shared by all views of a node.
#[derive(Default)]
pub(crate) struct ViewContext {
    /// The local server, if this node is a voter. A view loads its initial state from it.
    pub(crate) server: Option<Arc<Server>>,
    /// Canceled when the node shuts down.
    pub(crate) shutdown: CancellationToken,
    /// Wakes this node's `Subscriber`.
    pub(crate) wake_subscriber: Notify,
    /// The keys that have become awaited since the subscriber last checked.
    pub(crate) newly_awaited: std::sync::Mutex<BTreeSet<WatchKey>>,
    pub(crate) pending_loads: Arc<PendingLoads>,
    /// Shows whether calls wait for admission, which delays new subscriptions.
    pub(in crate::engine::client) admission: Option<Arc<Admission>>,
}

/// The cached state of one key.
///
/// Invariant: `record` is set once, from a committed record, and `version` only grows.
pub struct View {
    pub(crate) key: WatchKey,
    /// The cell's name, for operators. `None` if the key is not a cell or the name is too long to
    /// store.
    pub(crate) name: Option<CellName>,

    context: Arc<ViewContext>,
    this: Weak<Self>,

    initial_load: Once,
    /// Whether another thread is still loading the initial state from disk.
    is_loading: LoadFlag,

    record: OnceLock<Arc<Record>>,
    version: watch::Sender<Version>,
    online: watch::Sender<bool>,

    /// Whether a caller has waited for updates of this key.
    is_awaited: AtomicBool,
    /// Set if this node's ticket does not permit watching the key, in which case no update ever
    /// arrives.
    pub(crate) denied: Option<Denied>,

    /// Held by the one caller on this node that may run an initializer for this slot. It is
    /// allocated on first use, which most views never see.
    pub(crate) initializing: LazyLock<Arc<Mutex<()>>>,
    /// At most one value of each type: see [`extension`](Self::extension).
    extensions: std::sync::Mutex<Vec<Arc<dyn Any + Send + Sync>>>,
}

impl View {
    pub(crate) fn new(
        key: WatchKey,
        name: Option<CellName>,
        denied: Option<Denied>,
        context: Arc<ViewContext>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            key,
            name,
            context,
            initial_load: Once::new(),
            is_loading: LoadFlag::default(),
            record: OnceLock::new(),
            version: watch::Sender::new(Version::ZERO),
            online: watch::Sender::new(false),
            is_awaited: AtomicBool::new(false),
            denied,
            initializing: LazyLock::default(),
            extensions: Default::default(),
        })
    }

    /// Returns the `T` that this node's callers share for this key, and creates it on first use.
    ///
    /// A handle is opened from a `Network` alone, so this is how the handles of a higher layer find
    /// state that their own module defines. It lasts as long as the view. A `T` must therefore
    /// refer to a subscription only weakly, or the view and the node would never be freed.
    pub(crate) fn extension<T: Any + Default + Send + Sync>(&self) -> Arc<T> {
        let mut extensions = lock(&self.extensions);
        if let Some(existing) = extensions
            .iter()
            .find_map(|any| any.clone().downcast().ok())
        {
            return existing;
        }

        let created = Arc::new(T::default());
        extensions.push(created.clone());
        created
    }

    /// Loads this voter's state on first use, because many handles are never read. Blocks the
    /// thread for up to a second if the state is only on disk and the view is not online.
    pub(crate) fn load_blocking(&self) {
        self.start_load();

        // An online view has already received everything that the disk could add.
        if self.is_loading.is_set() && !self.is_online() {
            self.context.pending_loads.wait_blocking(&self.is_loading);
        }
    }

    /// Loads this voter's state on first use without blocking the thread. Async callers use it
    /// before the synchronous accessors.
    pub(crate) async fn load(&self) {
        self.start_load();
        self.is_loading.wait().await;
    }

    /// Starts the load from this voter's state, unless it has already been started.
    fn start_load(&self) {
        let Some(server) = &self.context.server else {
            return;
        };

        self.initial_load
            .call_once(|| match server.key_state_in_memory(&self.key) {
                Ok(Some(state)) => self.observe(&state),
                Ok(None) => {
                    self.is_loading.set();
                    // The load owns the guard, so the flag is cleared even if the load never runs.
                    let this = DropGuard::new(self.this.clone(), |this| {
                        if let Some(view) = this.upgrade() {
                            view.context.pending_loads.finish(&view.is_loading);
                        }
                    });
                    let load = move || {
                        if let Some(view) = this.upgrade()
                            && let Some(voter) = &view.context.server
                            && let Ok(state) = voter.key_state_blocking(&view.key)
                        {
                            view.observe(&state);
                        }
                    };
                    self.context
                        .pending_loads
                        .push(&server.blocking, Box::new(load));
                }
                // A voter that cannot read its state is about to stop.
                Err(_) => {}
            });
    }

    /// Returns whether the record is known, without loading it.
    pub(super) fn has_record(&self) -> bool {
        self.record.get().is_some()
    }

    /// Returns whether this is a permanent slot on which the watch has not reported yet.
    pub(super) fn is_unanswered(&self) -> bool {
        self.key.is_permanent_slot()
            && self.denied.is_none()
            && !self.has_record()
            && !self.is_online()
    }

    pub(crate) fn record(&self) -> Option<&Arc<Record>> {
        if self.record.get().is_none() {
            self.load_blocking();
        }
        self.record.get()
    }

    /// Waits until the record is known.
    pub async fn wait_for_record(&self) -> &Arc<Record> {
        self.load().await;

        // Subscribe before checking, so that no update is missed in between.
        let mut versions = self.versions();
        loop {
            if let Some(record) = self.record() {
                return record;
            }
            // This cannot fail, because the view owns the sender.
            let _ = versions.changed().await;
        }
    }

    /// Waits until the key has been written, without making this node subscribe to it any sooner.
    pub(crate) async fn wait_for_any_version(&self) {
        let mut versions = self.version.subscribe();
        // This cannot fail, because the view owns the sender.
        let _ = versions.wait_for(|version| *version > Version::ZERO).await;
    }

    /// Returns the version, which is never older than the cached record. May block like
    /// `load_blocking`.
    pub(crate) fn version(&self) -> Version {
        self.load_blocking();
        self.cached_version()
    }

    /// Returns the highest version observed so far, without waiting for the disk. It is never below
    /// a version that a handle has returned.
    pub(crate) fn cached_version(&self) -> Version {
        self.start_load();

        // `observe` sets the record before the version, so the record may be ahead.
        let published = *self.version.borrow();
        let decided = self.record.get().map(|record| record.version);
        published.max(decided.unwrap_or(Version::ZERO))
    }

    /// Marks the key as awaited, which makes this node subscribe to it without delay.
    pub(crate) fn mark_awaited(&self) {
        let was_awaited = self.is_awaited.swap(true, Ordering::Relaxed);
        if !was_awaited {
            lock(&self.context.newly_awaited).insert(self.key.clone());
            self.context.wake_subscriber.notify_one();
        }
    }

    /// Forgets an earlier subscription, which has ended although the view has not.
    pub(super) fn reset_subscription(&self) {
        self.is_awaited.store(false, Ordering::Relaxed);
        self.set_online(false);
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.is_awaited.load(Ordering::Relaxed)
    }

    /// Returns whether this node subscribes to the key only once it is awaited. Otherwise every
    /// observer that holds or awaits one lease would get a message for each change in the
    /// namespace.
    pub(super) fn is_subscribed_only_if_awaited(&self) -> bool {
        self.key.group.is_leases() && self.context.server.is_none()
    }

    /// Subscribes to the version without waiting for the disk, so the first change may be an old
    /// commit.
    pub(crate) fn versions(&self) -> watch::Receiver<Version> {
        self.mark_awaited();
        self.start_load();
        self.version.subscribe()
    }

    pub(crate) fn online(&self) -> watch::Receiver<bool> {
        self.mark_awaited();
        self.online.subscribe()
    }

    pub(crate) fn is_online(&self) -> bool {
        *self.online.borrow()
    }

    /// Returns the token that is canceled when the node shuts down.
    pub(crate) fn shutdown_token(&self) -> &CancellationToken {
        &self.context.shutdown
    }

    /// Merges committed state into the view. The record is set before the version, so that a handle
    /// woken by the version finds the value.
    pub(crate) fn observe(&self, state: &KeyState) {
        let is_new_record = match &state.record {
            Some(record) => self.record.set(record.clone()).is_ok(),
            None => false,
        };

        let decided = self
            .record
            .get()
            .map_or(Version::ZERO, |record| record.version);
        let version = state.version.max(decided);

        self.version.send_if_modified(|current| {
            let has_advanced = *current < version;
            *current = version.max(*current);
            has_advanced || is_new_record
        });
    }

    pub(crate) fn set_online(&self, online: bool) {
        self.online
            .send_if_modified(|current| std::mem::replace(current, online) != online);
    }
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View")
            .field("key", &self.key)
            .field("version", &self.version())
            .field("decided", &self.record.get().is_some())
            .field("online", &self.is_online())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;
    use crate::engine::state_machine::{Proposal, SlotKey};
    use crate::id::{GroupId, NodeId, ProposalId};

    fn view() -> Arc<View> {
        let key = WatchKey::new(GroupId::from_bytes([1; 32]), SlotKey::new());
        View::new(key, None, None, Arc::default())
    }

    fn key_state(version: u64, record: Option<u64>) -> KeyState {
        let proposal = Proposal {
            id: ProposalId::new([1; 16], NodeId::from_u64(1), [0; 16], &[7]),
            value: Arc::from([7]),
            proposed_at_ms: 0,
        };
        let record = record.map(|version| {
            let (proposal, version) = (proposal, Version::new(version));
            Arc::new(Record { proposal, version })
        });
        KeyState {
            version: Version::new(version),
            record,
        }
    }

    #[test]
    fn record_wakes_waiters_even_if_its_version_is_old() {
        let view = view();
        let mut decided = pin!(view.wait_for_record());
        view.observe(&key_state(9, None));
        assert!(decided.as_mut().now_or_never().is_none());
        view.observe(&key_state(4, Some(4)));
        assert_eq!(decided.now_or_never(), view.record());
    }

    /// Returns whether `read` blocks while the first load from disk never completes.
    fn blocks(view: &View, read: impl FnOnce(&View)) -> bool {
        view.is_loading.set();
        read(view);
        view.context.pending_loads.has_timed_out()
    }

    #[test]
    fn read_waits_for_the_disk_only_while_the_view_is_offline() {
        let view = view();
        view.set_online(true);
        assert!(!blocks(&view, |view| _ = view.record()));
        assert!(!blocks(&view, |view| _ = view.version()));
        view.set_online(false);
        assert!(blocks(&view, |view| _ = view.record()));
    }

    #[test]
    fn accessors_for_async_callers_never_wait_for_the_disk() {
        assert!(!blocks(&view(), |view| _ = view.versions()));
        assert!(!blocks(&view(), |view| _ = view.cached_version()));
    }

    #[test]
    fn version_never_decreases() {
        let view = view();
        view.observe(&key_state(9, None));
        view.observe(&key_state(4, Some(4)));
        assert_eq!(view.version(), Version::new(9));
        assert_eq!(view.record().unwrap().version, Version::new(4));
    }
}
