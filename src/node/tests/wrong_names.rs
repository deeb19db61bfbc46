//! Tests of a voter that starts in a directory with other names: it takes one in which a voter has
//! only waited, and refuses every other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::super::NetworkError;
use super::super::voter_store::{DataLocation, IDENTITY, Store, is_data};
use super::machines::SimCluster;
use crate::EmptyDisk;
use crate::engine::peer::{Identity, NetworkProposal, Retirement, VoterStore};
use crate::engine::storage::{AtomicFile, Disk, LogConfig, SimDisk, StateConfig, Vote};
use crate::id::{NetworkId, NodeId};

/// A cluster's name, a voter's name, and the bytes of the ID that a new identity gets.
type Names = (&'static str, &'static str, [u8; 8]);

const FORMER: Names = ("test", "a", [1; 8]);
const OTHER_VOTER: Names = ("test", "b", [2; 8]);
const OTHER_CLUSTER: Names = ("orders", "a", [3; 8]);

fn identity_of((network, name, id): Names) -> Identity {
    Identity::new(network, name, id)
}

fn open(disk: &SimDisk, names: Names) -> Result<(Store, Identity), NetworkError> {
    Store::open(
        &DataLocation::Simulated(disk.clone()),
        EmptyDisk::Wait,
        identity_of(names),
        LogConfig::default(),
        StateConfig::default(),
    )
}

/// Returns the disk of an empty voter after `change`.
async fn waited(change: impl FnOnce(&Store)) -> SimDisk {
    let disk = SimDisk::new(1);
    let (store, _) = open(&disk, FORMER).unwrap();
    change(&store);

    store.log.flush(drop);
    store.close().await;
    disk.kill()
}

/// Returns the disk of a sole voter with a value in its log and its state, without the files that
/// match `is_lost`.
async fn used(is_lost: fn(&str) -> bool) -> SimDisk {
    let mut cluster = SimCluster::voters(1, "a").await;
    cluster.write('a', "seed", 1).await;
    sleep(Duration::from_secs(20)).await;

    let disk = cluster.lose_disk('a');
    for name in disk.list().unwrap().iter().filter(|name| is_lost(name)) {
        disk.remove(name).unwrap();
    }
    disk
}

/// Puts back the identity that the voter had before it joined its cluster.
fn with_first_identity(disk: SimDisk) -> SimDisk {
    let file = AtomicFile::new(Arc::new(disk.clone()), IDENTITY);
    file.replace(&identity_of(FORMER).encode()).unwrap();
    disk
}

fn files(disk: &SimDisk) -> BTreeMap<String, Vec<u8>> {
    let read = |name: String| {
        let file = disk.open(&name).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_at(0, &mut bytes).unwrap();
        (name, bytes)
    };
    disk.list().unwrap().into_iter().map(read).collect()
}

#[track_caller]
fn assert_refused_and_unchanged(disk: &SimDisk) {
    let before = files(disk);

    for names in [OTHER_VOTER, OTHER_CLUSTER] {
        let error = open(disk, names).err();
        let is_refused = matches!(error, Some(NetworkError::DataDirOfAnother { .. }));
        assert!(is_refused, "{error:?}");
        assert!(files(disk) == before, "the directory has changed");
    }
}

/// An empty voter records how far the voters that it reaches are, which is no data of its own.
#[tokio::test(start_paused = true)]
async fn directory_in_which_a_voter_has_waited_gets_new_names_and_a_new_id() {
    for names in [OTHER_VOTER, OTHER_CLUSTER] {
        let disk = waited(|store| store.record_peer_synced(NodeId::from_u64(9), 7)).await;
        assert_eq!(open(&disk, names).unwrap().1, identity_of(names));

        let (network, name, _) = names;
        let (_, restarted) = open(&disk.cut_power(), (network, name, [9; 8])).unwrap();
        assert_eq!(restarted, identity_of(names));
    }
}

#[tokio::test(start_paused = true)]
async fn power_cut_during_the_change_leaves_a_directory_that_opens_under_either_name() {
    for changes in 0.. {
        let disk = waited(|_| {}).await;
        disk.fail_after_changes(changes);
        let is_finished = open(&disk, OTHER_VOTER).is_ok();
        let disk = disk.cut_power();

        // An ID never moves to another name.
        for names in [FORMER, OTHER_VOTER] {
            assert_eq!(open(&disk.copy(), names).unwrap().1, identity_of(names));
        }
        if is_finished {
            assert!(changes > 0);
            break;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn power_cut_during_the_first_start_does_not_fix_the_names() {
    for changes in 0.. {
        let disk = SimDisk::new(changes);
        disk.fail_after_changes(changes);
        let is_finished = open(&disk, FORMER).is_ok();

        let (_, identity) = open(&disk.cut_power(), OTHER_VOTER).unwrap();
        assert_eq!(identity, identity_of(OTHER_VOTER));
        if is_finished {
            assert!(changes > 0);
            break;
        }
    }
}

/// The proposer may have started that cluster, and count on this voter for its quorum.
#[tokio::test(start_paused = true)]
async fn directory_that_has_accepted_a_proposal_is_refused() {
    let mut identity = identity_of(FORMER);
    identity.proposals.push(NetworkProposal {
        network: NetworkId([1; 16]),
        members: Vec::new(),
    });

    assert_refused_and_unchanged(&waited(|store| store.save_identity(&identity).unwrap()).await);
}

#[tokio::test(start_paused = true)]
async fn directory_that_has_voted_is_refused() {
    let vote = Vote {
        term: 1,
        node: NodeId::from_u64(9),
        committed: false,
    };

    assert_refused_and_unchanged(&waited(|store| store.log.save_vote(vote, drop)).await);
}

#[tokio::test(start_paused = true)]
async fn retired_directory_is_refused() {
    let retire = |store: &Store| store.save_retirement(Retirement::OldCopy).unwrap();
    assert_refused_and_unchanged(&waited(retire).await);
}

#[tokio::test(start_paused = true)]
async fn identity_of_a_member_is_refused_without_its_other_files() {
    assert_refused_and_unchanged(&used(is_data).await);
}

#[tokio::test(start_paused = true)]
async fn log_is_refused_beside_the_identity_of_an_empty_voter() {
    let only_log = used(|name| name.starts_with("state")).await;
    assert_refused_and_unchanged(&with_first_identity(only_log));
}

#[tokio::test(start_paused = true)]
async fn state_is_refused_beside_the_identity_of_an_empty_voter() {
    let only_state = used(|name| name.starts_with("log/")).await;
    assert_refused_and_unchanged(&with_first_identity(only_state));
}
