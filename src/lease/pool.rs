//! The leases of a node's reservations, which share sessions and are released together.
//!
//! Once a slot is decided, no caller needs its lease: waiters wake at the decision. The holder
//! therefore only marks the lease as finished, and one `End` frees all those of a session. An
//! initialization costs two log entries instead of three, with commands that every release knows.
//!
//! Invariant: `End` is sent only after every lease of the session has been dropped or finished. If
//! a slow initializer delays that, the finished leases are released singly, because they count
//! toward the namespace's limit and an expiring slot may be needed again.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::acquire::Acquisition;
use super::contention::Contention;
use super::held::ClaimState;
use super::session::Session;
use super::{Lease, LeaseKind, Leases, SharedLeases};
use crate::engine::client::Call;
use crate::engine::node_state::State;
use crate::engine::protocol::{ClaimHint, RESERVATION_NAMESPACE, RESERVATIONS};
use crate::engine::state_machine::WatchKey;
use crate::engine::state_machine::lease::LeaseStep;
use crate::error::OnceError;
use crate::executor::timeout;
use crate::id::GroupId;
use crate::node::Network;
use crate::subscription::Subscription;
use crate::sync::lock;

/// Keeps `End` cheap to apply, and limits the finished leases that one node holds.
const SESSION_ACQUISITIONS_MAX: usize = 256;

/// How long a session accepts acquisitions after its first lease has finished.
const LINGER: Duration = Duration::from_millis(500);

/// How long a session waits for its other leases once it accepts no more acquisitions.
const STRAGGLER_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a session waits for its other leases while requests wait for admission. The stragglers
/// are then probably among those requests, and single releases would take a third of the capacity.
const STRAGGLER_TIMEOUT_UNDER_LOAD: Duration = Duration::from_secs(10);

/// Finished leases are free after this time, unless the cluster is slow.
pub(crate) const RELEASE_DELAY: Duration = Duration::from_secs(2);

pub(crate) struct LeasePool(Leases);

/// The pool that this node's reservations are using. It is held weakly, because it keeps the node
/// running.
#[derive(Default)]
struct CurrentPool(Mutex<Weak<SharedLeases>>);

/// The slot that a lease of the pool protects.
pub(crate) struct Target {
    pub(crate) lease_name: String,
    pub(crate) group: GroupId,
    /// Stands for the slot in the log, because its key may be a secret.
    pub(crate) store_id: Arc<str>,
}

impl LeasePool {
    /// Returns this node's pool, and opens it if no reservation is using it.
    pub(crate) fn of(network: &Network) -> Self {
        let namespace = Subscription::local(network, WatchKey::for_group(*RESERVATIONS), None);
        let pool = namespace.view().extension::<CurrentPool>();
        let mut current = lock(&pool.0);
        if let Some(shared) = current.upgrade() {
            return Self(Leases { shared });
        }

        let leases = Leases::new(network, RESERVATION_NAMESPACE).derive(|options| {
            options.kind = LeaseKind::Reservation {
                release_delay: RELEASE_DELAY,
            };
            options.session_acquisitions_max = SESSION_ACQUISITIONS_MAX;
        });
        *current = Arc::downgrade(&leases.shared);
        Self(leases)
    }

    /// Returns the lines of this node's callers.
    pub(crate) fn contention(&self) -> Arc<Contention> {
        Contention::of(self.0.subscription())
    }

    /// Waits until the lease is acquired. Calls `on_wait` before it waits for anything.
    pub(crate) async fn acquire(
        &self,
        target: &Target,
        on_wait: impl Fn(),
    ) -> Result<Lease, OnceError> {
        self.acquisition(target)?.acquire(on_wait).await
    }

    /// Acquires the lease if it is free.
    pub(crate) async fn try_acquire(&self, target: &Target) -> Result<Option<Lease>, OnceError> {
        Ok(self.acquisition(target)?.try_acquire().await?.break_value())
    }

    fn acquisition(&self, target: &Target) -> Result<Acquisition, OnceError> {
        let hint = ClaimHint::of_reservation(target.group, Call::depth());
        let label = Some(target.store_id.clone());
        Acquisition::new(&self.0, &target.lease_name, label, hint)
    }

    /// Releases a lease within [`RELEASE_DELAY`].
    pub(crate) fn finish(self, mut lease: Lease) {
        let mut batched = lock(&lease.session.state.batched_releases);
        let Some(releases) = &mut *batched else {
            // Dropping the lease releases it.
            return;
        };
        releases.push(lease.release_step());
        let is_first = releases.len() == 1;
        drop(batched);

        lease.state = ClaimState::Finished;

        if is_first {
            let network = self.0.network().clone();
            network.spawn_cleanup(self.end_session(lease.session.clone()));
        }
    }

    /// Frees the finished leases of a session.
    async fn end_session(self, session: Arc<Session>) {
        let state = session.state.clone();
        let steps = self.wait_for_releases(session).await;

        let releases = steps.into_iter().map(|step| state.propose_with_retry(step));
        let releases = join_all(releases);
        drop(state);
        releases.await;
    }

    /// Waits until the finished leases of a session are due, and returns the steps that free them.
    /// This takes the pool by value, because the node has only a weak reference to it, and later
    /// calls must find the same session meanwhile.
    async fn wait_for_releases(self, session: Arc<Session>) -> Vec<LeaseStep> {
        let network = self.0.network();

        // Let more acquisitions join the session, unless it is full or the node is stopping.
        let stopping = network.state_cell().wait_until(State::is_stopping);
        let _ = timeout(LINGER, session.sealed.run_until_cancelled(stopping)).await;
        session.sealed.cancel();

        // `unused` is canceled when the last reference to the session is dropped, so give up this
        // one before waiting.
        let state = session.state.clone();
        let unused = session.unused.clone();
        drop(session);

        let deadline = Instant::now() + STRAGGLER_TIMEOUT_UNDER_LOAD;
        loop {
            let had_backlog = network.client().has_backlog();
            if timeout(STRAGGLER_TIMEOUT, unused.cancelled()).await.is_ok() {
                return vec![LeaseStep::End];
            }

            let is_under_load = had_backlog || network.client().has_backlog();
            if !is_under_load || Instant::now() >= deadline {
                break;
            }
        }

        // A lease is still in use, so `End` would free too much. Release the finished leases
        // singly, as `finish` then does with the remaining ones.
        lock(&state.batched_releases).take().unwrap_or_default()
    }
}
