//! `Lease`, the RAII guard of a held lease.

use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Once};

use tokio_util::task::task_tracker::TaskTrackerToken;

use super::contention::Contention;
use super::session::Session;
use crate::engine::node_state::{RequestError, State};
use crate::engine::state_machine::Op;
use crate::engine::state_machine::lease::{LeaseCommand, LeaseStep};
use crate::engine::state_machine::task::ClaimId;
use crate::error::OnceError;
use crate::id::Version;
use crate::node::drain::Activity;

/// A lease that this process holds. Returned by [`Leases::acquire`](super::Leases::acquire).
///
/// The lease is released in the background when it is dropped. Drop it before you
/// [shut down](crate::Network::shutdown) its node, or the next holder must wait until it expires.
#[must_use = "a lease is released when it is dropped"]
pub struct Lease {
    pub(super) session: Arc<Session>,
    pub(super) name: String,
    pub(super) claim: ClaimId,
    pub(super) state: ClaimState,
    /// Completed once [`protect`](Self::protect) has counted this lease in its session.
    pub(super) protected: Once,
    /// Makes a shutdown give the program a moment to drop the lease.
    pub(super) in_use: Option<TaskTrackerToken>,
}

/// What this node knows about a claim, which decides whether dropping its guard releases it.
#[derive(Clone, Copy)]
pub(super) enum ClaimState {
    /// The command may have taken the lease, or a delayed copy of it still may.
    Unconfirmed,
    /// The leader has found the lease held or changed. A delayed copy of the command fails its
    /// version check.
    Rejected,
    /// The claim holds the lease with this fencing token. The program sees no other state.
    Acquired(Version),
    /// The claim took the lease, but the response came after the session had ended on this node.
    AcquiredLate,
    /// The pool has taken over the release.
    Finished,
    /// The release is committed.
    Released,
}

impl Lease {
    /// Returns the lease's name within its namespace.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the fencing token, which is greater than that of every earlier holder. Send it with
    /// each write to the protected resource, which should reject tokens smaller than the greatest
    /// it has seen.
    pub fn token(&self) -> Version {
        match self.state {
            ClaimState::Acquired(token) => token,
            _ => unreachable!("an acquisition returns only a lease that it has acquired in time"),
        }
    }

    /// Returns `true` if the lease is still valid. This is a local check. Once it has returned
    /// `false`, it always does.
    pub fn is_held(&self) -> bool {
        self.session.state.is_alive()
    }

    /// Waits until the lease is no longer valid because it could not be renewed for 80% of the TTL.
    /// Stop the work that the lease protects, then drop the lease.
    ///
    /// A handle's leases that were lost together are freed together: in the background once all of
    /// them are dropped, or when the Raft leader expires them after the rest of the TTL. Until
    /// then, [`try_acquire`](super::Leases::try_acquire) can return `None` even on this node.
    ///
    /// This also resolves during a [`shutdown`](crate::Network::shutdown), once running
    /// initializers, actions and reservations have finished or their grace period has ended. If you
    /// drop the lease within a second, it is released, and otherwise it expires.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe.
    ///
    /// # Panics
    ///
    /// Panics in a tokio runtime that was built without `enable_time`.
    pub async fn lost(&self) {
        let state = &self.session.state;
        let node_state = state.subscription.network().state_cell();

        // The node's runtime may be stalled, so this future has its own timer.
        if self.is_held() {
            tokio::select! {
                () = state.wait_for_end() => {}
                () = state.wait_for_expiry() => {}
                _ = node_state.wait_until(State::has_grace_ended) => {}
            }
        }
    }

    /// Releases the lease. Other processes can acquire it as soon as this returns.
    ///
    /// # Errors
    ///
    /// Returns [`OnceError::Offline`] if no leader responds in time, in which case the release is
    /// retried in the background. Returns [`OnceError::NetworkDown`] after shutdown.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the lease is released in the background.
    pub async fn release(self) -> Result<(), OnceError> {
        Ok(self.propose_release().await?)
    }

    /// Keeps a shutdown from freeing the lease for as long as this guard is alive, because the
    /// program may still be doing what it protects.
    pub(crate) fn protect(&self) {
        self.protected.call_once(|| {
            self.session.state.protected.fetch_add(1, Ordering::Relaxed);
        });
    }

    fn unprotect(&mut self) {
        if std::mem::replace(&mut self.protected, Once::new()).is_completed() {
            self.session.state.protected.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Makes a shutdown wait a moment for this guard to be dropped.
    pub(super) fn mark_in_use(mut self) -> Self {
        let drain = self.session.state.subscription.network().drain();
        self.in_use = Some(drain.track(Activity::Lock));
        self
    }

    /// Prepares a lock whose use only the program can end.
    pub(super) fn into_guard(self) -> Self {
        self.protect();
        self.mark_in_use()
    }

    pub(crate) async fn propose_release(mut self) -> Result<(), RequestError> {
        self.unprotect();
        let command = LeaseCommand {
            session: self.session.state.id,
            step: self.release_step(),
        };

        let subscription = &self.session.state.subscription;
        let reply = subscription.propose(Op::Lease(command)).await?;
        subscription.observe_version(reply.version, None);
        self.state = ClaimState::Released;
        Ok(())
    }

    pub(super) fn release_step(&self) -> LeaseStep {
        LeaseStep::Release {
            name: self.name.clone(),
            claim: self.claim,
        }
    }

    fn needs_release(&self) -> bool {
        match self.state {
            // The `End` of the session may precede these claims in the log, or never be sent.
            ClaimState::Unconfirmed | ClaimState::AcquiredLate => true,
            // A session that has ended frees its leases together.
            ClaimState::Acquired(_) => !self.session.state.has_ended(),
            ClaimState::Rejected | ClaimState::Finished | ClaimState::Released => false,
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.unprotect();
        let state = &self.session.state;
        state.forget(self.claim);

        if !self.needs_release() || state.subscription.is_down() {
            return;
        }

        // Release the lease in the background. This node's `try_acquire` waits for `pending`, so
        // that it does not mistake this claim for another holder.
        let pending = Contention::of(&state.subscription).begin_release(&self.name);
        let release = state.propose_with_retry(self.release_step());
        state.subscription.network().spawn_cleanup(async move {
            release.await;
            drop(pending);
        });
    }
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Lease");
        debug.field("name", &self.name);
        if let ClaimState::Acquired(token) = self.state {
            debug.field("token", &token);
        }
        debug
            .field("is_held", &self.is_held())
            .finish_non_exhaustive()
    }
}
