//! What can go wrong, and what is handed back then.

use std::fmt;

use crate::codec::{DecodeError, EncodeError};

use super::claim::Pending;
use crate::engine::client::{NoAnswer, from_no_answer};
use crate::engine::peer::Denied;

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

const NETWORK_DOWN: &str = "the network was shut down; start a new one and open the cell there";

/// Why a [`write`](crate::Once::write) was not acknowledged.
///
/// Exhaustive, so that a `match` handles every case.
#[derive(thiserror::Error)]
pub enum Error<T> {
    /// No majority of the voters confirmed the write within the network's write timeout. You get
    /// the value back.
    ///
    /// The write **may still win**. It is safe to write the value again.
    #[error(
        "no majority of the voters confirmed the write in time; it may still win: write the same \
         value again"
    )]
    Offline(T),
    /// The value could not be encoded, or is too large. Nothing was sent.
    #[error("{1}")]
    Encoding(T, EncodeError),
    /// The ticket of this node does not allow the write. Nothing was sent.
    #[error("{1}")]
    Denied(T, Denied),
    /// The network was shut down: start a new one. A write that was on its way may still win.
    #[error("{}", NETWORK_DOWN)]
    NetworkDown,
}

/// Why a [`claim`](crate::Once::claim) has no answer.
///
/// Exhaustive, so that a `match` handles every case.
#[derive(thiserror::Error)]
pub enum ClaimError<T> {
    /// No majority of the voters confirmed the claim within the network's write timeout. The claim
    /// **may still win**. Call [`claim`](crate::Once::claim) with this [`Pending`] again to learn
    /// whether it won.
    #[error(
        "no majority of the voters confirmed the claim in time; it may still win: call claim() \
         again with the returned Pending"
    )]
    Offline(Pending<T>),
    /// Only from [`get_or_init`](crate::Once::get_or_init) and
    /// [`get_or_try_init`](crate::Once::get_or_try_init): no majority of the voters answered in
    /// time whether the cell has a value. The initialiser did not run.
    #[error(
        "no majority of the voters answered in time, so the initialiser did not run; find the cause \
         with Network::status, then try again"
    )]
    Unreached,
    /// The value could not be encoded, or is too large. Nothing was sent.
    #[error("{1}")]
    Encoding(T, EncodeError),
    /// The ticket of this node does not allow the claim. Nothing was sent. You get the value back;
    /// `None` if the initialiser did not run.
    #[error("{1}")]
    Denied(Option<T>, Denied),
    /// The cell is decided, with a value that is not a `T` here.
    #[error("{0}")]
    Decode(DecodeError),
    /// The network was shut down: start a new one. A claim that was on its way may still win.
    #[error("{}", NETWORK_DOWN)]
    NetworkDown,
}

/// Why [`get_or_try_init`](crate::Once::get_or_try_init) has no value.
///
/// `E` need not implement `Error`, so it cannot be the [`source`](std::error::Error::source). The
/// message includes its alternate form (`{:#}`), which for `anyhow::Error` is the whole chain. To pass
/// the error on intact, use [`flatten`](Self::flatten).
///
/// Exhaustive, so that a `match` handles every case.
#[derive(thiserror::Error)]
pub enum InitError<T, E> {
    /// The initialiser failed with this error. Nothing was offered.
    #[error("the initialiser failed: {0:#}")]
    Init(E),
    /// The initialiser was not run, or the cell did not take its value.
    #[error("{0}")]
    Claim(ClaimError<T>),
}

/// Why [`get_or_init_exclusive`](crate::Once::get_or_init_exclusive) has no value.
///
/// An outage is no error, because the call waits for a quorum.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum ExclusiveError<T> {
    /// This caller's initializer failed, and the next caller runs its own. Use `downcast` to recover
    /// the original error.
    #[error("the initializer failed: {0}")]
    Init(#[source] BoxError),
    /// The initializer was dropped unfinished, because this node was paused or without a quorum for 12
    /// seconds. It may have had effects, and another caller may be running its own.
    #[error(
        "the initializer was stopped because this node could not reach a quorum for 12 seconds; check \
         what it has done, then call again"
    )]
    Interrupted,
    /// The initializer succeeded, but its value, which is returned, cannot be stored.
    #[error("{1}")]
    Encoding(T, EncodeError),
    /// The key of a map is too long. The initializer did not run.
    #[error(transparent)]
    Key(EncodeError),
    /// The cell is decided, with a value that is not a `T` here.
    #[error(transparent)]
    Decode(DecodeError),
    /// The ticket of this node does not allow the write. The initializer did not run.
    #[error(transparent)]
    Denied(Denied),
    /// Most voters reject this node, for example because of a wrong secret or a revoked ticket.
    /// Retrying does not help.
    #[error("the voters reject this node: {0}")]
    Refused(String),
    /// The cluster is running 20,000 exclusive initializers. This one did not run.
    #[error("20,000 exclusive initializers are running in the cluster; try again later")]
    Full,
    /// The node was shut down. If the initializer had succeeded, its value may still win.
    #[error("{}", NETWORK_DOWN)]
    NetworkDown,
}

impl<T> From<NoAnswer> for ExclusiveError<T> {
    fn from(error: NoAnswer) -> Self {
        match error {
            NoAnswer::Denied(denied) => Self::Denied(denied),
            NoAnswer::NetworkDown => Self::NetworkDown,
            NoAnswer::Offline => Self::Interrupted,
        }
    }
}

/// Prints the message and its causes, because `main` and `unwrap` show this form.
impl<T> fmt::Debug for ExclusiveError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")?;
        let Self::Init(error) = self else {
            return Ok(());
        };
        let mut causes = std::iter::successors(error.source(), |cause| cause.source());
        causes.try_for_each(|cause| write!(f, ": {cause}"))
    }
}

/// Why a value could not be waited for or read.
///
/// Exhaustive, so that a `match` handles every case.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No majority of the voters answered within the network's write timeout. `wait` never returns
    /// this error.
    #[error("no majority of the voters answered in time; see Network::status, then try again")]
    Offline,
    /// The cell is decided, with a value that is not a `T` here.
    #[error("{0}")]
    Decode(DecodeError),
    /// Only from an [`OnceMap`](crate::OnceMap): no slot has this key.
    #[error("{0}")]
    Key(EncodeError),
    /// The ticket of this node does not allow the read.
    #[error("{0}")]
    Denied(Denied),
    /// The network was shut down: start a new one.
    #[error("{}", NETWORK_DOWN)]
    NetworkDown,
}

debug_is_display!(ReadError);

impl<T, E> InitError<T, E> {
    /// Converts either case into your own error type, so that the initializer's error keeps its type
    /// and its causes: `.map_err(InitError::flatten::<anyhow::Error>)?`.
    pub fn flatten<F: From<E> + From<ClaimError<T>>>(self) -> F {
        match self {
            Self::Init(error) => error.into(),
            Self::Claim(error) => error.into(),
        }
    }

    /// There is no value, since the cell could not be read.
    pub(crate) fn unread(error: ReadError) -> Self {
        Self::Claim(match error {
            ReadError::NetworkDown => ClaimError::NetworkDown,
            ReadError::Decode(error) => ClaimError::Decode(error),
            ReadError::Denied(denied) => ClaimError::Denied(None, denied),
            ReadError::Offline | ReadError::Key(_) => ClaimError::Unreached,
        })
    }
}

from_no_answer!(ReadError);

// Errors are for any `T`, and values do not belong into logs.
debug_is_display!(Error<T>);
debug_is_display!(ClaimError<T>);

/// As the others, but the error of a program may have no `Display`.
impl<T, E: fmt::Debug> fmt::Debug for InitError<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Init(error) => write!(f, "the initialiser failed: {error:?}"),
            Self::Claim(error) => fmt::Display::fmt(error, f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Neither `Debug` nor anything else.
    struct Opaque;

    const TOO_LARGE: EncodeError = EncodeError::TooLarge { bytes_max: 9 };

    #[test]
    fn errors_are_errors_for_any_value_and_say_what_to_do() {
        fn said(error: impl std::error::Error + 'static) -> String {
            let boxed: Box<dyn std::error::Error> = Box::new(error);
            // `main` and `unwrap` print this.
            format!("{boxed:?}")
        }
        assert!(said(Error::Offline(Opaque)).contains("write the same value again"));
        assert!(said(Error::Encoding(Opaque, TOO_LARGE)).contains("value_bytes_max"));
        assert!(said(Error::<Opaque>::NetworkDown).contains("start a new one"));
        assert!(said(ClaimError::Offline(Pending::from(Opaque))).contains("claim() again"));
        assert!(said(ClaimError::<Opaque>::Unreached).contains("did not run"));
        let init: InitError<Opaque, fmt::Error> = InitError::Init(fmt::Error);
        assert!(said(init).contains("initialiser failed"));
        assert!(said(ReadError::Offline).contains("try again"));
    }

    #[test]
    fn no_value_gets_into_a_log() {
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
