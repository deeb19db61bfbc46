//! Many waiters for one lock cost a few log entries per turn, and every node gets turns.

use futures::future::join_all;
use futures::poll;
use raft_once::Network;
use raft_once::lease::Leases;
use raft_once::testing::Cluster;
use tokio::time::{Instant, sleep, timeout};

use crate::support::simulated::{ms, run_seeded};

fn locks(node: &Network) -> Leases {
    Leases::new(node, "tests")
}

async fn take_turn(leases: &Leases) {
    let lock = leases.acquire("stock").await.unwrap();
    sleep(ms(1)).await;
    lock.release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn thousand_waiters_on_three_nodes_cost_three_entries_each_at_most() {
    let cluster = Cluster::start(3).await.unwrap();
    cluster.net().set_delay(ms(1), ms(1));
    let handles = [0, 1, 2].map(|n| locks(cluster.voter(n)));
    let applied = || cluster.voter(0).status().metrics.commands_applied;
    let before = applied();
    join_all(handles.iter().cycle().take(1_000).map(take_turn)).await;
    let entries = applied() - before;
    println!("{entries} entries");
    assert!(entries <= 3_000);
}

#[test]
fn no_node_starves_however_far_it_is_from_the_leader() {
    run_seeded(0, compare_turns_of_near_and_far_nodes());
}

async fn compare_turns_of_near_and_far_nodes() {
    let cluster = Cluster::start(3).await.unwrap();
    let mut nodes = cluster.voters().to_vec();
    nodes.extend([
        cluster.observer().await.unwrap(),
        cluster.observer().await.unwrap(),
    ]);
    cluster.net().set_delay(ms(5), ms(5));
    for far_ms in [0, 100] {
        for voter in cluster.voters() {
            (cluster.net()).set_latency(nodes[4].local_addr(), voter.local_addr(), ms(far_ms));
        }
        let until = Instant::now() + ms(20_000);
        let count_turns = async |node| {
            let (leases, mut turns) = (locks(node), 0);
            while Instant::now() < until {
                take_turn(&leases).await;
                turns += 1;
            }
            turns
        };
        let turns = join_all(nodes.iter().map(count_turns)).await;
        println!("{turns:?} turns with one node {far_ms} ms away");
        let most = *turns.iter().max().unwrap();
        assert!(turns.iter().all(|it| *it > most / 8 && *it > 10));
    }
}

#[tokio::test(start_paused = true)]
async fn distant_fifo_waiter_gets_a_turn_among_near_waiters() {
    let cluster = Cluster::start(3).await.unwrap();
    let distant = cluster.observer().await.unwrap();
    cluster.net().set_delay(ms(5), ms(5));
    for voter in cluster.voters() {
        (cluster.net()).set_latency(distant.local_addr(), voter.local_addr(), ms(100));
    }

    let contend = async |node| {
        loop {
            take_turn(&locks(node)).await;
        }
    };
    let in_order = locks(&distant).in_order();
    tokio::select! {
        _ = join_all(cluster.voters().iter().map(contend)) => {}
        turn = timeout(ms(5_000), take_turn(&in_order)) => turn.unwrap(),
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_that_has_left_delays_the_next_holder_briefly_and_once() {
    let cluster = Cluster::start(3).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    let leases = locks(cluster.voter(0));
    let voter = locks(cluster.voter(1));

    for other in [voter.in_order(), voter, locks(&observer)] {
        for _ in 0..8 {
            let lock = leases.acquire("stock").await.unwrap();
            assert!(timeout(ms(200), other.acquire("stock")).await.is_err());
            lock.release().await.unwrap();

            timeout(ms(70), take_turn(&leases)).await.unwrap();
            timeout(ms(20), take_turn(&leases)).await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn waiters_that_are_no_longer_polled_are_overtaken() {
    let cluster = Cluster::start(3).await.unwrap();
    let leases = locks(cluster.voter(0));
    let lock = locks(cluster.voter(1)).acquire("stock").await.unwrap();
    let mut forgotten: Vec<_> = (0..50).map(|_| Box::pin(leases.acquire("stock"))).collect();
    for waiter in &mut forgotten {
        assert!(poll!(waiter).is_pending());
    }
    sleep(ms(100)).await;
    drop(lock);
    timeout(ms(3_500), take_turn(&leases)).await.unwrap();
}
