//! A node has one state, which its errors, `ready` and `status` agree with.

use futures::{FutureExt, Stream, StreamExt};
use raft_once::lease::Leases;
use raft_once::testing::{Cluster, SimNet};
use raft_once::{Network, NodeState, Once, OnceError, OnceMap, ReadinessError, TicketScope};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::support::simulated::{STEP_TIMEOUT, eventually, ms, voter, voter_list, within};

async fn next(states: &mut (impl Stream<Item = NodeState> + Unpin)) -> Option<NodeState> {
    within("the state changes", STEP_TIMEOUT, states.next()).await
}

async fn start_voter(net: &SimNet, name: &str, count: usize) -> Network {
    let builder = voter(net, name).voters(voter_list(count));
    builder.start().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn stream_shows_the_life_of_a_node_with_each_cause() {
    let net = SimNet::new(1);
    let a = start_voter(&net, "a", 3).await;
    let b = start_voter(&net, "b", 3).await;
    let mut states = a.watch_state();
    assert!(matches!(
        next(&mut states).await,
        Some(NodeState::Joining { .. })
    ));

    // The cause is current, although the stream yields a new one only after it has stood.
    sleep(ms(5_000)).await;
    let joining = a.state().to_string();
    assert!(joining.contains("to bootstrap; missing: c ("), "{joining}");
    assert!(states.next().now_or_never().is_none());

    let c = start_voter(&net, "c", 3).await;
    assert_eq!(next(&mut states).await, Some(NodeState::Serving));
    assert!(a.can_write());
    assert_eq!(a.status().metrics.has_leader, 1);

    b.shutdown().await;
    c.shutdown().await;
    sleep(ms(5_000)).await;
    let outage = next(&mut states).await.unwrap();
    assert!(matches!(outage, NodeState::NoQuorum { .. }));
    assert!(outage.to_string().contains("; c: "), "{outage}");
    assert!(!a.can_write());
    assert_eq!(a.status().metrics.has_leader, 0);

    // The shutdown begins at its first poll.
    let _ = a.shutdown().now_or_never();
    assert_eq!(a.state(), NodeState::Draining);
    a.shutdown().await;
    let stopped = next(&mut states).await.unwrap();
    assert_eq!(stopped.to_string(), "stopped: the node was shut down");
    assert_eq!(next(&mut states).await, None);
    assert_eq!(a.status().failure, None);
}

#[tokio::test(start_paused = true)]
async fn stream_replaces_a_cause_that_no_longer_holds() {
    let net = SimNet::new(1);
    let cluster = Cluster::start_on(net.clone(), 3).await.unwrap();
    cluster.voter(2).shutdown().await;

    let empty = start_voter(&net, "c", 3).await;
    let mut states = empty.watch_state();
    let first = next(&mut states).await.unwrap().to_string();
    assert!(first.contains("not connected"), "{first}");

    let second = next(&mut states).await.unwrap().to_string();
    assert!(second.contains("data directory is empty"), "{second}");
    assert!(timeout(ms(60_000), states.next()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn readiness_says_why_a_node_is_not_ready() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let nodes = [cluster.voter(0).clone(), cluster.observer().await.unwrap()];
    for node in &nodes {
        assert!(node.ready().await);
        assert_eq!(node.check_readiness().await, Ok(()));
    }

    cluster.kill(1);
    cluster.kill(2);
    sleep(ms(10_000)).await;
    for node in &nodes {
        let error = node.check_readiness().await.unwrap_err();
        assert!(matches!(error, ReadinessError::NoQuorum { .. }), "{error}");
        assert!(error.to_string().contains("b: "), "{error}");
    }

    for node in &nodes {
        node.shutdown().await;
        assert_eq!(node.check_readiness().await, Err(ReadinessError::Stopping));
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_voter_gives_up_its_releases_without_a_quorum() {
    for is_initializer in [false, true] {
        let net = SimNet::new(1);
        let start = |name| voter(&net, name).voters(voter_list(3)).start();
        let _others = (start("b").await.unwrap(), start("c").await.unwrap());
        let node = start("a").await.unwrap();
        assert!(node.ready().await);

        let mut lock = None;
        if is_initializer {
            let cell = Once::<u8>::writer(&node, "cell");
            cell.get_or_init_exclusive(async || 7).await.unwrap();
        } else {
            lock = Some(Leases::new(&node, "tests").acquire("lock").await.unwrap());
        }

        let states = node.watch_state();
        net.isolate(node.local_addr());
        drop((lock, node));
        // It needs some of that time to notice the outage.
        timeout(ms(6_000), states.count()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn dropped_observer_releases_its_lease_after_an_outage() {
    let cluster = Cluster::start(3).await.unwrap();
    let node = cluster.observer().await.unwrap();
    let lock = Leases::new(&node, "tests").acquire("lock").await.unwrap();

    cluster.net().isolate(node.local_addr());
    drop((lock, node));
    sleep(ms(4_000)).await;
    cluster.heal();

    // The lease would expire only after 15 s.
    let leases = Leases::new(cluster.voter(0), "tests");
    let acquired = timeout(ms(6_000), leases.acquire("lock")).await;
    assert!(acquired.unwrap().unwrap().is_held());
}

#[tokio::test(start_paused = true)]
async fn node_serves_again_when_the_quorum_returns() {
    let cluster = Cluster::start(3).await.unwrap();
    let observer = cluster.observer().await.unwrap();
    assert!(observer.ready().await);
    let mut states = observer.watch_state();
    assert_eq!(next(&mut states).await, Some(NodeState::Serving));

    cluster.partition(&[0]);
    cluster.partition(&[1]);
    eventually("no node can write", || {
        let mut nodes = cluster.voters().iter().chain([&observer]);
        nodes.all(|node| matches!(node.state(), NodeState::NoQuorum { .. }))
    })
    .await;
    assert!(matches!(
        next(&mut states).await,
        Some(NodeState::NoQuorum { .. })
    ));

    cluster.heal();
    assert_eq!(next(&mut states).await, Some(NodeState::Serving));
}

#[tokio::test(start_paused = true)]
async fn draining_node_is_not_ready_but_finishes_its_work() {
    let net = SimNet::new(1);
    let builder = voter(&net, "a").voters(voter_list(1));
    let node = builder.shutdown_grace(ms(10_000)).start().await.unwrap();
    let cell = |name: &str| Once::<u8>::writer(&node, name);
    let (started_tx, started) = oneshot::channel();
    let (resume_tx, resume) = oneshot::channel();

    let begun = async {
        let init = async || {
            started_tx.send(()).unwrap();
            resume.await.unwrap();
            *cell("nested")
                .get_or_init_exclusive(async || 7)
                .await
                .unwrap()
        };
        *cell("begun").get_or_init_exclusive(init).await.unwrap()
    };
    let shutdown = async {
        started.await.unwrap();
        let _ = node.shutdown().now_or_never();
        sleep(ms(100)).await;

        assert_eq!(node.state(), NodeState::Draining);
        assert!(!node.ready().await && !node.can_write());
        let new = cell("new");
        let refused = new.get_or_init_exclusive(async || 1).await;
        assert!(matches!(refused, Err(OnceError::NetworkDown)));

        resume_tx.send(()).unwrap();
        node.shutdown().await;
    };
    assert_eq!(tokio::join!(begun, shutdown).0, 7);
}

#[tokio::test(start_paused = true)]
async fn revoked_ticket_is_the_cause_of_the_state() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let ticket = cluster.voter(0).ticket_for(TicketScope::run().name("web"));
    let node = Network::join_simulated(ticket.unwrap(), cluster.net()).await;
    let node = node.unwrap();
    assert!(node.ready().await);

    cluster.voter(0).revoke_ticket("web").await.unwrap();
    eventually("it is refused", || {
        matches!(node.state(), NodeState::Refused { .. })
    })
    .await;

    let cause = "the ticket web was revoked; make one with another name";
    assert_eq!(node.state().to_string(), format!("refused: {cause}"));

    // The ticket stays revoked while no voter is reachable.
    (0..3).for_each(|voter| cluster.kill(voter));
    sleep(ms(120_000)).await;
    assert_eq!(node.state().to_string(), format!("refused: {cause}"));
}

#[tokio::test(start_paused = true)]
async fn wrong_secret_is_a_refusal_without_any_call() {
    let cluster = Cluster::start(3).await.unwrap();
    let builder = Network::builder("test").voters(voter_list(3));
    let builder = builder.simulated(cluster.net());
    let node = builder.secret("another secret than theirs").start().await;
    let mut states = node.as_ref().unwrap().watch_state();

    assert!(matches!(
        next(&mut states).await,
        Some(NodeState::Joining { .. })
    ));
    let refused = next(&mut states).await.unwrap();
    assert!(matches!(refused, NodeState::Refused { .. }));
    assert!(refused.to_string().contains("the same secret"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn stream_does_not_keep_a_dropped_node_running() {
    let node = start_voter(&SimNet::new(1), "a", 1).await;
    assert!(node.ready().await);
    let states = node.watch_state().map(|state| state.to_string());

    drop(node);
    let states: Vec<_> = within("it ends", STEP_TIMEOUT, states.collect()).await;
    assert_eq!(states, ["stopped: the program has dropped the node"]);
}

#[test]
fn node_that_outlives_its_runtime_says_so() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let node = runtime.block_on(Network::new("test")).unwrap();
    assert!(runtime.block_on(node.ready()));

    drop(runtime);
    assert!(node.state().to_string().contains("runtime"));
    assert_eq!(node.ready().now_or_never(), Some(false));
    assert!(!node.status().is_connected);
}

#[tokio::test(start_paused = true)]
async fn new_cluster_offers_expiring_maps_while_a_founder_is_away() {
    for (seed, names) in [
        (1, ["a", "b", "c"].as_slice()),
        (2, &["a", "b", "c", "d", "e"]),
    ] {
        let net = SimNet::new(seed);
        let mut voters = Vec::new();
        for name in names {
            voters.push(start_voter(&net, name, names.len()).await);
        }
        while voters.iter().all(|voter| voter.status().leader.is_none()) {
            sleep(ms(1)).await;
        }
        net.kill(voters.pop().unwrap().local_addr());
        sleep(ms(50)).await;

        let map = OnceMap::<u32, u32>::expiring(&voters[0], "map", ms(60_000));
        let init = map.get_or_init_exclusive(1, async || 1);
        assert_eq!(timeout(STEP_TIMEOUT, init).await.unwrap().unwrap(), 1);
    }
}
