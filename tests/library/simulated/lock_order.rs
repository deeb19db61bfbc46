//! Queued leases: waiters are served in FIFO order, and a cancelled waiter leaves nothing behind.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, poll};
use raft_once::Network;
use raft_once::lease::{Lease, Leases};
use tokio::time::{sleep, timeout};

use crate::support::simulated::*;

/// Longer than any test, so that no lease or queue entry disappears because it expires.
const TTL: Duration = Duration::from_secs(3_600);

/// Shorter than the 15 s after which a waiter checks the queue without having been woken.
const PROMPTLY: Duration = Duration::from_secs(10);

fn queued(node: &Network) -> Leases {
    Leases::new(node, "tests").ttl(TTL).in_order()
}

/// Starts a waiter that returns its fencing token, which shows when it was served.
fn spawn_waiter(leases: Leases) -> tokio::task::JoinHandle<u64> {
    tokio::spawn(async move { leases.acquire("a").await.unwrap().token().as_u64() })
}

/// The test deliberately does not check that a waiter is queued before it starts the next one.
/// Joining the queue takes a few round trips, and must not depend on any later event.
#[test]
fn waiters_are_served_in_the_order_of_their_calls() {
    for_seeds(0..4, async |seed| {
        let cluster = Cluster::start(seed, 3).await;
        let nodes = cluster.with_observer().await;
        cluster.net.set_delay(ms(1), ms(3));
        let held = queued(&nodes[0]).acquire("a").await.unwrap();
        let mut waiters = Vec::new();
        for node in nodes.iter().cycle().take(24) {
            waiters.push(spawn_waiter(queued(node)));
            sleep(ms(200)).await;
        }
        held.release().await.unwrap();
        let served = futures::future::try_join_all(waiters);
        let tokens = within("all are served", STEP_TIMEOUT, served)
            .await
            .unwrap();
        assert!(tokens.is_sorted(), "{tokens:?}");
    });
}

#[tokio::test(start_paused = true)]
async fn burst_of_waiters_is_served_before_a_later_one() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    cluster.net.set_delay(ms(1), ms(3));
    let held = queued(&nodes[0]).acquire("a").await.unwrap();
    // More waiters than an empty queue has entry names.
    let burst = nodes.iter().cycle().take(60);
    let burst: Vec<_> = burst.map(|node| spawn_waiter(queued(node))).collect();
    sleep(ms(500)).await;
    let late = spawn_waiter(queued(&nodes[0]));
    held.release().await.unwrap();
    let served = futures::future::try_join_all(burst);
    let tokens = within("all are served", STEP_TIMEOUT, served)
        .await
        .unwrap();
    let late = late.await.unwrap();
    assert!(
        tokens.iter().all(|token| *token < late),
        "{late} {tokens:?}"
    );
}

/// Polls `future` at most `polls` times, each time after it was woken, and then drops it without
/// another poll. If `is_late`, the drop waits for the next wake-up, so that the response to the
/// pending request has arrived. Returns whether the future completed.
async fn drop_after(polls: usize, is_late: bool, future: impl Future) -> bool {
    let mut future = Box::pin(future);
    let mut remaining = polls;
    poll_fn(|context| {
        if remaining == 0 {
            return Poll::Ready(false);
        }
        remaining -= 1;
        match future.as_mut().poll(context) {
            Poll::Ready(_) => Poll::Ready(true),
            Poll::Pending if remaining == 0 && !is_late => Poll::Ready(false),
            Poll::Pending => Poll::Pending,
        }
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn acquire_dropped_at_any_await_point_leaves_no_entry_or_lease() {
    let cluster = Cluster::start(2, 3).await;
    let nodes = cluster.with_observer().await;
    cluster.net.set_delay(ms(1), ms(3));
    let other = queued(&nodes[0]);
    for node in &nodes {
        let leases = queued(node);
        // Keeps the session alive, as another lease of the same program would.
        let _unrelated = leases.acquire("unrelated").await.unwrap();
        for is_late in [false, true] {
            for polls in 1.. {
                let held = other.acquire("a").await.unwrap();
                let release = async move {
                    sleep(ms(100)).await;
                    held.release().await.unwrap();
                };
                let release = tokio::spawn(release);
                let is_complete = drop_after(polls, is_late, leases.acquire("a")).await;
                release.await.unwrap();
                // Cleanup runs in the background and needs only a few round trips.
                sleep(ms(200)).await;
                // This succeeds only if the lease is free and its queue is empty.
                let free = other.try_acquire("a").await.unwrap();
                let free = free.unwrap_or_else(|| panic!("left behind after {polls} polls"));
                free.release().await.unwrap();
                if is_complete {
                    assert!(polls > 3, "only {polls} await points");
                    break;
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn acquisition_whose_response_is_lost_is_released() {
    let cluster = Cluster::start(2, 3).await;
    let observer = cluster.observer(0).await;
    let other = Leases::new(&cluster.voters[0], "locks");
    let leases = Leases::new(&observer, "locks").ttl(Duration::from_secs(120));
    // Keeps the session alive, whose end would free the lease too.
    let unrelated = leases.acquire("unrelated").await.unwrap();
    let addr = observer.local_addr();
    for voter in &cluster.voters {
        cluster.net.set_latency(voter.local_addr(), addr, ms(100));
    }
    let lose_response = async {
        while other.holder("a").await.unwrap().is_none() {
            sleep(ms(1)).await;
        }
        cluster.net.isolate(addr);
    };
    let (result, ()) = tokio::join!(leases.try_acquire("a"), lose_response);
    assert!(result.is_err(), "{result:?}");
    cluster.net.rejoin(addr);
    sleep(Duration::from_secs(20)).await;
    assert!(unrelated.is_held());
    assert!(other.try_acquire("a").await.unwrap().is_some());
}

#[tokio::test(start_paused = true)]
async fn waiter_whose_entry_expired_rejoins_at_the_back() {
    let cluster = Cluster::start(3, 3).await;
    let (voter, observer) = (&cluster.voters[0], cluster.observer(0).await);
    let held = queued(voter).acquire("a").await.unwrap();
    let short = Duration::from_secs(2);
    let partitioned = spawn_waiter(queued(&observer).ttl(short));
    sleep(ms(200)).await;
    let second = spawn_waiter(queued(voter));
    cluster.net.isolate(observer.local_addr());
    sleep(2 * short).await;
    cluster.net.rejoin(observer.local_addr());
    held.release().await.unwrap();
    let served = futures::future::try_join(second, partitioned);
    let (second, partitioned) = within("both are served", STEP_TIMEOUT, served)
        .await
        .unwrap();
    assert!(second < partitioned);
}

/// Returns the messages per waiter that serve a queue in which each waiter is another observer.
async fn messages_per_waiter(waiters: u64) -> u64 {
    let cluster = Cluster::start(4, 3).await;
    let mut observers = Vec::new();
    for _ in 0..waiters {
        observers.push(cluster.observer(0).await);
    }
    cluster.net.set_delay(ms(1), ms(3));
    let held = queued(&cluster.voters[0]).acquire("a").await.unwrap();
    let queue: Vec<_> = observers.iter().map(queued).map(spawn_waiter).collect();
    sleep(ms(1_000)).await;
    let before = cluster.net.counts().delivered;
    held.release().await.unwrap();
    let served = futures::future::try_join_all(queue);
    within("all are served", PROMPTLY, served).await.unwrap();
    let messages = cluster.net.counts().delivered - before;
    cluster.shutdown().await;
    messages / waiters
}

#[test]
fn messages_per_waiter_do_not_grow_with_the_queue() {
    let short = run_seeded(0, messages_per_waiter(8));
    let long = run_seeded(0, messages_per_waiter(40));
    assert!(long < short + short / 4, "{short} and {long} messages");
}

#[tokio::test(start_paused = true)]
async fn waiter_whose_predecessor_gives_up_stays_behind_earlier_ones() {
    let cluster = Cluster::start(5, 3).await;
    let observer = cluster.observer(0).await;
    let held = queued(&observer).acquire("a").await.unwrap();
    let mut waiters = Vec::new();
    for _ in 0..3 {
        let leases = queued(&observer);
        waiters.push(tokio::spawn(async move { leases.acquire("a").await }));
        sleep(ms(200)).await;
    }
    let [first, second, third] = waiters.try_into().unwrap();
    second.abort();
    sleep(ms(200)).await;
    drop(held);
    let held = within("the first is served", PROMPTLY, first)
        .await
        .unwrap();
    sleep(ms(200)).await;
    assert!(!third.is_finished());
    drop(held);
    let last = within("the third is served", PROMPTLY, third)
        .await
        .unwrap();
    assert!(last.unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn waiter_is_woken_when_the_holder_and_its_predecessor_expire() {
    let cluster = Cluster::start(6, 3).await;
    let (dying, survivor) = (cluster.observer(0).await, cluster.observer(0).await);
    let _held = queued(&dying).ttl(ms(4_000)).acquire("a").await.unwrap();
    let _predecessor = spawn_waiter(queued(&dying).ttl(ms(2_000)));
    sleep(ms(200)).await;
    let waiter = spawn_waiter(queued(&survivor));
    sleep(ms(200)).await;
    cluster.net.isolate(dying.local_addr());
    within("it is served", PROMPTLY, waiter).await.unwrap();
}

type Call = BoxFuture<'static, Lease>;

/// Returns `count` calls that have been polled once, in order. Each has its own handle, whose
/// identity is its number.
async fn polled_calls(node: &Network, count: usize) -> Vec<Call> {
    let mut calls = Vec::new();
    for number in 0..count {
        let leases = queued(node).identity(number.to_string());
        let mut call = async move { leases.acquire("a").await.unwrap() }.boxed();
        assert!(poll!(&mut call).is_pending());
        calls.push(call);
    }
    calls
}

/// Runs `calls`, the last one first, and checks that they are served in their order.
async fn assert_served_in_order(calls: Vec<Call>) {
    let spawn = |call: Call| tokio::spawn(call.map(|lease| lease.token()));
    let served = futures::future::try_join_all(calls.into_iter().rev().map(spawn));
    let tokens = within("all are served", PROMPTLY, served).await.unwrap();
    assert!(tokens.iter().rev().is_sorted(), "{tokens:?}");
}

#[test]
fn calls_of_one_node_keep_the_order_of_their_first_polls() {
    for_seeds(0..2, async |seed| {
        let cluster = Cluster::start(seed, 3).await;
        let nodes = cluster.with_observer().await;
        cluster.net.set_delay(ms(1), ms(3));
        for node in &nodes {
            assert_served_in_order(polled_calls(node, 20).await).await;
        }
    });
}

#[tokio::test(start_paused = true)]
async fn calls_that_stop_before_they_have_joined_are_overtaken_in_order() {
    let cluster = Cluster::start(7, 3).await;
    let observer = cluster.observer(0).await;
    cluster.net.set_delay(ms(1), ms(3));

    // A roll call for each would take longer than the test allows.
    let mut stopped = polled_calls(&observer, 60).await;
    let running = stopped.split_off(40);
    drop(stopped.remove(1));
    assert_served_in_order(running).await;

    let resumed = stopped.into_iter().map(|call| call.map(drop));
    let resumed = futures::future::join_all(resumed);
    within("the others are served too", PROMPTLY, resumed).await;
}

#[tokio::test(start_paused = true)]
async fn call_that_is_polled_once_behind_a_waiter_gets_no_entry() {
    let cluster = Cluster::start(8, 3).await;
    let observer = cluster.observer(0).await;
    let held = queued(&observer).acquire("a").await.unwrap();

    // The node reads the queue before some of these calls, and not before others.
    let (mut waiters, mut stopped) = (Vec::new(), Vec::new());
    for _ in 0..6 {
        waiters.push(spawn_waiter(queued(&observer)));
        sleep(ms(4_000)).await;
        stopped.push(polled_calls(&observer, 1).await);
    }

    drop(held);
    let served = futures::future::try_join_all(waiters);
    within("all are served", PROMPTLY, served).await.unwrap();
}

/// Returns a call that has joined the queue, and that is not polled again.
async fn stopped_waiter(leases: Leases) -> Call {
    let mut call = async move { leases.acquire("a").await.unwrap() }.boxed();
    assert!(timeout(ms(500), &mut call).await.is_err());
    call
}

#[tokio::test(start_paused = true)]
async fn stopped_waiter_whose_entry_expired_blocks_no_other() {
    let cluster = Cluster::start(9, 3).await;
    let observer = cluster.observer(0).await;
    let held = queued(&cluster.voters[0]).acquire("a").await.unwrap();
    let _stopped = stopped_waiter(queued(&observer).ttl(ms(2_000))).await;
    let second = spawn_waiter(queued(&observer));
    sleep(ms(200)).await;

    cluster.net.isolate(observer.local_addr());
    sleep(ms(4_000)).await;
    cluster.net.rejoin(observer.local_addr());
    drop(held);
    within("it is served", PROMPTLY, second).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn queues_name_the_waiter_that_blocks_a_free_lease() {
    let cluster = Cluster::start(10, 3).await;
    let (voter, observer) = (&cluster.voters[0], cluster.observer(0).await);
    // A member of a share holds an internal lease too, but is no waiter.
    let _share = queued(voter).share(0..1).await.unwrap();
    let held = queued(voter).acquire("a").await.unwrap();
    let blocker = stopped_waiter(queued(&observer).identity("blocker")).await;
    let stuck = spawn_waiter(queued(&observer).identity("stuck"));
    sleep(ms(200)).await;
    held.release().await.unwrap();

    for (node, name) in [(&observer, Some("a")), (voter, None)] {
        let mut queues = queued(node).queues().await.unwrap();
        queues.retain(|queue| queue.holder.is_none());
        assert_eq!(queues.len(), 1, "{queues:?}");
        assert_eq!(queues[0].lease.as_deref(), name);
        assert_eq!(queues[0].waiting, ["blocker", "stuck"]);
    }

    drop(blocker);
    within("it is served", PROMPTLY, stuck).await.unwrap();
}

#[test]
fn waiters_of_several_nodes_keep_their_order_while_others_give_up() {
    for_seeds(0..2, async |seed| {
        let cluster = Cluster::start(seed, 3).await;
        let nodes = cluster.with_observer().await;
        cluster.net.set_delay(ms(1), ms(3));
        let held = queued(&nodes[0]).acquire("a").await.unwrap();

        // The queue is long enough that its entries are checked singly.
        let mut waiters = Vec::new();
        for node in nodes.iter().cycle().take(200) {
            waiters.push(spawn_waiter(queued(node)));
            sleep(ms(100)).await;
        }

        let mut remaining = Vec::new();
        for (number, waiter) in (seed..).zip(waiters) {
            if number % 3 == 0 {
                waiter.abort();
            } else {
                remaining.push(waiter);
            }
        }
        sleep(ms(200)).await;

        drop(held);
        let served = futures::future::try_join_all(remaining);
        let tokens = within("all are served", PROMPTLY, served).await.unwrap();
        assert!(tokens.is_sorted(), "{tokens:?}");
    });
}
