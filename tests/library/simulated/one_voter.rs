//! A decided value needs only one voter, and an empty slot still needs a quorum.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::join_all;
use raft_once::testing::Cluster;
use raft_once::{DecidedCells, Network, OfflineCause, Once, OnceError, OnceMap, Reserve};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::support::simulated::{WRITE_TIMEOUT, eventually, ms};

/// How long a decided value may take, even from the moment at which the voters die.
const VALUE_TIMEOUT: Duration = Duration::from_secs(3);

/// What each voter adds that a node tries in vain.
const VAIN_VOTER_DELAY: Duration = Duration::from_secs(2);

/// Long enough for every node to apply a write, or to notice an outage.
const SETTLE_TIME: Duration = Duration::from_secs(5);

const VALUE: u32 = 7;

/// Each call has a slot of its own, so that none finds what another has fetched.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Call {
    Wait,
    Read,
    ReadLinearizable,
    GetOrInit,
    GetOrInitExclusive,
    GetOrTryInitExclusive,
    Reserve,
    TryReserve,
    MapWait,
    MapGet,
    MapGetOrInit,
    MapGetOrInitExclusive,
    MapReserve,
    MapTryReserve,
}

const CALLS: [Call; 14] = [
    Call::Wait,
    Call::Read,
    Call::ReadLinearizable,
    Call::GetOrInit,
    Call::GetOrInitExclusive,
    Call::GetOrTryInitExclusive,
    Call::Reserve,
    Call::TryReserve,
    Call::MapWait,
    Call::MapGet,
    Call::MapGetOrInit,
    Call::MapGetOrInitExclusive,
    Call::MapReserve,
    Call::MapTryReserve,
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Value(u32),
    /// The call has reported an empty slot, or has reserved it.
    Empty,
    /// The call has failed, or is still waiting.
    Unavailable,
}

fn open_map(node: &Network) -> OnceMap<u32, u32> {
    OnceMap::writer(node, "map")
}

async fn initializer() -> u32 {
    panic!("an initializer has started without a quorum")
}

fn decided(reserved: Reserve<u32>) -> Option<u32> {
    match reserved {
        Reserve::Decided(value) => Some(value),
        Reserve::Granted(_) => None,
    }
}

impl Call {
    fn cell(self, node: &Network) -> Once<u32> {
        Once::writer(node, format!("{self:?}"))
    }

    /// Returns what the call has found in its slot, or `None` if it has failed.
    async fn run(self, node: &Network) -> Option<Option<u32>> {
        let (cell, map, key) = (self.cell(node), open_map(node), self as u32);
        let try_initializer = async || Ok::<_, Infallible>(initializer().await);

        Some(match self {
            Self::Wait => Some(*cell.wait().await.ok()?),
            Self::Read => {
                eventually("the value arrives", || cell.read().is_some()).await;
                cell.get()
            }
            Self::ReadLinearizable => cell.read_linearizable().await.ok()?,
            Self::GetOrInit => Some(*cell.get_or_init(initializer).await.ok()?),
            Self::GetOrInitExclusive => Some(*cell.get_or_init_exclusive(initializer).await.ok()?),
            Self::GetOrTryInitExclusive => {
                Some(*cell.get_or_try_init_exclusive(try_initializer).await.ok()?)
            }
            Self::Reserve => decided(cell.reserve().await.ok()?),
            Self::TryReserve => cell.try_reserve().await.ok()?.and_then(decided),
            Self::MapWait => Some(map.wait(&key).await.ok()?),
            Self::MapGet => map.get(&key).await.ok()?,
            Self::MapGetOrInit => Some(map.get_or_init(key, initializer).await.ok()?),
            Self::MapGetOrInitExclusive => {
                Some(map.get_or_init_exclusive(key, initializer).await.ok()?)
            }
            Self::MapReserve => decided(map.reserve(key).await.ok()?),
            Self::MapTryReserve => map.try_reserve(key).await.ok()?.and_then(decided),
        })
    }
}

/// Decides the slot of every call.
async fn decide_all(node: &Network) {
    for call in CALLS {
        call.cell(node).write(VALUE).await.unwrap();
        open_map(node).write(call as u32, VALUE).await.unwrap();
    }
    sleep(SETTLE_TIME).await;
}

/// Runs all calls concurrently for up to `limit`, and returns those whose outcome is unexpected.
async fn other_than(expected: Outcome, node: &Network, limit: Duration) -> Vec<(Call, Outcome)> {
    // Boxed, because these futures together would overflow the stack.
    let run = |call: Call| timeout(limit, Box::pin(call.run(node)));
    let calls = CALLS.map(async |call| match run(call).await {
        Ok(Some(Some(value))) => (call, Outcome::Value(value)),
        Ok(Some(None)) => (call, Outcome::Empty),
        Ok(None) | Err(_) => (call, Outcome::Unavailable),
    });

    let mut outcomes = join_all(calls).await;
    outcomes.retain(|(_, outcome)| *outcome != expected);
    outcomes
}

/// Returns the calls that do not get their value in time.
async fn without_value(node: &Network) -> Vec<(Call, Outcome)> {
    other_than(Outcome::Value(VALUE), node, VALUE_TIMEOUT).await
}

async fn running_observer(cluster: &Cluster) -> Network {
    let observer = cluster.observer().await.unwrap();
    sleep(SETTLE_TIME).await;
    observer
}

fn kill_all_but(cluster: &mut Cluster, survivors: &[usize]) {
    for voter in (0..cluster.voters().len()).filter(|voter| !survivors.contains(voter)) {
        cluster.kill(voter);
    }
}

/// Each voter survives once, so the Raft leader and the voter of the observer's subscription do
/// too.
#[tokio::test(start_paused = true)]
async fn every_node_gets_decided_values_from_the_last_voter() {
    for (survivor, outage_age) in (0..3).flat_map(|n| [(n, Duration::ZERO), (n, SETTLE_TIME)]) {
        let mut cluster = Cluster::start(3).await.unwrap();
        decide_all(cluster.voter((survivor + 1) % 3)).await;
        let running = running_observer(&cluster).await;

        kill_all_but(&mut cluster, &[survivor]);
        sleep(outage_age).await;
        let new = cluster.observer().await.unwrap();

        let missing = join_all([cluster.voter(survivor), &running, &new].map(without_value)).await;
        assert_eq!(missing, [[]; 3], "voter {survivor} after {outage_age:?}");
    }
}

/// An observer dials a voter every 250 ms, so it reaches the survivor within half a second.
#[tokio::test(start_paused = true)]
async fn new_observer_gets_a_value_from_the_last_voter_without_waiting() {
    for survivor in 0..3 {
        let mut cluster = Cluster::start(3).await.unwrap();
        decide_all(cluster.voter(survivor)).await;
        kill_all_but(&mut cluster, &[survivor]);
        sleep(SETTLE_TIME).await;

        for _ in 0..5 {
            let started_at = Instant::now();
            let observer = cluster.observer().await.unwrap();
            let linked = async {
                while !observer.status().voters.iter().any(|voter| voter.linked) {
                    sleep(ms(1)).await;
                }
            };
            timeout(ms(550), linked).await.unwrap();

            let late = other_than(Outcome::Value(VALUE), &observer, ms(50)).await;
            // A handle on which no call waits is subscribed after 100 ms.
            assert_eq!(late, [(Call::Read, Outcome::Unavailable)]);
            assert!(started_at.elapsed() <= ms(600));
        }
    }
}

/// The two voters that have missed the decisions may be tried first.
#[tokio::test(start_paused = true)]
async fn one_of_five_separated_voters_provides_its_values_within_the_write_timeout() {
    for informed in 0..5 {
        let mut cluster = Cluster::start(5).await.unwrap();
        let running = running_observer(&cluster).await;
        let lagging = [(informed + 1) % 5, (informed + 2) % 5];
        let net = cluster.net().clone();
        let addrs = Vec::from_iter(cluster.voters().iter().map(Network::local_addr));
        for (voter, other) in lagging
            .iter()
            .flat_map(|n| addrs.iter().map(|it| (*n, *it)))
        {
            net.cut(addrs[voter], other);
        }
        sleep(SETTLE_TIME).await;
        decide_all(cluster.voter(informed)).await;

        kill_all_but(&mut cluster, &[informed, lagging[0], lagging[1]]);
        let new = cluster.observer().await.unwrap();

        let calls = [&running, &new].map(|it| other_than(Outcome::Value(VALUE), it, WRITE_TIMEOUT));
        assert_eq!(join_all(calls).await, [[]; 2], "voter {informed}");
    }
}

/// Each download takes longer than the observer stays with a voter that has no quorum.
#[tokio::test(start_paused = true)]
async fn observer_that_visits_two_survivors_finishes_its_slow_downloads() {
    const TRANSFER_TIME: Duration = Duration::from_secs(6);

    let mut cluster = Cluster::start(5).await.unwrap();
    let value = vec![7_u8; 600_000];
    let cell = Once::<Vec<u8>>::writer(cluster.voter(0), "large");
    cell.write(value.clone()).await.unwrap();
    let observer = running_observer(&cluster).await;
    kill_all_but(&mut cluster, &[0, 1]);
    sleep(SETTLE_TIME).await;

    cluster.net().set_bytes_per_ms(100);
    let cell = Once::<Vec<u8>>::reader(&observer, "large");
    let found = timeout(TRANSFER_TIME + VAIN_VOTER_DELAY, cell.wait()).await;
    assert!(found == Ok(Ok(&value)));
}

/// How a voter keeps failing. It runs for this long each time, which may suffice to connect but not
/// to confirm a read.
#[derive(Debug, Clone, Copy)]
enum Flapping {
    CrashLoop(Duration),
    Pauses(Duration),
}

impl Flapping {
    async fn run(self, cluster: &mut Cluster, voter: usize) -> Infallible {
        let addr = cluster.voter(voter).local_addr();
        loop {
            match self {
                Self::CrashLoop(uptime) => {
                    cluster.kill(voter);
                    sleep(ms(600)).await;
                    cluster.restart(voter).await.unwrap();
                    sleep(uptime).await;
                }
                Self::Pauses(uptime) => {
                    cluster.net().isolate(addr);
                    sleep(ms(2_000)).await;
                    cluster.net().rejoin(addr);
                    sleep(uptime).await;
                }
            }
        }
    }
}

/// Delays the messages between `node` and a voter, in both directions.
fn set_latency(cluster: &Cluster, node: &Network, voter: usize, latency: Duration) {
    let (one, other) = (node.local_addr(), cluster.voter(voter).local_addr());
    cluster.net().set_latency(one, other, latency);
    cluster.net().set_latency(other, one, latency);
}

#[tokio::test(start_paused = true)]
async fn observers_get_decided_values_while_the_quorum_flaps() {
    let uptimes = [20, 100, 200, 350, 500].map(ms);
    let crash_loops = uptimes.map(Flapping::CrashLoop);
    let mut failures = Vec::new();

    for flapping in crash_loops.into_iter().chain(uptimes.map(Flapping::Pauses)) {
        let mut cluster = Cluster::start(3).await.unwrap();
        let leader = cluster.leader().await;
        let (dead, flapper) = ((leader + 1) % 3, (leader + 2) % 3);
        decide_all(cluster.voter(leader)).await;

        // Each observer makes its calls in another phase of the flapping.
        let mut observers = Vec::new();
        for _ in 0..5 {
            observers.push(running_observer(&cluster).await);
        }
        let calls = join_all((0..).zip(&observers).map(async |(phase, observer)| {
            sleep(ms(1_300 * phase)).await;
            without_value(observer).await
        }));

        set_latency(&cluster, cluster.voter(leader), flapper, ms(60));
        cluster.kill(dead);

        let missing = tokio::select! {
            biased;
            never = flapping.run(&mut cluster, flapper) => match never {},
            missing = calls => missing.concat(),
        };
        if !missing.is_empty() {
            failures.push((flapping, missing));
        }
    }
    assert!(failures.is_empty(), "{failures:?}");
}

/// The voter keeps reporting that it has lost its quorum, which must not cancel the download.
#[tokio::test(start_paused = true)]
async fn slow_download_finishes_while_the_quorum_flaps() {
    const TRANSFER_TIME: Duration = Duration::from_secs(2);

    let mut cluster = Cluster::start(3).await.unwrap();
    let leader = cluster.leader().await;
    let (dead, flapper) = ((leader + 1) % 3, (leader + 2) % 3);
    let value = vec![7_u8; 200_000];
    let cell = Once::<Vec<u8>>::writer(cluster.voter(leader), "large");
    cell.write(value.clone()).await.unwrap();
    let observer = running_observer(&cluster).await;

    cluster.net().set_bytes_per_ms(100);
    set_latency(&cluster, cluster.voter(leader), flapper, ms(60));
    cluster.kill(dead);

    let cell = Once::<Vec<u8>>::reader(&observer, "large");
    tokio::select! {
        biased;
        never = Flapping::Pauses(ms(350)).run(&mut cluster, flapper) => match never {},
        found = timeout(VALUE_TIMEOUT + TRANSFER_TIME, cell.wait()) => {
            assert!(found == Ok(Ok(&value)));
        }
    }
}

/// Only one voter can serve the observer's subscription, and its link never lasts for the whole
/// value. The observer must stay with the voter without a quorum until that has sent it.
#[tokio::test(start_paused = true)]
async fn slow_download_finishes_while_those_from_the_quorum_keep_failing() {
    const TRANSFER_TIME: Duration = Duration::from_secs(6);
    const UPTIME: Duration = Duration::from_secs(2);
    const DOWNTIME: Duration = Duration::from_secs(3);

    let cluster = Cluster::start(3).await.unwrap();
    let value = vec![7_u8; 600_000];
    let cell = Once::<Vec<u8>>::writer(cluster.voter(0), "large");
    cell.write(value.clone()).await.unwrap();
    let observer = running_observer(&cluster).await;

    let (net, observer_addr) = (cluster.net(), observer.local_addr());
    let [lone, flapper, unreachable] = [0, 1, 2].map(|n| cluster.voter(n).local_addr());
    let cut_lasting_links = || {
        net.cut(lone, flapper);
        net.cut(lone, unreachable);
        net.cut(observer_addr, unreachable);
    };
    cut_lasting_links();
    sleep(SETTLE_TIME).await;
    net.set_bytes_per_ms(100);

    let flapping = async {
        loop {
            sleep(UPTIME).await;
            net.cut(observer_addr, flapper);
            sleep(DOWNTIME).await;
            net.heal_all();
            cut_lasting_links();
        }
    };

    // The observer may try the flapper first.
    let limit = 2 * (UPTIME + DOWNTIME) + TRANSFER_TIME;
    let cell = Once::<Vec<u8>>::reader(&observer, "large");
    tokio::select! {
        biased;
        () = flapping => unreachable!(),
        found = timeout(limit, cell.wait()) => assert!(found == Ok(Ok(&value))),
    }
}

/// The flapper's pauses are too short to end its links, and writes get through between them. An
/// observer that has subscribed to the dead voter may try the flapper next.
#[tokio::test(start_paused = true)]
async fn observers_get_decided_values_while_a_voter_runs_only_for_moments() {
    for (dead, flapper) in [(1, 2), (2, 1)] {
        let mut cluster = Cluster::start(3).await.unwrap();
        let leader = cluster.leader().await;
        let (dead, flapper) = ((leader + dead) % 3, (leader + flapper) % 3);
        decide_all(cluster.voter(leader)).await;
        cluster.net().set_delay(ms(2), ms(2));

        let mut observers = Vec::new();
        let mut online = Vec::new();
        let mut writes = JoinSet::new();
        for _ in 0..6 {
            let observer = running_observer(&cluster).await;
            let empty = Once::<u32>::reader(&observer, "empty");
            empty.when().online().await;
            online.push(empty);
            observers.push(observer);
        }
        for (n, observer) in (1..).zip(&observers) {
            for step in 0..50 {
                let map = open_map(observer);
                writes.spawn(async move {
                    sleep(step * ms(100)).await;
                    map.write(n * 1_000 + step, VALUE).await
                });
            }
        }
        sleep(ms(1_200)).await;

        cluster.kill(dead);
        let addr = cluster.voter(flapper).local_addr();
        let pauses = async {
            loop {
                cluster.net().isolate(addr);
                sleep(ms(1_200)).await;
                cluster.net().rejoin(addr);
                sleep(ms(10)).await;
            }
        };
        let waits = join_all(observers.iter().map(async |observer| {
            let cell = Call::Wait.cell(observer);
            let limit = VALUE_TIMEOUT + VAIN_VOTER_DELAY;
            assert_eq!(timeout(limit, cell.wait()).await, Ok(Ok(&VALUE)));
        }));
        tokio::select! {
            biased;
            () = pauses => {}
            _ = waits => {}
        }
    }
}

/// The observer's link to the paused voter never times out, but nothing crosses it in time. Each
/// voter pauses once, so that of the subscription does too.
#[tokio::test(start_paused = true)]
async fn observer_leaves_a_connected_voter_that_sends_nothing() {
    for paused in 0..3 {
        let cluster = Cluster::start(3).await.unwrap();
        decide_all(cluster.voter(0)).await;
        let observer = running_observer(&cluster).await;
        set_latency(&cluster, &observer, paused, ms(60_000));

        let cell = Call::Wait.cell(&observer);
        let value = timeout(VAIN_VOTER_DELAY, cell.wait()).await;
        assert_eq!(value, Ok(Ok(&VALUE)), "voter {paused}");
    }
}

/// The key is decided after the reservation's first read, and the quorum begins to flap before its
/// acquisition arrives. Such a call has not subscribed to its key.
#[tokio::test(start_paused = true)]
async fn reservation_finds_a_key_that_was_decided_just_before_the_quorum_flaps() {
    const LATENCY: Duration = Duration::from_millis(100);
    let mut cluster = Cluster::start(3).await.unwrap();
    let leader = cluster.leader().await;
    let (dead, flapper) = ((leader + 1) % 3, (leader + 2) % 3);

    let observer = running_observer(&cluster).await;
    let map = open_map(&observer);
    set_latency(&cluster, &observer, leader, LATENCY);
    set_latency(&cluster, cluster.voter(leader), flapper, ms(60));
    sleep(SETTLE_TIME).await;

    let decide_and_flap = async {
        sleep(LATENCY + ms(10)).await;
        let on_leader = open_map(cluster.voter(leader));
        on_leader.write(0, VALUE).await.unwrap();

        cluster.kill(dead);
        Flapping::CrashLoop(ms(200))
            .run(&mut cluster, flapper)
            .await
    };
    let reserved = tokio::select! {
        biased;
        never = decide_and_flap => match never {},
        reserved = timeout(VALUE_TIMEOUT, map.reserve(0)) => reserved,
    };
    assert_eq!(decided(reserved.unwrap().unwrap()), Some(VALUE));
}

#[tokio::test(start_paused = true)]
async fn last_voter_may_lack_the_newest_key_which_then_never_seems_empty() {
    const NEWEST: u32 = 100;
    let mut cluster = Cluster::start(3).await.unwrap();
    decide_all(cluster.voter(1)).await;
    let observer = running_observer(&cluster).await;

    cluster.partition(&[0]);
    sleep(SETTLE_TIME).await;
    let map = open_map(&observer);
    map.write(NEWEST, 1).await.unwrap();
    kill_all_but(&mut cluster, &[0]);

    assert_eq!(without_value(&observer).await, []);
    assert_eq!(map.contains_key(&0).await, Ok(true));
    assert_eq!(
        map.get(&NEWEST).await,
        Err(OnceError::Offline(OfflineCause::NoResponse))
    );
}

#[tokio::test(start_paused = true)]
async fn voter_that_has_missed_the_decision_does_not_hide_one_that_has_it() {
    let mut cluster = Cluster::start(5).await.unwrap();
    let leader = cluster.leader().await;
    let (current, lagging) = ((leader + 1) % 5, (leader + 2) % 5);
    cluster.partition(&[lagging]);
    decide_all(cluster.voter(leader)).await;

    kill_all_but(&mut cluster, &[current, lagging]);
    cluster.heal();
    sleep(SETTLE_TIME).await;
    let observer = cluster.observer().await.unwrap();

    for node in [cluster.voter(lagging), &observer] {
        assert_eq!(without_value(node).await, []);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_first_read_waits_for_a_voter_that_has_missed_the_decisions() {
    for lagging in 0..2 {
        let mut cluster = Cluster::start(5).await.unwrap();
        cluster.partition(&[lagging]);
        sleep(SETTLE_TIME).await;
        decide_all(cluster.voter(1 - lagging)).await;

        kill_all_but(&mut cluster, &[0, 1]);
        cluster.heal();
        let map = open_map(&running_observer(&cluster).await);
        assert_eq!(map.get(&0).await, Ok(Some(VALUE)));

        for key in 1..10 {
            let read = timeout(ms(50), map.get(&key)).await;
            assert_eq!(read, Ok(Ok(Some(VALUE))), "voter {lagging} lags");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn voter_that_restarts_alone_serves_its_values() {
    let mut cluster = Cluster::start(3).await.unwrap();
    decide_all(cluster.voter(1)).await;
    kill_all_but(&mut cluster, &[]);

    let early = cluster.observer().await.unwrap();
    let cell = Call::Wait.cell(&early);
    assert!(timeout(SETTLE_TIME, cell.wait()).await.is_err());

    cluster.restart(0).await.unwrap();
    let late = cluster.observer().await.unwrap();
    let missing = join_all([cluster.voter(0), &late].map(without_value)).await;
    assert_eq!(missing, [[]; 2]);

    // This observer redials with a backoff.
    assert_eq!(timeout(2 * SETTLE_TIME, cell.wait()).await, Ok(Ok(&VALUE)));
}

#[tokio::test(start_paused = true)]
async fn calls_that_wait_for_the_quorum_do_not_delay_decided_values() {
    let mut cluster = Cluster::start(3).await.unwrap();
    decide_all(cluster.voter(1)).await;
    let observer = running_observer(&cluster).await;
    kill_all_but(&mut cluster, &[0]);

    // These are more than admission and the link let through.
    let mut stuck = JoinSet::new();
    for key in 100..400 {
        let map = open_map(&observer);
        stuck.spawn(async move { while map.get(&key).await.is_err() {} });
    }
    sleep(SETTLE_TIME).await;

    assert_eq!(without_value(&observer).await, []);
    assert!(stuck.try_join_next().is_none());
}

#[tokio::test(start_paused = true)]
async fn unused_handles_do_not_delay_decided_values() {
    let mut cluster = Cluster::start(3).await.unwrap();
    decide_all(cluster.voter(1)).await;
    kill_all_but(&mut cluster, &[0]);
    cluster.net().set_delay(ms(10), ms(10));

    let observer = cluster.observer().await.unwrap();
    let unused = (0..2_000).map(|n| Once::<u32>::reader(&observer, format!("unused {n}")));
    let _unused = Vec::from_iter(unused);

    let waits = CALLS.map(async |call| {
        let cell = call.cell(&observer);
        let value = timeout(VALUE_TIMEOUT, cell.wait()).await;
        assert_eq!(value, Ok(Ok(&VALUE)), "{call:?}");
    });
    join_all(waits).await;
}

#[tokio::test(start_paused = true)]
async fn listed_cell_has_its_value_without_a_quorum() {
    let mut cluster = crate::support::simulated::Cluster::start(1, 3).await;
    let cell = Once::<u8>::writer(&cluster.voters[1], "seed");
    cell.write(7).await.unwrap();
    let observer = cluster.observer(0).await;
    let listed = DecidedCells::new(&observer, "").next().await;

    for voter in cluster.voters.drain(1..) {
        cluster.net.kill(voter.local_addr());
    }
    let value = listed.unwrap().unwrap().encoded_value(&observer).await;
    assert_eq!(value, Ok(vec![7]));
}

/// The slots are decided on the other side of a partition, so reporting one as empty would be
/// wrong.
#[tokio::test(start_paused = true)]
async fn slot_that_the_last_voter_lacks_is_never_taken_for_empty() {
    for survivor in 0..3 {
        let mut cluster = Cluster::start(3).await.unwrap();
        let running = running_observer(&cluster).await;
        cluster.partition(&[survivor]);
        sleep(SETTLE_TIME).await;
        decide_all(cluster.voter((survivor + 1) % 3)).await;

        kill_all_but(&mut cluster, &[survivor]);
        let new = cluster.observer().await.unwrap();

        for node in [cluster.voter(survivor), &running, &new] {
            let ended = other_than(Outcome::Unavailable, node, 2 * WRITE_TIMEOUT).await;
            assert_eq!(ended, []);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn writes_expiring_misses_and_being_online_still_need_a_quorum() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let expiring = |node: &Network| OnceMap::<u32, u32>::expiring(node, "entries", ms(3_600_000));
    expiring(cluster.voter(1)).write(0, VALUE).await.unwrap();
    decide_all(cluster.voter(1)).await;
    kill_all_but(&mut cluster, &[0]);
    sleep(SETTLE_TIME).await;

    let observer = cluster.observer().await.unwrap();
    let cell = Call::Wait.cell(&observer);
    assert_eq!(timeout(VALUE_TIMEOUT, cell.wait()).await, Ok(Ok(&VALUE)));

    assert!(cell.write(1).await.is_err());
    assert!(timeout(SETTLE_TIME, cell.when().online()).await.is_err());
    let entry = expiring(&observer).get(&1).await;
    assert_eq!(entry, Err(OnceError::Offline(OfflineCause::NoResponse)));
}
