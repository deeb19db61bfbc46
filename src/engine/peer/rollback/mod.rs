//! Has this disk forgotten writes? Recognizes a voter that runs on an *old copy* of its data
//! directory, which could vote a second time or lack acknowledged entries.
//!
//! Each voter numbers the records that it has fsynced, and every frame that it sends ends with its
//! latest number (`link::stream`). A peer that remembers a higher number than a disk has is a
//! *witness* against that disk.
//!
//! | When | Check | In |
//! |---|---|---|
//! | every second | An idle link reports a new number, so that followers are witnesses too | `reports` |
//! | in the handshake | The peer's number is at least what this voter remembers | `handshake` |
//! | before a link is used | Both numbers are at least what any other voter remembers | `vetting` |
//! | before a sole voter leads | Its number is at least what the listed voters remember | `vetting` |
//! | after a refusal | The voter's own log confirms the refusal, and the voter retires | `own_disk` |
//! | with each witness's response | A sole voter has the witness's last membership entry | `own_disk` |
//!
//! Invariant: a healthy disk is never taken for an old copy. A number was fsynced before it was
//! first sent, and is only compared with one that was read from that disk's log afterward.
//!
//! Detection is best effort, because it needs a witness that is reachable. `raft::history` finds
//! the voters that an undetected copy has misled. If you find a further case that goes undetected,
//! document it rather than add a check.

mod handshake;
mod own_disk;
mod reports;
mod vetting;

#[cfg(test)]
pub(super) use handshake::STALE_DISK_REASON;
pub(super) use handshake::{check_peer_disk, check_refusal, refuse_stale_disk};
pub(super) use own_disk::is_own_disk_current;
pub(super) use reports::run_sync_reports;
pub(super) use vetting::run_vetting;
pub(crate) use vetting::vet_own_disk;
