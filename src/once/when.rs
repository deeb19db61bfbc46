//! Waiting for something to happen to a cell.

use std::any::Any;
use std::fmt;
use std::future::Future;
use std::sync::Arc;

use crate::engine::client::View;
use crate::id::Version;

/// How a future of [`When`] ended.
///
/// Not `must_use`: most callers go on in either case, and the next operation tells them that the
/// network is down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Observed {
    /// The event has happened.
    Reached,
    /// The network was shut down before the event.
    NetworkDown,
    /// The ticket of this node does not allow it to follow the cell.
    Denied,
}

impl Observed {
    /// The event has happened.
    pub fn is_reached(self) -> bool {
        self == Self::Reached
    }
}

/// Waits for events of a cell: see [`Once::when`](crate::Once::when).
///
/// You can make a future before its event, keep it, and move it into another task. While the future
/// lives, the node follows the cell, even if you drop all handles. After a shutdown, every future
/// ends.
///
/// ```
/// use raft_once::{Network, Observed, Once};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let network = Network::new("demo").await?;
/// let once = Once::<String>::writer(&network, "seed");
/// once.when().online().await;
///
/// let updated = tokio::spawn(once.when().updated());
/// let version = once.write("genesis".into()).await?;
/// once.when().reaches(version).await;
/// assert_eq!(once.read(), Some("genesis".into()));
/// assert_eq!(updated.await?, Observed::Reached);
///
/// network.shutdown().await;
/// assert_eq!(once.when().updated().await, Observed::NetworkDown);
/// # Ok(())
/// # }
/// ```
pub struct When {
    view: Arc<View>,
    /// What must live for the view to be kept up to date.
    alive: Arc<dyn Any + Send + Sync>,
}

impl When {
    pub(crate) fn new(view: Arc<View>, alive: Arc<dyn Any + Send + Sync>) -> Self {
        Self { view, alive }
    }

    /// Resolves when the cell is online here, at once if it is.
    ///
    /// A cell is *online* when this node knows everything that was committed before, and reaches a
    /// majority of the voters (an observer: one voter). Reads also work offline. Writes wait until
    /// the write timeout.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: dropping the future changes nothing.
    pub fn online(&self) -> impl Future<Output = Observed> + Send + use<> {
        self.becomes(true)
    }

    /// Resolves when the cell is offline here, at once if it is. A cell that was just opened is
    /// offline for a moment.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: dropping the future changes nothing.
    pub fn offline(&self) -> impl Future<Output = Observed> + Send + use<> {
        self.becomes(false)
    }

    fn becomes(&self, wanted: bool) -> impl Future<Output = Observed> + Send + use<> {
        let mut online = self.view.online();
        let event = async move { online.wait_for(|is| *is == wanted).await.is_ok() };
        let (down, alive) = (self.view.down().clone(), self.alive.clone());
        let denied = self.denied();
        async move {
            let _alive = alive;
            // After shutdown nothing is on- or offline any more.
            tokio::select! {
                biased;
                () = down.cancelled() => Observed::NetworkDown,
                seen = event => observed(seen),
                () = denied => Observed::Denied,
            }
        }
    }

    /// Resolves if nothing is ever heard of the place.
    fn denied(&self) -> impl Future<Output = ()> + Send + use<> {
        let is_denied = self.view.denied.is_some();
        async move {
            if !is_denied {
                std::future::pending::<()>().await;
            }
        }
    }

    /// Resolves at the next commit that this node learns of after this call: the write that decides
    /// the cell, or a later write that the cell ignores.
    ///
    /// If the cell was not online yet, the commit may be older than this call. Several commits may
    /// count as one. Creating the future [can block](crate::Once#blocking) like a first read.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. You can miss a commit between two such futures. So compare
    /// [`version`](crate::Once::version), or use [`reaches`](Self::reaches).
    pub fn updated(&self) -> impl Future<Output = Observed> + Send + use<> {
        // Load the stored version first, or an old commit would count as an update.
        self.view.look();
        // Subscribed here and now, so that a commit before the first poll counts.
        let mut versions = self.view.versions();
        self.first(async move { versions.changed().await.is_ok() })
    }

    /// Resolves when this node has seen the cell at `version` or a later one, at once if it has,
    /// also after shutdown.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: dropping the future changes nothing.
    pub fn reaches(&self, version: Version) -> impl Future<Output = Observed> + Send + use<> {
        let mut versions = self.view.versions();
        self.first(async move { versions.wait_for(|seen| *seen >= version).await.is_ok() })
    }

    /// The event, unless the network goes down first; if both have happened, the event.
    fn first<F>(&self, event: F) -> impl Future<Output = Observed> + Send + use<F>
    where
        F: Future<Output = bool> + Send,
    {
        let (down, alive) = (self.view.down().clone(), self.alive.clone());
        let denied = self.denied();
        async move {
            let _alive = alive;
            tokio::select! {
                biased;
                seen = event => observed(seen),
                () = down.cancelled() => Observed::NetworkDown,
                () = denied => Observed::Denied,
            }
        }
    }
}

/// A watch channel that closed says nothing any more: its view is gone, as if shut down.
fn observed(seen: bool) -> Observed {
    if seen {
        Observed::Reached
    } else {
        Observed::NetworkDown
    }
}

impl fmt::Debug for When {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("When")
            .field("group", &self.view.place.group)
            .field("version", &self.view.version())
            .field("online", &self.view.is_online())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::protocol::PlaceState;
    use crate::engine::state_machine::Place;
    use crate::id::GroupId;

    fn when() -> When {
        let place = Place::of_group(GroupId::from_bytes([1; 32]));
        let view = View::new(place, None, None, Arc::default());
        When::new(view, Arc::new(()))
    }

    fn observe(view: &View, version: u64) {
        let version = Version::new(version);
        view.observe(&PlaceState {
            version,
            record: None,
        });
    }

    fn assert_static(_: &(impl Future<Output = Observed> + Send + 'static)) {}

    #[tokio::test]
    async fn futures_outlive_their_observer_and_see_what_came_before_the_first_poll() {
        let when = when();
        let view = when.view.clone();
        let (online, offline) = (when.online(), when.offline());
        let (updated, reaches) = (when.updated(), when.reaches(Version::new(4)));
        drop(when);
        assert_static(&online);
        assert_static(&updated);
        assert_eq!(offline.await, Observed::Reached, "offline to begin with");
        view.set_online(true);
        assert_eq!(online.await, Observed::Reached);
        observe(&view, 4);
        assert_eq!(updated.await, Observed::Reached);
        assert_eq!(reaches.await, Observed::Reached);
    }

    #[tokio::test]
    async fn updated_wants_a_new_commit_and_reaches_takes_an_old_one() {
        let when = when();
        observe(&when.view, 4);
        let updated = tokio::spawn(when.updated());
        assert!(when.reaches(Version::new(3)).await.is_reached());
        tokio::task::yield_now().await;
        assert!(!updated.is_finished());
        observe(&when.view, 5);
        assert!(updated.await.unwrap().is_reached());
    }

    #[tokio::test]
    async fn nothing_hangs_after_shutdown_and_what_was_reached_stays_so() {
        let when = when();
        observe(&when.view, 4);
        let before = when.updated();
        when.view.down().cancel();
        assert_eq!(before.await, Observed::NetworkDown);
        assert_eq!(when.updated().await, Observed::NetworkDown);
        assert_eq!(when.online().await, Observed::NetworkDown);
        assert_eq!(when.offline().await, Observed::NetworkDown);
        assert_eq!(when.reaches(Version::new(5)).await, Observed::NetworkDown);
        assert_eq!(when.reaches(Version::new(4)).await, Observed::Reached);
    }
}
