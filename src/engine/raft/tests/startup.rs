//! Tests the recovery of a voter's disk before Raft starts.

use std::collections::{BTreeMap, BTreeSet};

use futures::stream;
use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, Membership};

use super::super::config::APPLY_BATCH_BYTES;
use super::super::types::{encode_entry, position};
use super::super::{
    committed_members_index, leads_alone_without, replay_entire_log, stored_members,
};
use super::*;
use crate::engine::peer::Member;
use crate::engine::storage;
use crate::engine::transport::PeerKey;
use crate::id::NodeId;

fn blank(index: u64) -> RaftEntry {
    let (log_id, payload) = (at(1, index), EntryPayload::Blank);
    RaftEntry { log_id, payload }
}

async fn apply(disk: &Disk, entry: RaftEntry) {
    let (_, mut state) = disk.stores();
    let entries = stream::iter([Ok((entry, None))]);
    state.apply(entries).await.unwrap();
}

/// Returns an entry that makes `id` the only voter.
fn membership(index: u64, id: NodeId) -> RaftEntry {
    let member = Member {
        id,
        name: "a".into(),
        addr: "127.0.0.1:1".into(),
        key: PeerKey([7; 32]),
    };
    let nodes = BTreeMap::from([(id.as_u64(), member)]);
    let members = Membership::new(vec![BTreeSet::from([id.as_u64()])], nodes).unwrap();
    RaftEntry {
        payload: EntryPayload::Membership(members),
        ..blank(index)
    }
}

#[tokio::test(start_paused = true)]
async fn last_logged_membership_overrides_that_of_the_state() {
    let [applied, earlier, last] = [1, 2, 3].map(NodeId::from_u64);
    // The large entries spread the log over three batches.
    let entries = (0..12).map(|index| match index {
        0 => membership(index, applied),
        1 | 6 => membership(index, earlier),
        7 => membership(index, last),
        _ => RaftEntry {
            payload: EntryPayload::Normal(Payload(vec![0; APPLY_BATCH_BYTES / 4].into())),
            ..blank(index)
        },
    });
    let disk = Disk::open(&SimDisk::new(1)).unwrap();
    let entries = entries.map(|entry| encode_entry(&entry));
    disk.log.append(entries.collect(), |_| ());
    apply(&disk, membership(0, applied)).await;
    assert!(stored_members(&disk.log, &disk.state).is_voter(last));
}

/// Returns a disk whose log makes `first` the only voter at index 0, and `second` at index 2.
fn disk_with_two_memberships(first: NodeId, second: NodeId) -> Disk {
    let entries = [membership(0, first), blank(1), membership(2, second)];
    let disk = Disk::open(&SimDisk::new(1)).unwrap();
    disk.log
        .append(entries.iter().map(encode_entry).collect(), |_| ());
    disk
}

#[tokio::test(start_paused = true)]
async fn committed_membership_is_found_behind_an_uncommitted_one() {
    let disk = disk_with_two_memberships(NodeId::from_u64(1), NodeId::from_u64(2));
    let latest = stored_members(&disk.log, &disk.state);
    let index = || committed_members_index(&disk.log, &disk.state, &latest);
    assert_eq!(index(), None);
    for (committed, expected) in [(0, 0), (1, 0), (2, 2)] {
        disk.log.save_committed(position(&at(1, committed)));
        assert_eq!(index(), Some(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn leading_alone_needs_the_own_vote_and_proof_that_the_entry_is_missing() {
    let [former, sole] = [1, 2].map(NodeId::from_u64);
    let disk = disk_with_two_memberships(former, sole);
    let leads = |node, index| leads_alone_without(&disk.log, &disk.state, node, index);
    let vote = |term, node| storage::Vote {
        term,
        node,
        committed: true,
    };
    disk.log.save_vote(vote(1, former), |_| ());
    assert!(!leads(former, 3) && !leads(sole, 3));
    disk.log.save_vote(vote(2, sole), |_| ());
    assert!(leads(sole, 3) && !leads(sole, 2));
    assert!(!leads(sole, 1));
    disk.log.save_committed(position(&at(1, 1)));
    assert!(leads(sole, 1) && !leads(sole, 0));
    disk.log.purge(position(&at(1, 1)));
    assert!(!leads(sole, 1));
}

/// A deposed leader's entries can have a higher term than the committed entries that replace them.
#[tokio::test(start_paused = true)]
async fn log_that_conflicts_with_the_state_is_ignored() {
    let [applied, overwritten] = [1, 2].map(NodeId::from_u64);
    let entries = [blank(0), membership(1, overwritten)].map(|entry| RaftEntry {
        log_id: at(2, entry.log_id.index()),
        ..entry
    });
    let disk = Disk::open(&SimDisk::new(1)).unwrap();
    let entries = entries.iter().map(encode_entry);
    disk.log.append(entries.collect(), |_| ());
    apply(&disk, membership(0, applied)).await;
    assert!(stored_members(&disk.log, &disk.state).is_voter(applied));
    replay_entire_log(&disk.log, &disk.state).unwrap();
    assert_eq!(disk.state.applied().unwrap().at, Some(position(&at(1, 0))));
}

#[tokio::test(start_paused = true)]
async fn membership_is_recovered_from_either_log_or_state() {
    let id = NodeId::from_u64(7);
    let entry = membership(0, id);
    let disk = Disk::open(&SimDisk::new(1)).unwrap();
    disk.log.append(vec![encode_entry(&entry)], |_| ());
    assert!(stored_members(&disk.log, &disk.state).is_voter(id));
    apply(&disk, entry).await;
    disk.log.purge(position(&at(1, 0)));
    assert!(stored_members(&disk.log, &disk.state).is_voter(id));
}

#[tokio::test(start_paused = true)]
async fn log_that_begins_right_after_the_state_is_kept() {
    let disk = Disk::open(&SimDisk::new(1)).unwrap();
    let entries = (0..10).map(|index| encode_entry(&blank(index)));
    disk.log.append(entries.collect(), |_| ());
    let applied = position(&at(1, 4));
    disk.log.purge(applied);
    disk.stores().0.reconcile_with_state(Some(applied)).unwrap();
    assert_eq!(disk.log.last(), Some(position(&at(1, 9))));
}

#[tokio::test(start_paused = true)]
async fn offline_replay_skips_applied_entries() {
    let disk = Disk::open(&SimDisk::new(1)).unwrap();
    // Applying this entry would fail.
    let unknown = RaftEntry {
        payload: EntryPayload::Normal(Payload(Arc::from([200]))),
        ..blank(1)
    };
    let entries = [blank(0), unknown, blank(2)];
    let entries = entries.iter().map(encode_entry);
    disk.log.append(entries.collect(), |_| ());
    apply(&disk, blank(1)).await;
    replay_entire_log(&disk.log, &disk.state).unwrap();
    assert_eq!(disk.state.applied().unwrap().at, disk.log.last());
}

/// In a large state, that flush can take a minute, during which each new key would cost a read.
#[tokio::test(start_paused = true)]
async fn key_filter_does_not_wait_for_the_first_flush() {
    let (mut machines, [_, follower, _]) = voters::voters().await;
    machines.kill(follower);
    machines.start(follower, "abc").await;
    machines.disks[&follower].hold_syncs();
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    assert!(voters::voter(&machines, follower).state.has_key_filter());
}
