//! Tests when a voter counts as stalled, when a leader is replaced, and when it stays.

use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::engine::server::WatchSession;
use crate::engine::storage::{DiskStall, SyncTarget};
use crate::engine::transport::sim::LargeLoss;
use crate::limits::Limits;
use crate::node::tests::machines::addr_of;
use crate::node::tests::tuned::TunedCluster;
use crate::once::Once;
use crate::sync::lock;

const SECOND: Duration = Duration::from_secs(1);
const MEMTABLE_BYTES: usize = 20_000;

async fn small_memtables() -> TunedCluster {
    TunedCluster::with("abc", |_, node| node.memtable_bytes_max(MEMTABLE_BYTES)).await
}

fn is_leader(voters: &TunedCluster, name: char) -> bool {
    voters.server(name).raft().unwrap().is_leader()
}

fn is_stalled(voters: &TunedCluster, name: char) -> bool {
    voters.server(name).leader_contact().borrow().is_stalled
}

/// Hangs the state of these voters, and writes until they cannot apply a committed entry.
async fn block_apply(voters: &TunedCluster, hung: &[char], writer: char) {
    for name in hung {
        let stall = DiskStall::Hung(SyncTarget::State);
        voters.disk(*name).set_stall(Some(stall));
    }

    let large = Once::<String>::writer(voters.node(writer), "large");
    large.write("x".repeat(2 * MEMTABLE_BYTES)).await.unwrap();

    let blocked = Once::<u64>::writer(voters.node(writer), "blocked");
    let _ = tokio::join!(timeout(SECOND, blocked.write(1)), sleep(SECOND));
}

fn term(voters: &TunedCluster) -> u64 {
    let terms = "abc".chars().map(|name| voters.node(name).status().term);
    terms.max().unwrap()
}

/// Writes a value of `bytes` through a voter every second, until the handle is dropped.
fn keep_writing(voters: &TunedCluster, name: char, bytes: usize) -> AbortOnDropHandle<()> {
    let node = voters.node(name).clone();
    AbortOnDropHandle::new(tokio::spawn(async move {
        for number in 0..=i32::MAX {
            let cell = Once::<String>::writer(&node, format!("cell {number}"));
            let _ = tokio::join!(cell.write("x".repeat(bytes)), sleep(SECOND));
        }
    }))
}

/// Keeps writing for a minute, and checks that no node has noticed an outage or an election.
async fn assert_undisturbed(voters: &TunedCluster, bytes: usize) {
    let states = || {
        let nodes = "abc".chars().map(|name| voters.node(name));
        Vec::from_iter(nodes.map(|node| lock(&node.state_cell().history).clone()))
    };
    let before = (term(voters), states());

    let _writes = keep_writing(voters, 'b', bytes);
    sleep(60 * SECOND).await;
    assert_eq!((term(voters), states()), before);
}

#[tokio::test(start_paused = true)]
async fn leader_with_a_hung_log_is_replaced_once_it_refuses_commands() {
    const QUEUE_BYTES: usize = 1 << 20;
    let limits = Limits::default().disk_queue_bytes_max(QUEUE_BYTES);
    let voters = TunedCluster::with("abc", |_, node| node.limits(limits)).await;
    let (leader, others) = voters.roles().await;
    let is_replaced = || others.iter().any(|name| is_leader(&voters, *name));

    voters.disk(leader).hold_syncs();
    for cell in ["one", "two"] {
        let cell = Once::<String>::writer(voters.node(leader), cell);
        assert!(cell.write("x".repeat(QUEUE_BYTES / 2)).await.is_ok());
    }

    sleep(PROGRESS_TIMEOUT / 2).await;
    assert!(!is_replaced(), "the disk may only be slow");
    sleep(PROGRESS_TIMEOUT).await;
    assert!(is_replaced());

    // The old leader's core now waits for its disk, and its clients use the new one.
    let cell = Once::<u64>::writer(voters.node(leader), "after");
    assert!(cell.write(1).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn leader_with_a_hung_state_is_replaced_and_its_subscribers_move() {
    let voters = small_memtables().await;
    let (leader, others) = voters.roles().await;
    let awaited = Once::<u64>::reader(voters.node(leader), "after");
    awaited.when().online().await;

    let stall = DiskStall::Hung(SyncTarget::State);
    voters.disk(leader).set_stall(Some(stall));
    let large = Once::<String>::writer(voters.node(others[0]), "large");
    large.write("x".repeat(2 * MEMTABLE_BYTES)).await.unwrap();

    let cell = Once::<u64>::writer(voters.node(others[0]), "after");
    assert!(timeout(SECOND, cell.write(1)).await.is_err(), "not stuck");

    sleep(PROGRESS_TIMEOUT + SECOND).await;
    assert!(!is_leader(&voters, leader));
    assert!(timeout(SECOND, cell.write(1)).await.is_ok());
    assert!(timeout(SECOND, awaited.wait()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn leader_whose_entries_are_lost_is_replaced() {
    let voters = TunedCluster::voters("abc").await;
    let (leader, others) = voters.roles().await;
    for other in &others {
        let loss = LargeLoss::BlocksStream;
        voters
            .net()
            .lose_large(addr_of(leader), addr_of(*other), loss);
    }

    let cell = Once::<String>::writer(voters.node(leader), "large");
    assert!(
        timeout(SECOND, cell.write("x".repeat(4_000)))
            .await
            .is_err()
    );

    sleep(PROGRESS_TIMEOUT + 2 * SECOND).await;
    assert!(others.iter().any(|name| is_leader(&voters, *name)));
}

#[tokio::test(start_paused = true)]
async fn stalled_leader_steps_aside_again_until_the_others_can_replace_it() {
    let voters = small_memtables().await;
    let (leader, others) = voters.roles().await;
    voters.net().cut(addr_of(others[0]), addr_of(others[1]));
    block_apply(&voters, &[leader], others[0]).await;

    sleep(2 * PROGRESS_TIMEOUT).await;
    assert!(is_stalled(&voters, leader) && is_leader(&voters, leader));

    voters.net().heal_all();
    sleep(6 * PROGRESS_TIMEOUT).await;
    assert!(!is_leader(&voters, leader));
}

#[tokio::test(start_paused = true)]
async fn voters_are_healthy_although_their_fsyncs_take_most_of_a_probe() {
    let voters = small_memtables().await;
    let (leader, others) = voters.roles().await;
    block_apply(&voters, &[leader], others[0]).await;

    let fsync = PROBE_TIMEOUT - SECOND / 2;
    for name in others {
        let stall = DiskStall::Slow(SyncTarget::Log, fsync);
        voters.disk(name).set_stall(Some(stall));
    }

    sleep(PROGRESS_TIMEOUT + PROBE_TIMEOUT).await;
    assert!(is_stalled(&voters, leader));
}

#[tokio::test(start_paused = true)]
async fn follower_is_stalled_until_it_applies_again_if_one_voter_is_healthy() {
    let voters = small_memtables().await;
    let (leader, others) = voters.roles().await;
    let before = term(&voters);
    let follower = voters.server(others[0]);
    block_apply(&voters, &others, leader).await;
    assert!(!is_stalled(&voters, others[0]));

    sleep(PROGRESS_TIMEOUT + SECOND).await;
    assert!(is_stalled(&voters, others[0]));
    assert!(!follower.has_applied(0, SECOND).await);

    // A subscriber learns who leads before its session ends.
    let mut session = WatchSession::new(follower.clone(), None);
    assert!(session.next().await.is_some());
    assert!(session.next().await.is_none());

    voters.disk(others[0]).set_stall(None);
    sleep(2 * SECOND).await;
    assert!(!is_stalled(&voters, others[0]));
    assert!(follower.has_applied(0, SECOND).await);
    assert_eq!(term(&voters), before);
}

#[tokio::test(start_paused = true)]
async fn follower_that_receives_only_heartbeats_knows_that_it_lags() {
    let voters = TunedCluster::voters("abc").await;
    let (leader, others) = voters.roles().await;
    let loss = LargeLoss::BlocksStream;
    voters
        .net()
        .lose_large(addr_of(leader), addr_of(others[0]), loss);

    let cell = Once::<String>::writer(voters.node(leader), "large");
    cell.write("x".repeat(4_000)).await.unwrap();

    sleep(PROGRESS_TIMEOUT + 2 * SECOND).await;
    assert!(is_stalled(&voters, others[0]));
    assert!(!is_stalled(&voters, others[1]));
}

#[tokio::test(start_paused = true)]
async fn hung_leader_stays_if_the_healthy_voters_are_no_quorum() {
    let voters = small_memtables().await;
    let (leader, others) = voters.roles().await;
    let before = term(&voters);
    block_apply(&voters, &[leader, others[0]], others[1]).await;

    sleep(3 * PROGRESS_TIMEOUT).await;
    assert!(!is_stalled(&voters, leader));
    assert_eq!(term(&voters), before);
}

#[tokio::test(start_paused = true)]
async fn leader_gets_the_time_to_send_one_request_to_all_followers() {
    let voters = TunedCluster::voters("abc").await;
    let (leader, _) = voters.roles().await;
    let raft = voters.server(leader).raft().unwrap();
    let write = async |name| {
        let cell = Once::<String>::writer(voters.node(leader), name);
        cell.write("x".repeat(100_000)).await.unwrap();
    };

    // Two copies of 100 kB, at 16 kB/s.
    write("first").await;
    let index = applied_index(raft);
    assert_eq!(replication_time_max(raft, index).as_secs(), 12);

    // Up to 64 KiB of later entries can be in the same request.
    write("second").await;
    assert_eq!(replication_time_max(raft, index).as_secs(), 20);
}

#[tokio::test(start_paused = true)]
async fn slow_disks_everywhere_cause_no_election() {
    for fsync_ms in [1_000, 2_400, 2_900, 4_000, 12_000] {
        let voters = small_memtables().await;
        for name in "abc".chars() {
            voters.disk(name).set_sync_ms(fsync_ms, fsync_ms);
        }
        assert_undisturbed(&voters, 100).await;
    }
}

#[tokio::test(start_paused = true)]
async fn hung_states_everywhere_cause_no_election() {
    let voters = small_memtables().await;
    for name in "abc".chars() {
        let stall = DiskStall::Hung(SyncTarget::State);
        voters.disk(name).set_stall(Some(stall));
    }
    assert_undisturbed(&voters, MEMTABLE_BYTES).await;
}

#[tokio::test(start_paused = true)]
async fn leader_that_is_slow_but_makes_progress_stays() {
    let voters = small_memtables().await;
    let (leader, _) = voters.roles().await;
    let stall = DiskStall::Slow(SyncTarget::State, 2 * SECOND);
    voters.disk(leader).set_stall(Some(stall));
    assert_undisturbed(&voters, MEMTABLE_BYTES).await;
}

/// The value needs a minute to reach both followers, and nothing commits meanwhile.
#[tokio::test(start_paused = true)]
async fn large_value_crosses_a_slow_link_once() {
    const VALUE_BYTES: u32 = 1_000_000;
    const BYTES_PER_SECOND: u32 = 300_000 / 8;
    let voters = TunedCluster::voters("abc").await;
    let (leader, others) = voters.roles().await;
    let before = term(&voters);

    voters.net().set_bottleneck(BYTES_PER_SECOND, SECOND / 4);
    let cell = Once::<String>::writer(voters.node(leader), "large");
    let write = cell.write("x".repeat(VALUE_BYTES as usize));
    assert!(timeout(SECOND, write).await.is_err());

    // Heartbeats take their share of the link.
    sleep(SECOND * 3 * VALUE_BYTES / BYTES_PER_SECOND).await;
    assert!(Once::<String>::reader(voters.node(others[0]), "large").is_some());
    assert_eq!(term(&voters), before);
}

#[tokio::test(start_paused = true)]
async fn idle_leader_stays() {
    let voters = TunedCluster::voters("abc").await;
    let before = term(&voters);
    sleep(2 * PROGRESS_TIMEOUT).await;
    assert_eq!(term(&voters), before);
}
