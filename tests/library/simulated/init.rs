//! Initializing a cell with a closure.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::support::simulated::*;
use futures::future::join_all;
use raft_once::testing::SimNet;
use raft_once::{InitError, Network, Once, OnceError, OnceMap, TicketScope, Version, testing};

#[tokio::test(start_paused = true)]
async fn closure_is_not_run_when_the_cell_is_set_anywhere() {
    let cluster = Cluster::start(1, 3).await;
    cluster.net.set_delay(ms(1), ms(5));
    let nodes = cluster.with_observer().await;
    for (writer, _) in nodes.iter().enumerate() {
        let id = format!("set by {writer}");
        Once::<u32>::writer(&nodes[writer], &id)
            .write(7)
            .await
            .unwrap();
        for node in &nodes {
            // A new handle has no cached value, and must query the cluster.
            let cell = Once::<u32>::writer(node, &id);
            let value = cell
                .get_or_init(async || unreachable!("the cell is set"))
                .await;
            assert_eq!(value.unwrap(), &7);
            let cell = Once::<u32>::writer(node, &id);
            let value = cell
                .get_or_try_init(async || -> Result<u32, ()> { unreachable!() })
                .await;
            assert_eq!(value.unwrap(), &7);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn one_of_the_callers_on_all_nodes_runs_its_closure() {
    let cluster = Cluster::start(1, 3).await;
    cluster.net.set_delay(ms(1), ms(20));
    let nodes = cluster.with_observer().await;
    for round in 0..10_u32 {
        let cells = writers(&nodes, &format!("round {round}"));
        let runs = &AtomicU32::new(0);
        let calls = (0..16_u32).map(|n| {
            let cell = &cells[n as usize % 4];
            async move {
                let init = async || {
                    assert_eq!(runs.fetch_add(1, Ordering::SeqCst), 0, "one in the cluster");
                    tokio::time::sleep(ms(10)).await;
                    n
                };
                *cell.get_or_init(init).await.unwrap()
            }
        });
        let values = within("all calls", STEP_TIMEOUT, join_all(calls)).await;
        let winner = agreed_value(&cells).await;
        assert_eq!(values, vec![winner; 16]);
    }
}

#[tokio::test(start_paused = true)]
async fn failing_closure_leaves_the_cell_empty() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    let cells = writers(&nodes, "cell");
    for cell in &cells {
        let failed = cell.get_or_try_init(async || Err("no luck")).await;
        assert!(
            matches!(failed, Err(InitError::Init("no luck"))),
            "{failed:?}"
        );
        assert!(cell.is_none());
    }
    for cell in &cells {
        assert_eq!(cell.read_linearizable().await, Ok(None));
        assert_eq!(cell.version(), Version::ZERO, "nothing was proposed");
    }
    let made = cells[3].get_or_try_init(async || Ok::<_, ()>(5)).await;
    assert_eq!(made.unwrap(), &5);
    assert_eq!(agreed_value(&cells).await, 5);
}

#[tokio::test(start_paused = true)]
async fn failing_closure_lets_the_next_caller_try() {
    let cluster = Cluster::start(1, 3).await;
    let cell = Once::<u32>::writer(&cluster.voters[0], "cell");
    let tries = Arc::new(AtomicU32::new(0));
    let calls = (0..5).map(|_| {
        let (cell, tries) = (cell.clone(), tries.clone());
        tokio::spawn(async move {
            let init = async || {
                tokio::time::sleep(ms(50)).await;
                match tries.fetch_add(1, Ordering::SeqCst) {
                    2 => Ok(2),
                    n => Err(n),
                }
            };
            cell.get_or_try_init(init).await.copied()
        })
    });
    let results = within("all calls", STEP_TIMEOUT, join_all(calls)).await;
    let results = results.into_iter().map(Result::unwrap);
    let (made, failed): (Vec<_>, Vec<_>) = results.partition(Result::is_ok);
    assert_eq!(
        made.into_iter().map(Result::unwrap).collect::<Vec<_>>(),
        [2, 2, 2]
    );
    assert_eq!(failed.len(), 2);
    assert_eq!(tries.load(Ordering::SeqCst), 3);
}

#[tokio::test(start_paused = true)]
async fn call_can_be_dropped_at_any_moment() {
    let cluster = Cluster::start(1, 3).await;
    cluster.net.set_delay(ms(3), ms(3));
    let nodes = cluster.with_observer().await;
    let mut finished = 0;
    for node in 0..4 {
        for after_ms in (0..60).step_by(2) {
            let cells = writers(&nodes, &format!("node {node}, dropped after {after_ms} ms"));
            let init = async || {
                tokio::time::sleep(ms(5)).await;
                1
            };
            let call = cells[node].get_or_init(init);
            match tokio::time::timeout(ms(after_ms), call).await {
                Ok(value) => {
                    assert_eq!(value.unwrap(), &1);
                    finished += 1;
                }
                // The dropped call's proposal may have won, or may still win.
                Err(_) => assert!(matches!(cells[node].read(), None | Some(1))),
            }
            // A later call succeeds, on the same handle and on another node.
            let other = &cells[(node + 1) % 4];
            let both = async {
                tokio::join!(
                    cells[node].get_or_init(async || 2),
                    other.get_or_init(async || 3)
                )
            };
            let (here, there) = within("initializing after a drop", STEP_TIMEOUT, both).await;
            let value = agreed_value(&cells).await;
            assert!([1, 2, 3].contains(&value));
            assert_eq!((here.unwrap(), there.unwrap()), (&value, &value));
        }
    }
    assert!(
        (1..120).contains(&finished),
        "some were dropped, some were not: {finished}"
    );
}

#[tokio::test(start_paused = true)]
async fn waiters_continue_when_the_running_initializer_is_dropped() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    for node in &nodes {
        let cell = Once::<u32>::writer(node, format!("{:?}", node.node_id()));
        let stuck = cell.clone();
        let stuck = tokio::spawn(async move {
            stuck
                .get_or_init(std::future::pending::<u32>)
                .await
                .copied()
                .map_err(drop)
        });
        tokio::time::sleep(ms(500)).await;
        let waiting = (0..3_u32).map(|n| {
            let cell = cell.clone();
            tokio::spawn(async move { *cell.get_or_init(async || n).await.unwrap() })
        });
        let waiting: Vec<_> = waiting.collect();
        tokio::time::sleep(ms(500)).await;
        assert!(
            waiting.iter().all(|waiting| !waiting.is_finished()),
            "one at a time"
        );
        stuck.abort();
        let values = within("the others", STEP_TIMEOUT, join_all(waiting)).await;
        let value = cell.read().unwrap();
        assert!(values.into_iter().all(|other| other.unwrap() == value));
    }
}

#[tokio::test(start_paused = true)]
async fn running_initializer_does_not_hide_the_decision_from_waiters() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    let cells = writers(&nodes, "cell");
    all_online(&cells).await;
    let stuck = cells[0].clone();
    let stuck = tokio::spawn(async move { stuck.get_or_init(std::future::pending).await.copied() });
    tokio::time::sleep(ms(500)).await;
    let waiting = cells[0].clone();
    let waiting = tokio::spawn(async move {
        *waiting
            .get_or_init(async || unreachable!("it is decided meanwhile"))
            .await
            .unwrap()
    });
    tokio::time::sleep(ms(500)).await;
    cells[3].write(9).await.unwrap();
    assert_eq!(
        within("the waiter", STEP_TIMEOUT, waiting).await.unwrap(),
        9
    );
    assert!(!stuck.is_finished());
    stuck.abort();
}

#[tokio::test(start_paused = true)]
async fn in_a_minority_the_closure_is_not_run() {
    let cluster = Cluster::start(1, 3).await;
    let nodes = cluster.with_observer().await;
    let cells = writers(&nodes, "cell");
    all_online(&cells).await;
    for isolated in [0, 1, 2, 3] {
        cluster.net.isolate(nodes[isolated].local_addr());
        let started = tokio::time::Instant::now();
        let init = async || unreachable!("there is no quorum");
        let result = cells[isolated].get_or_init(init).await;
        assert!(matches!(result, Err(OnceError::Offline(_))), "{result:?}");
        assert!(started.elapsed() <= WRITE_TIMEOUT + ms(100));
        cluster.heal().await;
        eventually("the observer reconnects", || {
            nodes[3].status().voters.iter().all(|v| v.linked)
        })
        .await;
    }
    assert_eq!(cells[3].get_or_init(async || 1).await.unwrap(), &1);
    assert_eq!(agreed_value(&cells).await, 1);
}

/// Starts one of three voters.
async fn start_voter(net: &SimNet, name: &str) -> Network {
    let builder = voter(net, name).voters(voter_list(3));
    builder.start().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn cells_and_maps_wait_for_replicas_that_start_a_minute_apart() {
    let net = SimNet::new(1);
    let (mut nodes, mut calls) = (Vec::new(), Vec::new());
    for (name, value) in [("a", 1), ("b", 2), ("c", 3)] {
        let node = start_voter(&net, name).await;
        let cell = |id| Once::<u32>::writer(&node, id);
        let (plain, fallible) = (cell("plain"), cell("fallible"));
        let map = OnceMap::<u8, u32>::writer(&node, "map");

        calls.push(tokio::spawn(async move {
            let try_init = move || async move { Ok::<_, ()>(value) };
            tokio::join!(
                async { *plain.get_or_init(async || value).await.unwrap() },
                async { *fallible.get_or_try_init(try_init).await.unwrap() },
                async { map.get_or_init(1, async || value).await.unwrap() },
                async { map.get_or_try_init(2, try_init).await.unwrap() },
            )
        }));
        nodes.push(node);
        tokio::time::sleep(ms(60_000)).await;
    }

    let values = within("all calls", STEP_TIMEOUT, join_all(calls)).await;
    let values: Vec<_> = values.into_iter().map(Result::unwrap).collect();
    assert_eq!(values, [values[0]; 3]);
}

#[tokio::test(start_paused = true)]
async fn call_that_began_at_startup_fails_in_a_later_outage() {
    let net = SimNet::new(1);
    let first = start_voter(&net, "a").await;
    let cell = Once::<u32>::writer(&first, "cell");
    let init = async || {
        net.isolate(first.local_addr());
        1
    };
    let others = async {
        tokio::time::sleep(ms(60_000)).await;
        [start_voter(&net, "b").await, start_voter(&net, "c").await]
    };

    let both = async { tokio::join!(cell.get_or_init(init), others) };
    let (result, _others) = within("the call", ms(60_000) + STEP_TIMEOUT, both).await;
    assert!(matches!(result, Err(OnceError::Offline(_))), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn refusal_ends_the_wait_at_startup() {
    let net = SimNet::new(1);
    let _others = [start_voter(&net, "a").await, start_voter(&net, "b").await];
    let mistyped = voter(&net, "c").secret("a mistyped secret of this test's cluster");
    let node = mistyped.voters(voter_list(3)).start().await.unwrap();

    let cell = Once::<u32>::writer(&node, "cell");
    let call = cell.get_or_init(async || unreachable!());
    let result = within("the call", STEP_TIMEOUT, call).await;
    assert!(matches!(result, Err(OnceError::Refused(_))), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn shutdown_ends_the_wait_at_startup() {
    let node = start_voter(&SimNet::new(1), "a").await;
    let cell = Once::<u32>::writer(&node, "cell");
    let mut call = std::pin::pin!(cell.get_or_init(async || unreachable!()));
    assert!(tokio::time::timeout(ms(60_000), &mut call).await.is_err());

    node.shutdown().await;
    let result = within("the call", ms(100), call).await;
    assert_eq!(result, Err(OnceError::NetworkDown));
}

#[tokio::test(start_paused = true)]
async fn node_runs_one_initializer_however_many_handles_it_has() {
    let cluster = testing::Cluster::start(3).await.unwrap();
    let node = cluster.observer().await.unwrap();
    let runs = std::cell::Cell::new(0_u32);
    let init = async || {
        tokio::time::sleep(ms(50)).await;
        runs.replace(runs.get() + 1)
    };
    let requests = (0..50).map(async |_| {
        let cell = Once::<u32>::writer(&node, "cell");
        let map = OnceMap::<u8, u32>::writer(&node, "map");
        let first = *cell.get_or_init(init).await.unwrap();
        (first, map.get_or_init(1, init).await.unwrap())
    });
    assert_eq!(join_all(requests).await, [(0, 1); 50]);
    assert_eq!(runs.get(), 2);
}

#[tokio::test(start_paused = true)]
async fn initializer_that_fails_after_another_node_has_won_returns_the_winner() {
    let cluster = testing::Cluster::start(3).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    let [winner, loser] =
        [cluster.voter(0), &observer].map(|node| Once::<u32>::writer(node, "cell"));
    let init = async || {
        winner.write(1).await.unwrap();
        tokio::time::sleep(ms(10)).await;
        Err("the bucket already exists")
    };
    assert_eq!(loser.get_or_try_init(init).await.unwrap(), &1);
}

#[tokio::test(start_paused = true)]
async fn callers_on_one_node_time_out_concurrently_even_beside_an_exclusive_one() {
    let cluster = testing::Cluster::start(3).await.unwrap();
    cluster.partition(&[0]);
    let cell = || Once::<u32>::writer(cluster.voter(0), "cell");
    let exclusive = cell();
    tokio::spawn(async move { exclusive.get_or_init_exclusive(async || 1).await.is_ok() });
    tokio::task::yield_now().await;
    let requests = (0..50).map(async |_| {
        let result = cell().get_or_init(async || 2).await.copied();
        assert!(matches!(result, Err(OnceError::Offline(_))));
    });
    within("all fail", WRITE_TIMEOUT + ms(100), join_all(requests)).await;
}

#[tokio::test(start_paused = true)]
async fn error_of_an_initializer_need_not_be_send() {
    let cluster = testing::Cluster::start(1).await.unwrap();
    let cell = Once::<u32>::writer(cluster.voter(0), "cell");
    let map = OnceMap::<u8, u32>::writer(cluster.voter(0), "map");
    let fail = || async { Err::<u32, Box<dyn std::error::Error>>("no key".into()) };
    let spawned = tokio::spawn(async move {
        let has_cell_failed = cell.get_or_try_init(fail).await.is_err();
        has_cell_failed && map.get_or_try_init(1, fail).await.is_err()
    });
    assert!(spawned.await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn caller_waits_for_a_slow_initializer_but_not_through_an_outage() {
    let cluster = testing::Cluster::start(3).await.unwrap();
    let [holder, waiter] = [0, 1].map(|n| Once::<u32>::writer(cluster.voter(n), "cell"));
    tokio::spawn(async move { holder.get_or_init(std::future::pending).await.is_ok() });
    tokio::time::sleep(ms(500)).await;

    let mut call = std::pin::pin!(waiter.get_or_init(async || unreachable!()));
    assert!(tokio::time::timeout(ms(60_000), &mut call).await.is_err());
    cluster.partition(&[1]);
    let result = within("the waiter", WRITE_TIMEOUT + 2 * IDLE_TIMEOUT, call).await;
    assert!(matches!(result, Err(OnceError::Offline(_))), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn value_is_still_committed_after_its_call_has_failed_with_offline() {
    let cluster = testing::Cluster::start(3).await.unwrap();
    let [cell, other] = [0, 1].map(|n| Once::<u32>::writer(cluster.voter(n), "cell"));
    let init = async || {
        cluster.partition(&[0]);
        1
    };
    let result = within("the call", WRITE_TIMEOUT + ms(500), cell.get_or_init(init)).await;
    assert!(matches!(result, Err(OnceError::Offline(_))), "{result:?}");

    cluster.heal();
    assert_eq!(other.get_or_init(async || unreachable!()).await, Ok(&1));
}

#[tokio::test(start_paused = true)]
async fn read_only_ticket_is_denied_only_after_a_confirmed_miss() {
    let cluster = testing::Cluster::start(3).await.unwrap();
    let ticket = cluster.voter(0).ticket_for(TicketScope::read()).unwrap();
    let node = Network::join_simulated(ticket, cluster.net())
        .await
        .unwrap();
    let reader = OnceMap::<u8, u8>::writer(&node, "map");
    let missing = reader.get_or_init(100, async || unreachable!()).await;
    assert!(matches!(missing, Err(OnceError::Denied(_))), "{missing:?}");

    // A follower applies each write only a moment after it was acknowledged.
    for key in 0..30 {
        let writer = OnceMap::<u8, u8>::writer(cluster.voter(usize::from(key % 3)), "map");
        writer.write(key, key).await.unwrap();
        assert_eq!(
            reader.get_or_init(key, async || unreachable!()).await,
            Ok(key)
        );
    }
}
