//! Tests the recovery of a voter's disk before Raft starts.

use std::collections::BTreeSet;

use futures::stream;
use openraft::storage::RaftStateMachine;
use openraft::{EntryPayload, Membership};

use super::super::types::{encode_entry, position};
use super::super::{replay_entire_log, stored_members};
use super::*;
use crate::engine::peer::Member;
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

#[tokio::test(start_paused = true)]
async fn membership_is_recovered_from_either_log_or_state() {
    let id = NodeId::from_u64(7);
    let member = Member {
        id,
        name: "a".into(),
        addr: "127.0.0.1:1".into(),
        key: PeerKey([7; 32]),
    };
    let nodes = std::collections::BTreeMap::from([(7, member)]);
    let members = Membership::new(vec![BTreeSet::from([7])], nodes).unwrap();
    let entry = RaftEntry {
        payload: EntryPayload::Membership(members),
        ..blank(0)
    };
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
