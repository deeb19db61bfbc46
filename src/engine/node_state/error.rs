//! Why a request got no response, and its conversion to the public error types.

use std::sync::Arc;

use crate::engine::peer::Denied;

/// The reason why a request got no response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestError {
    /// No voter has confirmed the request. A command may still commit later.
    Offline(OfflineCause),
    /// Too many calls wait for admission on this node. Nothing was sent. Only calls that would retry
    /// `Offline` indefinitely get this error; the others get [`OfflineCause::Overloaded`].
    QueueFull,
    /// This node's ticket does not permit the request. Nothing was sent.
    Denied(Denied),
    /// This node has stopped, or is stopping and accepts no new work.
    NetworkDown,
}

/// Why no voter has confirmed a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OfflineCause {
    /// No leader with a quorum has sent a usable response in time.
    NoResponse,
    /// The cluster responds, but this node makes calls faster than it serves them.
    Overloaded,
    /// The voters reject this node or this request for the given reason, and will do so again.
    Refused(Arc<str>),
}

impl RequestError {
    pub(crate) const NO_RESPONSE: Self = Self::Offline(OfflineCause::NoResponse);
}

/// An error type that can stand for [`RequestError::Offline`].
pub(crate) trait MaybeOffline {
    fn is_offline(&self) -> bool;
}

impl MaybeOffline for RequestError {
    fn is_offline(&self) -> bool {
        matches!(self, Self::Offline(_))
    }
}

/// Implements `From<RequestError>` for a public error type that has variants of the same names.
///
/// Released enums cannot gain a variant or a field, so their `Offline` has no cause. The optional
/// second argument names the variant that stands for `QueueFull`, which is `Offline` by default.
macro_rules! impl_from_request_error {
    ($error:ty) => {
        $crate::engine::node_state::impl_from_request_error!($error, Offline);
    };
    ($error:ty, $queue_full:ident) => {
        #[doc(hidden)]
        impl From<$crate::engine::node_state::RequestError> for $error {
            fn from(error: $crate::engine::node_state::RequestError) -> Self {
                use $crate::engine::node_state::RequestError;

                match error {
                    RequestError::Offline(_) => Self::Offline,
                    RequestError::QueueFull => Self::$queue_full,
                    RequestError::Denied(denied) => Self::Denied(denied),
                    RequestError::NetworkDown => Self::NetworkDown,
                }
            }
        }

        impl $crate::engine::node_state::MaybeOffline for $error {
            fn is_offline(&self) -> bool {
                matches!(self, Self::Offline)
            }
        }
    };
}
pub(crate) use impl_from_request_error;
