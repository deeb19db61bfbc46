//! Leases of programs without a node: they ask any node, for example by HTTP.
//!
//! Such a program chooses an id. All that is known of it stands in the row of its lease. So it may
//! ask another node each time, and repeat each question. The session of a lease is made of the id:
//!
//! ```text
//! node     hash of the id: whose lease it is
//! boot     hash of the id, the ttl and what others read: with others, the lease is taken over at once
//! random   new each time that the lease is acquired, since a silent session never comes back
//! ```

use std::time::Duration;

use tokio::time::Instant;

use super::error::invalid;
use super::{Holder, LeaseError, Leases};
use crate::engine::client::RenewResponse;
use crate::engine::protocol::{AsOf, Ask, LeasesAnswer, LeasesQuery};
use crate::engine::state_machine::Op;
use crate::engine::state_machine::lease::{
    Acquire, HeldLease, LeaseCommand, LeaseStanding, LeaseStep, SessionId, check_holder,
    check_lease_name, check_ttl,
};
use crate::engine::state_machine::task::ClaimId;
use crate::executor::sleep;
use crate::id::{NodeId, Version};

/// How often `hold` checks whether the leader has freed the client's expired lease.
const EXPIRY_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Holds leases for a client of your service, such as a browser that edits a document.
///
/// The client chooses an id that only it knows, and asks again each third of the ttl. Nothing is
/// renewed in the background, and nothing is kept in this process. So the client may ask another
/// replica each time. Dropping a future changes nothing that the next call cannot find out.
///
/// Your service needs the secret of the network: a ticket allows only leases of its own node.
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
}

/// How a lease stands for a [`RemoteHolder`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemoteLease {
    /// Who holds the lease. `None`: it is free.
    pub holder: Option<Holder>,
    /// Whether the client that has asked is this holder.
    pub is_mine: bool,
}

impl RemoteHolder {
    /// The client with this id. Others read the [identity](Leases::identity) of `leases`, and the
    /// client has its [ttl](Leases::ttl).
    pub fn new(leases: &Leases, id: &str) -> Self {
        let key = blake3::derive_key("raft-once holder of a lease v1", id.as_bytes());
        let about = (ttl_ms(leases), &*leases.shared.options.who);
        let ttl = about.0.to_le_bytes();
        let hash = blake3::keyed_hash(&key, &[&ttl, about.1.as_bytes()].concat());
        let boot = hash.as_bytes().first_chunk().expect("it has 32 bytes");
        Self {
            leases: leases.clone(),
            node: NodeId::of_key(&key),
            boot: *boot,
        }
    }

    /// Acquires a lease if it is free, and renews it if this client holds it.
    ///
    /// The client may rely on the lease for four fifths of the ttl, counted from before it asked.
    ///
    /// A call with another ttl or identity replaces the client's lease and returns a new token. To
    /// raise the ttl, use a new id: otherwise a delayed earlier call can shorten it again.
    ///
    /// # Errors
    ///
    /// As [`Leases::try_acquire`]. [`LeaseError::Invalid`] if this node has joined by a ticket.
    pub async fn hold(&self, name: &str) -> Result<RemoteLease, LeaseError> {
        self.check_secret()?;
        check_lease_name(name).map_err(invalid)?;
        check_ttl(ttl_ms(&self.leases)).map_err(invalid)?;
        check_holder(&self.leases.shared.options.who).map_err(invalid)?;
        let until = Instant::now() + self.leases.hold().network().write_timeout();
        // This voter knows most leases that are held. It may be behind, so only a yes counts.
        let mut as_of = AsOf::AtLeast(Version::ZERO);
        while Instant::now() < until {
            let (seen, found) = self.look(as_of, name).await?;
            let was_sure = std::mem::replace(&mut as_of, AsOf::Now) == AsOf::Now;
            match found {
                Some((holder, held)) if self.is_same(&held) => {
                    if self.renew(held.session).await? {
                        return Ok(RemoteLease::mine(holder));
                    }
                    if was_sure {
                        // The session has expired, and only the leader may end it, within its term.
                        // An `End` sent from here could commit under the next leader, after that
                        // leader has renewed the session for a retry of this request.
                        sleep(EXPIRY_POLL_INTERVAL).await;
                    }
                }
                _ if !was_sure => {}
                Some((holder, held)) if held.session.node != self.node => {
                    return Ok(RemoteLease {
                        holder: Some(holder),
                        is_mine: false,
                    });
                }
                _ => {
                    if let Some(token) = self.acquire(name, seen).await? {
                        return Ok(RemoteLease::mine(Holder {
                            lease: name.into(),
                            who: self.leases.shared.options.who.clone(),
                            token,
                        }));
                    }
                }
            }
        }
        Err(LeaseError::Offline)
    }

    /// Releases whichever lease of this name the client holds, and returns the lease's state.
    ///
    /// Prefer [`release_token`](Self::release_token). If this call is delayed until the client has
    /// acquired the lease again, it frees the new lease while the client relies on it.
    ///
    /// # Errors
    ///
    /// As [`hold`](Self::hold).
    pub async fn release(&self, name: &str) -> Result<RemoteLease, LeaseError> {
        self.release_if(name, |_| true).await
    }

    /// Releases a lease only if this client holds it with the fencing token `token`, and returns
    /// the lease's state. A delayed or repeated call never frees a lease that was acquired later.
    ///
    /// If the client holds the lease with another token, [`is_mine`](RemoteLease::is_mine) is `true`,
    /// but the lease is not renewed.
    ///
    /// A call that failed or was cancelled may still take effect, and [`hold`](Self::hold) renews the
    /// old token until it does. Retry the release until it succeeds, or use a new id, before you
    /// acquire the lease again.
    ///
    /// # Errors
    ///
    /// As [`hold`](Self::hold).
    pub async fn release_token(
        &self,
        name: &str,
        token: Version,
    ) -> Result<RemoteLease, LeaseError> {
        self.release_if(name, |current| current == token).await
    }

    async fn release_if(
        &self,
        name: &str,
        is_expected: impl FnOnce(Version) -> bool,
    ) -> Result<RemoteLease, LeaseError> {
        self.check_secret()?;
        let (_, found) = self.look(AsOf::Now, name).await?;
        if let Some((holder, held)) = found {
            let is_mine = held.session.node == self.node;
            if !is_mine || !is_expected(holder.token) {
                let holder = Some(holder);
                return Ok(RemoteLease { holder, is_mine });
            }
            // Each acquisition has its own session with no other lease. Ending that session frees
            // this token or nothing, however late the command commits.
            self.end(held.session).await?;
        }
        Ok(RemoteLease {
            holder: None,
            is_mine: false,
        })
    }

    /// The voters would refuse without a reason that the caller can read.
    fn check_secret(&self) -> Result<(), LeaseError> {
        if self.leases.hold().network().client().has_secret() {
            return Ok(());
        }
        Err(invalid(
            "a ticket does not allow leases for others: start this node with the secret",
        ))
    }

    /// It holds the lease with the same ttl, and others read the same.
    fn is_same(&self, held: &HeldLease) -> bool {
        held.session.node == self.node && held.session.boot == self.boot
    }

    async fn look(
        &self,
        as_of: AsOf,
        name: &str,
    ) -> Result<(Version, Option<(Holder, HeldLease)>), LeaseError> {
        let (version, mut found) = self.leases.read(as_of, Some(name)).await?;
        let held = found.pop().and_then(|(lease, row)| {
            let held = row.held?;
            let holder = Holder {
                lease,
                who: held.holder.clone(),
                token: row.changed,
            };
            Some((holder, held))
        });
        Ok((version, held))
    }

    /// Whether a session still has its lease. Each has only one.
    async fn renew(&self, session: SessionId) -> Result<bool, LeaseError> {
        let hold = self.leases.hold();
        let (group, query) = (hold.group(), LeasesQuery::Renew(session));
        let RenewResponse(is_alive) = hold.ask(Ask::Leases { group, query }).await?;
        Ok(is_alive)
    }

    /// Acquires a lease that was free at this version, or that this program held otherwise. `None`:
    /// it has changed since.
    async fn acquire(&self, name: &str, seen: Version) -> Result<Option<Version>, LeaseError> {
        let hold = self.leases.hold();
        let session = SessionId {
            node: self.node,
            boot: self.boot,
            random: hold.network().random_id(),
        };
        let step = LeaseStep::Acquire(Acquire {
            name: name.into(),
            claim: ClaimId(hold.network().random_id()),
            holder: self.leases.shared.options.who.clone(),
            ttl_ms: ttl_ms(&self.leases),
            seen,
        });
        match hold
            .commit(Op::Lease(LeaseCommand { session, step }))
            .await?
        {
            LeasesAnswer::Asked { standing, .. } => match standing {
                LeaseStanding::Acquired(token) => Ok(Some(token)),
                LeaseStanding::Free => Err(LeaseError::Full),
                LeaseStanding::Held | LeaseStanding::Changed => Ok(None),
            },
            _ => Ok(None),
        }
    }

    async fn end(&self, session: SessionId) -> Result<(), LeaseError> {
        let step = LeaseStep::End;
        let command = LeaseCommand { session, step };
        self.leases.hold().propose(Op::Lease(command)).await?;
        Ok(())
    }
}

impl RemoteLease {
    fn mine(holder: Holder) -> Self {
        Self {
            holder: Some(holder),
            is_mine: true,
        }
    }
}

fn ttl_ms(leases: &Leases) -> u64 {
    leases
        .shared
        .options
        .ttl
        .as_millis()
        .try_into()
        .unwrap_or(u64::MAX)
}
