//! `OnceError`, which names the cause of a failure, and its conversions from the errors of the
//! individual calls. Most of those errors are exhaustive and released, so they cannot gain a
//! variant for each cause.

use std::fmt;

use super::error::{
    BoxError, ClaimError, Error, ExclusiveError, INTERRUPTED, InitError, NETWORK_DOWN,
    ProposalError, ReadError, ReserveError, write_causes,
};
use crate::codec::{DecodeError, EncodeError};
use crate::engine::node_state::{OfflineCause, RequestError};
use crate::engine::peer::Denied;
use crate::lease::LeaseError;

/// Any error of a cell, a map or a lease, by its cause. Returned by
/// [`claim_pending`](crate::Once::claim_pending) and [`release`](crate::Reservation::release).
///
/// The errors of all other calls convert into it, without the value that they may contain:
///
/// ```
/// use raft_once::{Once, OnceError};
///
/// async fn seed(cell: &Once<u64>) -> Result<u64, OnceError> {
///     if let Some(seed) = cell.read_linearizable().await? {
///         return Ok(seed);
///     }
///     Ok(*cell.get_or_init_exclusive(async || 42).await?)
/// }
/// ```
///
/// [`Error::Offline`], [`ReadError::Offline`], [`ClaimError::Unreached`] and [`LeaseError::Offline`]
/// have no room for a cause, and always become [`NoQuorum`](Self::NoQuorum). If you retry them
/// indefinitely, stop when [`Network::state`](crate::Network::state) is `Refused`.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum OnceError {
    /// No quorum responded within the write timeout. A value that was proposed may still win.
    #[error(
        "no quorum responded in time; a proposed value may still win: try again (Network::status \
         shows the cause)"
    )]
    NoQuorum,
    /// The cluster responds, but this node makes calls faster than it serves them: see
    /// [`NetworkStatus::overload`](crate::NetworkStatus::overload). A value that was proposed may
    /// still win.
    #[error("this node is overloaded; a proposed value may still win: try again with fewer calls")]
    Overloaded,
    /// The limit of reservations or leases is reached, or 100,000 calls wait for admission on this
    /// node.
    #[error("there are too many reservations, leases or waiting calls; try again later")]
    Full,
    /// The voters reject this node, for example because of a wrong secret or a revoked ticket.
    /// Retrying does not help, but an earlier attempt may have won.
    #[error("the voters reject this node: {0}")]
    Refused(String),
    /// This node's ticket does not permit the call.
    #[error(transparent)]
    Denied(#[from] Denied),
    /// The key or the value cannot be encoded or is too large, or the name or the TTL of a lease is
    /// invalid. Nothing was sent.
    #[error(transparent)]
    Encoding(#[from] EncodeError),
    /// The slot is decided, but its value cannot be decoded.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The initializer failed with the error that is the [`source`](std::error::Error::source).
    #[error("the initializer failed")]
    Init(#[source] BoxError),
    /// The initializer was dropped unfinished: see [`ExclusiveError::Interrupted`].
    #[error("{}", INTERRUPTED)]
    Interrupted,
    /// The node was shut down. A value that was in flight may still win.
    #[error("{}", NETWORK_DOWN)]
    NetworkDown,
}

impl OnceError {
    /// Returns whether the same call may succeed later, and may be repeated without further checks.
    /// Such an error is returned only after a delay, so a loop needs no backoff, except after a
    /// lease's `Full`.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::NoQuorum | Self::Overloaded | Self::Full)
    }

    fn of_cause(cause: OfflineCause) -> Self {
        match cause {
            OfflineCause::NoResponse => Self::NoQuorum,
            OfflineCause::Overloaded => Self::Overloaded,
            OfflineCause::Refused(reason) => Self::Refused(reason.to_string()),
        }
    }

    pub(super) fn of_request(error: RequestError) -> Self {
        match error {
            RequestError::Offline(cause) => Self::of_cause(cause),
            RequestError::QueueFull => Self::Overloaded,
            RequestError::Denied(denied) => Self::Denied(denied),
            RequestError::NetworkDown => Self::NetworkDown,
        }
    }

    pub(super) fn of_proposal(error: ProposalError) -> Self {
        match error {
            ProposalError::Encoding(cause) => Self::Encoding(cause),
            ProposalError::Request(error) => Self::of_request(error),
        }
    }
}

/// Prints the message and its causes, because `main` and `unwrap` show this form.
impl fmt::Debug for OnceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")?;
        match self {
            Self::Init(error) => write_causes(f, error),
            _ => Ok(()),
        }
    }
}

impl<T> From<ClaimError<T>> for OnceError {
    fn from(error: ClaimError<T>) -> Self {
        match error {
            ClaimError::Offline(pending) => Self::of_cause(pending.cause),
            ClaimError::Unreached => Self::NoQuorum,
            ClaimError::Encoding(_, cause) => Self::Encoding(cause),
            ClaimError::Denied(_, denied) => Self::Denied(denied),
            ClaimError::Decode(cause) => Self::Decode(cause),
            ClaimError::NetworkDown => Self::NetworkDown,
        }
    }
}

impl<T> From<Error<T>> for OnceError {
    fn from(error: Error<T>) -> Self {
        match error {
            Error::Offline(_) => Self::NoQuorum,
            Error::Encoding(_, cause) => Self::Encoding(cause),
            Error::Denied(_, denied) => Self::Denied(denied),
            Error::NetworkDown => Self::NetworkDown,
        }
    }
}

impl<T, E: Into<BoxError>> From<InitError<T, E>> for OnceError {
    fn from(error: InitError<T, E>) -> Self {
        match error {
            InitError::Init(cause) => Self::Init(cause.into()),
            InitError::Claim(cause) => cause.into(),
        }
    }
}

impl<T> From<ExclusiveError<T>> for OnceError {
    fn from(error: ExclusiveError<T>) -> Self {
        match error {
            ExclusiveError::Init(cause) => Self::Init(cause),
            ExclusiveError::Interrupted => Self::Interrupted,
            ExclusiveError::Encoding(_, cause) | ExclusiveError::Key(cause) => {
                Self::Encoding(cause)
            }
            ExclusiveError::Decode(cause) => Self::Decode(cause),
            ExclusiveError::Denied(denied) => Self::Denied(denied),
            ExclusiveError::Refused(reason) => Self::Refused(reason),
            ExclusiveError::Full => Self::Full,
            ExclusiveError::NetworkDown => Self::NetworkDown,
        }
    }
}

impl From<ReserveError> for OnceError {
    fn from(error: ReserveError) -> Self {
        match error {
            ReserveError::Offline => Self::NoQuorum,
            ReserveError::Key(cause) => Self::Encoding(cause),
            ReserveError::Decode(cause) => Self::Decode(cause),
            ReserveError::Denied(denied) => Self::Denied(denied),
            ReserveError::Refused(reason) => Self::Refused(reason),
            ReserveError::Full => Self::Full,
            ReserveError::NetworkDown => Self::NetworkDown,
        }
    }
}

impl From<ReadError> for OnceError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Offline => Self::NoQuorum,
            ReadError::Decode(cause) => Self::Decode(cause),
            ReadError::Key(cause) => Self::Encoding(cause),
            ReadError::Denied(denied) => Self::Denied(denied),
            ReadError::NetworkDown => Self::NetworkDown,
        }
    }
}

impl From<LeaseError> for OnceError {
    fn from(error: LeaseError) -> Self {
        match error {
            LeaseError::Invalid(reason) => Self::Encoding(EncodeError::LeaseArgument(reason)),
            LeaseError::Offline => Self::NoQuorum,
            LeaseError::Full => Self::Full,
            LeaseError::Denied(denied) => Self::Denied(denied),
            LeaseError::NetworkDown => Self::NetworkDown,
        }
    }
}
