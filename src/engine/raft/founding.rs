//! The first entry of a new cluster's log, which names its founders.
//!
//! Every founder writes this entry itself before it starts Raft, and so before it votes. Otherwise
//! a founder that had voted for the first leader, but received nothing from it, would have no
//! membership, and could never campaign. All founders write the same entry, so this is equivalent
//! to its replication.

use std::collections::{BTreeMap, BTreeSet};

use openraft::{EntryPayload, Membership};

use super::Raft;
use super::types::{RaftEntry, encode_entry, log_id};
use crate::engine::peer::Member;
use crate::engine::storage::{Log, LogPosition};

/// Appends the entry to a log that has never had one.
///
/// It does not wait for the fsync. A vote or an acknowledgment is fsynced after it, and a crash
/// before that leads here again.
pub(crate) fn write_first_entry(log: &Log, founders: Vec<Member>) {
    let nodes: BTreeMap<_, _> = founders
        .into_iter()
        .map(|member| (member.id.as_u64(), member))
        .collect();
    let voters: BTreeSet<_> = nodes.keys().copied().collect();
    let membership = Membership::new(vec![voters], nodes).expect("every voter has a node");

    let entry = RaftEntry {
        log_id: log_id(LogPosition { term: 0, index: 0 }),
        payload: EntryPayload::Membership(membership),
    };
    // A failure stops this voter.
    log.append(vec![encode_entry(&entry)], |_| {});
}

/// Takes part in a new cluster's first election. One founder campaigns immediately, and the
/// others give that election its usual time before they campaign themselves.
pub(crate) async fn begin_first_election(raft: &Raft, is_candidate: bool) {
    raft.election.wait_for_election();

    if is_candidate && raft.log.vote().is_none() {
        // A failure means that the core has stopped, which is reported elsewhere.
        raft.call(raft.core.trigger().elect(false)).await;
    }
}
