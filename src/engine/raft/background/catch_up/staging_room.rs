//! Keeps a transfer from filling the follower's disk, which would stop the follower and prevent its
//! restart.
//!
//! The follower stages all pages beside its own state, and then merges incremental ones into it,
//! which takes as much space again. Without room for that it accepts no page. The leader gives up
//! and tries again, so the transfer continues when the disk has been enlarged.

use crate::engine::storage::StatePage;

/// The space that a transfer leaves for the log and for redb's own pages, unless it is smaller.
const MARGIN_BYTES: u64 = 16 * 1024 * 1024;

/// What the transfer in progress has staged.
#[derive(Default)]
pub(super) struct StagingRoom {
    staged_bytes: u64,
    needs_merge: bool,
    was_short: bool,
}

impl StagingRoom {
    pub(super) fn on_staged(&mut self, page: &StatePage) {
        if page.is_first() {
            *self = Self::default();
        }
        self.staged_bytes += page.row_bytes();
        self.needs_merge = !page.is_full();
    }

    /// Returns whether the transfer may continue with this much usable space, and logs when it no
    /// longer may.
    pub(super) fn check(&mut self, usable_bytes: u64) -> bool {
        let merge_bytes = if self.needs_merge {
            self.staged_bytes
        } else {
            0
        };
        let is_short = usable_bytes < merge_bytes + self.staged_bytes.min(MARGIN_BYTES);

        if is_short && !self.was_short {
            tracing::error!(
                "this voter cannot catch up, because its disk has no room for the state that it \
                 receives beside its own; enlarge the disk"
            );
        }
        self.was_short = is_short;
        !is_short
    }
}
