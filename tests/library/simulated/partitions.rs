//! The guarantees during network partitions.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use crate::support::simulated::*;
use futures::future::join_all;
use raft_once::testing::SimNet;
use raft_once::{Error, Network, OfflineCause, OnceError, OnceWriter};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::task::JoinHandle;
use tokio::time::Instant;

const PAIRS: [(usize, usize); 3] = [(0, 1), (1, 2), (0, 2)];

/// Reads some handles all the time, and keeps every value that any of them ever showed.
struct Witness {
    seen: Arc<Mutex<BTreeSet<u32>>>,
    task: JoinHandle<()>,
}

impl Witness {
    fn of(cells: &[OnceWriter<u32>]) -> Self {
        let seen = Arc::new(Mutex::new(BTreeSet::new()));
        let (cells, kept) = (cells.to_vec(), seen.clone());
        let task = tokio::spawn(async move {
            loop {
                kept.lock()
                    .unwrap()
                    .extend(cells.iter().filter_map(raft_once::Once::read));
                tokio::time::sleep(ms(3)).await;
            }
        });
        Self { seen, task }
    }

    /// Asserts that no handle ever returned anything but `value`.
    fn saw_only(self, value: u32) {
        self.task.abort();
        assert_eq!(*self.seen.lock().unwrap(), BTreeSet::from([value]));
    }
}

/// Makes a write that must fail with `Offline` in time, and return its value.
async fn refused(cell: &OnceWriter<u32>, value: u32) {
    let started = Instant::now();
    match cell.write(value).await {
        Err(Error::Offline(returned)) => assert_eq!(returned, value),
        other => panic!("a minority cannot decide: {other:?}"),
    }
    let took = started.elapsed();
    assert!(took <= WRITE_TIMEOUT + ms(100), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn minority_returns_the_value_and_the_majority_decides() {
    for isolated in 0..3 {
        for noticed in [false, true] {
            let cluster = Cluster::start(1, 3).await;
            let nodes = cluster.with_observer().await;
            let cells = writers(&nodes, "cell");
            all_online(&cells).await;
            let witness = Witness::of(&cells);
            cluster.net.isolate(addr(isolated));
            if noticed {
                cluster.disconnected(isolated, (isolated + 1) % 3).await;
                cluster.disconnected(isolated, (isolated + 2) % 3).await;
            }
            let (minority, majority) = (&cells[isolated], &cells[(isolated + 1) % 3]);
            let ((), decided) = tokio::join!(refused(minority, 1), majority.write(2));
            decided.expect("the majority decides");
            refused(minority, 3).await;
            let rest: Vec<_> = (0..4)
                .filter(|n| *n != isolated)
                .map(|n| cells[n].clone())
                .collect();
            assert_eq!(agreed_value(&rest).await, 2);
            assert!(minority.is_none(), "it cannot know");
            assert_eq!(
                minority.read_linearizable().await,
                Err(OnceError::Offline(OfflineCause::NoResponse))
            );
            cluster.heal().await;
            assert_eq!(agreed_value(&cells).await, 2);
            minority.write(4).await.expect("the partition has healed");
            assert_eq!(agreed_value(&cells).await, 2);
            witness.saw_only(2);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn two_of_five_decide_nothing_and_three_do() {
    let cluster = Cluster::start(1, 5).await;
    for few in [[0, 1], [1, 3], [2, 4], [0, 4]] {
        let cells = writers(&cluster.voters, &format!("{few:?} are few"));
        all_online(&cells).await;
        let witness = Witness::of(&cells);
        let (few, many): (Vec<_>, Vec<_>) = (0..5).partition(|n| few.contains(n));
        for one in &few {
            many.iter().for_each(|other| cluster.cut(*one, *other));
        }
        let minority =
            async { tokio::join!(refused(&cells[few[0]], 10), refused(&cells[few[1]], 11)) };
        let majority = join_all(many.iter().map(|n| cells[*n].write(*n as u32)));
        let (_, written) = tokio::join!(minority, majority);
        assert!(written.iter().all(Result::is_ok), "{written:?}");
        cluster.heal().await;
        let value = agreed_value(&cells).await;
        assert!(many.contains(&(value as usize)));
        witness.saw_only(value);
    }
}

#[tokio::test(start_paused = true)]
async fn writes_on_both_sides_of_a_partition_never_decide_two_values() {
    for (side, after_ms) in [0, 1, 2].into_iter().flat_map(|side| {
        [0, 10, 30, 50, 70, 90, 120]
            .into_iter()
            .map(move |after_ms| (side, after_ms))
    }) {
        let cluster = Cluster::start(1, 3).await;
        cluster.net.set_delay(ms(10), ms(10));
        let nodes = cluster.with_observer().await;
        let cells = writers(&nodes, "cell");
        all_online(&cells).await;
        let witness = Witness::of(&cells);
        // Both writes are in flight when the partition starts.
        let writes = [side, (side + 1) % 3].map(|n| {
            let cell = cells[n].clone();
            tokio::spawn(async move { cell.write(n as u32).await })
        });
        tokio::time::sleep(ms(after_ms)).await;
        cluster.net.isolate(addr(side));
        let [one, other] = writes;
        let one = within("the minority's write ends", WRITE_TIMEOUT + ms(500), one)
            .await
            .unwrap();
        let other = within("the majority's write ends", WRITE_TIMEOUT, other)
            .await
            .unwrap();
        other.expect("the majority's write is acknowledged");
        assert!(matches!(one, Ok(_) | Err(Error::Offline(_))), "{one:?}");
        cluster.heal().await;
        let value = agreed_value(&cells).await;
        assert!(value == side as u32 || value == (side as u32 + 1) % 3);
        witness.saw_only(value);
    }
}

/// Writes through all handles of one cell, concurrently and then one at a time, and asserts that
/// all read the same value.
async fn write_on_all_and_agree(cells: &[OnceWriter<u32>]) -> u32 {
    let witness = Witness::of(cells);
    let waiting: Vec<_> = cells
        .iter()
        .map(|cell| {
            let cell = cell.clone();
            tokio::spawn(async move { cell.await_value().await })
        })
        .collect();
    let writes = cells
        .iter()
        .enumerate()
        .map(|(n, cell)| cell.write(n as u32));
    for (n, written) in join_all(writes).await.into_iter().enumerate() {
        written.unwrap_or_else(|error| panic!("node {n} writes, with the others: {error:?}"));
    }
    for (n, cell) in cells.iter().enumerate() {
        let written = cell.write(50).await;
        written.unwrap_or_else(|error| panic!("node {n} writes, alone: {error:?}"));
    }
    let value = agreed_value(cells).await;
    for learned in within("all waiters", STEP_TIMEOUT, join_all(waiting)).await {
        assert_eq!(learned.unwrap(), Ok(value));
    }
    witness.saw_only(value);
    value
}

async fn write_during_partial_partition(leader: usize) {
    for (a, b) in PAIRS {
        for noticed in [false, true] {
            let cluster = Cluster::start(1, 3).await;
            cluster.elect(leader).await;
            let nodes = cluster.with_observer().await;
            let decided = writers(&nodes, "decided");
            let fresh = writers(&nodes, "fresh");
            all_online(&decided).await;
            all_online(&fresh).await;
            decided[0].write(99).await.unwrap();
            assert_eq!(agreed_value(&decided).await, 99);

            cluster.cut(a, b);
            if noticed {
                cluster.disconnected(a, b).await;
            }
            assert_eq!(write_on_all_and_agree(&decided).await, 99);
            assert!(write_on_all_and_agree(&fresh).await < 4);
            // A cell that was opened during the cut.
            let late = writers(&nodes, "late");
            write_on_all_and_agree(&late).await;
            cluster.heal().await;
            for cells in [&decided, &fresh, &late] {
                rewrite_on_all(cells).await;
            }
        }
    }
}

async fn rewrite_on_all(cells: &[OnceWriter<u32>]) {
    let value = agreed_value(cells).await;
    for cell in cells {
        cell.write(60).await.expect("the cluster is healthy");
    }
    assert_eq!(agreed_value(cells).await, value);
}

#[tokio::test(start_paused = true)]
async fn two_partitioned_voters_still_write_when_the_first_leads() {
    write_during_partial_partition(0).await;
}

#[tokio::test(start_paused = true)]
async fn two_partitioned_voters_still_write_when_the_second_leads() {
    write_during_partial_partition(1).await;
}

#[tokio::test(start_paused = true)]
async fn two_partitioned_voters_still_write_when_the_third_leads() {
    write_during_partial_partition(2).await;
}

#[tokio::test(start_paused = true)]
async fn waiters_on_a_voter_partitioned_from_the_leader_learn_the_decision() {
    for leader in 0..3 {
        for (a, b) in PAIRS {
            let cluster = Cluster::start(1, 3).await;
            let nodes = cluster.with_observer().await;
            for noticed in [true, false] {
                for writer in 0..4 {
                    cluster.elect(leader).await;
                    let cells = writers(&nodes, &format!("{writer}, noticed: {noticed}"));
                    all_online(&cells).await;
                    let waiting = cells.iter().map(|cell| {
                        let cell = cell.clone();
                        tokio::spawn(async move { cell.await_value().await })
                    });
                    let waiting: Vec<_> = waiting.collect();
                    cluster.cut(a, b);
                    if noticed {
                        cluster.disconnected(a, b).await;
                    }
                    // There is only one write, so no later traffic can deliver the decision.
                    cells[writer].write(writer as u32).await.unwrap();
                    for (n, wait) in waiting.into_iter().enumerate() {
                        let what = format!(
                            "node {n} learns what node {writer} wrote, {leader} leads, \
                             {a} and {b} cut, noticed: {noticed}"
                        );
                        let value = within(&what, STEP_TIMEOUT, wait).await.unwrap();
                        assert_eq!(value, Ok(writer as u32));
                    }
                    cluster.heal().await;
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn voter_partitioned_from_the_leader_reads_through_another() {
    let cluster = Cluster::start(1, 3).await;
    cluster.elect(0).await;
    cluster.cut(0, 1);
    cluster.disconnected(0, 1).await;
    // The second voter lacks this log entry for as long as the cut lasts.
    writers(&cluster.voters, "other")[0].write(1).await.unwrap();
    let cells = writers(&cluster.voters, "cell");
    assert_eq!(cells[1].read_linearizable().await, Ok(None));
    assert_eq!(*cells[1].get_or_init(async || 5).await.unwrap(), 5);
}

#[tokio::test(start_paused = true)]
async fn one_way_partition_blocks_no_node() {
    for leader in 0..3 {
        for (from, to) in PAIRS.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]) {
            let cluster = Cluster::start(1, 3).await;
            cluster.elect(leader).await;
            let nodes = cluster.with_observer().await;
            let decided = writers(&nodes, "decided");
            let fresh = writers(&nodes, "fresh");
            all_online(&decided).await;
            all_online(&fresh).await;
            decided[0].write(99).await.unwrap();
            cluster.net.cut_one_way(addr(from), addr(to));
            assert!(write_on_all_and_agree(&fresh).await < 4);
            assert_eq!(write_on_all_and_agree(&decided).await, 99);
            cluster.disconnected(from, to).await;
            assert_eq!(write_on_all_and_agree(&decided).await, 99);
            cluster.heal().await;
            rewrite_on_all(&fresh).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn voter_with_one_way_connections_decides_nothing_and_blocks_no_node() {
    for victim in 0..3 {
        for is_inbound in [false, true] {
            let cluster = Cluster::start(1, 3).await;
            let nodes = cluster.with_observer().await;
            let cells = writers(&nodes, "cell");
            all_online(&cells).await;
            let witness = Witness::of(&cells);
            for other in (0..3).filter(|other| *other != victim) {
                if is_inbound {
                    cluster.net.cut_one_way(addr(other), addr(victim));
                } else {
                    cluster.net.cut_one_way(addr(victim), addr(other));
                }
            }
            let rest: Vec<_> = (0..4)
                .filter(|n| *n != victim)
                .map(|n| cells[n].clone())
                .collect();
            // If only inbound messages are lost, its write still reaches the others and may win.
            let write = cells[victim].clone();
            let write = tokio::spawn(async move { write.write(7).await });
            for cell in &rest {
                cell.write(8).await.expect("the others are a quorum");
            }
            let write = within("its write ends", WRITE_TIMEOUT + ms(500), write)
                .await
                .unwrap();
            assert!(matches!(write, Err(Error::Offline(7))), "{write:?}");
            let value = agreed_value(&rest).await;
            assert!(value == 8 || (is_inbound && value == 7));
            cluster.heal().await;
            assert_eq!(agreed_value(&cells).await, value);
            witness.saw_only(value);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn observer_that_loses_its_voter_moves_to_another() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    let observer = nodes[3].local_addr();
    for round in 0..4 {
        for lost in 0..3 {
            // Either the observer loses the voter, or the voter loses its quorum.
            for how in [
                "cut from the observer",
                "cut from the voters",
                "cut from all",
            ] {
                let cells = writers(&nodes, &format!("{round}: {lost} is {how}"));
                all_online(&cells).await;
                let waiting = cells[3].clone();
                let waiting = tokio::spawn(async move { waiting.await_value().await });
                match how {
                    "cut from the observer" => cluster.net.cut(observer, addr(lost)),
                    "cut from all" => cluster.net.isolate(addr(lost)),
                    _ => {
                        cluster.net.isolate(addr(lost));
                        cluster.net.heal(observer, addr(lost));
                    }
                }
                let writer = &cells[(lost + 1) % 3];
                let version = writer.write(1).await.unwrap();
                let value = within("the observer learns the value", STEP_TIMEOUT, waiting).await;
                assert_eq!(value.unwrap(), Ok(1));
                // After the move, the observer receives later commits and can write.
                let later = writer.write(2).await.unwrap();
                assert!(later > version);
                within(
                    "a later commit",
                    STEP_TIMEOUT,
                    cells[3].when().reaches(later),
                )
                .await;
                within("online", STEP_TIMEOUT, cells[3].when().online()).await;
                let own = cells[3].write(3).await.expect("a quorum is reachable");
                assert!(own > later);
                cluster.heal().await;
                eventually("the observer is connected to all again", || {
                    nodes[3].status().voters.iter().all(|voter| voter.linked)
                })
                .await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn voter_that_missed_the_decision_reads_nothing_stale_linearizably() {
    for late in 0..3 {
        for heals in [false, true] {
            let cluster = Cluster::start(1, 3).await;
            // The others decide immediately, because the isolated voter is not the leader.
            cluster.elect((late + 1) % 3).await;
            let nodes = cluster.with_observer().await;
            let cells = writers(&nodes, "cell");
            all_online(&cells).await;
            cluster.net.isolate(addr(late));
            // The write is acknowledged before the isolated voter's connections time out.
            cells[(late + 1) % 3].write(5).await.unwrap();
            assert!(
                cluster.voter_status(late, (late + 1) % 3).linked,
                "not noticed yet"
            );
            let started = Instant::now();
            let reading = cells[late].clone();
            let reading = tokio::spawn(async move { reading.read_linearizable().await });
            if heals {
                tokio::time::sleep(ms(700)).await;
                cluster.net.heal_all();
            }
            let value = reading.await.unwrap();
            assert!(started.elapsed() <= WRITE_TIMEOUT + ms(100));
            let expected = if heals {
                Ok(Some(5))
            } else {
                Err(OnceError::Offline(OfflineCause::NoResponse))
            };
            assert_eq!(value, expected);
        }
    }
}

/// Injects random partitions, each healed before the next, so that a quorum stays connected.
async fn one_cut_at_a_time(net: SimNet, nodes: Vec<Network>, mut rng: StdRng) {
    loop {
        tokio::time::sleep(ms(rng.random_range(0..400))).await;
        let one = rng.random_range(0..nodes.len());
        let other = (one + rng.random_range(1..nodes.len())) % nodes.len();
        match rng.random_range(0..3) {
            0 => net.isolate(nodes[one].local_addr()),
            1 => net.cut_one_way(nodes[one].local_addr(), nodes[other].local_addr()),
            _ => net.cut(nodes[one].local_addr(), nodes[other].local_addr()),
        }
        tokio::time::sleep(ms(rng.random_range(0..2_500))).await;
        net.heal_all();
    }
}

/// Linearizable reads on all nodes around one write, under cuts: `None` only from calls that
/// began before the write was acknowledged anywhere.
async fn linearizable_reads_around_a_write(seed: u64) {
    let mut rng = StdRng::seed_from_u64(seed);
    let cluster = Cluster::start(seed, 3).await;
    let nodes = cluster.with_observer().await;
    cluster.net.set_delay(ms(0), ms(rng.random_range(1..40)));
    let chaos = StdRng::seed_from_u64(rng.random());
    let chaos = tokio::spawn(one_cut_at_a_time(cluster.net.clone(), nodes.clone(), chaos));
    let order = Arc::new(AtomicU64::new(1));
    // 0 until acknowledged.
    let acknowledged = Arc::new(AtomicU64::new(0));
    let reads = nodes.iter().cloned().map(|node| {
        let (order, acknowledged) = (order.clone(), acknowledged.clone());
        let interval_ms = rng.random_range(1..40);
        tokio::spawn(async move {
            let mut nones = 0;
            loop {
                // A handle of its own, so that it does not know the value yet.
                let cell = OnceWriter::<u32>::writer(&node, "cell");
                let invoked_at = order.fetch_add(1, Ordering::SeqCst);
                match cell.read_linearizable().await {
                    Ok(Some(value)) => {
                        assert_eq!(value, 5);
                        return nones;
                    }
                    Ok(None) => {
                        let at = acknowledged.load(Ordering::SeqCst);
                        assert!(
                            at == 0 || invoked_at < at,
                            "None from a call after the acknowledgement"
                        );
                        nones += 1;
                    }
                    Err(OnceError::Offline(_)) => {}
                    Err(error) => panic!("{error:?}"),
                }
                drop(cell);
                tokio::time::sleep(ms(interval_ms)).await;
            }
        })
    });
    let reads: Vec<_> = reads.collect();
    tokio::time::sleep(ms(rng.random_range(0..2_000))).await;
    let writer = OnceWriter::<u32>::writer(&nodes[rng.random_range(0..4)], "cell");
    let writing = async { while writer.write(5).await.is_err() {} };
    within("the write", 4 * STEP_TIMEOUT, writing).await;
    acknowledged.store(order.fetch_add(1, Ordering::SeqCst), Ordering::SeqCst);
    for reads in within("all read the value", 4 * STEP_TIMEOUT, join_all(reads)).await {
        reads.unwrap();
    }
    chaos.abort();
}

#[test]
fn linearizable_none_is_never_stale() {
    for_seeds(0..40, linearizable_reads_around_a_write);
}
