//! Errors of cells and maps. A failed write returns its value to the caller, but never prints it.

use std::fmt;

use crate::codec::{DecodeError, EncodeError};

use super::claim::Pending;
use crate::engine::node_state::{OfflineCause, RequestError, impl_from_request_error};
use crate::engine::peer::Denied;
use crate::lease::LeaseError;

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

pub(super) const NETWORK_DOWN: &str =
    "this node was shut down or has failed; check its status, then start a new one";

pub(super) const INTERRUPTED: &str = "the initializer was stopped because its lease could not be \
    renewed: this node was paused, overloaded or without a quorum for at least 7 seconds; check \
    what it has done, then call again";

/// Error returned by [`write`](crate::Once::write).
///
/// Exhaustive, so that a `match` handles every case.
#[derive(thiserror::Error)]
pub enum Error<T> {
    /// No quorum confirmed the write within the write timeout. Contains the value.
    ///
    /// The write **may still win**. It is safe to retry.
    #[error(
        "no quorum confirmed the write in time; it may still win: write the same \
         value again (Network::status shows an outage or an overload)"
    )]
    Offline(T),
    /// The value could not be encoded, or is too large. Nothing was sent.
    #[error("{1}")]
    Encoding(T, EncodeError),
    /// This node's ticket does not permit the write. Nothing was sent.
    #[error("{1}")]
    Denied(T, Denied),
    /// The node was shut down. A write that was in flight may still win.
    #[error("{}", NETWORK_DOWN)]
    NetworkDown,
}

/// Error returned by [`claim`](crate::Once::claim) and [`get_or_init`](crate::Once::get_or_init).
///
/// Exhaustive, so that a `match` handles every case.
#[derive(thiserror::Error)]
pub enum ClaimError<T> {
    /// No quorum confirmed the claim within the write timeout. The claim **may still win**: call
    /// [`claim`](crate::Once::claim) with this [`Pending`] to learn the result.
    #[error("{}", describe_unconfirmed_claim(&.0.cause))]
    Offline(Pending<T>),
    /// No quorum confirmed in time that the cell is empty, so the initializer did not run. Returned
    /// only by [`get_or_init`](crate::Once::get_or_init) and
    /// [`get_or_try_init`](crate::Once::get_or_try_init).
    #[error(
        "no quorum responded in time, so the initializer did not run; find the \
         cause with Network::status, then try again"
    )]
    Unreached,
    /// The value could not be encoded, or is too large. Nothing was sent.
    #[error("{1}")]
    Encoding(T, EncodeError),
    /// This node's ticket does not permit the claim. Nothing was sent. Contains the value, or
    /// `None` if the initializer did not run.
    #[error("{1}")]
    Denied(Option<T>, Denied),
    /// The cell is decided, but its value cannot be decoded as a `T`. From
    /// [`OnceMap::get_or_init`](crate::OnceMap::get_or_init) also: the key is invalid, and the
    /// initializer did not run.
    #[error("{0}")]
    Decode(DecodeError),
    /// The node was shut down. A claim that was in flight may still win.
    #[error("{}", NETWORK_DOWN)]
    NetworkDown,
}

fn describe_unconfirmed_claim(cause: &OfflineCause) -> String {
    match cause {
        OfflineCause::NoResponse => "no quorum confirmed the claim in time; it may \
            still win: call claim() again with the returned Pending (Network::status shows an \
            outage or an overload)"
            .into(),
        OfflineCause::Overloaded => "this node is overloaded; the claim may still win: call \
            claim() again with the returned Pending"
            .into(),
        OfflineCause::Refused(reason) => format!("the voters reject this node: {reason}"),
    }
}

/// Why a proposal has no outcome. Each call converts this into its own public error.
pub(crate) enum ProposalError {
    Encoding(EncodeError),
    Request(RequestError),
}

impl ProposalError {
    /// Converts the error, and returns the proposal or its value to the caller.
    pub(crate) fn into_claim_error<T>(self, mut pending: Pending<T>) -> ClaimError<T> {
        let error = match self {
            Self::Encoding(cause) => return ClaimError::Encoding(pending.into_value(), cause),
            Self::Request(error) => error,
        };

        pending.cause = match error {
            RequestError::Offline(cause) => cause,
            RequestError::QueueFull => OfflineCause::Overloaded,
            RequestError::Denied(denied) => {
                return ClaimError::Denied(Some(pending.into_value()), denied);
            }
            RequestError::NetworkDown => return ClaimError::NetworkDown,
        };
        ClaimError::Offline(pending)
    }
}

/// Error returned by [`get_or_try_init`](crate::Once::get_or_try_init).
///
/// `E` need not implement `Error`, so it cannot be the [`source`](std::error::Error::source). The
/// message includes its alternate form (`{:#}`), which for `anyhow::Error` is the whole chain. To
/// pass the error on intact, use [`flatten`](Self::flatten).
///
/// Exhaustive, so that a `match` handles every case.
#[derive(thiserror::Error)]
pub enum InitError<T, E> {
    /// The initializer failed with this error. Nothing was proposed.
    #[error("the initializer failed: {0:#}")]
    Init(E),
    /// Reading the cell or proposing the initializer's value failed.
    #[error("{0}")]
    Claim(ClaimError<T>),
}

/// Error returned by [`get_or_init_exclusive`](crate::Once::get_or_init_exclusive).
///
/// An outage is not an error, because the call waits for a quorum.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ExclusiveError<T> {
    /// This caller's initializer failed, and the next caller runs its own. Use `downcast` to
    /// recover the original error. It is the [`source`](std::error::Error::source), so `Debug`
    /// prints it and `Display` does not.
    #[error("the initializer failed")]
    Init(#[source] BoxError),
    /// The initializer was dropped unfinished, because its lease could not be renewed in time. That
    /// takes a pause or an outage of 7 to 12 seconds, depending on when the last renewal was. It
    /// may have had effects, and another caller may be running its own.
    #[error("{}", INTERRUPTED)]
    Interrupted,
    /// The initializer succeeded, but its value, which is returned, cannot be stored.
    #[error("{1}")]
    Encoding(T, EncodeError),
    /// The key of a map is too long. The initializer did not run.
    #[error(transparent)]
    Key(EncodeError),
    /// The cell is decided, but its value cannot be decoded as a `T`.
    #[error(transparent)]
    Decode(DecodeError),
    /// This node's ticket does not permit the write. The initializer did not run.
    #[error(transparent)]
    Denied(Denied),
    /// The voters reject this node, for example because of a wrong secret or a revoked ticket.
    /// Retrying does not help.
    #[error("the voters reject this node: {0}")]
    Refused(String),
    /// 100,000 calls wait for admission on this node: see
    /// [`NetworkStatus::overload`](crate::NetworkStatus::overload). The initializer did not run.
    #[error("this node is overloaded, so the initializer did not run; try again later")]
    Full,
    /// The node was shut down. An initializer that outlasted the grace period was dropped; if it
    /// had succeeded, its value may still win.
    #[error("{}", NETWORK_DOWN)]
    NetworkDown,
}

/// Prints the message and its causes, because `main` and `unwrap` show this form.
impl<T> fmt::Debug for ExclusiveError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")?;
        match self {
            Self::Init(error) => write_causes(f, error),
            _ => Ok(()),
        }
    }
}

pub(super) fn write_causes(f: &mut fmt::Formatter<'_>, error: &BoxError) -> fmt::Result {
    write!(f, ": {error}")?;
    let mut causes = std::iter::successors(error.source(), |cause| cause.source());
    causes.try_for_each(|cause| write!(f, ": {cause}"))
}

/// Error returned by [`reserve`](crate::Once::reserve) and
/// [`try_reserve`](crate::Once::try_reserve). The caller holds nothing.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReserveError {
    /// No quorum responded within the write timeout. `reserve` waits instead.
    #[error(
        "no quorum responded in time, so nothing is reserved; try again \
         (Network::status shows an outage or an overload)"
    )]
    Offline,
    /// The key of a map is empty or too long.
    #[error(transparent)]
    Key(EncodeError),
    /// The cell is decided, but its value cannot be decoded as a `T`.
    #[error(transparent)]
    Decode(DecodeError),
    /// This node's ticket does not permit the write.
    #[error(transparent)]
    Denied(Denied),
    /// The voters reject this node, for example because of a wrong secret or a revoked ticket.
    /// Retrying does not help.
    #[error("the voters reject this node: {0}")]
    Refused(String),
    /// 100,000 calls wait for admission on this node: see
    /// [`NetworkStatus::overload`](crate::NetworkStatus::overload). From `try_reserve` also: the
    /// cluster has 18,000 reservations, and this map has used up its share of the rest.
    #[error(
        "the cluster is at its limit of reservations, or this node is overloaded; try again later"
    )]
    Full,
    /// The node was shut down.
    #[error("{}", NETWORK_DOWN)]
    NetworkDown,
}

debug_is_display!(ReserveError);

#[doc(hidden)]
impl From<RequestError> for ReserveError {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Offline(OfflineCause::Refused(reason)) => {
                Self::Refused(reason.to_string())
            }
            RequestError::Offline(_) => Self::Offline,
            RequestError::QueueFull => Self::Full,
            RequestError::Denied(denied) => Self::Denied(denied),
            RequestError::NetworkDown => Self::NetworkDown,
        }
    }
}

impl ReserveError {
    /// Returns whether the same call may succeed later.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Offline | Self::Full)
    }

    pub(super) fn of_lease(error: LeaseError) -> Self {
        match error {
            LeaseError::Offline => Self::Offline,
            LeaseError::Full => Self::Full,
            LeaseError::Denied(denied) => Self::Denied(denied),
            LeaseError::NetworkDown => Self::NetworkDown,
            LeaseError::Invalid(reason) => Self::Refused(reason),
        }
    }
}

/// Error returned when reading or waiting for a value.
///
/// Exhaustive, so that a `match` handles every case.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No quorum responded within the write timeout. `wait` never returns this error.
    #[error("no quorum responded in time; see Network::status, then try again")]
    Offline,
    /// The cell is decided, but its value cannot be decoded as a `T`.
    #[error("{0}")]
    Decode(DecodeError),
    /// The encoded key is empty or too long. Returned only by [`OnceMap`](crate::OnceMap).
    #[error("{0}")]
    Key(EncodeError),
    /// This node's ticket does not permit the read.
    #[error("{0}")]
    Denied(Denied),
    /// The node was shut down.
    #[error("{}", NETWORK_DOWN)]
    NetworkDown,
}

debug_is_display!(ReadError);

impl<T> ClaimError<T> {
    /// Returns whether the same call may succeed later. That is `false` for an `Offline` whose
    /// cause is a permanent refusal, such as a revoked ticket: convert the error into
    /// [`OnceError`](crate::OnceError) to get the reason.
    ///
    /// `Unreached` does not record its cause, so bound the retries of `get_or_init`.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Offline(pending) => !matches!(pending.cause, OfflineCause::Refused(_)),
            Self::Unreached => true,
            _ => false,
        }
    }
}

impl<T> Error<T> {
    /// Returns whether the same call may succeed later. `Offline` does not show whether the voters
    /// reject this node permanently, so bound the retries, or use
    /// [`claim_pending`](crate::Once::claim_pending).
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Offline(_))
    }
}

impl ReadError {
    /// Returns whether the same call may succeed later. `Offline` does not show whether the voters
    /// reject this node permanently, but [`Network::state`](crate::Network::state) does.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Offline)
    }
}

impl<T> ExclusiveError<T> {
    /// Returns whether the same call may succeed later. That is `false` once the initializer has
    /// started, because only you know whether it may run again.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Full)
    }
}

impl<T, E> InitError<T, E> {
    /// Works like [`ClaimError::is_retryable`], and returns `false` for the initializer's own
    /// error.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Claim(error) if error.is_retryable())
    }

    /// Converts either case into your own error type, so that the initializer's error keeps its
    /// type and its causes: `.map_err(InitError::flatten::<anyhow::Error>)?`.
    pub fn flatten<F: From<E> + From<ClaimError<T>>>(self) -> F {
        match self {
            Self::Init(error) => error.into(),
            Self::Claim(error) => error.into(),
        }
    }

    /// Converts a failure of the read that precedes the initializer.
    pub(crate) fn from_read_error(error: ReadError) -> Self {
        Self::Claim(match error {
            ReadError::NetworkDown => ClaimError::NetworkDown,
            ReadError::Decode(error) => ClaimError::Decode(error),
            ReadError::Denied(denied) => ClaimError::Denied(None, denied),
            ReadError::Offline | ReadError::Key(_) => ClaimError::Unreached,
        })
    }
}

impl_from_request_error!(ReadError);

// `T` need not implement `Debug`, and values must stay out of logs.
debug_is_display!(Error<T>);
debug_is_display!(ClaimError<T>);

/// Prints the message, using `Debug` for `E` because it may not implement `Display`.
impl<T, E: fmt::Debug> fmt::Debug for InitError<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Init(error) => write!(f, "the initializer failed: {error:?}"),
            Self::Claim(error) => fmt::Display::fmt(error, f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Implements no traits, not even `Debug`.
    struct Opaque;

    const TOO_LARGE: EncodeError = EncodeError::TooLarge { bytes_max: 9 };

    #[test]
    fn errors_accept_any_value_type_and_name_a_remedy() {
        fn debug_message(error: impl std::error::Error + 'static) -> String {
            let boxed: Box<dyn std::error::Error> = Box::new(error);
            // `main` and `unwrap` print this.
            format!("{boxed:?}")
        }
        assert!(debug_message(Error::Offline(Opaque)).contains("write the same value again"));
        assert!(debug_message(Error::Encoding(Opaque, TOO_LARGE)).contains("value_bytes_max"));
        assert!(debug_message(Error::<Opaque>::NetworkDown).contains("start a new one"));
        assert!(
            debug_message(ClaimError::Offline(Pending::from(Opaque))).contains("claim() again")
        );
        assert!(debug_message(ClaimError::<Opaque>::Unreached).contains("did not run"));
        let init: InitError<Opaque, fmt::Error> = InitError::Init(fmt::Error);
        assert!(debug_message(init).contains("initializer failed"));
        assert!(debug_message(ReadError::Offline).contains("try again"));
    }

    #[test]
    fn debug_omits_value() {
        let secret = "hunter2".to_string();
        let errors = [
            format!("{:?}", Error::Offline(secret.clone())),
            format!("{:?}", Error::Encoding(secret.clone(), TOO_LARGE)),
            format!("{:?}", ClaimError::Offline(Pending::from(secret.clone()))),
            format!("{:?}", ClaimError::Encoding(secret, TOO_LARGE)),
        ];
        assert!(errors.iter().all(|error| !error.contains("hunter2")));
    }
}
