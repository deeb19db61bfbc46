//! Futures for a cell's events, built on the watch channels of its view.

use std::any::Any;
use std::fmt;
use std::future::ready;
use std::sync::Arc;

use tokio::task::coop::consume_budget;

use crate::engine::client::View;
use crate::id::Version;

/// The output of a [`When`] future.
///
/// It is not `must_use`, because most callers continue either way and their next operation reports
/// a shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Observed {
    /// The event occurred.
    Reached,
    /// The node was shut down before the event.
    NetworkDown,
    /// This node's ticket does not permit subscribing to the cell.
    Denied,
}

impl Observed {
    /// Returns `true` if the event occurred.
    pub fn is_reached(self) -> bool {
        self == Self::Reached
    }
}

/// Waits for the events of a cell. Returned by [`Once::when`](crate::Once::when).
///
/// The futures are `'static`, so they can be created ahead of their event and moved into another
/// task. Each keeps the node subscribed to the cell, even after all handles are dropped. All of
/// them resolve when the node shuts down.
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
///
/// After a shutdown, every new future resolves immediately, so a loop must check its result. This
/// one can miss a commit between two calls, so await a value with [`wait`](crate::Once::wait):
///
/// ```
/// # use raft_once::Once;
/// async fn log_updates(once: &Once<String>) {
///     while once.when().updated().await.is_reached() {
///         println!("version {}", once.version());
///     }
/// }
/// ```
pub struct When {
    view: Arc<View>,
    /// Keeps the subscription that updates `view` alive.
    keep_alive: Arc<dyn Any + Send + Sync>,
}

impl When {
    pub(crate) fn new(view: Arc<View>, keep_alive: Arc<dyn Any + Send + Sync>) -> Self {
        Self { view, keep_alive }
    }

    /// Waits until the cell is online on this node, resolving immediately if it already is.
    ///
    /// A cell is *online* when this node has caught up with earlier commits and reaches a quorum, which
    /// an observer does through a voter. While offline, a [decided cell](crate::Once#without-a-quorum)
    /// can still be read, and writes wait for up to the write timeout.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub fn online(&self) -> impl Future<Output = Observed> + Send + use<> {
        self.wait_for_online_state(true)
    }

    /// Waits until the cell is offline on this node, resolving immediately if it already is. A
    /// newly opened cell is briefly offline.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub fn offline(&self) -> impl Future<Output = Observed> + Send + use<> {
        self.wait_for_online_state(false)
    }

    fn wait_for_online_state(
        &self,
        expected: bool,
    ) -> impl Future<Output = Observed> + Send + use<> {
        let mut online = self.view.online();
        let shutdown = self.view.shutdown_token().clone();
        self.wait_for_event(async move {
            let has_occurred = online
                .wait_for(|is_online| *is_online == expected)
                .await
                .is_ok();
            // Shutdown takes priority, because a stopped node is neither online nor offline.
            has_occurred && !shutdown.is_cancelled()
        })
    }

    /// Waits for the next commit that this node observes after this call: the write that decides
    /// the cell, or a later write that the cell ignores.
    ///
    /// If the cell was not online yet, the commit may predate this call. Several commits may be
    /// coalesced. Creating the future [can block](crate::Once#blocking) like a first read.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, but a commit between two calls can be missed. To avoid that,
    /// compare [`version`](crate::Once::version) or use [`reaches`](Self::reaches).
    pub fn updated(&self) -> impl Future<Output = Observed> + Send + use<> {
        // Load the stored version first, or an old commit would count as an update.
        self.view.load_blocking();
        // Subscribe eagerly, so that a commit before the first poll counts.
        let mut versions = self.view.versions();
        self.wait_for_event(async move { versions.changed().await.is_ok() })
    }

    /// Waits until this node has seen the cell at `version` or later. Resolves immediately if it
    /// already has, even after shutdown.
    ///
    /// To read your write on another node, pass the version that [`write`](crate::Once::write) has
    /// returned to that node, and wait for it there.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    pub fn reaches(&self, version: Version) -> impl Future<Output = Observed> + Send + use<> {
        let mut versions = self.view.versions();
        self.wait_for_event(async move {
            versions
                .wait_for(|current| *current >= version)
                .await
                .is_ok()
        })
    }

    /// Races `event` against shutdown. If both have happened, the event wins. It yields `false` if
    /// its watch channel has closed, because the view is then gone, which counts as a shutdown.
    fn wait_for_event<F>(&self, event: F) -> impl Future<Output = Observed> + Send + use<F>
    where
        F: Future<Output = bool> + Send,
    {
        let shutdown = self.view.shutdown_token().clone();
        let keep_alive = self.keep_alive.clone();
        let is_denied = self.view.denied.is_some();

        async move {
            let _keep_alive = keep_alive;
            let failure = tokio::select! {
                biased;
                has_occurred = event => {
                    if has_occurred {
                        return Observed::Reached;
                    }
                    Observed::NetworkDown
                }
                () = shutdown.cancelled() => Observed::NetworkDown,
                () = ready(()), if is_denied => Observed::Denied,
            };

            // Spend the task's cooperative budget, as the watch channel does on an event. A loop
            // that ignores failures would otherwise never yield, and keep its runtime from shutting
            // down.
            consume_budget().await;
            failure
        }
    }
}

impl fmt::Debug for When {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("When")
            .field("group", &self.view.key.group)
            .field("version", &self.view.version())
            .field("online", &self.view.is_online())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::protocol::KeyState;
    use crate::engine::state_machine::WatchKey;
    use crate::id::GroupId;

    fn when() -> When {
        let key = WatchKey::for_group(GroupId::from_bytes([1; 32]));
        let view = View::new(key, None, None, Arc::default());
        When::new(view, Arc::new(()))
    }

    fn observe(view: &View, version: u64) {
        let version = Version::new(version);
        view.observe(&KeyState {
            version,
            record: None,
        });
    }

    fn assert_static(_: &(impl Future<Output = Observed> + Send + 'static)) {}

    #[tokio::test]
    async fn futures_outlive_when_and_see_events_before_first_poll() {
        let when = when();
        let view = when.view.clone();
        let (online, offline) = (when.online(), when.offline());
        let (updated, reaches) = (when.updated(), when.reaches(Version::new(4)));
        drop(when);
        assert_static(&online);
        assert_static(&updated);
        assert_eq!(offline.await, Observed::Reached, "initially offline");
        view.set_online(true);
        assert_eq!(online.await, Observed::Reached);
        observe(&view, 4);
        assert_eq!(updated.await, Observed::Reached);
        assert_eq!(reaches.await, Observed::Reached);
    }

    #[tokio::test]
    async fn updated_needs_new_commit_but_reaches_accepts_old_one() {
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
    async fn shutdown_resolves_futures_and_keeps_reached_versions() {
        let when = when();
        observe(&when.view, 4);
        let before = when.updated();
        when.view.shutdown_token().cancel();
        assert_eq!(before.await, Observed::NetworkDown);
        assert_eq!(when.updated().await, Observed::NetworkDown);
        assert_eq!(when.online().await, Observed::NetworkDown);
        assert_eq!(when.offline().await, Observed::NetworkDown);
        assert_eq!(when.reaches(Version::new(5)).await, Observed::NetworkDown);
        assert_eq!(when.reaches(Version::new(4)).await, Observed::Reached);
    }
}
