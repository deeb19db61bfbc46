//! Why a request got no response, and its conversion to the public error types.

use std::sync::Arc;

use crate::engine::peer::Denied;

/// The reason with which a leader refuses new data. Clients compare it, so it is part of the wire
/// format.
pub(crate) const NO_ROOM: &str = "the voters' disks are nearly full, so new data is refused: \
    enlarge those that `once status` names, or wait until entries expire";

/// The message of that refusal, which does not tell a client why the voters have no room.
pub(crate) const DISK_FULL: &str = "new data is refused, because the voters' disks are nearly full \
    or their data directories are missing: `once status` says which, and what to do";

pub(crate) const NETWORK_DOWN: &str =
    "this node was shut down or has failed; check its status, then start a new one";

/// The reason why a request got no response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestError {
    /// No voter has confirmed the request. A command may still commit later.
    Offline(OfflineCause),
    /// Too many calls wait for admission on this node. Nothing was sent. Only calls that would retry
    /// `Offline` indefinitely get this error; the others get [`OfflineCause::Overloaded`].
    QueueFull,
    /// The voters reject this node or this request for the given reason, and will do so again. An
    /// earlier attempt of a command may still commit.
    Refused(Arc<str>),
    /// The leader refuses new data, because the voters' disks are nearly full.
    DiskFull,
    /// This node's ticket does not permit the request. Nothing was sent.
    Denied(Denied),
    /// This node has stopped, or is stopping and accepts no new work.
    NetworkDown,
}

/// Why no quorum has confirmed a call within the write timeout.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OfflineCause {
    /// No leader with a quorum has responded.
    #[error("no quorum (a majority of the voters) responded in time")]
    NoResponse,
    /// The cluster responds, but this node makes calls faster than they are served. Cells, maps and
    /// leases report this as [`OnceError::Overloaded`](crate::OnceError::Overloaded).
    #[error("this node is overloaded")]
    Overloaded,
    /// The voters have no data, because the cluster is new or has lost its disks. The text says
    /// what they are waiting for, and names the next step.
    #[error("{0}")]
    Bootstrapping(Arc<str>),
}

impl RequestError {
    pub const NO_RESPONSE: Self = Self::Offline(OfflineCause::NoResponse);
}

/// An error type that can stand for [`RequestError::Offline`].
pub trait MaybeOffline {
    /// Returns whether a request has timed out, so that a call that waits should repeat it.
    fn is_offline(&self) -> bool;
}

impl MaybeOffline for RequestError {
    fn is_offline(&self) -> bool {
        matches!(self, Self::Offline(_))
    }
}

/// Implements `From<RequestError>` for a public error type that has variants of the same names. The
/// other arguments are the errors that stand for `QueueFull` and `DiskFull`.
macro_rules! impl_from_request_error {
    ($error:ty, $queue_full:expr, $disk_full:expr) => {
        #[doc(hidden)]
        impl $error {
            pub const NO_RESPONSE: Self =
                Self::Offline($crate::engine::node_state::OfflineCause::NoResponse);
        }

        #[doc(hidden)]
        impl From<$crate::engine::node_state::RequestError> for $error {
            fn from(error: $crate::engine::node_state::RequestError) -> Self {
                use $crate::engine::node_state::RequestError;

                match error {
                    RequestError::Offline(cause) => Self::Offline(cause),
                    RequestError::QueueFull => $queue_full,
                    RequestError::Refused(reason) => Self::Refused(reason.to_string()),
                    RequestError::DiskFull => $disk_full,
                    RequestError::Denied(denied) => Self::Denied(denied),
                    RequestError::NetworkDown => Self::NetworkDown,
                }
            }
        }

        #[doc(hidden)]
        impl $crate::engine::node_state::MaybeOffline for $error {
            fn is_offline(&self) -> bool {
                matches!(self, Self::Offline(_))
            }
        }
    };
}
pub(crate) use impl_from_request_error;
