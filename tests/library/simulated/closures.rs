//! Actions that borrow mutably or consume a value, also in spawned tasks.

use futures::StreamExt;
use raft_once::lease::{Change, Leases};
use raft_once::task::{EnsureError, Ran, Tasks};
use raft_once::testing::Cluster;
use raft_once::{Once, OnceMap};
use tokio::sync::mpsc;

async fn migrate(connection: &mut Vec<String>, name: &str) -> Result<usize, String> {
    tokio::task::yield_now().await;
    connection.push(name.into());
    Ok(connection.len())
}

#[tokio::test(start_paused = true)]
async fn actions_and_initializers_borrow_mutably_and_consume() {
    let cluster = Cluster::start(1).await.unwrap();
    let node = cluster.voter(0).clone();
    let spawned = tokio::spawn(async move {
        let tasks = Tasks::new(&node, "shop");
        let (mut db, name, body) = (Vec::new(), "named".to_string(), "body".to_string());
        let task = tasks.task("closure");
        task.ensure_once(|_| migrate(&mut db, "closure"))
            .await
            .unwrap();
        task.ensure_once(|_| migrate(&mut db, "again"))
            .await
            .unwrap();
        let action = async |_| migrate(&mut db, &name).await;
        tasks.task("async").ensure_once(action).await.unwrap();
        let action = |_| async move { Ok::<_, String>(body) };
        let ran = tasks.task("moved").run_once(action).await.unwrap();
        assert!(matches!(ran, Ran::Here(here) if here.result.as_deref() == Ok("body")));

        let cell = Once::<usize>::writer(&node, "cell");
        let value = cell.get_or_try_init_exclusive(|| migrate(&mut db, "cell"));
        assert_eq!(value.await.unwrap(), &3);
        let map = OnceMap::<String, usize>::writer(&node, "map");
        let init = async || migrate(&mut db, "map").await;
        assert_eq!(map.get_or_try_init_exclusive(name, init).await.unwrap(), 4);
        db
    });
    assert_eq!(spawned.await.unwrap(), ["closure", "named", "cell", "map"]);
}

#[tokio::test(start_paused = true)]
async fn single_attempt_leaves_the_retries_to_the_next_call() {
    let cluster = Cluster::start(1).await.unwrap();
    let task = Tasks::new(cluster.voter(0), "shop")
        .task("t")
        .at_least_once();
    let failed = task
        .ensure_once(async |_| Err::<(), _>("no database"))
        .await;
    assert!(matches!(failed, Err(EnsureError::Failed("no database"))));
    let mut number = 0;
    let action = async |attempt: raft_once::task::Attempt| {
        number = attempt.number();
        Ok::<_, String>(())
    };
    task.ensure_once(action).await.unwrap();
    assert_eq!(number, 2);
}

#[tokio::test(start_paused = true)]
async fn leader_keeps_its_receiver_across_terms() {
    let cluster = Cluster::start(3).await.unwrap();
    let leases = Leases::new(cluster.voter(0), "shop");
    let (orders_tx, mut orders) = mpsc::channel(1);
    let (terms_tx, mut terms) = mpsc::unbounded_channel();
    let leader = tokio::spawn(async move {
        loop {
            let work = async |_| {
                terms_tx.send("begins").unwrap();
                orders.recv().await
            };
            match leases.lead_once("shipper", work).await.unwrap() {
                Some(order) => return order,
                None => terms_tx.send("ends").unwrap(),
            }
        }
    });
    assert_eq!(terms.recv().await, Some("begins"));
    cluster.partition(&[0]);
    assert_eq!(terms.recv().await, Some("ends"));
    orders_tx.send(17).await.unwrap();
    cluster.heal();
    assert_eq!(leader.await.unwrap(), Some(17));
}

#[tokio::test(start_paused = true)]
async fn share_is_a_stream() {
    let cluster = Cluster::start(1).await.unwrap();
    let share = Leases::new(cluster.voter(0), "shards").share(0..3).await;
    let mut gains = share
        .unwrap()
        .map(|change| matches!(change, Change::Gained(..)));
    assert_eq!(gains.by_ref().take(3).collect::<Vec<_>>().await, [true; 3]);
    cluster.voter(0).shutdown().await;
    assert_eq!(gains.collect::<Vec<_>>().await, [false; 3]);
}
