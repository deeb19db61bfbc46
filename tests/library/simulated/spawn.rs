//! `OnceMap::get_or_spawn`, whose work outlives its caller.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::time::Duration;

use futures::executor::block_on;
use futures::future::join_all;
use raft_once::testing::Cluster;
use raft_once::{EncodeError, InitError, Network, Once, OnceError, OnceMap, Reserve};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::support::logs::CapturedLogs;
use crate::support::simulated::{STEP_TIMEOUT, WRITE_TIMEOUT, ms, within};

const KEY: &str = "order-7";
const GRACE: Duration = Duration::from_secs(30);

/// Far less than the TTL of a lease.
const PROMPTLY: Duration = Duration::from_millis(500);

type Receipt = Result<String, &'static str>;
type Response = Result<String, InitError<&'static str>>;

fn receipts(node: &Network) -> OnceMap<String, String> {
    OnceMap::expiring(node, "receipts", Duration::from_secs(3_600))
}

/// Starts a request in a task of its own, as a server does.
fn request(
    node: &Network,
    work: impl Future<Output = Receipt> + Send + 'static,
) -> JoinHandle<Response> {
    let map = receipts(node);
    tokio::spawn(async move { map.get_or_spawn(KEY.into(), || work).await })
}

/// Starts a request, and returns once its work runs. The work returns what is sent to it.
async fn running(node: &Network) -> (JoinHandle<Response>, oneshot::Sender<Receipt>) {
    let (started_tx, started) = oneshot::channel();
    let (receipt_tx, receipt) = oneshot::channel();
    let call = request(node, async {
        started_tx.send(()).unwrap();
        receipt.await.expect("the test wants a panic")
    });
    within("the work", STEP_TIMEOUT, started).await.unwrap();
    (call, receipt_tx)
}

/// Starts a request whose work, if it runs, returns "second".
fn retry(node: &Network) -> JoinHandle<Response> {
    request(node, async { Ok("second".into()) })
}

async fn response(call: JoinHandle<Response>, limit: Duration) -> Response {
    within("the response", limit, call).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn concurrent_callers_on_one_node_or_on_several_share_one_run() {
    for node_count in [1, 4] {
        let cluster = Cluster::start(3).await.unwrap();
        let mut nodes = vec![cluster.observer().await.unwrap()];
        nodes.extend_from_slice(cluster.voters());

        let runs = Arc::new(AtomicU32::new(0));
        let calls = (0..20).map(|caller| {
            let runs = runs.clone();
            let call = request(&nodes[caller % node_count], async move {
                runs.fetch_add(1, SeqCst);
                sleep(ms(300)).await;
                Ok(format!("receipt {caller}"))
            });
            response(call, STEP_TIMEOUT)
        });

        let responses = join_all(calls).await.into_iter();
        let values: Vec<_> = responses.map(Result::unwrap).collect();
        assert_eq!(values, vec![values[0].clone(); 20]);
        assert_eq!(runs.load(SeqCst), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn work_keeps_the_key_and_is_stored_after_its_caller_is_dropped() {
    let cluster = Cluster::start(3).await.unwrap();
    let (first, receipt) = running(cluster.voter(0)).await;
    first.abort();

    let retries = [0, 1].map(|n| retry(cluster.voter(n)));
    sleep(ms(60_000)).await;
    receipt.send(Ok("first".into())).unwrap();
    for call in retries {
        assert_eq!(response(call, PROMPTLY).await.unwrap(), "first");
    }
}

#[tokio::test(start_paused = true)]
async fn work_runs_once_wherever_its_caller_is_dropped() {
    let cluster = Cluster::start(3).await.unwrap();
    cluster.net().set_delay(ms(1), ms(1));
    let [dropped, other] = [0, 1].map(|n| receipts(cluster.voter(n)));

    let mut winners = Vec::new();
    for after_ms in 0..30 {
        let runs = Arc::new(AtomicU32::new(0));
        let work = |name: &'static str| {
            let runs = runs.clone();
            move || async move {
                runs.fetch_add(1, SeqCst);
                sleep(ms(5)).await;
                Receipt::Ok(name.into())
            }
        };

        let key = format!("dropped after {after_ms} ms");
        let first = dropped.get_or_spawn(key.clone(), work("first"));
        let _ = timeout(ms(after_ms), first).await;
        let second = other.get_or_spawn(key.clone(), work("second"));
        winners.push(within(&key, PROMPTLY, second).await.unwrap());
        assert_eq!(runs.load(SeqCst), 1, "{key}");
    }
    assert_eq!((&*winners[0], &*winners[29]), ("second", "first"));
}

#[tokio::test(start_paused = true)]
async fn work_outlasts_its_lease_in_an_outage_and_is_stored_afterward() {
    let cluster = Cluster::start(3).await.unwrap();
    let (first, receipt) = running(cluster.voter(0)).await;
    cluster.partition(&[0]);
    cluster.partition(&[1]);
    sleep(ms(12_500)).await;
    assert_eq!(cluster.voter(0).status().metrics.reservations_lost, 1);

    receipt.send(Ok("first".into())).expect("the work runs");
    cluster.heal();
    let second = retry(cluster.voter(1));
    assert_eq!(response(first, STEP_TIMEOUT).await.unwrap(), "first");
    assert_eq!(response(second, STEP_TIMEOUT).await.unwrap(), "first");
}

#[tokio::test(start_paused = true)]
async fn outage_fails_the_callers_but_not_the_commit() {
    let cluster = Cluster::start(3).await.unwrap();
    let (first, receipt) = running(cluster.voter(0)).await;
    cluster.partition(&[0]);
    cluster.partition(&[1]);
    receipt.send(Ok("first".into())).unwrap();

    for call in [first, retry(cluster.voter(1))] {
        let failed = response(call, WRITE_TIMEOUT + PROMPTLY).await;
        let is_offline = matches!(failed, Err(InitError::Once(OnceError::Offline(_))));
        assert!(is_offline, "{failed:?}");
    }

    sleep(ms(7_000)).await;
    cluster.heal();
    cluster.leader().await;
    let replayed = response(retry(cluster.voter(1)), STEP_TIMEOUT).await;
    assert_eq!(replayed.unwrap(), "first");
}

#[tokio::test(start_paused = true)]
async fn partitioned_work_gets_the_value_of_the_replica_that_took_over() {
    let cluster = Cluster::start(3).await.unwrap();
    let (first, receipt) = running(cluster.voter(0)).await;
    cluster.partition(&[0]);
    let second = response(retry(cluster.voter(1)), STEP_TIMEOUT).await;
    assert_eq!(second.unwrap(), "second");

    cluster.heal();
    assert!(cluster.voter(0).ready().await);
    receipt.send(Ok("first".into())).expect("the work runs");
    assert_eq!(response(first, STEP_TIMEOUT).await.unwrap(), "second");
}

#[tokio::test(start_paused = true)]
async fn error_reaches_the_caller_and_frees_the_key() {
    let cluster = Cluster::start(3).await.unwrap();
    let (first, receipt) = running(cluster.voter(0)).await;
    let second = retry(cluster.voter(1));

    receipt.send(Err("declined")).unwrap();
    let failed = response(first, PROMPTLY).await;
    assert!(matches!(failed, Err(InitError::Init("declined"))));
    assert_eq!(response(second, PROMPTLY).await.unwrap(), "second");
}

#[tokio::test(start_paused = true)]
async fn panic_reaches_the_caller_and_frees_the_key() {
    let cluster = Cluster::start(3).await.unwrap();
    let (first, receipt) = running(cluster.voter(0)).await;
    let second = retry(cluster.voter(1));

    drop(receipt);
    let panic = first.await.unwrap_err().into_panic();
    let message = panic.downcast::<String>().unwrap();
    assert!(message.contains("the test wants a panic"), "{message}");
    assert_eq!(response(second, PROMPTLY).await.unwrap(), "second");
}

#[tokio::test(start_paused = true)]
async fn value_that_cannot_be_stored_frees_the_key_and_is_logged() {
    let logs = CapturedLogs::start("raft_once=warn");
    let cluster = Cluster::start(3).await.unwrap();
    let too_large = || Ok("x".repeat(2_000_000));

    let failed = request(cluster.voter(0), async move { too_large() });
    let Err(InitError::Once(error)) = response(failed, STEP_TIMEOUT).await else {
        panic!("the value is too large");
    };
    let OnceError::Encoding(EncodeError::TooLarge { .. }) = error else {
        panic!("{error}");
    };

    let (dropped, receipt) = running(cluster.voter(1)).await;
    dropped.abort();
    receipt.send(too_large()).unwrap();
    let last = response(retry(cluster.voter(2)), PROMPTLY).await;
    assert_eq!(last.unwrap(), "second");

    let warnings = logs.lines_with("`reserve`");
    assert_eq!(warnings.len(), 2);
    assert!(warnings[1].contains("receipts") && !warnings[1].contains(KEY));
}

#[tokio::test(start_paused = true)]
async fn shutdown_lets_the_work_finish_and_make_calls_but_starts_no_other() {
    let cluster = Cluster::start(3).await.unwrap();
    let node = cluster.observer().await.unwrap();
    let nested = Once::<String>::writer(&node, "nested");
    let first = request(&node, async move {
        sleep(GRACE / 2).await;
        let value = nested.get_or_init(async || "first".into()).await;
        Ok(value.unwrap().clone())
    });
    sleep(ms(1_000)).await;
    first.abort();

    let map = receipts(&node);
    let late = async {
        sleep(ms(1_000)).await;
        map.get_or_spawn("late".into(), pending::<Receipt>).await
    };
    let ((), late) = tokio::join!(node.shutdown(), late);
    assert!(matches!(late, Err(InitError::Once(OnceError::NetworkDown))));

    let stored = receipts(cluster.voter(0)).get(KEY).await;
    assert_eq!(stored, Ok(Some("first".into())));
}

#[tokio::test(start_paused = true)]
async fn work_that_outlasts_a_shutdown_keeps_its_key_until_the_lease_expires() {
    let cluster = Cluster::start(3).await.unwrap();
    let node = cluster.observer().await.unwrap();
    let (first, receipt) = running(&node).await;

    let began_at = Instant::now();
    node.shutdown().await;
    assert!((GRACE..GRACE + ms(3_000)).contains(&began_at.elapsed()));
    let other = receipts(cluster.voter(0));
    assert!(other.try_reserve(KEY.into()).await.unwrap().is_none());

    receipt.send(Ok("first".into())).expect("the work runs");
    let late = response(first, PROMPTLY).await;
    assert!(matches!(late, Err(InitError::Once(OnceError::NetworkDown))));
    let second = response(retry(cluster.voter(0)), STEP_TIMEOUT).await;
    assert_eq!(second.unwrap(), "second");
}

#[tokio::test(start_paused = true)]
async fn call_outside_tokio_is_invalid_and_reserves_nothing() {
    let cluster = Cluster::start(1).await.unwrap();
    let map = receipts(cluster.voter(0));

    let call = || block_on(map.get_or_spawn(KEY.into(), pending::<Receipt>));
    let failed = std::thread::scope(|scope| scope.spawn(call).join().unwrap());
    let is_invalid = matches!(failed, Err(InitError::Once(OnceError::Invalid(_))));
    assert!(is_invalid, "{failed:?}");

    let reserved = map.try_reserve(KEY.into()).await;
    assert!(matches!(reserved, Ok(Some(Reserve::Granted(_)))));
}
