//! The errors of writes and initializers, which give the caller's property back. A failed write
//! returns its value, but never prints it.

use std::fmt;

use crate::codec::EncodeError;
use crate::engine::node_state::{NETWORK_DOWN, OfflineCause};
use crate::engine::peer::Denied;
use crate::error::{BoxError, OnceError, SharedError};

/// Error returned by [`write`](crate::Once::write). It converts into [`OnceError`].
///
/// Exhaustive, so that a `match` handles every case.
#[derive(thiserror::Error)]
pub enum Error<T> {
    /// No quorum confirmed the write within the write timeout. Contains the value.
    ///
    /// The write **may still win**. It is safe to retry.
    #[error(
        "no quorum confirmed the write in time; it may still win: write the same value again \
         (Network::state has the cause, such as an outage, or empty voters that wait for a restore \
         or for `once init`)"
    )]
    Offline(T),
    /// The value could not be encoded, or is too large. Nothing was sent.
    #[error("{1}")]
    Encoding(T, EncodeError),
    /// This node's ticket does not permit the write. Nothing was sent.
    #[error("{1}")]
    Denied(T, Denied),
    /// The cluster refuses the write for this reason, such as a revoked ticket, full disks or a
    /// [`TypeConflict`](crate::TypeConflict). An earlier attempt of the write may have won.
    #[error("{1}")]
    Refused(T, OnceError),
    /// The node was shut down. A write that was in flight may still win.
    #[error("{}", NETWORK_DOWN)]
    NetworkDown,
}

// `T` need not implement `Debug`, and values must stay out of logs.
debug_is_display!(Error<T>);

impl<T> Error<T> {
    /// Returns whether the same call may succeed later without an operator.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Offline(_))
    }

    /// Returns the value of a write that has failed with `error`.
    pub(super) fn with_value(value: T, error: OnceError) -> Self {
        match error {
            _ if error.is_retryable() => Self::Offline(value),
            OnceError::Denied(denied) => Self::Denied(value, denied),
            OnceError::NetworkDown => Self::NetworkDown,
            _ => Self::Refused(value, error),
        }
    }
}

impl<T> From<Error<T>> for OnceError {
    fn from(error: Error<T>) -> Self {
        match error {
            Error::Offline(_) => Self::Offline(OfflineCause::NoResponse),
            Error::Encoding(_, cause) => Self::Encoding(cause),
            Error::Denied(_, denied) => Self::Denied(denied),
            Error::Refused(_, cause) => cause,
            Error::NetworkDown => Self::NetworkDown,
        }
    }
}

/// Error returned by [`get_or_try_init`](crate::Once::get_or_try_init),
/// [`get_or_try_init_exclusive`](crate::Once::get_or_try_init_exclusive) and
/// [`get_or_spawn`](crate::OnceMap::get_or_spawn).
///
/// `E` need not implement `Error`, so it cannot be the [`source`](std::error::Error::source). The
/// message includes its alternate form (`{:#}`), which for `anyhow::Error` is the whole chain. To
/// pass the error on intact, use [`flatten`](Self::flatten), or convert it into [`OnceError`].
///
/// Exhaustive, so that a `match` handles every case.
#[derive(thiserror::Error)]
pub enum InitError<E> {
    /// This caller's initializer failed with this error. Nothing was proposed.
    #[error("the initializer failed: {0:#}")]
    Init(E),
    /// Reading the slot, holding it or proposing the initializer's value failed.
    #[error(transparent)]
    Once(#[from] OnceError),
}

impl<E> InitError<E> {
    /// Works like [`OnceError::is_retryable`], and returns `false` for the initializer's own error.
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Once(error) if error.is_retryable())
    }

    /// Converts either case into your own error type, so that the initializer's error keeps its
    /// type and its causes: `.map_err(InitError::flatten::<anyhow::Error>)?`.
    pub fn flatten<F: From<E> + From<OnceError>>(self) -> F {
        match self {
            Self::Init(error) => error.into(),
            Self::Once(error) => error.into(),
        }
    }
}

/// Prints the message, using `Debug` for `E` because it may not implement `Display`.
impl<E: fmt::Debug> fmt::Debug for InitError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Init(error) => write!(f, "the initializer failed: {error:?}"),
            Self::Once(error) => fmt::Debug::fmt(error, f),
        }
    }
}

impl<E: Into<BoxError>> From<InitError<E>> for OnceError {
    fn from(error: InitError<E>) -> Self {
        match error {
            InitError::Init(cause) => Self::Init(SharedError::new(cause.into())),
            InitError::Once(cause) => cause,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::node_state::RequestError;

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
        assert!(debug_message(InitError::Init(fmt::Error)).contains("initializer failed"));
        assert!(debug_message(OnceError::from(RequestError::NO_RESPONSE)).contains("try again"));
    }

    #[test]
    fn debug_omits_value() {
        let secret = "hunter2".to_string();
        let errors = [
            Error::Offline(secret.clone()),
            Error::Encoding(secret.clone(), TOO_LARGE),
            Error::Refused(secret, OnceError::Refused("revoked".into())),
        ];
        for error in errors {
            assert!(!format!("{error:?}").contains("hunter2"));
        }
    }
}
