//! All replicas can stop together: the voters stay until the work of every node is recorded.

use std::convert::Infallible;
use std::time::Duration;

use futures::future::join_all;
use raft_once::lease::Leases;
use raft_once::task::{State, Tasks};
use raft_once::testing::SimNet;
use raft_once::{Network, NetworkBuilder, Once};
use tokio::time::{Instant, sleep};

use crate::support::simulated::{ms, voter, voter_list};

const GRACE: Duration = Duration::from_secs(10);

/// Starts three voters and an observer, which is the last node.
async fn start() -> (SimNet, Vec<Network>) {
    let net = SimNet::new(1);
    net.set_delay(ms(5), ms(5));

    let mut nodes = Vec::new();
    for name in ["a", "b", "c"] {
        let builder = voter(&net, name).voters(voter_list(3));
        nodes.push(builder.shutdown_grace(GRACE).start().await.unwrap());
    }
    let observer = NetworkBuilder::from_ticket(nodes[0].ticket()).simulated(&net);
    nodes.push(observer.shutdown_grace(GRACE).start().await.unwrap());

    for node in &nodes {
        assert!(node.ready().await);
    }
    // An observer dials the voters one after another.
    sleep(ms(2_000)).await;
    (net, nodes)
}

/// Runs an action and both kinds of initializer for `duration`, and requires that the cluster
/// confirms their results.
async fn work(node: &Network, duration: Duration) {
    let task = Tasks::new(node, "tests").task("migration");
    let [exclusive, plain] = ["exclusive", "plain"].map(|name| Once::<u8>::writer(node, name));
    let init = async || {
        sleep(duration).await;
        7
    };

    let (ensured, exclusive, plain) = tokio::join!(
        task.ensure(|_| async {
            sleep(duration).await;
            Ok::<_, Infallible>(())
        }),
        exclusive.get_or_init_exclusive(init),
        plain.get_or_init(init),
    );
    ensured.unwrap();
    assert_eq!((exclusive.unwrap(), plain.unwrap()), (&7, &7));
}

/// Returns how long the nodes take to shut down together.
async fn shut_down<'a>(nodes: impl IntoIterator<Item = &'a Network>) -> Duration {
    let began = Instant::now();
    join_all(nodes.into_iter().map(Network::shutdown)).await;
    began.elapsed()
}

#[tokio::test(start_paused = true)]
async fn work_of_any_node_is_recorded_when_all_stop_together() {
    for busy in 0..4 {
        let (_net, nodes) = start().await;
        let stop = async {
            sleep(ms(500)).await;
            shut_down(&nodes).await
        };

        let ((), elapsed) = tokio::join!(work(&nodes[busy], ms(2_000)), stop);
        assert!(elapsed < ms(4_000), "node {busy}: {elapsed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn work_of_an_observer_that_has_dialed_only_one_voter_is_recorded() {
    let (net, mut nodes) = start().await;
    let builder = NetworkBuilder::from_ticket(nodes[0].ticket()).simulated(&net);
    let observer = builder.shutdown_grace(GRACE).start().await.unwrap();
    nodes.push(observer.clone());
    let stop = async {
        // It dials the second voter after 250 ms.
        sleep(ms(220)).await;
        shut_down(&nodes).await
    };

    tokio::join!(work(&observer, ms(2_000)), stop);
}

#[tokio::test(start_paused = true)]
async fn voters_also_stay_for_work_that_begins_while_they_wait() {
    let (_net, mut nodes) = start().await;
    let late = nodes.remove(1);
    let first = async {
        let cell = Once::<u8>::writer(&nodes[2], "first");
        let init = async || {
            sleep(ms(1_500)).await;
            1
        };
        cell.get_or_init_exclusive(init).await.unwrap();
    };
    let second = async {
        sleep(ms(1_000)).await;
        work(&late, ms(3_000)).await;
    };
    let stop = async {
        sleep(ms(500)).await;
        shut_down(&nodes).await
    };

    tokio::join!(first, second, stop);
}

#[tokio::test(start_paused = true)]
async fn work_that_ends_with_the_grace_period_is_recorded() {
    let (_net, nodes) = start().await;
    let stop = async {
        sleep(ms(500)).await;
        shut_down(&nodes).await
    };

    tokio::join!(work(&nodes[0], GRACE + ms(400)), stop);
}

#[tokio::test(start_paused = true)]
async fn voters_stay_for_a_node_that_finishes_its_work_before_it_shuts_down() {
    for busy in [0, 3] {
        let (_net, mut nodes) = start().await;
        let busy = nodes.remove(busy);
        let finish_then_stop = async {
            work(&busy, ms(2_000)).await;
            busy.shutdown().await;
        };
        let stop_others = async {
            sleep(ms(500)).await;
            shut_down(&nodes).await
        };

        tokio::join!(finish_then_stop, stop_others);
    }
}

#[tokio::test(start_paused = true)]
async fn voter_stays_no_longer_than_the_grace_period_for_a_node_that_keeps_running() {
    let (_net, nodes) = start().await;
    let stop_one = async {
        sleep(ms(500)).await;
        shut_down(&nodes[..1]).await
    };

    let ((), elapsed) = tokio::join!(work(&nodes[1], 3 * GRACE), stop_one);
    assert!((GRACE..GRACE + ms(200)).contains(&elapsed), "{elapsed:?}");

    let status = Tasks::new(&nodes[2], "tests").list().await.unwrap();
    assert_eq!(status[0].state, State::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn idle_cluster_stops_without_waiting_for_a_successor_to_its_leader() {
    let (_net, nodes) = start().await;
    let elapsed = shut_down(&nodes).await;
    assert!(elapsed < ms(200), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn voter_does_not_stay_for_claims() {
    let (_net, nodes) = start().await;
    let claims = async {
        for number in 0.. {
            let cell = Once::<u8>::writer(&nodes[3], format!("cell {number}"));
            cell.claim(1).await.unwrap();
        }
    };
    let stop_one = async {
        sleep(ms(1_000)).await;
        shut_down(&nodes[..1]).await
    };

    tokio::select! {
        () = claims => unreachable!(),
        elapsed = stop_one => assert!(elapsed < ms(200), "{elapsed:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn voter_does_not_stay_for_idle_nodes_or_their_locks() {
    let (_net, nodes) = start().await;
    let _lock = Leases::new(&nodes[3], "tests")
        .acquire("leader")
        .await
        .unwrap();

    let elapsed = shut_down(&nodes[..1]).await;
    assert!(elapsed < ms(200), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn voter_stays_at_most_a_second_for_nodes_that_do_not_respond() {
    let (net, nodes) = start().await;
    let leader = nodes[0].status().leader;
    let follower = usize::from(leader == Some(nodes[0].node_id()));
    net.set_delay(ms(60_000), ms(60_000));

    // Closing the connections takes longer, but the voter has left the quorum by then.
    let began = Instant::now();
    tokio::select! {
        () = nodes[follower].shutdown() => {}
        () = nodes[follower].stopped() => {}
    }
    assert!(began.elapsed() < ms(1_100), "{:?}", began.elapsed());
}
