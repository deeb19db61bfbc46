//! A change costs those who watch it the same in a large namespace as in a small one, and nothing
//! for those who watch something else.

use std::future::poll_fn;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures::{StreamExt, stream};
use raft_once::lease::{Change, Leases};
use raft_once::task::{TaskChange, Tasks};
use raft_once::{Network, OnceError, OnceMap, OnceMapWriter};
use tokio::time::{Instant, sleep};

use crate::support::simulated::*;

/// More than two pages of 1,024 rows.
const MANY: u32 = 2_100;

/// Returns one voter and its observer, between which only the observer's calls cause messages.
async fn voter_and_observer() -> (Cluster, Network, Network) {
    let cluster = Cluster::start(1, 1).await;
    let (voter, observer) = (cluster.voters[0].clone(), cluster.observer(0).await);
    (cluster, voter, observer)
}

/// Counts the messages that `work` causes. Takes the least of several runs, because any one may
/// include a heartbeat.
async fn messages(cluster: &Cluster, mut work: impl AsyncFnMut()) -> u64 {
    let mut least = u64::MAX;
    for _ in 0..3 {
        sleep(ms(200)).await;
        let before = cluster.net.counts().delivered;
        work().await;
        sleep(ms(50)).await;
        least = least.min(cluster.net.counts().delivered - before);
    }
    least
}

async fn for_each(numbers: Range<u32>, work: impl AsyncFn(u32)) {
    let numbers = stream::iter(numbers);
    numbers.for_each_concurrent(64, |number| work(number)).await;
}

/// Spawns `call`, and counts how often it is polled.
fn spawn_counted(polls: &Arc<AtomicU64>, call: impl Future + Send + 'static) {
    let polls = polls.clone();
    tokio::spawn(async move {
        let mut call = pin!(call);
        let counted = poll_fn(|context| {
            polls.fetch_add(1, Relaxed);
            call.as_mut().poll(context).map(drop)
        });
        counted.await;
    });
}

async fn lock_once(leases: &Leases, name: impl Into<String>) {
    leases.acquire(name).await.unwrap().release().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn released_names_cost_a_share_and_a_listing_nothing() {
    let (cluster, voter, observer) = voter_and_observer().await;
    let mut costs = Vec::new();
    for released in [0, MANY] {
        let leases = Leases::new(&voter, released.to_string());
        for_each(0..released, async |n| {
            lock_once(&leases, format!("n{n}")).await;
        })
        .await;

        let remote = Leases::new(&observer, released.to_string());
        let mut share = remote.share(0..1).await.unwrap();
        assert!(matches!(share.next().await, Some(Change::Gained(0, _))));
        let locking = messages(&cluster, async || lock_once(&leases, "lock").await).await;
        let listing = async || assert_eq!(remote.holders().await.unwrap().len(), 1);
        costs.push((locking, messages(&cluster, listing).await));
    }
    assert_eq!(costs[0], costs[1]);
}

#[tokio::test(start_paused = true)]
async fn listing_beside_released_names_has_every_holder_in_order() {
    let (_cluster, voter, _) = voter_and_observer().await;
    let leases = Leases::new(&voter, "tests");
    for_each(0..MANY + 200, async |n| {
        lock_once(&leases, format!("{n:04}-")).await;
    })
    .await;

    // These are more than a page, and belong to many sessions.
    let names: Vec<_> = (0..1_030).map(|n| format!("{n:04}")).collect();
    let acquire = async |name| leases.identity("who").acquire(name).await.unwrap();
    let _held = futures::future::join_all(names.iter().map(acquire)).await;

    let holders = leases.holders().await.unwrap();
    assert!(holders.iter().map(|holder| &holder.lease).eq(&names));
}

#[tokio::test(start_paused = true)]
async fn moving_one_shard_costs_the_same_in_a_large_share() {
    let (cluster, voter, observer) = voter_and_observer().await;
    let mut costs = Vec::new();
    for shards in [20, MANY] {
        let leases = Leases::new(&voter, shards.to_string());
        let mut withheld = Vec::new();
        for shard in 0..3 {
            withheld.push(leases.acquire(shard.to_string()).await.unwrap());
        }

        let remote = Leases::new(&observer, shards.to_string());
        let mut share = remote.share(0..shards).await.unwrap();
        for _ in 3..shards {
            share.next().await.unwrap();
        }

        let moving = async || {
            withheld.pop().unwrap().release().await.unwrap();
            assert!(matches!(share.next().await, Some(Change::Gained(0..3, _))));
        };
        costs.push(messages(&cluster, moving).await);
    }
    assert_eq!(costs[0], costs[1]);
}

#[tokio::test(start_paused = true)]
async fn watch_of_all_leases_reads_only_the_changed_one() {
    let (cluster, voter, observer) = voter_and_observer().await;
    let mut costs = Vec::new();
    for count in [20, MANY as usize] {
        let leases = Leases::new(&voter, count.to_string());
        let held = (0..count).map(|n| leases.acquire(n.to_string()));
        let mut held = futures::future::try_join_all(held).await.unwrap();
        let mut watch = Leases::new(&observer, count.to_string()).watch();
        assert_eq!(watch.next().await.unwrap().unwrap().len(), count);

        let releasing = async || {
            held.pop().unwrap().release().await.unwrap();
            assert_eq!(watch.next().await.unwrap().unwrap().len(), held.len());
        };
        costs.push(messages(&cluster, releasing).await);
    }
    assert_eq!(costs[0], costs[1]);
}

#[tokio::test(start_paused = true)]
async fn watches_of_one_lease_are_not_woken_by_the_others() {
    let (_cluster, voter, observer) = voter_and_observer().await;
    let polls = Arc::default();
    for node in [&voter, &observer] {
        let leases = Leases::new(node, "tests");
        spawn_counted(&polls, leases.watch_holder("leader").count());
        spawn_counted(
            &polls,
            async move { leases.next_holder("leader", None).await },
        );
    }
    sleep(ms(500)).await;

    let before = polls.load(Relaxed);
    lock_once(&Leases::new(&voter, "tests"), "other").await;
    sleep(ms(500)).await;
    assert_eq!(polls.load(Relaxed), before);
}

#[tokio::test(start_paused = true)]
async fn watch_of_an_impossible_name_fails_instead_of_waiting() {
    let (_cluster, voter, _) = voter_and_observer().await;
    let leases = Leases::new(&voter, "tests");
    let watched = leases.watch_holder("").next().await.unwrap();
    assert!(matches!(watched, Err(OnceError::Invalid(_))), "{watched:?}");
    let next = within("an error", STEP_TIMEOUT, leases.next_holder("", None)).await;
    assert!(matches!(next, Err(OnceError::Invalid(_))), "{next:?}");
}

#[tokio::test(start_paused = true)]
async fn deleting_a_watched_task_costs_the_same_among_many() {
    let (cluster, voter, observer) = voter_and_observer().await;
    let mut costs = Vec::new();
    for count in [20, MANY] {
        let tasks = Tasks::new(&voter, count.to_string());
        let create = async |n: u32| drop(tasks.task(n.to_string()).create().await.unwrap());
        for_each(0..count, create).await;
        let mut watch = Tasks::new(&observer, count.to_string()).watch();
        for _ in 0..count {
            watch.next().await.unwrap().unwrap();
        }

        let mut names = (0..count).map(|n| n.to_string());
        let deleting = async || {
            let name = names.next().unwrap();
            tasks.task(&name).delete().await.unwrap();
            assert_eq!(watch.next().await, Some(Ok(TaskChange::Removed(name))));
        };
        costs.push(messages(&cluster, deleting).await);
    }
    assert_eq!(costs[0], costs[1]);
}

type Map = OnceMapWriter<u32, Vec<u8>>;

/// Spawns a feed for each of `keys`, and waits until all have caught up.
async fn spawn_feeds(node: &Network, keys: impl Iterator<Item = u32>, polls: &Arc<AtomicU64>) {
    for key in keys {
        let map: Map = OnceMap::writer(node, "map");
        spawn_counted(polls, map.changes(key..=key).count());
    }
    sleep(ms(5_000)).await;
}

#[tokio::test(start_paused = true)]
async fn write_wakes_no_feed_of_other_keys_and_is_read_once() {
    let (cluster, voter, observer) = voter_and_observer().await;
    let map: Map = OnceMap::writer(&voter, "map");
    map.write(1_000, Vec::new()).await.unwrap();

    let (polls, mut keys, mut costs) = (Arc::default(), 1_001.., Vec::new());
    for feeds in [0..5, 5..200] {
        spawn_feeds(&voter, feeds.clone(), &polls).await;
        spawn_feeds(&observer, feeds, &polls).await;

        let before = polls.load(Relaxed);
        let writing = async || _ = map.write(keys.next().unwrap(), Vec::new()).await.unwrap();
        costs.push(messages(&cluster, writing).await);
        assert_eq!(polls.load(Relaxed), before);
    }
    assert_eq!(costs[0], costs[1]);
}

#[tokio::test(start_paused = true)]
async fn feeds_of_one_range_share_a_read_although_one_is_not_polled() {
    let (cluster, voter, observer) = voter_and_observer().await;
    let map: Map = OnceMap::writer(&voter, "map");
    let remote: Map = OnceMap::writer(&observer, "map");
    let mut unpolled = remote.changes(..);
    assert!(
        tokio::time::timeout(ms(500), unpolled.next())
            .await
            .is_err()
    );

    let (mut keys, mut costs) = (0.., Vec::new());
    let (key_tx, mut key_rx) = tokio::sync::mpsc::unbounded_channel();
    for count in [2, 50] {
        let mut feeds = tokio::task::JoinSet::new();
        for _ in 0..count {
            let (mut feed, key_tx) = (remote.changes_since(map.version(), ..), key_tx.clone());
            feeds.spawn(async move {
                while let Some(change) = feed.next().await {
                    key_tx.send(change.unwrap().key).unwrap();
                }
            });
        }

        let writing = async || {
            let key = keys.next().unwrap();
            map.write(key, Vec::new()).await.unwrap();
            for _ in 0..count {
                assert_eq!(key_rx.recv().await, Some(key));
            }
        };
        costs.push(messages(&cluster, writing).await);
    }
    assert_eq!(costs[0], costs[1]);

    for key in 0..keys.start {
        assert_eq!(unpolled.next().await.unwrap().unwrap().key, key);
    }
}

#[tokio::test(start_paused = true)]
async fn narrow_feeds_download_no_value_outside_their_ranges() {
    for others in [0, 2] {
        let (cluster, voter, observer) = voter_and_observer().await;
        let map: Map = OnceMap::writer(&voter, "map");
        spawn_feeds(&observer, [0, 9].into_iter().take(others), &Arc::default()).await;
        let remote: Map = OnceMap::writer(&observer, "map");
        let mut feed = remote.changes(1..2);
        let next = tokio::spawn(async move { feed.next().await });
        sleep(ms(500)).await;

        // The large value would take a second.
        cluster.net.set_bytes_per_ms(100);
        let started_at = Instant::now();
        map.write(5, vec![7; 100_000]).await.unwrap();
        map.write(1, Vec::new()).await.unwrap();
        assert_eq!(next.await.unwrap().unwrap().unwrap().key, 1);
        assert!(started_at.elapsed() < ms(200), "{:?}", started_at.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn overlapping_feeds_of_any_pace_have_no_gaps_or_duplicates() {
    const KEYS: u32 = 300;
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    cluster.net.set_delay(ms(1), ms(10));

    let mut feeds = tokio::task::JoinSet::new();
    for number in 0..40 {
        let map: Map = OnceMap::writer(&nodes[2 + number as usize % 2], "map");
        let range = number * 5..KEYS - number % 3 * 40;
        feeds.spawn(async move {
            sleep(ms(u64::from(number % 5) * 100)).await;
            let mut feed = map.changes(range.clone());
            let mut changes = Vec::new();
            for _ in range.clone() {
                changes.push(feed.next().await.unwrap().unwrap());
                sleep(ms(u64::from(number % 7 / 4) * 9)).await;
            }

            assert!(changes.is_sorted_by(|a, b| a.version < b.version));
            assert!(changes.iter().all(|change| range.contains(&change.key)));
            assert!(tokio::time::timeout(ms(500), feed.next()).await.is_err());
        });
    }

    let map: Map = OnceMap::writer(&nodes[0], "map");
    let write = async |n| _ = map.write(n * 7 % KEYS, Vec::new()).await.unwrap();
    stream::iter(0..KEYS).for_each_concurrent(3, write).await;
    within("all feeds are complete", STEP_TIMEOUT, feeds.join_all()).await;
}

#[tokio::test(start_paused = true)]
async fn first_holders_and_their_total_cost_the_same_beside_more_leases() {
    let (cluster, voter, observer) = voter_and_observer().await;
    let mut costs = Vec::new();
    for held in [1_030, MANY] {
        let leases = Leases::new(&voter, held.to_string());
        let acquisitions = (0..held).map(|n| leases.acquire(format!("n{n:04}")));
        let _held = futures::future::try_join_all(acquisitions).await.unwrap();

        // A share holds its shard, and an internal lease that does not count.
        let mut share = leases.share(0..1).await.unwrap();
        assert!(matches!(share.next().await, Some(Change::Gained(0, _))));

        let remote = Leases::new(&observer, held.to_string());
        let all = remote.holders().await.unwrap();
        let list = async |limit| {
            let (first, total) = remote.first_holders(limit).await.unwrap();
            assert!(first.iter().eq(all.iter().take(limit)));
            assert_eq!(total, held as usize + 1);
        };
        list(usize::MAX).await;
        costs.push(messages(&cluster, async || list(1_000).await).await);
    }
    assert_eq!(costs[0], costs[1]);
}
