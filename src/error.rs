//! `OnceError`, the error of every call of a cell, a map, a reservation or a lease.

mod type_conflict;

use std::fmt;
use std::ops::Deref;
use std::sync::Arc;

use crate::codec::{DecodeError, EncodeError};
use crate::engine::node_state::{
    DISK_FULL, MaybeOffline, NETWORK_DOWN, OfflineCause, RequestError,
};
use crate::engine::peer::Denied;

pub(crate) use type_conflict::Difference;
pub use type_conflict::TypeConflict;

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why a call of a cell, a map, a reservation or a lease has failed.
///
/// ```
/// use raft_once::lease::Leases;
/// use raft_once::{Once, OnceError};
///
/// async fn seed(cell: &Once<u64>, leases: &Leases) -> Result<u64, OnceError> {
///     if let Some(seed) = cell.read_linearizable().await? {
///         return Ok(seed);
///     }
///     let _lock = leases.acquire("seed").await?;
///     Ok(*cell.get_or_init(async || 42).await?)
/// }
/// ```
///
/// These calls have an error of their own, which gives the caller's property back. Each converts
/// into `OnceError`:
///
/// | Call | Error | It returns |
/// |---|---|---|
/// | [`write`](crate::Once::write) | [`Error`](crate::Error) | the value |
/// | [`commit`](crate::Reservation::commit) | [`CommitError`](crate::CommitError) | the reservation, and a value that cannot be stored |
/// | [`get_or_try_init`](crate::Once::get_or_try_init), its exclusive twin and [`get_or_spawn`](crate::OnceMap::get_or_spawn) | [`InitError`](crate::InitError) | the initializer's own error |
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OnceError {
    /// No quorum responded within the write timeout. A value that was proposed **may still win**,
    /// and a lease that was acquired nonetheless is released in the background.
    #[error(
        "{0}; if the call has proposed a value, that may still win: find the cause with \
         `once status` or Network::state, then try again"
    )]
    Offline(OfflineCause),
    /// The cluster responds, but the call has timed out because this node makes calls faster than
    /// they are served: see [`NetworkStatus::overload`](crate::admin::NetworkStatus::overload). A
    /// value that was proposed may still win.
    #[error("this node is overloaded; a proposed value may still win: try again with fewer calls")]
    Overloaded,
    /// 100,000 calls wait for admission on this node, so it turns away one that would wait without
    /// a timeout. No initializer has run, and nothing is held.
    #[error("this node is overloaded, so the call has not started: try again with fewer calls")]
    QueueFull,
    /// The cluster is at its [limit of reservations](crate::Once#the-limit-on-reservations), or the
    /// namespace has 20,000 held leases. Nothing is held.
    #[error(
        "the cluster is at its limit of reservations, or the namespace is full with 20,000 held \
         leases: try again when some have ended, or use another namespace"
    )]
    Full,
    /// The voters' disks are nearly full, so they take no new value or reservation. No initializer
    /// has run, and nothing is held. Decided slots, locks and the commits of reservations keep
    /// working, and the refusals end when disks are enlarged or entries expire. A voter whose data
    /// directory was deleted counts as full.
    #[error("{}", DISK_FULL)]
    DiskFull,
    /// The voters reject this node or this request, for example because of a wrong secret or a
    /// revoked ticket. Retrying does not help, but an earlier attempt may have won.
    #[error("the voters reject this node or its request: {0}")]
    Refused(String),
    /// This node's ticket does not permit the call. Nothing was sent.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The name, identity or TTL of a lease, or a range of shards, is invalid, or `get_or_spawn`
    /// was called outside a tokio runtime. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// The key or the value cannot be encoded, or is too large. It was not sent.
    #[error(transparent)]
    Encoding(#[from] EncodeError),
    /// The slot is decided, but its value cannot be decoded.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The store ID already has a cell or map of another type, usually because a type was moved or
    /// renamed. Nothing was stored.
    #[error(transparent)]
    TypeConflict(#[from] TypeConflict),
    /// The initializer failed with the error that is the [`source`](std::error::Error::source). No
    /// call returns this: it is what an [`InitError::Init`](crate::InitError::Init) converts into.
    #[error("the initializer failed")]
    Init(#[source] SharedError),
    /// An initializer was dropped unfinished, because its lease could not be renewed in
    /// time. That takes a pause or an outage of 7 to 12 seconds, depending on when the last renewal
    /// was. It may have had effects, and another caller may be running its own.
    #[error(
        "the initializer was stopped because its lease could not be renewed: this node was \
         paused, overloaded or without a quorum for at least 7 seconds; check what it has done, \
         then call again"
    )]
    Interrupted,
    /// The node was shut down, or has failed. A value that was in flight may still win.
    #[error("{}", NETWORK_DOWN)]
    NetworkDown,
}

impl OnceError {
    /// Returns whether the same call may succeed later without an operator.
    ///
    /// Such an error is returned only after a delay, so a loop needs no backoff, except after a
    /// lease's [`Full`](Self::Full).
    pub fn is_retryable(&self) -> bool {
        matches!(
            self,
            Self::Offline(_) | Self::Overloaded | Self::QueueFull | Self::Full
        )
    }

    /// Converts a validation failure.
    pub(crate) fn invalid(reason: &'static str) -> Self {
        Self::Invalid(reason.into())
    }
}

/// Prints the message and its causes, because `main` and `unwrap` show this form.
impl fmt::Debug for OnceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")?;
        let source = std::error::Error::source(self).filter(|_| matches!(self, Self::Init(_)));
        let mut causes = std::iter::successors(source, |cause| cause.source());
        causes.try_for_each(|cause| write!(f, ": {cause}"))
    }
}

#[doc(hidden)]
impl From<RequestError> for OnceError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Offline(OfflineCause::Overloaded) => Self::Overloaded,
            RequestError::Offline(cause) => Self::Offline(cause),
            RequestError::QueueFull => Self::QueueFull,
            RequestError::Refused(reason) => Self::Refused(reason.to_string()),
            RequestError::DiskFull => Self::DiskFull,
            RequestError::Denied(denied) => Self::Denied(denied),
            RequestError::NetworkDown => Self::NetworkDown,
        }
    }
}

#[doc(hidden)]
impl MaybeOffline for OnceError {
    fn is_offline(&self) -> bool {
        matches!(self, Self::Offline(_) | Self::Overloaded)
    }
}

/// An initializer's own error inside [`OnceError::Init`]. Use `downcast_ref` to recover its type.
///
/// Clones share the error, and only they are equal.
#[derive(Debug, Clone)]
pub struct SharedError(Arc<dyn std::error::Error + Send + Sync>);

impl SharedError {
    pub(crate) fn new(error: BoxError) -> Self {
        Self(error.into())
    }
}

impl Deref for SharedError {
    type Target = dyn std::error::Error + Send + Sync;

    fn deref(&self) -> &Self::Target {
        &*self.0
    }
}

impl PartialEq for SharedError {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for SharedError {}
