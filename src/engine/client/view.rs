//! What this node knows of one place, and those who wait for more.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once, OnceLock, Weak};

use tokio::sync::{Mutex, Notify, watch};
use tokio_util::sync::CancellationToken;

use super::pending_loads::DiskLooks;
use crate::engine::peer::Denied;
use crate::engine::protocol::PlaceState;
use crate::engine::server::Server;
use crate::engine::state_machine::{CellName, Place, Record};
use crate::id::Version;

/// What all views of a node share.
#[derive(Default)]
pub(crate) struct ViewContext {
    /// A voter's own: what it knows of a place is read at the first look.
    pub(super) server: Option<Arc<Server>>,
    /// Fires when the node is shut down.
    pub(super) down: CancellationToken,
    /// Wakes the follower of this node.
    pub(super) follower: Notify,
    pub(super) disk: DiskLooks,
}

/// Invariant: `record` is set once, from a committed record; `version` only grows.
pub struct View {
    pub(crate) place: Place,
    /// What the cell is called, for operators. `None`: the name is too long to be kept, or the place
    /// is no cell.
    pub(crate) name: Option<CellName>,
    context: Arc<ViewContext>,
    this: Weak<Self>,
    first_look: Once,
    /// The first look goes on: another thread waits for the disk.
    reads_disk: AtomicBool,
    record: OnceLock<Arc<Record>>,
    version: watch::Sender<Version>,
    online: watch::Sender<bool>,
    /// Under which other type names cells of the same store id were decided, if that was asked.
    pub(super) types_found: OnceLock<Vec<String>>,
    /// Somebody has waited for news of the place.
    is_wanted: AtomicBool,
    /// Why nothing is ever heard of the place: the ticket of this node does not allow it.
    pub(crate) denied: Option<Denied>,
    /// Held by the one caller on this node that may run an initializer for this slot.
    pub(crate) initializing: Mutex<()>,
    /// Held by the one caller on this node that competes for the lease of an exclusive initializer.
    pub(crate) contending: Mutex<()>,
}

impl View {
    pub(crate) fn new(
        place: Place,
        name: Option<CellName>,
        denied: Option<Denied>,
        context: Arc<ViewContext>,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            place,
            name,
            context,
            first_look: Once::new(),
            reads_disk: AtomicBool::new(false),
            record: OnceLock::new(),
            version: watch::Sender::new(Version::ZERO),
            online: watch::Sender::new(false),
            types_found: OnceLock::new(),
            is_wanted: AtomicBool::new(false),
            denied,
            initializing: Mutex::new(()),
            contending: Mutex::new(()),
        })
    }

    /// Loads this voter's state on first use, because many handles are never read. Blocks the
    /// thread for up to a second if the state is only on disk and the view is not online.
    pub(crate) fn look(&self) {
        self.first_look.call_once(|| self.begin_look());
        // An online view has already received everything that the disk could add.
        if self.reads_disk.load(Ordering::Acquire) && !self.is_online() {
            self.context.disk.wait(&self.reads_disk);
        }
    }

    /// The same, and blocks no thread. Callers that can wait call it first.
    pub(crate) async fn looked(&self) {
        self.first_look.call_once(|| self.begin_look());
        self.context.disk.until_ended(&self.reads_disk).await;
    }

    fn begin_look(&self) {
        let Some(server) = &self.context.server else {
            return;
        };
        match server.standing_in_memory(&self.place) {
            Ok(Some(standing)) => self.observe(&standing),
            Ok(None) => {
                self.reads_disk.store(true, Ordering::Release);
                let look = DiskLook(self.this.clone());
                let (place, reader) = (self.place.clone(), server.clone());
                server
                    .blocking
                    .spawn(move || look.take_in(reader.standing(&place).ok()));
            }
            // A voter that cannot read its state is about to stop.
            Err(_) => {}
        }
    }

    pub(crate) fn record(&self) -> Option<&Arc<Record>> {
        if self.record.get().is_none() {
            self.look();
        }
        self.record.get()
    }

    /// Waits until the record is known.
    pub async fn decided(&self) -> &Arc<Record> {
        self.looked().await;
        // Subscribed before looking, so that nothing falls in between.
        let mut versions = self.versions();
        loop {
            if let Some(record) = self.record() {
                return record;
            }
            // It cannot fail: this view is the sender.
            let _ = versions.changed().await;
        }
    }

    /// Never older than the record that is known.
    pub(crate) fn version(&self) -> Version {
        self.look();
        self.known_version()
    }

    /// Returns the highest version observed so far, without waiting for the disk. It is never below
    /// a version that a handle has returned.
    pub(crate) fn known_version(&self) -> Version {
        self.first_look.call_once(|| self.begin_look());
        let told = *self.version.borrow();
        let decided = self.record.get().map(|record| record.version);
        told.max(decided.unwrap_or(Version::ZERO))
    }

    /// Somebody waits for news of the place: this node follows it from now on.
    pub(crate) fn want(&self) {
        if !self.is_wanted.swap(true, Ordering::Relaxed) {
            self.context.follower.notify_one();
        }
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::Relaxed)
    }

    /// Returns whether this node follows the place only once it is wanted. Otherwise every observer
    /// that holds or awaits one lease would get a message for each change in the namespace.
    pub(super) fn is_followed_on_demand(&self) -> bool {
        self.place.group.is_leases() && self.context.server.is_none()
    }

    /// Subscribes to the version without waiting for the disk, so the first change may be an old
    /// commit.
    pub(crate) fn versions(&self) -> watch::Receiver<Version> {
        self.want();
        self.first_look.call_once(|| self.begin_look());
        self.version.subscribe()
    }

    pub(crate) fn online(&self) -> watch::Receiver<bool> {
        self.want();
        self.online.subscribe()
    }

    pub(crate) fn is_online(&self) -> bool {
        *self.online.borrow()
    }

    /// The other type names under which cells of the same store id were decided.
    pub(crate) fn other_types(&self) -> &[String] {
        self.types_found.get().map_or(&[], Vec::as_slice)
    }

    /// Fires when the node is shut down.
    pub(crate) fn down(&self) -> &CancellationToken {
        &self.context.down
    }

    /// Takes in something that was committed. The record comes before the version: a handle that is
    /// woken by the version finds the value.
    pub(crate) fn observe(&self, standing: &PlaceState) {
        let news = standing.record.clone();
        let is_news = news.is_some_and(|record| self.record.set(record).is_ok());
        let decided = self
            .record
            .get()
            .map_or(Version::ZERO, |record| record.version);
        let version = standing.version.max(decided);
        self.version.send_if_modified(|known| {
            let grows = *known < version;
            *known = version.max(*known);
            grows || is_news
        });
    }

    pub(crate) fn set_online(&self, online: bool) {
        self.online
            .send_if_modified(|known| std::mem::replace(known, online) != online);
    }
}

/// A look that waits for the disk. It also ends if its thread never comes to it.
struct DiskLook(Weak<View>);

impl DiskLook {
    fn take_in(&self, standing: Option<PlaceState>) {
        if let (Some(view), Some(standing)) = (self.0.upgrade(), standing) {
            view.observe(&standing);
        }
    }
}

impl Drop for DiskLook {
    fn drop(&mut self) {
        if let Some(view) = self.0.upgrade() {
            view.context.disk.end(&view.reads_disk);
        }
    }
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View")
            .field("place", &self.place)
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
        let place = Place::new(GroupId::from_bytes([1; 32]), SlotKey::new());
        View::new(place, None, None, Arc::default())
    }

    fn standing(version: u64, record: Option<u64>) -> PlaceState {
        let proposal = Proposal {
            id: ProposalId::new([1; 16], NodeId::from_u64(1), [0; 16], &[7]),
            value: Arc::from([7]),
            proposed_at_ms: 0,
        };
        let record = record.map(|version| {
            let (proposal, version) = (proposal, Version::new(version));
            Arc::new(Record { proposal, version })
        });
        PlaceState {
            version: Version::new(version),
            record,
        }
    }

    #[test]
    fn a_record_wakes_those_who_wait_also_if_its_version_is_old() {
        let view = view();
        let mut decided = pin!(view.decided());
        view.observe(&standing(9, None));
        assert!(decided.as_mut().now_or_never().is_none());
        view.observe(&standing(4, Some(4)));
        assert_eq!(decided.now_or_never(), view.record());
    }

    /// Returns whether `read` blocks while the first load from disk never completes.
    fn blocks(view: &View, read: impl FnOnce(&View)) -> bool {
        view.reads_disk.store(true, Ordering::Release);
        read(view);
        view.context.disk.has_timed_out()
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
        assert!(!blocks(&view(), |view| _ = view.known_version()));
    }

    #[test]
    fn a_version_never_goes_back() {
        let view = view();
        view.observe(&standing(9, None));
        view.observe(&standing(4, Some(4)));
        assert_eq!(view.version(), Version::new(9));
        assert_eq!(view.record().unwrap().version, Version::new(4));
    }
}
