//! `reserve` and `try_reserve` on cells, permanent maps and expiring maps.

use std::future::pending;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use raft_once::lease::Leases;
use raft_once::testing::Cluster;
use raft_once::{
    CommitError, EncodeError, Network, OfflineCause, Once, OnceError, OnceMap, Reservation,
    Reserve, TicketScope,
};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::support::simulated::ms;

const TTL: Duration = Duration::from_secs(15);
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
const HOUR: Duration = Duration::from_secs(3_600);

type Reserved = Result<Option<Reserve<String>>, OnceError>;

#[derive(Debug, Clone, Copy)]
enum Kind {
    Cell,
    Map,
    ExpiringMap,
}

const KINDS: [Kind; 3] = [Kind::Cell, Kind::Map, Kind::ExpiringMap];

impl Kind {
    fn map(self, node: &Network) -> Option<OnceMap<u8, String>> {
        match self {
            Self::Cell => None,
            Self::Map => Some(OnceMap::writer(node, "map")),
            Self::ExpiringMap => Some(OnceMap::expiring(node, "entries", HOUR)),
        }
    }

    async fn reserve(self, node: &Network, key: u8) -> Reserved {
        match self.map(node) {
            Some(map) => map.reserve(key).await.map(Some),
            None => cell(node, key).reserve().await.map(Some),
        }
    }

    async fn try_reserve(self, node: &Network, key: u8) -> Reserved {
        match self.map(node) {
            Some(map) => map.try_reserve(key).await,
            None => cell(node, key).try_reserve().await,
        }
    }

    /// Starts a call that must wait for the key's holder, however long that takes.
    async fn waiting(self, node: &Network, key: u8) -> JoinHandle<Reserved> {
        let node = node.clone();
        let call = tokio::spawn(async move { self.reserve(&node, key).await });
        sleep(2 * TTL).await;
        assert!(!call.is_finished(), "{self:?}");
        call
    }
}

fn cell(node: &Network, key: u8) -> Once<String> {
    Once::writer(node, format!("cell {key}"))
}

#[track_caller]
fn granted(reserved: Reserved) -> Reservation<String> {
    match reserved {
        Ok(Some(Reserve::Granted(reservation))) => reservation,
        other => panic!("not granted: {other:?}"),
    }
}

#[track_caller]
fn decided(reserved: Reserved) -> String {
    match reserved {
        Ok(Some(Reserve::Decided(value))) => value,
        other => panic!("not decided: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn one_caller_is_granted_the_key_and_the_others_get_its_value() {
    let cluster = Cluster::start(3).await.unwrap();
    let mut nodes = cluster.voters().to_vec();
    nodes.push(cluster.observer().await.unwrap());
    for kind in KINDS {
        let racing = nodes.iter().chain(&nodes);
        let results = join_all(racing.map(|node| kind.try_reserve(node, 0))).await;
        let mut winners: Vec<_> = (results.into_iter().filter_map(Result::unwrap)).collect();
        assert_eq!(winners.len(), 1, "{kind:?}");
        let reservation = granted(Ok(winners.pop()));
        let waiters = join_all(nodes.iter().map(|node| kind.waiting(node, 0))).await;
        drop(granted(kind.try_reserve(&nodes[0], 1).await));

        // The reservation moves to another task, as it does to outlive a request.
        let commit = tokio::spawn(async move { reservation.commit("first".into()).await });
        assert_eq!(commit.await.unwrap().unwrap(), "first");
        for (waiter, node) in waiters.into_iter().zip(&nodes) {
            assert_eq!(decided(kind.try_reserve(node, 0).await), "first");
            let woken = timeout(ms(200), waiter).await;
            assert_eq!(decided(woken.unwrap().unwrap()), "first");
        }
    }
}

/// The holder's lease is released later than its value is committed.
#[tokio::test(start_paused = true)]
async fn lagging_voter_reports_a_committed_value_instead_of_its_holder() {
    let cluster = Cluster::start(3).await.unwrap();
    let leader = cluster.leader().await;
    let (holder, lagging) = (cluster.voter(leader), cluster.voter((leader + 1) % 3));
    assert!(lagging.ready().await);
    (cluster.net()).set_latency(holder.local_addr(), lagging.local_addr(), ms(100));
    for kind in KINDS {
        let reservation = granted(kind.reserve(holder, 0).await);
        sleep(ms(1_000)).await;
        reservation.commit("first".into()).await.unwrap();
        assert_eq!(decided(kind.try_reserve(lagging, 0).await), "first");
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_reservation_passes_to_a_waiter_with_a_greater_token() {
    let cluster = Cluster::start(3).await.unwrap();
    for (kind, waiter) in KINDS.into_iter().flat_map(|kind| [(kind, 0), (kind, 1)]) {
        let first = granted(kind.reserve(cluster.voter(0), waiter).await);
        let second = kind.waiting(cluster.voter(waiter.into()), waiter).await;
        let token = first.token();
        drop(first);
        let second = granted(timeout(ms(200), second).await.unwrap().unwrap());
        assert!(second.token() > token);
    }
}

#[tokio::test(start_paused = true)]
async fn key_is_free_for_its_node_when_dropped_and_for_all_when_released() {
    let cluster = Cluster::start(3).await.unwrap();
    let nodes = [cluster.voter(0).clone(), cluster.observer().await.unwrap()];
    cluster.net().set_delay(ms(1), ms(20));
    for (kind, first) in KINDS.into_iter().flat_map(|kind| [(kind, 0), (kind, 1)]) {
        for after in (0..100).step_by(10) {
            drop(timeout(ms(after), kind.try_reserve(&nodes[first], 0)).await);
            drop(granted(kind.try_reserve(&nodes[first], 0).await));
        }
        for node in [&nodes[first], &nodes[1 - first]] {
            let reservation = granted(kind.try_reserve(node, 0).await);
            assert!(reservation.is_held());
            reservation.release().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn holder_that_has_waited_uses_no_subscription() {
    let cluster = Cluster::start(1).await.unwrap();
    let node = cluster.observer().await.unwrap();
    for kind in [Kind::Cell, Kind::Map, Kind::ExpiringMap] {
        let first = granted(kind.reserve(cluster.voter(0), 0).await);
        let waiter = kind.waiting(&node, 0).await;
        drop(first);
        let _second = granted(waiter.await.unwrap());
        sleep(ms(1_000)).await;
        // A reservation keeps its map open.
        let maps = u64::from(kind.map(&node).is_some());
        assert_eq!(
            cluster.voter(0).status().metrics.subscriptions,
            maps,
            "{kind:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn cancellation_at_any_point_leaves_nothing_held() {
    let cluster = Cluster::start(3).await.unwrap();
    let node = cluster.observer().await.unwrap();
    let leases = Leases::new(cluster.voter(0), "raft-once.init");
    cluster.net().set_delay(ms(1), ms(1));
    for kind in KINDS {
        let mut cancelled = 0;
        for after in 0..16 {
            let waiting = timeout(ms(after), kind.reserve(&node, 0)).await;
            let trying = timeout(ms(after), kind.try_reserve(&node, 1)).await;
            cancelled += usize::from(waiting.is_err()) + usize::from(trying.is_err());
            drop((waiting, trying));
            sleep(ms(200)).await;
            assert_eq!(leases.holders().await.unwrap(), [], "{kind:?}, {after} ms");
        }
        assert!((4..32).contains(&cancelled), "{kind:?}: {cancelled}");
    }
}

#[tokio::test(start_paused = true)]
async fn commit_outlives_its_caller_and_a_short_outage() {
    let cluster = Cluster::start(3).await.unwrap();
    for kind in KINDS {
        let reservation = granted(kind.reserve(cluster.voter(0), 0).await);
        let waiter = kind.waiting(cluster.voter(1), 0).await;
        cluster.partition(&[0]);
        drop(reservation.commit("first".into()));
        sleep(WRITE_TIMEOUT + ms(1_000)).await;
        cluster.heal();
        assert_eq!(decided(waiter.await.unwrap()), "first");
    }
}

#[tokio::test(start_paused = true)]
async fn key_stays_reserved_after_a_value_that_cannot_be_stored() {
    let cluster = Cluster::start(3).await.unwrap();
    for kind in KINDS {
        let reservation = granted(kind.reserve(cluster.voter(0), 0).await);
        let error = reservation.commit("x".repeat(1 << 20)).await.unwrap_err();
        let CommitError::Encoding(reservation, value, EncodeError::TooLarge { .. }) = error else {
            panic!("{error}");
        };
        assert_eq!(value.len(), 1 << 20);
        let waiter = kind.waiting(cluster.voter(1), 0).await;
        assert_eq!(reservation.commit("small".into()).await.unwrap(), "small");
        assert_eq!(decided(waiter.await.unwrap()), "small");
    }
}

#[tokio::test(start_paused = true)]
async fn partitioned_holder_learns_of_its_loss_first_and_then_gets_the_winning_value() {
    let cluster = Cluster::start(3).await.unwrap();
    for kind in KINDS {
        let first = granted(kind.reserve(cluster.voter(0), 0).await);
        let waiter = kind.waiting(cluster.voter(1), 0).await;
        assert!(first.lost().now_or_never().is_none());
        cluster.partition(&[0]);
        timeout(TTL, first.lost()).await.unwrap();
        assert!(!first.is_held() && !waiter.is_finished());
        let second = granted(waiter.await.unwrap());
        second.commit("second".into()).await.unwrap();
        cluster.heal();
        assert_eq!(first.commit("first".into()).await.unwrap(), "second");
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_values_are_replayed_and_try_reserve_fails_after_the_write_timeout() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let nodes = [cluster.voter(0).clone(), cluster.observer().await.unwrap()];
    for kind in KINDS {
        let reservation = granted(kind.reserve(&nodes[0], 0).await);
        reservation.commit("first".into()).await.unwrap();
    }
    sleep(ms(3_000)).await;
    cluster.kill(1);
    cluster.kill(2);
    for (kind, node) in KINDS.iter().flat_map(|k| nodes.iter().map(move |n| (k, n))) {
        let began = Instant::now();
        let failures = join_all([1, 1, 2].map(|key| kind.try_reserve(node, key))).await;
        assert!(began.elapsed() <= WRITE_TIMEOUT + ms(10), "{kind:?}");
        for failure in failures {
            assert_eq!(
                failure.unwrap_err(),
                OnceError::Offline(OfflineCause::NoResponse),
                "{kind:?}"
            );
        }
        let replay = timeout(ms(1_000), kind.try_reserve(node, 0)).await;
        assert_eq!(decided(replay.unwrap()), "first");
    }
    let waiter = Kind::Map.waiting(&nodes[0], 3).await;
    cluster.restart(1).await.unwrap();
    drop(granted(waiter.await.unwrap()));
}

#[tokio::test(start_paused = true)]
async fn reservation_and_exclusive_initializer_exclude_each_other() {
    let cluster = Cluster::start(3).await.unwrap();
    let other = cell(cluster.voter(1), 0);
    let running = tokio::spawn(async move { other.get_or_init_exclusive(pending).await.cloned() });
    sleep(ms(1_000)).await;
    let waiter = Kind::Cell.waiting(cluster.voter(0), 0).await;
    running.abort();
    let reservation = granted(waiter.await.unwrap());

    let other = cell(cluster.voter(1), 0);
    let init = other.get_or_init_exclusive(async || panic!("it has run"));
    let commit = async {
        sleep(2 * TTL).await;
        reservation.commit("first".into()).await.unwrap();
    };
    assert_eq!(tokio::join!(init, commit).0.unwrap(), "first");
}

#[tokio::test(start_paused = true)]
async fn shutdown_gives_a_holder_the_grace_period_and_then_passes_the_key_on() {
    let cluster = Cluster::start(3).await.unwrap();
    let node = cluster.observer().await.unwrap();
    let reservation = granted(Kind::Map.reserve(&node, 0).await);
    let waiter = Kind::Map.waiting(cluster.voter(0), 0).await;
    cluster.net().set_delay(ms(30), ms(30));
    let began = Instant::now();
    let work = async move {
        reservation.lost().await;
        assert_eq!(began.elapsed(), ms(30_000));
    };
    tokio::join!(node.shutdown(), work);
    drop(granted(timeout(ms(1_000), waiter).await.unwrap().unwrap()));
    let late = Kind::Map.try_reserve(&node, 1).await;
    assert_eq!(late.unwrap_err(), OnceError::NetworkDown);
}

#[tokio::test(start_paused = true)]
async fn only_a_ticket_that_may_write_reserves_and_only_a_valid_key() {
    let cluster = Cluster::start(1).await.unwrap();
    for (scope, may_write) in [
        (TicketScope::read(), false),
        (TicketScope::run().namespace("raft-once.init"), false),
        (TicketScope::run(), true),
    ] {
        let ticket = cluster.voter(0).ticket_for(scope).unwrap();
        let node = Network::join_simulated(ticket, cluster.net()).await;
        let node = node.unwrap();
        for kind in KINDS {
            let results = [
                kind.reserve(&node, 0).await,
                kind.try_reserve(&node, 1).await,
            ];
            for result in results {
                match result {
                    Err(OnceError::Denied(_)) if !may_write => {}
                    Ok(Some(Reserve::Granted(_))) if may_write => {}
                    other => panic!("{kind:?}: {other:?}"),
                }
            }
        }
    }
    let map = OnceMap::<String, u8>::writer(cluster.voter(0), "map");
    let result = map.try_reserve("k".repeat(2_000)).await;
    assert!(matches!(result, Err(OnceError::Encoding(_))));
}

#[tokio::test(start_paused = true)]
async fn waiter_that_is_no_longer_polled_is_overtaken_by_an_initializer() {
    let cluster = Cluster::start(3).await.unwrap();
    let cell = cell(cluster.voter(0), 0);
    let holder = cell.reserve().await.unwrap();

    let mut waiter = Box::pin(cell.reserve());
    assert!(timeout(ms(500), &mut waiter).await.is_err());
    drop(holder);

    let init = cell.get_or_init(async || "plain".into());
    assert_eq!(timeout(ms(2_500), init).await.unwrap().unwrap(), "plain");
}
