//! Why a data directory must never take part in its cluster again.
//!
//! A retired voter closes every connection, and gives the cause as the reason and the close code.

use super::advice::KEEP_DATA_ADVICE;
use crate::codec::{Decode, Encode};
use crate::engine::transport::Closed;

/// Why a voter has left its cluster permanently. It is stored: only append variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode, thiserror::Error)]
pub(crate) enum Retirement {
    /// Another voter remembers a later log record of this disk.
    #[error(
        "the refused voter's disk is an old copy: it was rolled back, or the end of its log is \
         corrupt; {KEEP_DATA_ADVICE}"
    )]
    OldCopy,
    /// The voter's history differs from a leader's, after a rollback that was not detected in time.
    #[error(
        "this voter has diverged: it decided other values than the Raft leader, because some \
         voter's disk was restored from a copy; {KEEP_DATA_ADVICE}"
    )]
    Diverged,
}

impl Retirement {
    /// Returns the close code that announces this cause. It differs from all those in `link::code`.
    pub(super) fn close_code(self) -> u32 {
        match self {
            Self::OldCopy => 5,
            Self::Diverged => 6,
        }
    }

    /// Returns the retirement that the peer announced when it closed the connection, if any.
    pub(super) fn announced_by(closed: &Closed) -> Option<Self> {
        if !closed.by_peer {
            return None;
        }

        [Self::OldCopy, Self::Diverged]
            .into_iter()
            .find(|cause| closed.code == Some(cause.close_code()))
    }
}
