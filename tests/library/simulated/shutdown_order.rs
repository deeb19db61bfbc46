//! A shutdown refuses new work, lets begun work finish with its locks, and commits what it leaves.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use futures::future::join_all;
use raft_once::lease::Leases;
use raft_once::task::{TaskError, Tasks};
use raft_once::testing::Cluster;
use raft_once::{Network, NetworkBuilder, Once, OnceError, OnceMap, Reservation, Reserve};
use tokio::sync::{Barrier, Notify};
use tokio::time::{Instant, sleep, timeout};

use crate::support::simulated::ms;

async fn start() -> (Cluster, Network) {
    let cluster = Cluster::start(3).await.unwrap();
    let node = cluster.observer().await.unwrap();
    cluster.net().set_delay(ms(5), ms(5));
    assert!(node.ready().await);
    (cluster, node)
}

fn locks(node: &Network) -> Leases {
    Leases::new(node, "tests")
}

fn map(node: &Network) -> OnceMap<u32, u32> {
    OnceMap::writer(node, "map")
}

async fn reserve(node: &Network, key: u32) -> Reservation<u32> {
    match map(node).reserve(key).await.unwrap() {
        Reserve::Granted(reservation) => reservation,
        Reserve::Decided(_) => panic!("the key is new"),
    }
}

#[tokio::test(start_paused = true)]
async fn values_are_committed_for_as_long_as_the_cluster_makes_progress() {
    let initializers: u32 =
        std::env::var("RAFT_ONCE_INITIALIZERS").map_or(1_500, |it| it.parse().unwrap());
    let (cluster, node) = start().await;
    let (map, barrier) = (map(&node), Barrier::new(initializers as usize + 1));
    let init = async || {
        barrier.wait().await;
        sleep(ms(300)).await;
        7
    };
    let calls = join_all((0..initializers).map(|key| map.get_or_init_exclusive(key, init)));
    let shutdown = async {
        barrier.wait().await;
        cluster.net().set_bytes_per_ms(50);
        let began = Instant::now();
        node.shutdown().await;
        began.elapsed()
    };
    let (results, elapsed) = tokio::join!(calls, shutdown);
    assert_eq!(results.iter().filter(|it| it.is_err()).count(), 0);
    assert!(elapsed > ms(2_500), "the link is too fast: {elapsed:?}");
    let reservations = Leases::new(cluster.voter(0), "raft-once.init");
    assert_eq!(reservations.holders().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn begun_work_keeps_its_locks_and_makes_calls_while_new_work_is_refused() {
    let (cluster, node) = start().await;
    let started = Notify::new();
    let migration = Tasks::new(&node, "tests").task("migration");
    let migrate = migration.ensure(|_| async {
        let earlier = locks(&node).acquire("earlier").await?;
        started.notify_one();
        sleep(ms(200)).await;
        let later = locks(&node).acquire("later").await?;
        map(&node).get_or_init_exclusive(0, async || 1).await?;
        let inner = Tasks::new(&node, "tests").task("inner");
        inner.ensure(async |_| Ok::<_, Infallible>(())).await?;
        assert!(earlier.is_held() && later.is_held());
        Ok::<_, Box<dyn std::error::Error>>(())
    });
    let others = async {
        sleep(ms(100)).await;
        let competitor = locks(cluster.voter(0)).try_acquire("earlier").await;
        assert!(competitor.unwrap().is_none());
        let lock = locks(&node).acquire("new").await;
        assert_eq!(lock.unwrap_err(), OnceError::NetworkDown);
        let reserved = map(&node).try_reserve(1).await;
        assert_eq!(reserved.unwrap_err(), OnceError::NetworkDown);
        let init = map(&node).get_or_init(2, async || unreachable!()).await;
        assert!(matches!(init, Err(OnceError::NetworkDown)));
        let claim = Tasks::new(&node, "tests").task("new").claim().await;
        assert_eq!(claim.unwrap_err(), TaskError::NetworkDown);
    };
    let shutdown = async {
        started.notified().await;
        tokio::join!(node.shutdown(), others);
    };
    tokio::join!(migrate, shutdown).0.unwrap();
    assert_eq!(locks(cluster.voter(0)).holders().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn holder_of_a_reservation_can_make_any_call_and_commit() {
    let (_cluster, node) = start().await;
    let reservation = reserve(&node, 0).await;
    let work = async {
        sleep(ms(200)).await;
        let _lock = locks(&node).acquire("stock").await.unwrap();
        map(&node).get_or_init(1, async || 1).await.unwrap();
        map(&node)
            .get_or_init_exclusive(2, async || 2)
            .await
            .unwrap();
        reserve(&node, 3).await.commit(3).await.unwrap();
        let task = Tasks::new(&node, "tests").task("inner");
        task.ensure(async |_| Ok::<_, Infallible>(()))
            .await
            .unwrap();

        reservation.commit(7).await.unwrap()
    };
    assert_eq!(tokio::join!(node.shutdown(), work).1, 7);
}

#[tokio::test(start_paused = true)]
async fn reservations_do_not_admit_each_other_until_the_grace_period_ends() {
    let (_cluster, node) = start().await;
    let first = reserve(&node, 0).await;
    let work = async {
        sleep(ms(100)).await;
        let second = reserve(&node, 1).await;
        first.commit(7).await.unwrap();

        let third = map(&node).reserve(2).await;
        assert_eq!(third.unwrap_err(), OnceError::NetworkDown);
        let _lock = locks(&node).acquire("stock").await.unwrap();
        second.commit(8).await.unwrap()
    };
    assert_eq!(tokio::join!(node.shutdown(), work).1, 8);
}

#[tokio::test(start_paused = true)]
async fn stopping_node_wins_no_election_and_takes_no_slot_beside_a_reservation() {
    let (cluster, node) = start().await;
    let other = locks(cluster.voter(0));
    let leadership = other.acquire("leader").await.unwrap();
    let other_share = other.share(0..1).await.unwrap();
    sleep(ms(500)).await;
    let _share = locks(&node).share(0..1).await.unwrap();
    let reservation = reserve(&node, 0).await;

    let leases = locks(&node);
    let standby = leases.lead("leader", |_| async { panic!("the stopping node leads") });
    let step_down = async {
        sleep(ms(100)).await;
        drop((leadership, other_share));
        sleep(ms(500)).await;

        assert_eq!(other.holders().await.unwrap(), []);
        let late = leases.lead("leader", |_| async {}).await;
        assert_eq!(late, Err(OnceError::NetworkDown));
        reservation.commit(7).await.unwrap();
    };
    let shutdown = async {
        sleep(ms(100)).await;
        tokio::join!(node.shutdown(), step_down);
    };
    let (result, ()): (Result<(), _>, ()) = tokio::join!(standby, shutdown);
    assert_eq!(result, Err(OnceError::NetworkDown));
}

#[tokio::test(start_paused = true)]
async fn stopping_observer_gets_every_result_that_exists() {
    let (cluster, node) = start().await;
    let cell = |node, name: &str| Once::<u8>::writer(node, name);
    let task = |node| Tasks::new(node, "tests").task("done");
    for name in ["plain", "exclusive", "reserve", "try_reserve"] {
        cell(cluster.voter(0), name).write(7).await.unwrap();
    }
    let succeed = async |_| Ok::<_, Infallible>(());
    task(cluster.voter(0)).ensure(succeed).await.unwrap();

    // This initializer keeps the node draining, and admits none of the calls below.
    let slow = cell(&node, "slow");
    let begun = slow.get_or_init_exclusive(async || {
        sleep(ms(900)).await;
        1
    });
    let calls = async {
        let (plain, exclusive) = (cell(&node, "plain"), cell(&node, "exclusive"));
        assert_eq!(plain.get_or_init(async || 0).await.unwrap(), &7);
        assert_eq!(
            exclusive.get_or_init_exclusive(async || 0).await.unwrap(),
            &7
        );

        let reserved = cell(&node, "reserve").reserve().await;
        assert!(matches!(reserved, Ok(Reserve::Decided(7))));
        let reserved = cell(&node, "try_reserve").try_reserve().await;
        assert!(matches!(reserved, Ok(Some(Reserve::Decided(7)))));
        task(&node).ensure(succeed).await.unwrap();
    };
    let shutdown = async {
        sleep(ms(200)).await;
        tokio::join!(biased; node.shutdown(), calls);
    };
    tokio::join!(begun, shutdown).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn reservation_and_lock_that_are_still_in_use_expire() {
    let (cluster, node) = start().await;
    let reservation = reserve(&node, 0).await;
    let lock = locks(&node).acquire("stock").await.unwrap();
    node.shutdown().await;
    assert!(!lock.is_held() && !reservation.is_held());

    let other = cluster.voter(0);
    sleep(ms(5_000)).await;
    assert!(map(other).try_reserve(0).await.unwrap().is_none());
    assert!(locks(other).try_acquire("stock").await.unwrap().is_none());
    sleep(ms(11_000)).await;
    assert!(map(other).try_reserve(0).await.unwrap().is_some());
    assert!(locks(other).try_acquire("stock").await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn lock_is_released_when_its_holder_has_reacted_to_the_loss() {
    let (cluster, node) = start().await;
    let other = locks(cluster.voter(0));
    let lock = locks(&node).try_acquire("stock").await.unwrap().unwrap();
    let holder = async {
        lock.lost().await;
        sleep(ms(500)).await;
        assert!(other.try_acquire("stock").await.unwrap().is_none());
        drop(lock);
    };
    tokio::join!(node.shutdown(), holder);
    assert_eq!(other.holders().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn leader_and_share_hand_over_at_once() {
    let (cluster, node) = start().await;
    let _share = locks(&node).share(0..4).await.unwrap();
    let leases = locks(&node);
    tokio::spawn(async move { leases.lead("leader", |_| pending::<()>()).await });
    sleep(ms(500)).await;

    let other = locks(cluster.voter(0));
    assert_eq!(other.holders().await.unwrap().len(), 5);
    timeout(ms(200), node.shutdown()).await.unwrap();
    assert_eq!(other.holders().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn leaders_lease_expires_if_its_work_has_given_a_clone_away() {
    let (cluster, node) = start().await;
    let (worker, mut clones) = tokio::sync::mpsc::unbounded_channel();
    let leases = locks(&node);
    let work = move |lease| {
        worker.send(lease).unwrap();
        pending::<()>()
    };
    tokio::spawn(async move { leases.lead("leader", work).await });

    let _in_use = clones.recv().await.unwrap();
    node.shutdown().await;
    assert!(
        locks(cluster.voter(0))
            .holder("leader")
            .await
            .unwrap()
            .is_some()
    );
}

#[tokio::test(start_paused = true)]
async fn initializer_and_action_of_twenty_seconds_finish_by_default() {
    let (cluster, node) = start().await;
    let (map, task) = (map(&node), Tasks::new(&node, "tests").task("migration"));
    let init = map.get_or_init(0, async || {
        sleep(ms(20_000)).await;
        7
    });
    let migrate = task.ensure(async |_| {
        sleep(ms(20_000)).await;
        Ok::<_, Infallible>(())
    });
    let shutdown = async {
        sleep(ms(500)).await;
        timeout(ms(20_000), node.shutdown()).await.unwrap();
    };

    let (value, migrated, ()) = tokio::join!(init, migrate, shutdown);
    assert_eq!(value, Ok(7));
    migrated.unwrap();
    assert_eq!(self::map(cluster.voter(0)).get(&0).await, Ok(Some(7)));
}

#[tokio::test(start_paused = true)]
async fn lock_beside_an_action_that_outlasts_the_shutdown_stays_held_for_its_ttl() {
    let (cluster, node) = start().await;
    let lock = locks(&node).acquire("stock").await.unwrap();
    let task = Tasks::new(&node, "tests").task("endless");
    tokio::spawn(async move { task.run(|_| pending::<Result<(), Infallible>>()).await });
    sleep(ms(500)).await;
    node.shutdown().await;
    assert!(!lock.is_held());
    let other = locks(cluster.voter(0));
    assert!(timeout(ms(10_000), other.acquire("stock")).await.is_err());
    assert!(timeout(ms(10_000), other.acquire("stock")).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn longer_grace_period_lasts_as_long_as_the_work_needs() {
    let cluster = Cluster::start(3).await.unwrap();
    let builder = NetworkBuilder::from_ticket(cluster.voter(0).ticket());
    let builder = builder
        .shutdown_grace(Duration::MAX)
        .simulated(cluster.net());
    let node = builder.start().await.unwrap();
    let cell = Once::<u8>::writer(&node, "cell");
    let init = cell.get_or_init_exclusive(async || {
        sleep(ms(40_000)).await;
        7
    });
    let shutdown = async {
        sleep(ms(1_000)).await;
        timeout(ms(40_000), node.shutdown()).await.unwrap();
    };
    assert_eq!(tokio::join!(init, shutdown).0.unwrap(), &7);
}

#[tokio::test(start_paused = true)]
async fn shutdown_fits_thirty_seconds_even_if_commits_would_take_longer() {
    let (cluster, node) = start().await;
    let map = OnceMap::<u32, Vec<u8>>::writer(&node, "map");
    let reserved = join_all((0..200).map(|key| map.reserve(key))).await;
    cluster.net().set_bytes_per_ms(20);
    for reserve in reserved {
        let Reserve::Granted(reservation) = reserve.unwrap() else {
            panic!("the key is new");
        };
        drop(reservation.commit(vec![0; 4_000]));
    }
    timeout(ms(28_000), node.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn shutdown_with_a_lock_and_no_quorum_takes_one_second() {
    let (mut cluster, node) = start().await;
    let _lock = locks(&node).acquire("stock").await.unwrap();
    cluster.kill(0);
    cluster.kill(1);
    sleep(ms(3_000)).await;
    timeout(ms(1_100), node.shutdown()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn shutdown_continues_after_it_has_dropped_its_own_caller() {
    let (cluster, node) = start().await;
    let cell = Once::<u32>::writer(&node, "cell");
    let init = async || {
        node.shutdown().await;
        7
    };
    assert!(cell.get_or_init_exclusive(init).await.is_err());
    timeout(ms(2_000), node.stopped()).await.unwrap();
    let reservations = Leases::new(cluster.voter(0), "raft-once.init");
    assert_eq!(reservations.holders().await.unwrap(), []);
}
