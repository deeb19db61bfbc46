//! A graceful shutdown does not make an initializer run twice.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use raft_once::testing::Cluster;
use raft_once::{Network, Once, OnceError, TicketScope};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::support::simulated::{eventually, ms};

type Call = JoinHandle<Result<usize, OnceError>>;

/// Two observers that initialize one cell. The first runs its initializer and the second waits.
struct Race {
    cluster: Cluster,
    first: Network,
    running: Call,
    waiting: Call,
    starts: Arc<AtomicU32>,
}

impl Race {
    /// The first initializer returns `bytes` bytes `work` after this returns, the second one byte.
    async fn start(work: Duration, bytes: usize) -> Self {
        let cluster = Cluster::start(3).await.unwrap();
        let first = cluster.observer().await.unwrap();
        let starts = Arc::new(AtomicU32::new(0));
        let call = |node: &Network, work, bytes| {
            let (cell, starts) = (Once::<String>::writer(node, "cell"), starts.clone());
            let init = move || async move {
                starts.fetch_add(1, SeqCst);
                sleep(work).await;
                "x".repeat(bytes)
            };
            tokio::spawn(async move { Ok(cell.get_or_init_exclusive(init).await?.len()) })
        };
        let running = call(&first, ms(2_000) + work, bytes);
        eventually("the initializer runs", || starts.load(SeqCst) == 1).await;
        let waiting = call(&cluster.observer().await.unwrap(), ms(0), 1);
        sleep(ms(2_000)).await;
        Self {
            cluster,
            first,
            running,
            waiting,
            starts,
        }
    }
}

#[tokio::test(start_paused = true)]
async fn initializer_that_ends_within_the_grace_period_is_stored() {
    for work in [ms(50), ms(29_990)] {
        let race = Race::start(work, 7).await;
        race.cluster.net().set_delay(ms(30), ms(30));
        race.first.shutdown().await;
        assert_eq!(race.running.await.unwrap().unwrap(), 7);
        assert_eq!(race.waiting.await.unwrap().unwrap(), 7);
        assert_eq!(race.starts.load(SeqCst), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn lease_outlasts_a_value_that_is_slow_to_arrive() {
    let race = Race::start(ms(50), 500_000).await;
    race.cluster.net().set_bytes_per_ms(1_000);
    sleep(ms(60)).await;
    race.first.shutdown().await;
    assert_eq!(race.waiting.await.unwrap().unwrap(), 500_000);
    assert_eq!(race.starts.load(SeqCst), 1);
}

#[tokio::test(start_paused = true)]
async fn longer_initializer_is_dropped_after_the_grace_period_and_its_lease_released() {
    let race = Race::start(ms(60_000), 7).await;
    let began = Instant::now();
    race.first.shutdown().await;
    let result = race.running.await.unwrap();
    assert!(matches!(result, Err(OnceError::NetworkDown)));
    assert_eq!(race.waiting.await.unwrap().unwrap(), 1);
    let elapsed = began.elapsed();
    assert!((ms(30_000)..ms(30_500)).contains(&elapsed), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn shutdown_without_a_quorum_ends_after_two_seconds() {
    let mut race = Race::start(ms(50), 7).await;
    race.cluster.kill(0);
    race.cluster.kill(1);
    let began = Instant::now();
    race.first.shutdown().await;
    assert!(began.elapsed() < ms(2_200), "{:?}", began.elapsed());
    let result = race.running.await.unwrap();
    assert!(matches!(result, Err(OnceError::NetworkDown)));
}

#[tokio::test(start_paused = true)]
async fn plain_initializer_also_gets_the_grace_period() {
    let cluster = Cluster::start(3).await.unwrap();
    let node = cluster.observer().await.unwrap();
    let cell = Once::<u32>::writer(&node, "cell");
    let (started_tx, started) = tokio::sync::oneshot::channel();
    let init = cell.get_or_init(|| async {
        started_tx.send(()).unwrap();
        sleep(ms(500)).await;
        7
    });
    let shutdown = async {
        started.await.unwrap();
        node.shutdown().await;
    };
    assert_eq!(tokio::join!(init, shutdown).0.unwrap(), &7);
}

#[tokio::test(start_paused = true)]
async fn plain_initializer_does_not_run_if_the_ticket_may_not_write() {
    let cluster = Cluster::start(1).await.unwrap();
    let ticket = cluster.voter(0).ticket_for(TicketScope::read()).unwrap();
    let node = Network::join_simulated(ticket, cluster.net()).await;
    let cell = Once::<u32>::writer(&node.unwrap(), "cell");
    let result = tokio::time::timeout(ms(10_000), cell.get_or_init(pending)).await;
    assert!(matches!(result, Ok(Err(OnceError::Denied(_)))));
}
