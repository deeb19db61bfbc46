//! Do we share one history? Recognizes that two voters have committed different entries.
//!
//! Raft rules that out, unless an old copy of a disk has voted before `peer::rollback` could refuse
//! it. A voter that finds the other history retires as *diverged*, and keeps its data.
//!
//! | When | Check | In |
//! |---|---|---|
//! | with each append | The leader's positions fit this voter's last committed one | `leader` |
//! | once for each leader | The entries around that position have the same checksums | `leader` |
//! | a term has two leaders | A new election makes them compare their logs | `leader` |
//! | before installing a snapshot | It contradicts no value that this voter has | `snapshot` |
//! | a peer announces a removal | The removal is part of this voter's history | `removal` |
//! | `peer::rollback` requests it | A sole voter's log has a given membership | `stored_members` |
//!
//! Invariant: a healthy voter never retires. Raft keeps running during these checks, so the order
//! of their reads matters, and a check that is in doubt passes.

mod leader;
mod removal;
mod snapshot;
mod stored_members;

pub(super) use leader::{
    HistoryCheck, check_entries, check_positions, deposing_vote, is_current, prepare_for, read_tail,
};
pub(crate) use removal::is_member_since;
pub(super) use snapshot::check_snapshot;
pub(crate) use stored_members::{
    applied_members_index, committed_members_index, leads_alone_without, stored_members,
};
