//! `get_or_init_exclusive`: tokio's `OnceCell` semantics across machines.

use std::future::pending;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use futures::{FutureExt, poll};
use raft_once::testing::{Cluster, SimNet};
use raft_once::{Network, Once, OnceError, OnceMap, TicketScope};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::support::simulated::{for_seeds, ms, voter, voter_list};

const TTL: Duration = Duration::from_secs(15);

type Call = JoinHandle<Result<u32, OnceError>>;

fn call<Fut>(node: &Network, init: Fut) -> Call
where
    Fut: Future<Output = Result<u32, &'static str>> + Send + 'static,
{
    let cell = Once::<u32>::writer(node, "cell");
    tokio::spawn(async move { Ok(*cell.get_or_try_init_exclusive(|| init).await?) })
}

/// Starts a call, and returns once its initializer runs. The initializer returns what is sent to it.
async fn running(node: &Network) -> (Call, oneshot::Sender<Result<u32, &'static str>>) {
    let (started_tx, started) = oneshot::channel();
    let (result_tx, result) = oneshot::channel();
    let call = call(node, async {
        started_tx.send(()).unwrap();
        result.await.expect("the test wants a panic")
    });
    started.await.unwrap();
    (call, result_tx)
}

/// Starts a call that must wait for a running initializer, however long that takes.
async fn waiting(node: &Network) -> Call {
    let call = call(node, async { Ok(2) });
    sleep(4 * TTL).await;
    assert!(!call.is_finished());
    call
}

#[tokio::test(start_paused = true)]
async fn one_initializer_runs_and_all_callers_get_its_value() {
    let cluster = Cluster::start(3).await.unwrap();
    let mut nodes = cluster.voters().to_vec();
    nodes.push(cluster.observer().await.unwrap());
    let runs = &AtomicU32::new(0);
    let init = async || {
        sleep(ms(300)).await;
        runs.fetch_add(1, SeqCst)
    };
    let nodes = || nodes.iter().cycle().take(40);
    let cells = nodes().map(async |node| {
        let cell = Once::<u32>::writer(node, "cell");
        *cell.get_or_init_exclusive(init).await.unwrap()
    });
    assert_eq!(join_all(cells).await, [0; 40]);

    // The keys of a map are initialized concurrently.
    let began = Instant::now();
    let slots = nodes().zip(0..).map(async |(node, n)| {
        let map = OnceMap::<u8, u32>::writer(node, "map");
        let value = map.get_or_init_exclusive(n % 5, init).await.unwrap();
        assert_eq!(map.get(&(n % 5)).await, Ok(Some(value)));
    });
    join_all(slots).await;
    assert_eq!(runs.load(SeqCst), 6);
    assert!(began.elapsed() < ms(600), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn waiter_takes_over_immediately_after_a_failure_a_panic_or_a_cancellation() {
    for waiter in [0, 1] {
        for ending in ["failure", "panic", "cancellation"] {
            let cluster = Cluster::start(3).await.unwrap();
            let (first, result) = running(cluster.voter(0)).await;
            let second = waiting(cluster.voter(waiter)).await;
            match ending {
                "failure" => result.send(Err("no bucket")).unwrap(),
                "panic" => drop(result),
                _ => first.abort(),
            }
            let taken_over = timeout(ms(200), second).await.expect(ending);
            assert_eq!(taken_over.unwrap().unwrap(), 2);
            match first.await {
                Ok(Err(OnceError::Init(error))) => assert_eq!(error.to_string(), "no bucket"),
                Err(error) => assert_eq!(error.is_panic(), ending == "panic"),
                other => panic!("{ending}: {other:?}"),
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn waiter_takes_over_after_the_ttl_when_the_node_dies() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let (first, _result) = running(cluster.voter(0)).await;
    let second = waiting(cluster.voter(1)).await;
    cluster.kill(0);
    let taken_over = timeout(TTL + ms(3_000), second).await.unwrap();
    assert_eq!(taken_over.unwrap().unwrap(), 2);
    let first = first.await.unwrap();
    assert!(matches!(first, Err(OnceError::NetworkDown)));
}

#[tokio::test(start_paused = true)]
async fn partitioned_initializer_is_stopped_before_the_next_one_starts() {
    let cluster = Cluster::start(3).await.unwrap();
    let (first, result) = running(cluster.voter(0)).await;
    let second = call(cluster.voter(1), async move {
        result.is_closed().then_some(2).ok_or("both are running")
    });
    cluster.partition(&[0]);
    let first = first.await.unwrap();
    assert!(matches!(first, Err(OnceError::Interrupted)));
    assert_eq!(second.await.unwrap().unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn success_is_stored_despite_a_cancellation_and_a_short_outage() {
    let cluster = Cluster::start(3).await.unwrap();
    let (first, result) = running(cluster.voter(0)).await;
    let second = waiting(cluster.voter(1)).await;
    cluster.partition(&[0]);
    result.send(Ok(1)).unwrap();
    // Longer than the write timeout.
    sleep(ms(6_000)).await;
    first.abort();
    cluster.heal();
    assert_eq!(second.await.unwrap().unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn decided_cell_and_slot_are_readable_after_a_restart_during_an_outage() {
    let mut cluster = Cluster::start(3).await.unwrap();
    call(cluster.voter(0), async { Ok(1) })
        .await
        .unwrap()
        .unwrap();
    let map = |node| OnceMap::<u8, u32>::writer(node, "map");
    let node = cluster.voter(0).clone();
    map(&node).write(7, 1).await.unwrap();
    sleep(ms(1_000)).await;
    cluster.kill(1);
    cluster.kill(2);
    let node = cluster.restart(0).await.unwrap();
    let began = Instant::now();
    assert_eq!(call(node, pending()).await.unwrap().unwrap(), 1);
    let value = map(node).get_or_init_exclusive(7, pending).await;
    assert_eq!(value.unwrap(), 1);
    assert!(began.elapsed() < ms(100), "{:?}", began.elapsed());
    let cell = Once::<u32>::writer(node, "cell");
    assert!(cell.get_or_init_exclusive(pending).now_or_never().is_some());
}

#[tokio::test(start_paused = true)]
async fn replicas_that_start_a_minute_apart_agree() {
    let net = SimNet::new(1);
    let (mut nodes, mut calls) = (Vec::new(), Vec::new());
    for (name, value) in [("a", 1), ("b", 2), ("c", 3)] {
        let node = voter(&net, name)
            .voters(voter_list(3))
            .start()
            .await
            .unwrap();
        calls.push(call(&node, async move { Ok(value) }));
        nodes.push(node);
        sleep(ms(60_000)).await;
    }
    let values = join_all(calls).await.into_iter();
    let values: Vec<_> = values.map(|value| value.unwrap().unwrap()).collect();
    assert_eq!(values, [values[0]; 3]);
}

#[tokio::test(start_paused = true)]
async fn wrong_secret_ends_the_wait_and_is_named() {
    let net = SimNet::new(1);
    let mut nodes = Vec::new();
    for (name, secret) in [
        ("a", "the secret"),
        ("b", "the secret"),
        ("c", "a mistyped secret"),
    ] {
        let builder = voter(&net, name).secret(&*format!("{secret} of this test's cluster"));
        nodes.push(builder.voters(voter_list(3)).start().await.unwrap());
    }
    let result = timeout(ms(30_000), call(&nodes[2], pending())).await;
    let error = result.unwrap().unwrap().unwrap_err();
    assert!(matches!(error, OnceError::Refused(_)), "{error}");
    assert!(error.to_string().contains("same secret"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn initializer_does_not_run_without_permission_or_for_an_invalid_key() {
    let cluster = Cluster::start(1).await.unwrap();
    for scope in [TicketScope::read(), TicketScope::run().namespace("shop")] {
        let ticket = cluster.voter(0).ticket_for(scope).unwrap();
        let node = Network::join_simulated(ticket, cluster.net())
            .await
            .unwrap();
        let result = call(&node, pending()).await.unwrap();
        assert!(matches!(result, Err(OnceError::Denied(_))), "{result:?}");
    }
    let map = OnceMap::<String, u32>::writer(cluster.voter(0), "map");
    let result = map.get_or_init_exclusive("k".repeat(2_000), pending).await;
    assert!(matches!(result, Err(OnceError::Encoding(_))));
}

#[tokio::test(start_paused = true)]
async fn cancellation_at_any_point_leaves_the_cell_to_the_next_caller() {
    let cluster = Cluster::start(3).await.unwrap();
    cluster.net().set_delay(ms(1), ms(1));
    for cancelled_after in 0..20 {
        let id = format!("cell {cancelled_after}");
        let [first, second] = [0, 1].map(|n| Once::<u32>::writer(cluster.voter(n), &*id));
        let runs = AtomicU32::new(0);
        let init = async || runs.fetch_add(1, SeqCst);
        let mut cancelled = Box::pin(first.get_or_init_exclusive(init));
        assert!(poll!(&mut cancelled).is_pending());
        let _ = timeout(ms(cancelled_after), cancelled).await;
        let value = timeout(ms(500), second.get_or_init_exclusive(init)).await;
        assert_eq!(value.expect(&id).unwrap(), &0);
        assert_eq!(runs.load(SeqCst), 1);
    }
}

/// A running initializer, for as long as its future lives.
struct Running(Arc<Mutex<bool>>);

impl Running {
    fn start(is_running: &Arc<Mutex<bool>>) -> Self {
        let was_running = std::mem::replace(&mut *is_running.lock().unwrap(), true);
        assert!(!was_running, "two initializers are running");
        Self(is_running.clone())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        *self.0.lock().unwrap() = false;
    }
}

#[test]
fn initializers_never_overlap_under_partitions() {
    for_seeds(0..6, async |seed| {
        let mut rng = StdRng::seed_from_u64(seed);
        let cluster = Cluster::start_on(SimNet::new(seed), 3).await.unwrap();
        let (is_running, starts) = (Arc::default(), Arc::new(AtomicU32::new(0)));
        let replicas = cluster.voters().iter().map(async |node| {
            loop {
                let (is_running, starts) = (Arc::clone(&is_running), starts.clone());
                let init = async move {
                    let _running = Running::start(&is_running);
                    let number = starts.fetch_add(1, SeqCst);
                    sleep(ms(20_000)).await;
                    (number >= 3).then_some(number).ok_or("not yet")
                };
                if let Ok(value) = call(node, init).await.unwrap() {
                    return value;
                }
            }
        });
        let faults = async {
            for _ in 0..5 {
                cluster.partition(&[rng.random_range(0..3)]);
                sleep(ms(rng.random_range(1_000..25_000))).await;
                cluster.heal();
            }
        };
        let (values, ()) = tokio::join!(join_all(replicas), faults);
        assert_eq!(values, [values[0]; 3]);
    });
}
