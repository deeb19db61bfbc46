//! Every call of a node whose ticket is revoked ends, names the cause, and is not retryable.

use futures::future::{LocalBoxFuture, join, join_all};
use futures::{FutureExt, TryFutureExt};
use raft_once::admin::{AdminError, DecidedCells, TicketScope};
use raft_once::lease::Leases;
use raft_once::task::{EnsureError, TaskError, Tasks};
use raft_once::testing::Cluster;
use raft_once::{CommitError, Error, Network, Once, OnceError, OnceMap, Reserve};
use tokio::time::sleep;

use crate::support::simulated::{WRITE_TIMEOUT, ms, within};

const CAUSE: &str = "the ticket web was revoked; make one with another name";

async fn start() -> (Cluster, Network) {
    let cluster = Cluster::start(3).await.unwrap();
    let scope = TicketScope::admin().name("web");
    let ticket = cluster.voter(0).ticket_for(scope).unwrap();
    let node = Network::join_simulated(ticket, cluster.net())
        .await
        .unwrap();
    assert!(node.ready().await);
    (cluster, node)
}

async fn revoke(cluster: &Cluster) {
    cluster.voter(0).revoke_ticket("web").await.unwrap();
    sleep(ms(1_000)).await;
}

/// A named call. Each is written with `?`, as a service with one error type would.
type NamedCall<'a> = (&'static str, LocalBoxFuture<'a, Result<(), OnceError>>);

macro_rules! calls {
    ($($call:expr),+ $(,)?) => {
        [$((stringify!($call), async {
            let _ = $call?;
            Ok(())
        }.boxed_local())),+]
    };
}

async fn assert_all_refused(calls: impl IntoIterator<Item = NamedCall<'_>>) {
    let checks = calls.into_iter().map(async |(name, call)| {
        let error = within(name, 2 * WRITE_TIMEOUT, call).await.expect_err(name);
        assert_eq!(error, OnceError::Refused(CAUSE.into()), "{name}");
        assert!(!error.is_retryable(), "{name}");
    });
    join_all(checks).await;
}

#[tokio::test(start_paused = true)]
async fn new_calls_of_cells_maps_and_leases_are_refused() {
    let (cluster, node) = start().await;
    revoke(&cluster).await;

    let cell = Once::<u8>::writer(&node, "cell");
    let map = OnceMap::<String, u8>::writer(&node, "map");
    let expiring = OnceMap::<u8, u8>::expiring(&node, "expiring", ms(60_000));
    let leases = Leases::new(&node, "locks");
    assert_all_refused(calls![
        cell.write(1).await,
        cell.claim(1).await,
        cell.claim_pending(&mut 1.into()).await,
        cell.read_linearizable().await,
        cell.wait().await,
        cell.get_or_init(async || 1).await,
        cell.get_or_try_init(async || Err("unreached")).await,
        cell.get_or_init_exclusive(async || 1).await,
        cell.reserve().await,
        cell.try_reserve().await,
        DecidedCells::new(&node, "").next().await.unwrap(),
        map.get("key").await,
        map.contains_key("key").await,
        map.len().await,
        map.wait("key").await,
        map.iter().next().await.unwrap(),
        map.changes(..).next().await.unwrap(),
        map.claim("key".into(), 1).await,
        map.get_or_init("key".into(), async || 1).await,
        map.try_reserve("key".into()).await,
        expiring.claim(1, 1).await,
        expiring.wait(&1).await,
        expiring.reserve(1).await,
        leases.acquire("lock").await,
        leases.try_acquire("lock").await,
        leases.in_order().acquire("lock").await,
        leases.lead("lock", async |_| ()).await,
        leases.share(0..4).await,
        leases.holders().await,
        leases.next_holder("lock", None).await,
        leases.watch().next().await.unwrap(),
    ])
    .await;
}

#[tokio::test(start_paused = true)]
async fn calls_that_are_waiting_end_with_the_revocation() {
    let (cluster, node) = start().await;
    let on_voter = Leases::new(cluster.voter(0), "locks");
    let held = on_voter.acquire("lock").await.unwrap();

    let cell = Once::<u8>::writer(&node, "cell");
    let map = OnceMap::<u8, u8>::writer(&node, "map");
    let leases = Leases::new(&node, "locks");
    let waiting = assert_all_refused(calls![
        cell.wait().await,
        map.wait(&1).await,
        map.changes(..).next().await.unwrap(),
        leases.next_holder("lock", Some(held.token())).await,
        leases.in_order().acquire("lock").await,
        // These wait in one line.
        leases.acquire("lock").await,
        leases.acquire("lock").await,
        leases.acquire("lock").await,
        leases.acquire("lock").await,
    ]);
    join(waiting, sleep(ms(1_000)).then(|()| revoke(&cluster))).await;
}

#[tokio::test(start_paused = true)]
async fn running_initializer_is_stopped_with_the_cause() {
    let (cluster, node) = start().await;
    let cell = Once::<u8>::writer(&node, "cell");

    let initializing = cell.get_or_init_exclusive(async || {
        revoke(&cluster).await;
        std::future::pending().await
    });
    assert_eq!(initializing.await, Err(OnceError::Refused(CAUSE.into())));
}

#[tokio::test(start_paused = true)]
async fn refused_node_keeps_its_values_and_gets_its_property_back() {
    let (cluster, node) = start().await;
    let known = Once::<u8>::writer(&node, "known");
    known.write(1).await.unwrap();
    let cell = Once::<u8>::writer(&node, "cell");
    let Ok(Reserve::Granted(reservation)) = cell.reserve().await else {
        panic!("the cell is empty");
    };
    revoke(&cluster).await;

    assert_eq!(known.wait().await, Ok(&1));
    assert_eq!(known.get_or_init(async || 2).await, Ok(&1));
    assert!(!known.claim(2).await.unwrap().is_won());

    let refused = OnceError::Refused(CAUSE.into());
    let error = reservation.commit(3).await.unwrap_err();
    assert!(matches!(error, CommitError::Once(cause) if cause == refused));

    let error = cell.write(4).await.unwrap_err();
    assert!(!error.is_retryable());
    assert!(matches!(error, Error::Refused(4, cause) if cause == refused));
}

#[tokio::test(start_paused = true)]
async fn tasks_and_operators_are_refused() {
    let (cluster, node) = start().await;
    revoke(&cluster).await;

    let task = Tasks::new(&node, "tests").task("task");
    let action = async |_| Ok::<_, String>(());
    let ensure = task.ensure(action).map_err(|error| match error {
        EnsureError::Task(error) => error,
        other => panic!("{other}"),
    });
    for error in [
        task.status().await.unwrap_err(),
        task.run(action).await.unwrap_err(),
        within("wait", 2 * WRITE_TIMEOUT, task.wait())
            .await
            .unwrap_err(),
        within("ensure", 2 * WRITE_TIMEOUT, ensure)
            .await
            .unwrap_err(),
    ] {
        assert_eq!(error, TaskError::Refused(CAUSE.into()));
        assert!(!error.is_retryable());
    }

    for error in [
        node.members().await.unwrap_err(),
        node.tickets().await.unwrap_err(),
        node.upgrade_status().await.unwrap_err(),
    ] {
        assert_eq!(error, AdminError::Refused(CAUSE.into()));
    }
}

#[cfg(feature = "full")]
#[tokio::test(start_paused = true)]
async fn jobs_are_refused() {
    use raft_once::job::{Jobs, JobsError};

    let (cluster, node) = start().await;
    revoke(&cluster).await;

    let error = Jobs::new(&node, "tests").list().await.unwrap_err();
    assert_eq!(error, JobsError::Refused(CAUSE.into()));
}
