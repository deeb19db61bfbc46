//! Tests that no voter relies on one whose disk hangs, and that a slow disk does not count as hung.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::machines::SimCluster;
use super::tuned::TunedCluster;
use crate::engine::node_state::State;
use crate::limits::Limits;
use crate::node::{Network, ReadinessError};
use crate::once::Once;
use crate::sync::lock;

const SECOND: Duration = Duration::from_secs(1);

/// Starts ten writes a second on each of some nodes, until it is dropped.
struct Load {
    /// The duration of each finished write, or `None` if it failed.
    results: Arc<Mutex<Vec<Option<Duration>>>>,
    _writers: JoinSet<()>,
}

impl Load {
    fn start<'a>(nodes: impl IntoIterator<Item = &'a Network>, value_bytes: usize) -> Self {
        let results = Arc::<Mutex<Vec<_>>>::default();
        let mut writers = JoinSet::new();
        for node in nodes {
            writers.spawn(Self::write(node.clone(), value_bytes, results.clone()));
        }

        Self {
            results,
            _writers: writers,
        }
    }

    async fn write(node: Network, bytes: usize, results: Arc<Mutex<Vec<Option<Duration>>>>) {
        let mut writes = JoinSet::new();
        loop {
            let name = format!("{} {:?}", node.node_id(), Instant::now());
            let cell = Once::<String>::writer(&node, name);
            let results = results.clone();
            writes.spawn(async move {
                let started_at = Instant::now();
                let result = cell.write("x".repeat(bytes)).await;
                lock(&results).push(result.ok().map(|_| started_at.elapsed()));
            });

            sleep(SECOND / 10).await;
        }
    }

    /// Returns the duration of the longest write. Panics if one has failed.
    fn longest_write(&self) -> Duration {
        let results = lock(&self.results);
        let durations = results.iter().map(|it| it.expect("a write has failed"));
        durations.max().expect("no write has finished")
    }
}

/// Runs an initializer for `duration`, and returns whether its value was committed.
async fn work(node: &Network, duration: Duration) -> bool {
    let cell = Once::<u64>::writer(node, format!("work of {}", node.node_id()));
    let init = async || {
        sleep(duration).await;
        1
    };
    cell.get_or_init(init).await.is_ok()
}

async fn write(node: &Network, name: &str) {
    Once::<u64>::writer(node, name).write(1).await.unwrap();
}

/// Makes a follower's disk hang in a quiet cluster, in which it stays up to date.
async fn hang_quietly(voters: &TunedCluster, hung: char, writer: char, has_write: bool) {
    sleep(5 * SECOND).await;
    voters.disk(hung).hold_syncs();
    if has_write {
        write(voters.node(writer), "unsynced").await;
    }
    sleep(2 * SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn leader_with_a_hung_disk_leaves_before_a_write_fails() {
    // The queue is full after 35 s, 7 s and 3.5 s.
    for value_bytes in [1_000, 5_000, 10_000] {
        let limits = Limits::default().disk_queue_bytes_max(1 << 20);
        let voters = TunedCluster::with("abc", |_, node| node.limits(limits)).await;
        let (leader, _) = voters.roles().await;
        let load = Load::start("abc".chars().map(|name| voters.node(name)), value_bytes);

        voters.disk(leader).hold_syncs();
        sleep(15 * SECOND).await;

        let others = "abc".chars().filter(|name| *name != leader);
        let mut others = others.map(|name| voters.server(name).raft().unwrap());
        assert!(others.any(|raft| raft.is_leader()), "{value_bytes} bytes");

        let longest = load.longest_write();
        let limit = if value_bytes < 10_000 { 2 } else { 4 } * SECOND;
        assert!(longest < limit, "{value_bytes} bytes: {longest:?}");
    }
}

/// An election on these disks would outlast the write timeout.
#[tokio::test(start_paused = true)]
async fn leader_with_a_hung_disk_leaves_only_once_the_others_fsync_quickly() {
    let voters = TunedCluster::voters("abc").await;
    let (leader, others) = voters.roles().await;
    let set_sync_ms = |ms| {
        for name in &others {
            voters.disk(*name).set_sync_ms(ms, ms);
        }
    };
    let is_leader = |name: &char| voters.server(*name).raft().unwrap().is_leader();

    set_sync_ms(1_000);
    let load = Load::start(others.iter().map(|name| voters.node(*name)), 100);
    voters.disk(leader).hold_syncs();
    sleep(30 * SECOND).await;
    assert!(!others.iter().any(is_leader));

    set_sync_ms(0);
    sleep(15 * SECOND).await;
    assert!(others.iter().any(is_leader));

    // The slow disks alone cost a write up to three fsyncs.
    let longest = load.longest_write();
    assert!(longest <= 3 * SECOND, "{longest:?}");
}

#[tokio::test(start_paused = true)]
async fn leader_whose_queue_is_full_leaves_even_if_the_others_fsync_slowly() {
    let limits = Limits::default().disk_queue_bytes_max(1 << 20);
    let voters = TunedCluster::with("abc", |_, node| node.limits(limits)).await;
    let (leader, others) = voters.roles().await;
    for name in &others {
        voters.disk(*name).set_sync_ms(1_000, 1_000);
    }

    // The queue is full after about 20 s.
    let _load = Load::start(others.iter().map(|name| voters.node(*name)), 2_500);
    voters.disk(leader).hold_syncs();
    sleep(40 * SECOND).await;

    let mut others = others.iter().map(|name| voters.server(*name).raft());
    assert!(others.any(|raft| raft.unwrap().is_leader()));
}

#[tokio::test(start_paused = true)]
async fn leader_whose_disk_returns_last_from_a_shared_stall_keeps_leading() {
    let voters = TunedCluster::voters("abc").await;
    let (leader, others) = voters.roles().await;
    let terms = || ['a', 'b', 'c'].map(|name| voters.node(name).status().term);
    let before = terms();

    for name in "abc".chars() {
        voters.disk(name).hold_syncs();
    }
    let cell = Once::<u64>::writer(voters.node(leader), "stalled");
    let _ = tokio::join!(cell.write(1), sleep(12 * SECOND));

    for name in &others {
        voters.disk(*name).release_syncs();
    }
    sleep(3 * SECOND).await;
    voters.disk(leader).release_syncs();

    sleep(15 * SECOND).await;
    assert_eq!(terms(), before);
}

#[tokio::test(start_paused = true)]
async fn leader_whose_disk_has_recovered_can_succeed_the_next_one_that_hangs() {
    let voters = TunedCluster::voters("abc").await;

    for round in 0..3 {
        let (leader, others) = voters.roles().await;
        voters.disk(leader).hold_syncs();
        write(voters.node(others[0]), &format!("round {round}")).await;

        sleep(12 * SECOND).await;
        let mut others = others.iter().map(|name| voters.server(*name).raft());
        assert!(others.any(|raft| raft.unwrap().is_leader()), "{round}");

        voters.disk(leader).release_syncs();
        sleep(2 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn voter_is_not_ready_while_its_disk_hangs() {
    for is_leader in [true, false] {
        let voters = TunedCluster::voters("abc").await;
        let (leader, others) = voters.roles().await;
        let hung = if is_leader { leader } else { others[0] };

        voters.disk(hung).hold_syncs();
        write(voters.node(others[1]), "unsynced").await;
        sleep(8 * SECOND).await;
        assert_eq!(voters.node(hung).check_readiness().await, Ok(()));

        sleep(3 * SECOND).await;
        let error = voters.node(hung).check_readiness().await.unwrap_err();
        assert!(matches!(error, ReadinessError::Behind { .. }), "{error}");
        assert!(error.to_string().contains("its disk hangs"), "{error}");

        voters.disk(hung).release_syncs();
        sleep(3 * SECOND).await;
        assert_eq!(voters.node(hung).check_readiness().await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn sole_voter_stays_ready_while_its_disk_hangs() {
    let voters = TunedCluster::voters("a").await;
    voters.disk('a').hold_syncs();
    let cell = Once::<u64>::writer(voters.node('a'), "unsynced");
    assert!(cell.write(1).await.is_err());

    sleep(30 * SECOND).await;
    assert_eq!(voters.node('a').check_readiness().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn stopping_leader_hands_over_to_a_voter_that_can_fsync() {
    // Of three voters, the leader is still needed, so only its own work keeps a quorum.
    for (names, work_duration) in [("abc", 7 * SECOND), ("abcde", Duration::ZERO)] {
        for (hung, has_write) in (0..names.len() - 1).flat_map(|n| [(n, false), (n, true)]) {
            let voters = TunedCluster::with(names, |_, node| node.shutdown_grace(10 * SECOND));
            let voters = voters.await;
            let (leader, mut others) = voters.roles().await;
            let hung = others.remove(hung);

            // The hung follower responds first.
            for name in &others {
                voters.disk(*name).set_sync_ms(5, 5);
            }
            hang_quietly(&voters, hung, leader, has_write).await;

            let stop = async {
                sleep(SECOND / 10).await;
                voters.node(leader).shutdown().await;
            };
            let next_write = async {
                sleep(SECOND / 8).await;
                let started_at = Instant::now();
                write(voters.node(others[0]), "next").await;
                started_at.elapsed()
            };
            let own_work =
                async { work_duration.is_zero() || work(voters.node(leader), work_duration).await };

            let (has_committed, (), pause) = tokio::join!(own_work, stop, next_write);
            assert!(has_committed, "{names}, {hung} hangs");
            assert!(pause < SECOND / 4, "{names}, {hung} hangs: {pause:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stopping_voter_stays_for_work_if_the_quorum_without_it_has_a_hung_disk() {
    for has_write in [false, true] {
        let voters = TunedCluster::voters("abc").await;
        let (leader, others) = voters.roles().await;
        hang_quietly(&voters, others[0], leader, has_write).await;

        let stop = async {
            sleep(SECOND / 10).await;
            voters.node(others[1]).shutdown().await;
        };
        let (has_committed, ()) = tokio::join!(work(voters.node(leader), 4 * SECOND), stop);
        assert!(has_committed);
    }
}

#[tokio::test(start_paused = true)]
async fn slow_disks_do_not_delay_a_rolling_restart() {
    for (fsync_ms, is_loaded) in [(400, true), (1_200, true), (1_200, false)] {
        let fsync = Duration::from_millis(fsync_ms);
        let mut cluster = SimCluster::voters(1, "abc").await;

        for name in "abc".chars() {
            for disk in cluster.disks.values() {
                disk.set_sync_ms(fsync_ms, fsync_ms);
            }
            let other = "abc".chars().find(|other| *other != name).unwrap();
            let other = cluster.node(other).clone();
            cluster.write(name, &format!("before {name}"), 1).await;
            let _load = is_loaded.then(|| Load::start([&other], 100));

            let stop = async {
                // An idle log has flushed its last records by then.
                sleep(if is_loaded { 3 * fsync } else { 10 * SECOND }).await;
                let started_at = Instant::now();
                let has_left = async {
                    let state = cluster.node(name).state_cell();
                    state.wait_until(State::has_drained).await;
                    started_at.elapsed()
                };
                tokio::join!(has_left, cluster.node(name).shutdown()).0
            };

            // A voter that counted itself as needed would stay 8 s for this work.
            let elapsed = tokio::select! {
                biased;
                _ = work(&other, 100 * SECOND) => unreachable!("the work outlasts the stop"),
                elapsed = stop => elapsed,
            };

            // Only an idle disk is tested.
            let limit = if is_loaded { SECOND / 10 } else { SECOND };
            assert!(elapsed < limit, "{fsync:?}, {is_loaded}: {elapsed:?}");

            cluster.kill(name);
            cluster.start(name, "abc").await;
            while cluster.node(name).check_readiness().await.is_err() {
                sleep(SECOND / 10).await;
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn disks_that_stall_together_cause_no_election_and_leave_all_voters_ready() {
    for seconds in [6, 11, 12, 30] {
        let voters = TunedCluster::voters("abc").await;
        let terms = || ['a', 'b', 'c'].map(|name| voters.node(name).status().term);
        let before = terms();

        "abc"
            .chars()
            .for_each(|name| voters.disk(name).hold_syncs());
        let cell = Once::<u64>::writer(voters.node('a'), "stalled");
        let _ = tokio::join!(cell.write(1), sleep(seconds * SECOND));
        for name in "abc".chars() {
            let readiness = voters.node(name).check_readiness().await;
            assert_eq!(readiness, Ok(()), "{seconds} s");
        }

        "abc"
            .chars()
            .for_each(|name| voters.disk(name).release_syncs());

        sleep(5 * SECOND).await;
        assert_eq!(terms(), before, "{seconds} s");
    }
}
