//! All replicas can stop together: the voters that a quorum needs stay until the work of every node
//! is recorded, and the others leave.

use std::convert::Infallible;
use std::time::Duration;

use futures::FutureExt;
use futures::future::join_all;
use raft_once::lease::Leases;
use raft_once::task::Tasks;
use raft_once::testing::{Cluster, SimNet};
use raft_once::{Network, NetworkBuilder, NodeState, Once, OnceMap, ReadinessError};
use tokio::time::{Instant, sleep, timeout};

use crate::support::logs::CapturedLogs;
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

async fn endless_work(node: Network) {
    let cell = Once::<u8>::writer(&node, "endless");
    let _ = cell.get_or_init(std::future::pending).await;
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
async fn work_of_a_new_observer_is_recorded_if_its_only_voter_stops_first() {
    for first in 0..3 {
        let (net, nodes) = start().await;
        net.set_delay(ms(1), ms(1));
        let builder = NetworkBuilder::from_ticket(nodes[0].ticket()).simulated(&net);
        let observer = builder.shutdown_grace(GRACE).start().await.unwrap();

        // All of this happens before the observer is due to dial its second voter.
        let stop_first = async {
            sleep(ms(60)).await;
            nodes[first].shutdown().await;
        };
        let stop_rest = async {
            sleep(ms(120)).await;
            shut_down(nodes.iter().chain([&observer])).await
        };
        tokio::join!(work(&observer, ms(2_000)), stop_first, stop_rest);
    }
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
async fn voter_leaves_at_once_if_the_others_form_a_quorum() {
    for stopping in 0..3 {
        let (_net, nodes) = start().await;
        let stop_one = async {
            sleep(ms(500)).await;
            shut_down([&nodes[stopping]]).await
        };

        // One node keeps running, and the observer is stopping too.
        let running = work(&nodes[(stopping + 1) % 3], 3 * GRACE);
        let cell = Once::<u8>::writer(&nodes[3], "finishing");
        let finishing = async {
            let init = cell.get_or_init(|| sleep(GRACE / 2).map(|()| 7));
            init.await.unwrap();
        };
        let stop_observer = async {
            sleep(ms(400)).await;
            nodes[3].shutdown().await;
        };

        let (elapsed, ..) = tokio::join!(stop_one, running, finishing, stop_observer);
        assert!(elapsed < ms(200), "voter {stopping}: {elapsed:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn new_observers_keep_a_voter_that_is_not_needed_for_less_than_a_second() {
    let (net, nodes) = start().await;
    let builder = || NetworkBuilder::from_ticket(nodes[0].ticket()).simulated(&net);
    let keep_connecting = async {
        loop {
            tokio::spawn(endless_work(builder().start().await.unwrap()));
            sleep(ms(100)).await;
        }
    };
    let stop = async {
        sleep(ms(1_000)).await;
        shut_down([&nodes[0]]).await
    };

    tokio::select! {
        () = keep_connecting => {}
        elapsed = stop => assert!(elapsed < ms(1_000), "{elapsed:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn voter_leaves_promptly_over_long_links() {
    let (net, nodes) = start().await;
    let _endless = tokio::spawn(endless_work(nodes[3].clone()));
    for delay_ms in [25, 50, 100, 200] {
        net.set_delay(ms(delay_ms), ms(delay_ms));
        sleep(ms(10_000)).await;
    }

    let leader = nodes[0].status().leader;
    let follower = &nodes[usize::from(leader == Some(nodes[0].node_id()))];
    let elapsed = shut_down([follower]).await;
    assert!(elapsed < ms(1_500), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn needed_voter_stays_no_longer_than_its_grace_period_for_a_node_that_keeps_running() {
    let (_net, nodes) = start().await;
    nodes[0].shutdown().await;
    let _endless = tokio::spawn(endless_work(nodes[3].clone()));
    sleep(ms(500)).await;

    let logs = CapturedLogs::start("raft_once=warn");
    let elapsed = shut_down([&nodes[1]]).await;
    assert!((GRACE..GRACE + ms(200)).contains(&elapsed), "{elapsed:?}");

    let lines = logs.lines_with("stays for the work of another node");
    let observer = format!("observer {}", nodes[3].node_id());
    assert!(
        lines.len() == 1 && lines[0].contains(&observer),
        "{lines:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn default_settings_record_a_request_of_six_seconds() {
    for (voters, dead, gap_ms) in [
        (3, 0, 0),
        (3, 0, 2_500),
        (3, 1, 0),
        (5, 0, 0),
        (5, 1, 1_200),
    ] {
        let mut cluster = Cluster::start(voters).await.unwrap();
        (0..dead).for_each(|voter| cluster.kill(voter));
        let (busy, idle) = cluster.voters()[dead..].split_last().unwrap();
        assert!(busy.ready().await);

        let finish_then_stop = async {
            work(busy, ms(6_000)).await;
            busy.shutdown().await;
        };
        let stop_in_turns = idle.iter().zip(0..).map(async |(node, turn)| {
            sleep(ms(700 + turn * gap_ms)).await;
            node.shutdown().await;
        });

        tokio::join!(finish_then_stop, join_all(stop_in_turns));
    }
}

#[tokio::test(start_paused = true)]
async fn voter_that_is_behind_does_not_count_toward_the_quorum() {
    let mut cluster = Cluster::start(3).await.unwrap();
    cluster.kill(2);
    let map = OnceMap::<u32, Vec<u8>>::writer(cluster.voter(0), "backlog");
    for key in 0..100 {
        map.write(key, vec![0; 10_000]).await.unwrap();
    }

    // The voter needs many seconds to catch up.
    cluster.net().set_bytes_per_ms(20);
    cluster.restart(2).await.unwrap();
    let [leaving, busy, behind] = cluster.voters() else {
        unreachable!();
    };
    assert!(behind.ready().await);
    let readiness = behind.check_readiness().await;
    assert!(matches!(readiness, Err(ReadinessError::Behind { .. })));

    let _endless = tokio::spawn(endless_work(busy.clone()));
    sleep(ms(100)).await;
    let elapsed = shut_down([leaving]).await;
    assert!(elapsed > ms(1_000), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn leader_hands_over_before_it_finishes_its_work() {
    let (_net, nodes) = start().await;
    let leader = nodes[0].status().leader.unwrap();
    let stopping = nodes.iter().find(|it| it.node_id() == leader).unwrap();

    let stop = async {
        sleep(ms(500)).await;
        stopping.shutdown().await;
    };
    let check = async {
        sleep(ms(700)).await;
        assert_eq!(stopping.state(), NodeState::Draining);
        assert_eq!(
            stopping.check_readiness().await,
            Err(ReadinessError::Stopping)
        );
        assert!(stopping.status().leader.is_some_and(|it| it != leader));
    };
    tokio::join!(work(stopping, ms(3_000)), stop, check);
}

#[tokio::test(start_paused = true)]
async fn brief_outage_of_a_busy_node_does_not_end_the_wait() {
    // The second outage outlasts the node's connections.
    for (busy, outage_ms) in [(1, 1_200), (1, 2_500), (3, 1_200), (3, 2_500)] {
        let (net, nodes) = start().await;
        let stop = async {
            sleep(ms(500)).await;
            shut_down(&nodes).await
        };
        let outage = async {
            sleep(ms(1_000)).await;
            net.isolate(nodes[busy].local_addr());
            sleep(ms(outage_ms)).await;
            net.heal_all();
        };

        tokio::join!(work(&nodes[busy], ms(6_000)), stop, outage);
    }
}

#[tokio::test(start_paused = true)]
async fn sole_voter_stops_within_ten_seconds_beside_observers_that_stop_in_turns() {
    let cluster = Cluster::start(1).await.unwrap();
    let _endless = tokio::spawn(endless_work(cluster.observer().await.unwrap()));
    let mut observers = Vec::new();
    for _ in 0..40 {
        observers.push(cluster.observer().await.unwrap());
    }

    sleep(ms(500)).await;

    // Each one is stopping for a second, and the next begins before it has finished.
    let turns = observers.iter().zip(0..).map(async |(observer, turn)| {
        sleep(ms(500 * turn)).await;
        let cell = Once::<u8>::writer(observer, format!("turn {turn}"));
        let init = cell.get_or_init(async || {
            tokio::join!(sleep(ms(900)), async { observer.shutdown().now_or_never() });
            7
        });
        let _ = timeout(ms(2_000), init).await;
    });

    let (elapsed, _) = tokio::join!(shut_down(cluster.voters()), join_all(turns));
    assert!((ms(8_000)..ms(9_500)).contains(&elapsed), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn voter_does_not_stay_if_the_quorum_is_lost_anyway() {
    let (_net, nodes) = start().await;
    shut_down(&nodes[..1]).await;
    let _endless = tokio::spawn(endless_work(nodes[3].clone()));
    sleep(ms(500)).await;
    shut_down(&nodes[1..2]).await;

    let elapsed = shut_down(&nodes[2..3]).await;
    assert!(elapsed < ms(200), "{elapsed:?}");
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
    nodes[2].shutdown().await;
    let claims = async {
        for number in 0..=i32::MAX {
            let cell = Once::<u8>::writer(&nodes[3], format!("cell {number}"));
            // The claims fail once the second voter has left.
            let _ = cell.claim(1).await;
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

    for voter in &nodes[..3] {
        let elapsed = shut_down([voter]).await;
        assert!(elapsed < ms(200), "{elapsed:?}");
    }
}

#[cfg(feature = "full")]
#[tokio::test(start_paused = true)]
async fn once_lock_keeps_a_needed_voter_for_a_second_unless_it_stops_too() {
    for (stops_too, expected) in [
        (false, ms(1_000)..ms(1_400)),
        (true, GRACE..3 * GRACE + ms(400)),
    ] {
        let (_net, nodes) = start().await;
        nodes[0].shutdown().await;
        let guard = raft_once::internal::CommandGuard::for_lock(&nodes[3]);

        let signal = async {
            sleep(ms(500)).await;
            if stops_too {
                guard.mark_stopping();
            }
        };
        let (elapsed, ()) = tokio::join!(shut_down([&nodes[1]]), signal);
        assert!(expected.contains(&elapsed), "{stops_too}: {elapsed:?}");
    }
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
