//! Leases: one holder at a time, who is replaced when it dies, and slots that are shared evenly.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::support::simulated::*;
use raft_once::lease::{Change, Holder, Lease, Leases, Share};
use raft_once::testing::SimNet;
use raft_once::{Network, OnceError, TicketScope};
use tokio::sync::{Mutex, mpsc};

const TTL: Duration = Duration::from_secs(15);

/// The time that a takeover may need in addition to the TTL.
const MARGIN: Duration = Duration::from_secs(2);

fn open(node: &Network) -> Leases {
    Leases::new(node, "tests")
}

async fn acquire(node: &Network, name: &str) -> Lease {
    let acquired = within("it is acquired", STEP_TIMEOUT, open(node).acquire(name)).await;
    acquired.expect("a quorum is up")
}

async fn is_free(node: &Network, name: &str) -> bool {
    open(node).try_acquire(name).await.unwrap().is_some()
}

#[tokio::test(start_paused = true)]
async fn lease_goes_from_one_holder_to_the_next_with_growing_tokens() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    let mut last = acquire(&nodes[0], "a").await;
    for turn in 1..12 {
        let next = nodes[turn % nodes.len()].clone();
        assert!(!is_free(&next, "a").await);
        let waiting = tokio::spawn(async move { acquire(&next, "a").await });
        tokio::time::sleep(ms(30)).await;
        assert!(!waiting.is_finished() && last.is_held());
        let token = last.token();
        match turn % 2 {
            0 => last.release().await.unwrap(),
            _ => drop(last),
        }
        last = within("the next one holds it", MARGIN, waiting)
            .await
            .unwrap();
        assert!(last.token() > token);
    }
}

#[tokio::test(start_paused = true)]
async fn partitioned_holder_stops_before_another_one_starts() {
    let cluster = Cluster::start(2, 3).await;
    let (holder, other) = (cluster.observer(0).await, cluster.observer(1).await);
    let lease = acquire(&holder, "a").await;
    // It was renewed meanwhile.
    tokio::time::sleep(3 * TTL).await;
    assert!(lease.is_held());
    cluster.net.isolate(holder.local_addr());
    let waiting = acquire(&other, "a");
    tokio::pin!(waiting);
    tokio::select! {
        () = lease.lost() => {}
        _ = &mut waiting => panic!("two hold it"),
    }
    assert!(!lease.is_held());
    let next = within("it is taken over", TTL / 5 + MARGIN, waiting).await;
    assert!(next.token() > lease.token());
}

#[tokio::test(start_paused = true)]
async fn lost_lease_is_given_away_only_when_its_program_has_had_time_to_stop() {
    let cluster = Cluster::start(11, 3).await;
    let (holder, other) = (cluster.observer(0).await, cluster.observer(1).await);
    let ttl = 4 * TTL;
    for stops_early in [true, false] {
        let lease = open(&holder).ttl(ttl).acquire("a").await.unwrap();
        cluster.net.isolate(holder.local_addr());
        lease.lost().await;
        // The holder could release its leases now, but its program is still working.
        cluster.net.rejoin(holder.local_addr());
        let waiting = acquire(&other, "a");
        tokio::pin!(waiting);
        let too_early = tokio::time::timeout(ttl / 10, &mut waiting).await;
        assert!(too_early.is_err(), "two work at the same time");
        let limit = if stops_early {
            MARGIN
        } else {
            ttl / 10 + MARGIN
        };
        let still_works = (!stops_early).then_some(lease);
        drop(within("it is taken over", limit, waiting).await);
        drop(still_works);
    }
}

#[tokio::test(start_paused = true)]
async fn leases_outlive_a_leader_and_a_dead_holder_is_replaced_after_it() {
    let cluster = Cluster::start(3, 3).await;
    cluster.elect(0).await;
    let (living, dead) = (cluster.observer(1).await, cluster.observer(1).await);
    let (kept, left) = (acquire(&living, "kept").await, acquire(&dead, "left").await);
    // The Raft leader and a lease holder die simultaneously.
    cluster.net.kill(dead.local_addr());
    cluster.net.kill(addr(0));
    let next = acquire(&cluster.voters[2], "left");
    let next = within("it is taken over", TTL + 2 * MARGIN, next).await;
    assert!(next.token() > left.token() && !left.is_held());
    assert!(kept.is_held());
    assert!(!is_free(&cluster.voters[1], "kept").await);
}

#[tokio::test(start_paused = true)]
async fn shutdown_releases_leases_whose_holders_react() {
    let cluster = Cluster::start(4, 3).await;
    for node in [cluster.observer(0).await, cluster.voters[2].clone()] {
        let leases: Vec<Lease> = futures::future::join_all((0..100).map(|n| {
            let leases = open(&node);
            async move { leases.acquire(format!("lease {n}")).await.unwrap() }
        }))
        .await;
        let holder = async move {
            leases[0].lost().await;
            assert!(leases.iter().all(|lease| !lease.is_held()));
        };
        tokio::join!(node.shutdown(), holder);
        let next = acquire(&cluster.voters[0], "lease 42");
        drop(within("it is free", MARGIN, next).await);
        let error = open(&node).acquire("a").await.unwrap_err();
        assert_eq!(error, OnceError::NetworkDown);
    }
}

#[tokio::test(start_paused = true)]
async fn canceled_acquisition_leaves_nothing_behind() {
    let cluster = Cluster::start(5, 3).await;
    let leases = open(&cluster.observer(0).await);
    cluster.net.set_delay(ms(3), ms(3));
    let mut acquired = 0;
    for timeout_ms in 0..80 {
        let tried = tokio::time::timeout(ms(timeout_ms), leases.acquire("a")).await;
        acquired += usize::from(matches!(&tried, Ok(Ok(_))));
        drop(tried);
        let next = acquire(&cluster.voters[1], "a");
        drop(within("it is free", MARGIN, next).await);
    }
    // The other acquisitions were canceled in flight.
    assert!((1..80).contains(&acquired), "{acquired}");
}

/// In real time: simulated time does not wait for the real disk.
#[tokio::test]
async fn restarted_voter_reacquires_its_own_lease_immediately() {
    let (net, dir) = (SimNet::new(6), tempfile::tempdir().unwrap());
    let start = async |name: &str| {
        let mut builder = voter(&net, name).voters(voter_list(3));
        if name == "a" {
            builder = builder.data_dir(dir.path());
        }
        builder.start().await.unwrap()
    };
    let (a, b, _c) = (start("a").await, start("b").await, start("c").await);
    let lease = acquire(&a, "mine").await;
    let token = lease.token();
    // The other voters are not notified of the shutdown.
    net.kill(a.local_addr());
    a.shutdown().await;
    let a = start("a").await;
    assert!(!is_free(&b, "mine").await);
    // Long before the lease of a dead holder is free.
    let reacquired = within("it is back", TTL * 2 / 3, acquire(&a, "mine")).await;
    assert!(reacquired.token() > token);
}

#[tokio::test(start_paused = true)]
async fn holders_are_listed_and_watched_by_name() {
    let cluster = Cluster::start(7, 3).await;
    let observer = cluster.observer(0).await;
    let mut watch = open(&observer).watch();
    let mut next = async || -> Vec<(String, String)> {
        let holders = within("a change arrives", STEP_TIMEOUT, watch.next()).await;
        let holders = holders.unwrap().unwrap().into_iter();
        holders
            .map(|Holder { lease, who, .. }| (lease, who))
            .collect()
    };
    assert_eq!(next().await, []);
    let mut watch_a = open(&observer).watch_holder("a");
    let mut next_of_a = async || {
        let holder = within("a change of a arrives", STEP_TIMEOUT, watch_a.next()).await;
        let holder = holder.unwrap().unwrap();
        holder.map(|Holder { lease, who, .. }| (lease, who))
    };
    assert_eq!(next_of_a().await, None);
    let leases = open(&cluster.voters[1]).identity("replica");
    let (a, b) = (
        leases.acquire("a").await.unwrap(),
        leases.acquire("b").await.unwrap(),
    );
    let of = |name: &str| (name.to_string(), "replica".to_string());
    while next().await != [of("a"), of("b")] {}
    let held = open(&observer).holders().await.unwrap();
    assert_eq!(
        held.iter().map(|held| held.token).collect::<Vec<_>>(),
        [a.token(), b.token()]
    );
    assert_eq!(next_of_a().await, Some(of("a")));
    drop(a);
    while next().await != [of("b")] {}
    // The change of `b` produced no event.
    assert_eq!(next_of_a().await, None);
}

#[tokio::test(start_paused = true)]
async fn queued_leases_are_granted_in_fifo_order_and_list_their_waiters() {
    let cluster = Cluster::start(13, 3).await;
    let nodes = cluster.with_observer().await;
    let first = acquire(&nodes[0], "a").await;
    let mut waiting = Vec::new();
    for (node, who) in nodes.iter().zip(["one", "two", "three"]) {
        let leases = open(node).identity(who).in_order();
        waiting.push(tokio::spawn(async move { leases.acquire("a").await }));
        let queued = async {
            while open(&nodes[0]).queues().await.unwrap()[0].waiting.len() < waiting.len() {
                tokio::time::sleep(ms(10)).await;
            }
        };
        within("it waits", STEP_TIMEOUT, queued).await;
    }
    let queues = open(&nodes[0]).queues().await.unwrap();
    assert_eq!(queues.len(), 1, "{queues:?}");
    assert_eq!(queues[0].holder.as_ref().unwrap().token, first.token());
    assert_eq!(queues[0].waiting, ["one", "two", "three"]);
    // A later caller does not overtake the queue.
    let late = open(&nodes[0]).in_order();
    assert!(late.try_acquire("a").await.unwrap().is_none());
    // A canceled waiter does not delay those behind it.
    waiting.remove(1).abort();
    first.release().await.unwrap();
    for who in ["one", "three"] {
        let next = within("it is its turn", STEP_TIMEOUT, waiting.remove(0)).await;
        let lease = next.unwrap().unwrap();
        let holders = open(&nodes[0]).holders().await.unwrap();
        assert_eq!(holders[0].who, who);
        lease.release().await.unwrap();
    }
    assert!(late.try_acquire("a").await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn one_holder_leads_at_a_time_and_a_partitioned_one_leads_again_later() {
    let cluster = Cluster::start(13, 3).await;
    let (started, mut starts) = mpsc::unbounded_channel();
    let alone = Arc::new(Mutex::new(()));
    let lead = |node: &Network, name: &'static str| {
        let (leases, alone, started) = (open(node), alone.clone(), started.clone());
        tokio::spawn(async move {
            // It does not keep the lease.
            let work = |_| async {
                let _alone = alone.try_lock().expect("there is one lease holder");
                started.send(name).unwrap();
                std::future::pending::<()>().await;
            };
            leases.lead("leader", work).await
        })
    };
    let (a, b) = (cluster.observer(0).await, cluster.observer(1).await);
    let first = lead(&a, "a");
    assert_eq!(starts.recv().await, Some("a"));
    let second = lead(&b, "b");
    tokio::time::sleep(3 * TTL).await;
    assert!(starts.is_empty());
    cluster.net.isolate(a.local_addr());
    let next = within("b leads", TTL + MARGIN, starts.recv()).await;
    assert_eq!(next, Some("b"));
    cluster.net.rejoin(a.local_addr());
    second.abort();
    let next = within("a leads again", STEP_TIMEOUT, starts.recv()).await;
    assert_eq!(next, Some("a"));
    a.shutdown().await;
    assert_eq!(first.await.unwrap(), Err(OnceError::NetworkDown));
}

#[tokio::test(start_paused = true)]
async fn work_that_ends_or_panics_frees_its_lease() {
    let cluster = Cluster::start(14, 3).await;
    let leases = open(&cluster.voters[0]);
    let name = leases.lead("a", async |lease| lease.name().to_owned());
    assert_eq!(name.await, Ok("a".into()));
    drop(within("it is free", MARGIN, acquire(&cluster.voters[1], "a")).await);
    let panics = async move {
        leases
            .lead("a", async |_| -> () { panic!("on purpose") })
            .await
    };
    assert!(tokio::spawn(panics).await.unwrap_err().is_panic());
    drop(within("it is free", MARGIN, acquire(&cluster.voters[1], "a")).await);
}

#[tokio::test(start_paused = true)]
async fn ticket_decides_who_may_hold_leases() {
    let cluster = Cluster::start(8, 3).await;
    let _held = acquire(&cluster.voters[0], "a").await;
    let join = async |scope: TicketScope| {
        let ticket = cluster.voters[0].ticket_for(scope).unwrap();
        Network::join_simulated(ticket, &cluster.net).await.unwrap()
    };
    let reader = join(TicketScope::read()).await;
    assert_eq!(open(&reader).holders().await.unwrap().len(), 1);
    let denied = open(&reader).acquire("b").await.unwrap_err();
    assert!(matches!(denied, OnceError::Denied(_)));
    let elsewhere = join(TicketScope::run().name("x").namespace("elsewhere")).await;
    let denied = open(&elsewhere).try_acquire("b").await.unwrap_err();
    assert!(matches!(denied, OnceError::Denied(_)));
    let inside = join(TicketScope::run().name("y").namespace("tests")).await;
    assert!(is_free(&inside, "b").await);
}

#[tokio::test(start_paused = true)]
async fn impossible_requests_are_refused() {
    let cluster = Cluster::start(9, 1).await;
    let leases = open(&cluster.voters[0]);
    let refused = [
        leases.acquire("").await.err(),
        leases.acquire("\u{1}a").await.err(),
        leases.ttl(ms(10)).acquire("a").await.err(),
        leases.identity("a\nb").acquire("a").await.err(),
        leases.share(3..3).await.err(),
    ];
    for error in refused {
        assert!(matches!(error, Some(OnceError::Invalid(_))), "{error:?}");
    }
}

const SLOTS: u32 = 64;

/// A replica, and the slots that it knows to be its own.
struct Replica {
    share: Share,
    slots: BTreeSet<u32>,
}

impl Replica {
    async fn join(node: &Network) -> Self {
        let share = open(node).share(0..SLOTS).await.unwrap();
        let slots = BTreeSet::new();
        Self { share, slots }
    }

    fn apply(&mut self, change: Change) {
        let is_new = match change {
            Change::Gained(slot, _) => self.slots.insert(slot),
            Change::Lost(slot) => self.slots.remove(&slot),
        };
        assert!(is_new, "{change:?}");
    }
}

/// Waits until the replicas hold `counts` slots, and asserts that no slot ever has two holders.
async fn wait_for_division(replicas: &mut [Replica], counts: &[usize]) {
    let dividing = async {
        loop {
            for replica in &mut *replicas {
                while let Ok(change) = tokio::time::timeout(ms(1), replica.share.next()).await {
                    replica.apply(change.expect("the node is running"));
                }
            }
            let relied_on = |slot: u32| {
                let holders = replicas.iter().filter(|replica| replica.share.holds(slot));
                holders.count()
            };
            assert!((0..SLOTS).all(|slot| relied_on(slot) <= 1));
            let held: Vec<usize> = replicas.iter().map(|replica| replica.slots.len()).collect();
            if held == counts && (0..SLOTS).all(|slot| relied_on(slot) == 1) {
                return;
            }
        }
    };
    within("the slots are divided", STEP_TIMEOUT, dividing).await;
}

#[tokio::test(start_paused = true)]
async fn slots_are_shared_evenly_among_live_members() {
    let cluster = Cluster::start(10, 3).await;
    let mut replicas = vec![Replica::join(&cluster.voters[0]).await];
    wait_for_division(&mut replicas, &[64]).await;
    let dies = cluster.observer(0).await;
    replicas.push(Replica::join(&dies).await);
    wait_for_division(&mut replicas, &[32, 32]).await;
    replicas.push(Replica::join(&cluster.voters[2]).await);
    wait_for_division(&mut replicas, &[22, 21, 21]).await;
    cluster.net.kill(dies.local_addr());
    // The dead replica is still polled, in case it relies on its slots for too long.
    wait_for_division(&mut replicas, &[32, 0, 32]).await;
    drop(replicas.remove(1));
    drop(replicas.remove(0));
    wait_for_division(&mut replicas, &[64]).await;
    cluster.shutdown().await;
    let mut last = replicas.remove(0);
    while let Some(change) = last.share.next().await {
        last.apply(change);
    }
    assert!(last.slots.is_empty());
}

#[tokio::test(start_paused = true)]
async fn two_shares_of_one_handle_are_two_members() {
    let cluster = Cluster::start(12, 3).await;
    let leases = open(&cluster.observer(0).await);
    let mut replicas = Vec::new();
    for _ in 0..2 {
        replicas.push(Replica {
            share: leases.clone().share(0..SLOTS).await.unwrap(),
            slots: BTreeSet::new(),
        });
    }
    wait_for_division(&mut replicas, &[32, 32]).await;
    drop(replicas.remove(0));
    wait_for_division(&mut replicas, &[64]).await;
}

/// The deposed leader receives no renewals from the holder.
#[tokio::test(start_paused = true)]
async fn deposed_leader_expires_no_leases() {
    for seed in 30..36 {
        let cluster = Cluster::start(seed, 3).await;
        cluster.elect(0).await;
        let holder = cluster.observer(0).await;
        let leases = open(&holder);
        let first = leases.acquire("first").await.unwrap();
        cluster.net.cut(addr(0), addr(1));
        cluster.net.cut(addr(0), addr(2));
        tokio::time::sleep(2 * TTL).await;
        // With its connection to the new leader cut, the holder may send its request to the old
        // one.
        let is_leader =
            |voter: &&Network| Some(voter.node_id()) == cluster.voters[1].status().leader;
        let leader = cluster.voters.iter().find(is_leader).unwrap();
        cluster.net.cut(holder.local_addr(), leader.local_addr());
        let second = within("it is acquired", STEP_TIMEOUT, leases.acquire("second")).await;
        assert!(second.is_ok() && first.is_held(), "seed {seed}");
    }
}

/// The node runs on a separate runtime, which the program blocks.
#[test]
fn holder_learns_of_a_lost_lease_although_its_nodes_runtime_is_blocked() {
    let runtime = || {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        builder.worker_threads(1).enable_all().build().unwrap()
    };
    let (node_runtime, program_runtime) = (runtime(), runtime());
    let acquired = async {
        let network = Network::new("demo").await.unwrap();
        let leases = open(&network).ttl(Duration::from_secs(1));
        (leases.acquire("a").await.unwrap(), network)
    };
    let (lease, _network) = node_runtime.block_on(acquired);
    let (release, released) = std::sync::mpsc::channel::<()>();
    node_runtime.spawn(async move { released.recv() });
    let lost =
        program_runtime.block_on(async { tokio::time::timeout(STEP_TIMEOUT, lease.lost()).await });
    drop(release);
    assert!(lost.is_ok() && !lease.is_held());
}
