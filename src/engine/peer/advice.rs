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

/// The advice once it is known that no voter has data. The restore comes first, because a reader
/// who stops early must not start a second cluster.
pub const ALL_EMPTY_ADVICE: &str = "if the cluster has had data, put the original disks back or \
    restore a backup (docs/recovery.md#recovery-procedure); if it is new, run `once init`";

/// Completes the error for a malformed value of `RAFT_ONCE_BOOTSTRAP`.
pub const BOOTSTRAP_ID_FORM: &str = "the ID of 16 hexadecimal digits that the waiting voters log";
