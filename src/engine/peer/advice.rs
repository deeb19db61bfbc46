//! The advice that messages give an operator about a voter whose data the cluster cannot use.
//!
//! Invariant: no advice destroys data. A refused directory may hold the only copy of acknowledged
//! values, and replacing its voter needs a quorum. One voter knows neither fact for certain, so its
//! messages defer to `once status`, which sees the whole cluster.

/// The advice of a message that does not know whether a quorum remains.
pub(crate) const KEEP_DATA_ADVICE: &str =
    "keep its data directory, and run `once status` for the next step";

/// The advice once it is known that no Raft leader can replace a voter.
pub const RECOVERY_ADVICE: &str =
    "keep every data directory, and follow docs/recovery.md#disaster-recovery";

/// The advice once it is known that no voter has data, and that a guard prevents a bootstrap. A
/// restore refuses a directory in which an empty voter has started.
pub const ALL_EMPTY_ADVICE: &str = "put the original disks back, or move the data directories \
    aside and restore a backup (docs/recovery.md#recovery-procedure). If this really is a new \
    cluster, restart every voter with `bootstrap` in RAFT_ONCE_EMPTY_DISK (for `once serve`, in \
    ONCE_EMPTY_DISK or --empty-disk)";
