//! The library works from other executors and from plain threads.

use std::sync::LazyLock;
use std::thread;

use futures::executor::block_on;
use futures::{StreamExt, join};
use raft_once::admin::NetworkStatus;
use raft_once::lease::Leases;
use raft_once::task::Tasks;
use raft_once::{DecidedCells, Error, Network, Once, OnceMap, TicketScope, backup};

use super::alone;

/// Makes a call of each kind, including those that have to wait.
async fn use_everything(node: &Network, id: &str) {
    assert!(node.ready().await);
    let cell = Once::<u32>::writer(node, id);
    let (waited, first) = join!(cell.wait(), cell.get_or_init_exclusive(async || 1));
    assert_eq!((waited, first.unwrap()), (Ok(&1), &1));
    cell.write(2).await.unwrap();
    let map = OnceMap::<u8, u32>::writer(node, id);
    let mut changes = map.changes(..);
    let (change, value) = join!(changes.next(), map.get_or_init(1, async || 3));
    assert_eq!(change.unwrap().unwrap().value, value.unwrap());

    let task = Tasks::new(node, id).task("task").at_least_once();
    let fail_first = |attempt: raft_once::task::Attempt| async move {
        (attempt.number() > 1).then_some(()).ok_or("try again")
    };
    let (ended, ensured) = join!(task.wait(), task.ensure(fail_first));
    assert_eq!((ended.unwrap().attempt, ensured.is_ok()), (2, true));

    let leases = Leases::new(node, id);
    let held = leases.acquire("lock").await.unwrap();
    let release = async { drop(leases.holders().await.map(|_| held)) };
    let (led, ()) = join!(leases.lead("lock", async |_| 4), release);
    assert_eq!(led, Ok(4));
    assert!(leases.share(0..1).await.unwrap().next().await.is_some());

    assert_eq!(DecidedCells::new(node, id).count().await, 1);
    NetworkStatus::probe(node).await.unwrap();
    assert_eq!(node.broken_links().await, []);
    assert_eq!(node.members().await.unwrap().len(), 1);
    node.upgrade_status().await.unwrap();
    node.tickets().await.unwrap();
    backup::save(node, &tempfile::tempfile().unwrap())
        .await
        .unwrap();
}

#[test]
fn program_without_tokio_runs_a_voter_and_an_observer() {
    let dir = tempfile::tempdir().unwrap();
    block_on(async {
        let builder = Network::builder("plain").voters([("a", "localhost:0")]);
        let voter = builder
            .name("a")
            .data_dir(dir.path())
            .start()
            .await
            .unwrap();
        let ticket = voter.ticket_for(TicketScope::admin()).unwrap();
        let observer = Network::join(ticket).await.unwrap();
        use_everything(&voter, "voter").await;
        use_everything(&observer, "observer").await;
        observer.shutdown().await;
        voter.shutdown().await;
    });
}

#[cfg(feature = "full")]
#[test]
fn job_worker_runs_without_tokio() {
    block_on(async {
        let network = Network::new("jobs").await.unwrap();
        let jobs = raft_once::job::Jobs::new(&network, "shop");
        let stop = async { drop(Once::<u32>::writer(&network, "stop").write(1).await) };
        jobs.work_until(stop).await.unwrap();
        network.shutdown().await;
    });
}

#[tokio::test]
async fn plain_thread_times_out_and_notices_a_shutdown() {
    let network = alone(50).await;
    let cell = Once::<u32>::writer(&network, "cell");
    let (timed_out_tx, timed_out) = tokio::sync::oneshot::channel();
    let plain = thread::spawn(move || {
        timed_out_tx.send(block_on(cell.write(1))).unwrap();
        block_on(cell.get_or_init_exclusive(async || 1)).is_err()
    });
    assert!(matches!(timed_out.await, Ok(Err(Error::Offline(1)))));
    network.shutdown().await;
    assert!(plain.join().unwrap());
}

/// The recipe in the rustdoc of `Network`. Without the new thread, the budget of the task would end
/// after 128 steps, and no timeout would fire.
#[tokio::test]
async fn task_that_blocks_its_runtime_can_call_through_a_new_thread() {
    fn block_new_thread<T: Send>(call: impl Future<Output = T> + Send) -> T {
        thread::scope(|scope| scope.spawn(|| block_on(call)).join().unwrap())
    }

    let network = alone(5).await;
    let cell = Once::<u32>::writer(&network, "cell");
    for _ in 0..150 {
        let written = block_new_thread(cell.write(1));
        assert!(matches!(written, Err(Error::Offline(1))));
    }
}

#[test]
fn node_that_was_started_outside_tokio_outlives_the_runtimes_that_use_it() {
    static SHARED: LazyLock<Network> = LazyLock::new(|| {
        let start = thread::spawn(|| block_on(Network::new("shared")));
        start.join().unwrap().unwrap()
    });
    for test in ["first", "second"] {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let write = async { Once::<u32>::writer(&SHARED, test).write(1).await };
        runtime.block_on(write).unwrap();
    }
}
