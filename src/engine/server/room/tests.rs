use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::*;
use crate::engine::peer::TicketScope;
use crate::engine::storage::Disk;
use crate::lease::Leases;
use crate::node::tests::tuned::TunedCluster;
use crate::task::{TaskError, Tasks};
use crate::{Once, OnceError, OnceMap, Reserve};

const MIB: u64 = 1024 * 1024;
const PLENTY: u64 = 1 << 40;

/// A type that is not standard, so that its writes are checked.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Own(u8);

/// Gives the named voters no free space and the others plenty, and waits for an assessment.
async fn fill(voters: &TunedCluster, full: &[char]) {
    for name in "abc".chars() {
        let free = if full.contains(&name) { 0 } else { PLENTY };
        voters.disk(name).set_free_bytes(free);
    }
    sleep(2 * INTERVAL_MAX).await;
}

async fn claim(voters: &TunedCluster, name: char, cell: &str) -> Result<(), OnceError> {
    let cell = Once::<u8>::writer(voters.node(name), cell);
    cell.claim(1).await.map(drop)
}

fn set_directory_missing(voters: &TunedCluster, name: char, is_missing: bool) {
    let metrics = &voters.server(name).metrics;
    metrics.data_dir_missing.set(is_missing.into());
}

#[test]
fn room_is_that_of_the_best_quorum_of_each_voter_set() {
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId::from_u64).collect();
    let room = |voters: &[&[u64]], rooms: &[(u64, u64)]| {
        let members = Members {
            voters: voters.iter().copied().map(ids).collect(),
            ..Members::default()
        };
        let rooms = rooms.iter().map(|(id, it)| (NodeId::from_u64(*id), *it));
        room_of_quorum(&members, &rooms.collect())
    };

    assert_eq!(room(&[&[1, 2, 3]], &[(1, 0), (2, 5), (3, 9)]), Some(5));
    assert_eq!(room(&[&[1, 2, 3]], &[(1, 0), (3, 9)]), Some(0));
    assert_eq!(room(&[&[1, 2, 3]], &[(3, 9)]), None);

    let joint: [&[u64]; 2] = [&[1, 2, 3], &[2, 3, 4]];
    assert_eq!(room(&joint, &[(1, 9), (2, 9), (3, 1), (4, 2)]), Some(2));
}

#[tokio::test(start_paused = true)]
async fn data_is_refused_at_once_while_the_voters_with_room_are_no_quorum() {
    let voters = TunedCluster::voters("abc").await;
    let (leader, others) = voters.roles().await;

    fill(&voters, &[leader]).await;
    assert_eq!(claim(&voters, others[0], "one").await, Ok(()));

    fill(&voters, &others).await;
    let (committed, started_at) = (voters.committed(leader).await, Instant::now());
    for name in "abc".chars() {
        assert_eq!(claim(&voters, name, "two").await, Err(OnceError::DiskFull));

        let cell = Once::<u8>::writer(voters.node(name), "three");
        let init = cell.get_or_init(async || unreachable!()).await;
        assert_eq!(init, Err(OnceError::DiskFull));

        let task = Tasks::new(voters.node(name), "tests").task("new");
        assert_eq!(task.claim().await.err(), Some(TaskError::DiskFull));
    }
    assert!(started_at.elapsed() < INTERVAL_MIN);

    sleep(30 * INTERVAL_MAX).await;
    assert_eq!(voters.committed(leader).await, committed);

    fill(&voters, &[]).await;
    assert_eq!(claim(&voters, leader, "two").await, Ok(()));
}

/// These disks report no space, like a directory that is gone.
#[tokio::test(start_paused = true)]
async fn voter_without_its_directory_has_no_room() {
    let voters = TunedCluster::voters("abc").await;
    let (leader, others) = voters.roles().await;

    set_directory_missing(&voters, leader, true);
    sleep(2 * INTERVAL_MAX).await;
    assert_eq!(claim(&voters, leader, "one").await, Ok(()));

    set_directory_missing(&voters, others[0], true);
    sleep(2 * INTERVAL_MAX).await;
    assert_eq!(
        claim(&voters, leader, "two").await,
        Err(OnceError::DiskFull)
    );

    set_directory_missing(&voters, others[0], false);
    sleep(2 * INTERVAL_MAX).await;
    assert_eq!(claim(&voters, leader, "two").await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn what_exists_or_has_begun_keeps_working() {
    let voters = TunedCluster::voters("abc").await;
    let (leader, others) = voters.roles().await;
    let node = voters.node(others[0]);
    let map = OnceMap::<u8, String>::writer(node, "map");
    let expiring = OnceMap::<u8, u8>::expiring(node, "expiring", Duration::from_secs(60));
    let task = |name: &str| Tasks::new(node, "tests").task(name);
    assert!(map.claim(0, "first".into()).await.unwrap().is_won());
    assert!(expiring.claim(0, 1).await.unwrap().is_won());
    task("pending").create().await.unwrap();
    let Ok(Reserve::Granted(reservation)) = map.reserve(1).await else {
        panic!("the key is new");
    };

    fill(&voters, &['a', 'b', 'c']).await;
    let log_bytes = || voters.server(leader).raft().unwrap().log_bytes();
    let before = log_bytes();
    let large = "x".repeat(100_000);
    assert!(!map.claim(0, large).await.unwrap().is_won());
    assert!(log_bytes() - before < 1_000, "a lost value was logged");

    assert!(!expiring.claim(0, 2).await.unwrap().is_won());
    assert_eq!(reservation.commit("work".into()).await.unwrap(), "work");
    let lock = Leases::new(node, "tests").acquire("lock").await.unwrap();
    let succeed = async |_| Ok::<_, !>(());
    task("pending").ensure(succeed).await.unwrap();
    task("pending").delete().await.unwrap();
    let scope = TicketScope::run().name("web");
    node.revoke_ticket(scope.ticket_name()).await.unwrap();

    sleep(Duration::from_secs(90)).await;
    assert!(lock.is_held());
    assert_eq!(expiring.get(&0).await, Ok(None));
    assert_eq!(expiring.claim(0, 3).await.err(), Some(OnceError::DiskFull));
}

#[tokio::test(start_paused = true)]
async fn burst_between_two_assessments_takes_only_a_part_of_the_room() {
    let voters = TunedCluster::voters("a").await;
    voters.disk('a').set_free_bytes(16 * MIB);
    sleep(2 * INTERVAL_MAX).await;

    let cell = |n| Once::<String>::writer(voters.node('a'), format!("{n}"));
    let cells: Vec<_> = (0..16).map(cell).collect();
    let value = "x".repeat(MIB as usize / 2);
    let claims = join_all(cells.iter().map(|cell| cell.claim(value.clone())));
    // The simulated disk does not count its writes.
    let fill_soon = async {
        sleep(INTERVAL_MIN / 2).await;
        voters.disk('a').set_free_bytes(0);
    };

    let (results, ()) = tokio::join!(claims, fill_soon);
    let stored = results.iter().filter(|result| result.is_ok()).count();
    assert!((1..=8).contains(&stored), "{stored}");
}

#[tokio::test(start_paused = true)]
async fn burst_that_exceeds_the_credit_but_fits_waits_for_the_next_assessment() {
    let voters = TunedCluster::voters("a").await;
    voters.disk('a').set_free_bytes(8 * MIB);
    sleep(2 * INTERVAL_MAX).await;

    let cell = |n| Once::<String>::writer(voters.node('a'), format!("{n}"));
    let cells: Vec<_> = (0..10).map(cell).collect();
    let value = "x".repeat(MIB as usize / 4);
    let started_at = Instant::now();
    for claim in join_all(cells.iter().map(|cell| cell.claim(value.clone()))).await {
        assert!(claim.unwrap().is_won());
    }

    assert!(started_at.elapsed() < INTERVAL_MAX);
}

#[tokio::test(start_paused = true)]
async fn claim_meets_a_value_that_was_in_the_log_when_the_disk_filled() {
    let voters = TunedCluster::voters("a").await;
    let cell = || Once::<Own>::writer(voters.node('a'), "cell");
    let (first, second) = (cell(), cell());
    let other = Once::<Own>::writer(voters.node('a'), "other");
    sleep(2 * INTERVAL_MAX).await;

    voters.disk('a').set_sync_ms(2_500, 2_500);
    let late = async {
        sleep(INTERVAL_MIN).await;
        voters.disk('a').set_free_bytes(0);
        sleep(2 * INTERVAL_MAX).await;
        voters.disk('a').set_sync_ms(1, 1);
        tokio::join!(second.claim(Own(2)), other.claim(Own(3)))
    };

    let (won, (lost, refused)) = tokio::join!(first.claim(Own(1)), late);
    assert!(won.unwrap().is_won());
    assert!(!lost.unwrap().is_won());
    assert_eq!(refused.err(), Some(OnceError::DiskFull));
}

#[tokio::test(start_paused = true)]
async fn value_counts_as_data_in_the_log_and_as_unflushed_for_the_state() {
    let voters = TunedCluster::voters("a").await;
    voters.disk('a').set_free_bytes(PLENTY);
    let raft = voters.server('a').raft().unwrap();
    let before = raft.measure_disk().await.unwrap();

    let cell = Once::<String>::writer(voters.node('a'), "cell");
    assert!(cell.claim("x".repeat(500_000)).await.unwrap().is_won());
    let after = raft.measure_disk().await.unwrap();

    // The log counts twice while it is shorter than a segment.
    assert_eq!((after.data - before.data) / 500_000, 2);
    assert_eq!((after.unflushed - before.unflushed) / 500_000, 1);
}

#[tokio::test(start_paused = true)]
async fn pages_of_expired_entries_count_as_room_although_the_cluster_is_never_idle() {
    let voters = TunedCluster::voters("a").await;
    let (node, ttl) = (voters.node('a'), Duration::from_secs(60));
    let map = OnceMap::<u8, String>::expiring(node, "map", ttl);
    for key in 0..40 {
        assert!(map.claim(key, "x".repeat(200_000)).await.unwrap().is_won());
    }
    // A row behind them keeps redb from truncating the file.
    sleep(ttl / 3).await;
    let last = Once::<String>::writer(node, "last");
    assert!(last.claim("x".repeat(900_000)).await.unwrap().is_won());
    sleep(ttl / 3).await;

    // This is less than the reserve that remains after the expiry, and more than a quarter of the
    // reserve before it.
    voters.disk('a').set_free_bytes(6 * MIB);
    let before = voters.server('a').state.file_bytes();
    let locks = Leases::new(node, "tests");
    for _ in 0..ttl.as_secs() {
        drop(locks.acquire("busy").await.unwrap());
        sleep(INTERVAL_MAX).await;
    }

    assert!(voters.server('a').state.file_bytes() > before / 2);
    assert_eq!(claim(&voters, 'a', "new").await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn full_voter_deletes_the_log_that_its_state_covers_unless_its_directory_is_missing() {
    let voters = TunedCluster::voters("a").await;
    let map = OnceMap::<u8, String>::writer(voters.node('a'), "map");
    for key in 0..75 {
        assert!(
            map.claim(key, "x".repeat(1_000_000))
                .await
                .unwrap()
                .is_won()
        );
    }
    let segments = || {
        voters
            .disk('a')
            .list()
            .unwrap()
            .into_iter()
            .filter(|name| name.starts_with("log/"))
            .count()
    };
    sleep(15 * INTERVAL_MAX).await;
    assert_eq!(segments(), 2);

    set_directory_missing(&voters, 'a', true);
    voters.disk('a').set_free_bytes(0);
    sleep(5 * INTERVAL_MAX).await;
    assert_eq!(segments(), 2);

    set_directory_missing(&voters, 'a', false);
    sleep(5 * INTERVAL_MAX).await;
    assert_eq!(segments(), 1);
}
