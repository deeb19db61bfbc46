//! Why a request got no response, and its conversion to the public error types.

use crate::engine::peer::Denied;

/// The reason why a request got no response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestError {
    /// No voter confirmed the request in time. A command may still commit later.
    Offline,
    /// Too many calls wait for admission on this node. Nothing was sent. Only calls that would retry
    /// `Offline` indefinitely get this error; the others get `Offline`.
    Overloaded,
    /// A voter has refused the proposal of a value, and will do so again. Other requests get
    /// `Offline` instead.
    Refused,
    /// This node's ticket does not permit the request. Nothing was sent.
    Denied(Denied),
    /// This node has been shut down. The client's callers detect this, not the client itself.
    NetworkDown,
}

impl RequestError {
    pub(super) fn without_refusal(self) -> Self {
        match self {
            Self::Refused => Self::Offline,
            other => other,
        }
    }
}

/// Implements `From<RequestError>` for a public error type that has variants of the same names.
/// Released enums cannot gain a variant, so the second argument names the one for `Overloaded`.
macro_rules! impl_from_request_error {
    ($error:ty) => {
        $crate::engine::client::impl_from_request_error!($error, Offline);
    };
    ($error:ty, $overloaded:ident) => {
        #[doc(hidden)]
        impl From<$crate::engine::client::RequestError> for $error {
            fn from(error: $crate::engine::client::RequestError) -> Self {
                match error {
                    $crate::engine::client::RequestError::Offline
                    | $crate::engine::client::RequestError::Refused => Self::Offline,
                    $crate::engine::client::RequestError::Overloaded => Self::$overloaded,
                    $crate::engine::client::RequestError::Denied(denied) => Self::Denied(denied),
                    $crate::engine::client::RequestError::NetworkDown => Self::NetworkDown,
                }
            }
        }
    };
}
pub(crate) use impl_from_request_error;
