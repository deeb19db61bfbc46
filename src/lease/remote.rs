//! Leases for clients that run no node and send their requests to any node, for example over HTTP.
//!
//! Nodes keep no state for such a client: everything is in the lease's row, so requests are
//! idempotent and can go to a different node each time. The lease's session ID is derived from an
//! ID that the client chooses:
//!
//! ```text
//! node:   hash of the ID; identifies the client
//! boot:   hash of the ID, TTL and identity; a change replaces the lease immediately
//! random: fresh for each acquisition, because an expired session is never revived
//! ```

use std::time::Duration;

use tokio::time::Instant;

use super::session::renew;
use super::{Holder, Leases};
use crate::engine::protocol::{AsOf, ClaimHint, LeasesResponse};
use crate::engine::state_machine::Op;
use crate::engine::state_machine::lease::{
    Acquire, LeaseCommand, LeaseState, LeaseStep, SessionId, check_lease_name,
};
use crate::error::OnceError;
use crate::executor::sleep;
use crate::id::{NodeId, Version};
use crate::subscription::NameWatcher;

/// How often `hold` checks whether the leader has freed the client's expired lease.
const EXPIRY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Holds leases on behalf of a client of your service, such as a browser that edits a document.
///
/// The client chooses a secret ID and calls [`hold`](Self::hold) every third of the TTL. Nothing is
/// renewed in the background and this process keeps no state, so each call may go to a different
/// replica. If a future is dropped, the next call reveals whether it took effect.
///
/// The node needs the cluster secret, because a ticket permits leases only for its own node.
///
/// ```
/// # use raft_once::Network;
/// use raft_once::lease::{Leases, RemoteHolder};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let network = Network::new("demo").await?;
/// let leases = Leases::new(&network, "documents");
/// let ann = RemoteHolder::new(&leases.identity("Ann"), "session 7f3a");
/// let bob = RemoteHolder::new(&leases.identity("Bob"), "session 91c0");
///
/// let held = ann.hold("budget").await?;
/// assert!(held.is_mine);
/// let refused = bob.hold("budget").await?;
/// assert_eq!(refused.holder.unwrap().who, "Ann");
///
/// ann.release_token("budget", held.holder.unwrap().token).await?;
/// assert!(bob.hold("budget").await?.is_mine);
/// # network.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct RemoteHolder {
    leases: Leases,
    node: NodeId,
    boot: [u8; 16],
    pub(crate) hint: ClaimHint,
}

/// The state of a lease from the perspective of a [`RemoteHolder`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemoteLease {
    /// The holder, or `None` if the lease is free.
    pub holder: Option<Holder>,
    /// Whether the requesting client is the holder.
    pub is_mine: bool,
}

impl RemoteHolder {
    /// Creates a holder for the client with this ID, using the [identity](Leases::identity) and
    /// [TTL](Leases::ttl) of `leases`.
    pub fn new(leases: &Leases, id: &str) -> Self {
        let key = blake3::derive_key("raft-once holder of a lease v1", id.as_bytes());

        let options = &leases.shared.options;
        let ttl = options.ttl_ms().to_le_bytes();
        let identity = options.identity.as_bytes();
        let hash = blake3::keyed_hash(&key, &[ttl.as_slice(), identity].concat());
        let boot = hash
            .as_bytes()
            .first_chunk()
            .expect("a BLAKE3 hash has 32 bytes");

        Self {
            leases: leases.clone(),
            node: NodeId::of_key(&key),
            boot: *boot,
            hint: ClaimHint::None,
        }
    }

    /// Acquires a lease if it is free, or renews it if this client holds it.
    ///
    /// The client may rely on the lease for 80% of the TTL, measured from before it sent its
    /// request.
    ///
    /// A call with a different TTL or identity replaces the client's lease and returns a new token.
    /// To raise the TTL, use a new ID, because a delayed earlier call could otherwise shorten it
    /// again.
    ///
    /// # Errors
    ///
    /// Fails like [`Leases::try_acquire`], and with [`OnceError::Invalid`] if this node joined
    /// with a ticket.
    pub async fn hold(&self, name: &str) -> Result<RemoteLease, OnceError> {
        self.check_arguments(name)?;
        let deadline = self.leases.network().deadline();

        // Start with a cheap stale read. Trust it only to find a free lease or this client's own,
        // because the leader checks both the acquisition and the renewal.
        let mut as_of = AsOf::AtLeast(Version::ZERO);
        while Instant::now() < deadline {
            let (read_version, current) = self.read_holder(as_of, name).await?;
            let was_linearizable = as_of == AsOf::Now;
            as_of = AsOf::Now;

            match current {
                Some((holder, session)) if self.is_current_holder(session) => {
                    if renew(self.leases.subscription(), session).await? {
                        return Ok(RemoteLease::held_by_caller(holder));
                    }
                    if was_linearizable {
                        // The session has expired, and only the leader may end it, within its term.
                        // An `End` sent from here could commit under the next leader, after that
                        // leader has renewed the session for a retry of this request.
                        sleep(EXPIRY_POLL_INTERVAL).await;
                    }
                }
                // A stale read may show a holder that is gone, so read again linearizably.
                Some(_) if !was_linearizable => {}
                Some((holder, session)) if session.node != self.node => {
                    return Ok(RemoteLease {
                        holder: Some(holder),
                        is_mine: false,
                    });
                }
                // The lease is free, or this client holds it with another TTL or identity.
                _ => {
                    if let Some(token) = self.acquire(name, read_version).await? {
                        return Ok(RemoteLease::held_by_caller(Holder {
                            lease: name.into(),
                            who: self.leases.shared.options.identity.clone(),
                            token,
                        }));
                    }
                }
            }
        }

        let client = self.leases.network().client();
        Err(client.timeout_error().into())
    }

    /// Renews a lease that this client holds according to this node's state. Returns `None`
    /// otherwise. Unlike [`hold`](Self::hold), it never commits, so it need not queue with writes.
    #[doc(hidden)]
    pub async fn renew_if_held(&self, name: &str) -> Result<Option<RemoteLease>, OnceError> {
        self.check_arguments(name)?;
        let (_, current) = self.read_holder(AsOf::AtLeast(Version::ZERO), name).await?;
        let Some((holder, session)) =
            current.filter(|(_, session)| self.is_current_holder(*session))
        else {
            return Ok(None);
        };

        let is_alive = renew(self.leases.subscription(), session).await?;
        Ok(is_alive.then(|| RemoteLease::held_by_caller(holder)))
    }

    /// Releases a lease only if this client holds it with the fencing token `token`, and returns
    /// the lease's state. A delayed or repeated call never frees a lease that was acquired later.
    ///
    /// If the client holds the lease with another token, [`is_mine`](RemoteLease::is_mine) is
    /// `true`, but the lease is not renewed.
    ///
    /// A call that failed or was canceled may still take effect, and [`hold`](Self::hold) renews
    /// the old token until it does. Retry the release until it succeeds, or use a new ID, before
    /// you acquire the lease again.
    ///
    /// # Errors
    ///
    /// See [`hold`](Self::hold).
    pub async fn release_token(
        &self,
        name: &str,
        token: Version,
    ) -> Result<RemoteLease, OnceError> {
        self.release_if(name, |actual| actual == token).await
    }

    /// Releases a lease if this client holds it with a fencing token that `is_expected` accepts.
    pub(crate) async fn release_if(
        &self,
        name: &str,
        is_expected: impl FnOnce(Version) -> bool,
    ) -> Result<RemoteLease, OnceError> {
        self.check_secret()?;
        check_lease_name(name).map_err(OnceError::invalid)?;

        let (_, current) = self.read_holder(AsOf::Now, name).await?;
        if let Some((holder, session)) = current {
            let is_mine = session.node == self.node;
            if !is_mine || !is_expected(holder.token) {
                let holder = Some(holder);
                return Ok(RemoteLease { holder, is_mine });
            }

            // Each acquisition has its own session with no other lease. Ending that session frees
            // this token or nothing, however late the command commits.
            self.end_session(session).await?;
        }

        Ok(RemoteLease {
            holder: None,
            is_mine: false,
        })
    }

    fn check_arguments(&self, name: &str) -> Result<(), OnceError> {
        self.check_secret()?;
        check_lease_name(name).map_err(OnceError::invalid)?;
        self.leases.shared.options.check()
    }

    /// Returns the session in which this client holds the lease, in a state that is no older than
    /// `version`. This needs no quorum.
    pub(crate) async fn session_as_of(
        &self,
        name: &str,
        version: Version,
    ) -> Result<Option<SessionId>, OnceError> {
        let (_, current) = self.read_holder(AsOf::AtLeast(version), name).await?;
        let session = current.map(|(_, session)| session);
        Ok(session.filter(|session| session.node == self.node))
    }

    /// Waits until the lease may no longer have the fencing token `token`. Changes of other leases
    /// do not end the wait.
    pub(crate) async fn wait_for_change(&self, name: &str, token: Version) {
        let mut watcher = NameWatcher::new(self.leases.subscription());
        // Ignore an error, because the caller's next request reports it.
        let _ = watcher
            .wait_for_change(name, token, super::RECHECK_INTERVAL)
            .await;
    }

    /// Fails early on a ticket, because the voters' rejection would carry no readable reason.
    fn check_secret(&self) -> Result<(), OnceError> {
        if self.leases.network().client().has_secret() {
            return Ok(());
        }
        Err(OnceError::invalid(
            "a ticket does not allow holding leases for other clients: start this node with the \
             secret",
        ))
    }

    /// Returns whether this client holds the lease with the current TTL and identity.
    fn is_current_holder(&self, session: SessionId) -> bool {
        session.node == self.node && session.boot == self.boot
    }

    async fn read_holder(
        &self,
        as_of: AsOf,
        name: &str,
    ) -> Result<(Version, Option<(Holder, SessionId)>), OnceError> {
        let (version, mut rows) = self.leases.read(as_of, Some(name)).await?;
        let current = rows.pop().and_then(|(lease, row)| {
            let held = row.held?;
            let holder = Holder {
                lease,
                who: held.holder,
                token: row.changed,
            };
            Some((holder, held.session))
        });
        Ok((version, current))
    }

    /// Acquires a lease that, at `read_version`, was free or held by this client with other
    /// settings. Returns the fencing token, or `None` if the lease has changed since.
    async fn acquire(
        &self,
        name: &str,
        read_version: Version,
    ) -> Result<Option<Version>, OnceError> {
        let subscription = self.leases.subscription();
        let session = SessionId {
            node: self.node,
            boot: self.boot,
            random: subscription.network().random_id(),
        };
        let options = &self.leases.shared.options;
        let step = LeaseStep::Acquire(Acquire {
            name: name.into(),
            claim: self.hint.claim_id(subscription.network().random_id()),
            holder: options.identity.clone(),
            ttl_ms: options.ttl_ms(),
            read_version,
        });

        let op = Op::Lease(LeaseCommand { session, step });
        match subscription.commit(op).await? {
            LeasesResponse::Acquire { state, .. } => match state {
                LeaseState::Acquired(token) => Ok(Some(token)),
                // The lease is still free after the command, so there was no capacity for it.
                LeaseState::Free => Err(OnceError::Full),
                LeaseState::Held | LeaseState::Changed => Ok(None),
            },
            _ => Ok(None),
        }
    }

    pub(crate) async fn end_session(&self, session: SessionId) -> Result<(), OnceError> {
        let step = LeaseStep::End;
        let command = LeaseCommand { session, step };
        self.leases
            .subscription()
            .propose(Op::Lease(command))
            .await?;
        Ok(())
    }
}

impl RemoteLease {
    fn held_by_caller(holder: Holder) -> Self {
        Self {
            holder: Some(holder),
            is_mine: true,
        }
    }
}
