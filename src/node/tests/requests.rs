//! Tests of the message cost and latency of requests and commit notifications.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::Instant;

use super::*;
use crate::engine::transport::sim::LargeLoss;

#[tokio::test(start_paused = true)]
async fn follower_sees_single_write_before_next_heartbeat() {
    let net = SimNet::new(1);
    let nodes = start_voters(&net).await;
    for n in 0..20 {
        let readers = nodes
            .iter()
            .map(|node| Once::<u64>::reader(node, n.to_string()));
        let readers: Vec<_> = readers.collect();
        let result = Once::<u64>::writer(&nodes[0], n.to_string()).write(7).await;
        assert!(result.is_ok());
        let decided_at = Instant::now();
        join_all(readers.iter().map(|reader| reader.wait())).await;
        assert!(
            decided_at.elapsed() < Duration::from_millis(20),
            "{:?}",
            decided_at.elapsed()
        );
    }
}

/// The leader omits the value from its response to the winner.
#[tokio::test(start_paused = true)]
async fn forwarded_claims_learn_the_winner() {
    let net = SimNet::new(1);
    let mut nodes = start_voters(&net).await;
    nodes.push(
        Network::join_simulated(nodes[0].ticket(), &net)
            .await
            .unwrap(),
    );
    for n in 0..20 {
        let cells = nodes
            .iter()
            .map(|node| Once::<u64>::writer(node, n.to_string()));
        let cells: Vec<_> = cells.collect();
        let claims = cells.iter().zip(0..).map(|(cell, value)| async move {
            // Send some claims concurrently, and others later.
            tokio::time::sleep(Duration::from_millis(n % 3 * value)).await;
            (value, cell.claim(value).await.unwrap())
        });
        let claims = join_all(claims).await;
        let winner = claims.iter().find(|(_, claim)| claim.is_won()).unwrap();
        for (value, claim) in &claims {
            assert_eq!(claim.is_won(), value == &winner.0, "{claims:?}");
            assert_eq!(claim.version(), winner.1.version());
        }
        assert!(cells.iter().all(|cell| cell.read() == Some(winner.0)));
    }
}

#[tokio::test(start_paused = true)]
async fn requests_to_one_voter_are_batched() {
    let net = SimNet::new(1);
    let nodes = start_voters(&net).await;
    let join = async || {
        let result = Network::join_simulated(nodes[0].ticket(), &net).await;
        result.unwrap()
    };
    // The voters record a ticket's first use, so get that out of the way before counting.
    let _first = join().await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let observer = join().await;
    net.set_delay(Duration::from_millis(1), Duration::from_millis(1));
    let cells = (0..1_000u64).map(|n| (n, Once::<u64>::writer(&observer, n.to_string())));
    let cells: Vec<_> = cells.collect();
    let before = net.counts();
    let results = join_all(cells.iter().map(|(n, cell)| cell.write(*n))).await;
    assert!(results.iter().all(Result::is_ok));
    assert!(cells.iter().all(|(n, cell)| cell.read() == Some(*n)));
    let messages = net.counts().delivered - before.delivered;
    // Without batching, the requests and responses alone would be 2,000 messages.
    assert!(messages < 700, "{messages} messages for 1,000 cells");
}

/// Otherwise the voter would process them after the outage, and live requests would queue behind
/// them.
#[tokio::test(start_paused = true)]
async fn timed_out_requests_are_not_sent() {
    let net = SimNet::new(1);
    let nodes = start_voters(&net).await;
    assert!(nodes[0].ready().await);
    let observer = Network::join_simulated(nodes[0].ticket(), &net);
    let observer = observer.await.unwrap();
    assert!(observer.ready().await);
    for node in &nodes[1..] {
        net.isolate(node.local_addr());
    }
    // Stagger the writes, or they would be batched into a few messages.
    let writes = (0..3_000).map(|n| {
        let cell = Once::<u64>::writer(&observer, n.to_string());
        async move {
            tokio::time::sleep(Duration::from_millis(n)).await;
            cell.write(7).await.is_err()
        }
    });
    assert!(join_all(writes).await.into_iter().all(|failed| failed));
    let received = || nodes[0].client().metrics.snapshot().proposals_of_others;
    let before = received();
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert_eq!(received(), before);
}

/// Starts three voters, and an observer that has written and so knows the leader.
async fn voters_and_observer(net: &SimNet) -> (Vec<Network>, Network) {
    let nodes = start_voters(net).await;
    let observer = Network::join_simulated(nodes[0].ticket(), net);
    let observer = observer.await.unwrap();
    tokio::time::sleep(Duration::from_secs(10)).await;
    assert!(
        Once::<u64>::writer(&observer, "first")
            .write(1)
            .await
            .is_ok()
    );
    (nodes, observer)
}

#[tokio::test(start_paused = true)]
async fn slow_write_of_an_observer_is_sent_once() {
    const DELAY: Duration = Duration::from_millis(60);
    let net = SimNet::new(1);
    let (nodes, observer) = voters_and_observer(&net).await;
    net.set_delay(DELAY, DELAY);
    let count = |node: &Network| node.client().metrics.snapshot().proposals_of_others;
    let received = || nodes.iter().map(count).sum::<u64>();
    let (before, started_at) = (received(), Instant::now());
    assert!(
        Once::<u64>::writer(&observer, "slow")
            .write(1)
            .await
            .is_ok()
    );
    let elapsed = started_at.elapsed();
    assert!((4 * DELAY..5 * DELAY).contains(&elapsed), "{elapsed:?}");
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(received(), before + 1);
}

#[tokio::test(start_paused = true)]
async fn late_writes_share_their_pings() {
    const DELAY: Duration = Duration::from_millis(60);
    let net = SimNet::new(1);
    let (_nodes, observer) = voters_and_observer(&net).await;
    net.set_delay(DELAY, DELAY);

    let before = net.counts().delivered;
    let writes = (0..200).map(async |number| {
        let cell = Once::<u64>::writer(&observer, number.to_string());
        cell.write(1).await.unwrap();
    });
    join_all(writes).await;

    // With a ping for each write, those alone would be 200 messages.
    let messages = net.counts().delivered - before;
    assert!(messages < 200, "{messages} messages");
}

/// The ping is sent 150 ms after the write and fails 250 ms later.
#[tokio::test(start_paused = true)]
async fn observer_hedges_a_write_to_an_unresponsive_leader_after_one_ping() {
    for bytes in [1, 2_000] {
        let net = SimNet::new(1);
        let (nodes, observer) = voters_and_observer(&net).await;
        let is_leader = |node: &&Network| node.status().leader == Some(node.node_id());
        let leader = nodes.iter().find(is_leader).unwrap().local_addr();

        // The leader responds to the ping of this late write, which says nothing about the next.
        net.set_latency(leader, observer.local_addr(), Duration::from_millis(200));
        let late = Once::<u64>::writer(&observer, "late");
        late.write(1).await.unwrap();
        tokio::time::sleep(Duration::from_millis(300)).await;

        net.cut(observer.local_addr(), leader);
        let started_at = Instant::now();
        let cell = Once::<String>::writer(&observer, "hedged");
        cell.write("x".repeat(bytes)).await.unwrap();

        let ms = started_at.elapsed().as_millis();
        assert!((400..500).contains(&ms), "{bytes} bytes: {ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn large_write_on_slow_links_is_sent_once() {
    let net = SimNet::new(1);
    let (nodes, observer) = voters_and_observer(&net).await;
    net.set_bytes_per_ms(1_000);
    let count = |node: &Network| node.client().metrics.snapshot().proposals_of_others;
    let received = || nodes.iter().map(count).sum::<u64>();
    let before = received();
    let cell = Once::<String>::writer(&observer, "large");
    assert!(cell.write("x".repeat(1_000_000)).await.is_ok());
    assert_eq!(received(), before + 1);
}

#[tokio::test(start_paused = true)]
async fn observer_hedges_a_large_write_in_time_if_the_leader_responds_only_to_pings() {
    let net = SimNet::new(1);
    let (nodes, observer) = voters_and_observer(&net).await;
    let is_leader = |node: &&Network| node.status().leader == Some(node.node_id());
    let leader = nodes.iter().find(is_leader).unwrap();
    net.lose_large(
        observer.local_addr(),
        leader.local_addr(),
        LargeLoss::BlocksStream,
    );

    let cell = Once::<String>::writer(&observer, "large");
    cell.write("x".repeat(200_000)).await.unwrap();

    // Small writes that overtake a large one must not keep it waiting.
    let small_writes = async {
        for number in 0..=i32::MAX {
            let small = Once::<u64>::writer(&observer, format!("small {number}"));
            small.write(1).await.unwrap();
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    let cell = Once::<String>::writer(&observer, "overtaken");
    tokio::select! {
        biased;
        () = small_writes => {}
        written = cell.write("x".repeat(20_000)) => assert!(written.is_ok()),
    }
}

#[tokio::test(start_paused = true)]
async fn observer_leaves_an_isolated_leader_as_soon_with_a_large_write_as_with_a_small_one() {
    let write_beside_isolated_leader = async |bytes: usize| {
        let net = SimNet::new(1);
        let (nodes, observer) = voters_and_observer(&net).await;
        let is_leader = |node: &&Network| node.status().leader == Some(node.node_id());
        let leader = nodes.iter().find(is_leader).unwrap();
        for follower in nodes.iter().filter(|node| !is_leader(node)) {
            net.cut(leader.local_addr(), follower.local_addr());
        }

        let started_at = Instant::now();
        let cell = Once::<String>::writer(&observer, "moved");
        cell.write("x".repeat(bytes)).await.unwrap();
        started_at.elapsed()
    };

    let small = write_beside_isolated_leader(100).await;
    for bytes in [20_000, 50_000] {
        let large = write_beside_isolated_leader(bytes).await;
        let limit = small + Duration::from_millis(250);
        assert!(large < limit, "{bytes} bytes: {large:?}, not {small:?}");
    }
}

/// The forwarded writes never reach the leader, so it has no work, and its heartbeats still arrive.
#[tokio::test(start_paused = true)]
async fn leader_whose_large_packets_vanish_is_replaced() {
    let net = SimNet::new(1);
    let (nodes, _observer) = voters_and_observer(&net).await;
    let is_leader = |node: &&Network| node.status().leader == Some(node.node_id());
    let leader = nodes.iter().find(is_leader).unwrap().local_addr();
    let followers: Vec<_> = nodes.iter().filter(|node| !is_leader(node)).collect();
    for follower in &followers {
        net.lose_large(follower.local_addr(), leader, LargeLoss::BlocksStream);
        net.lose_large(leader, follower.local_addr(), LargeLoss::BlocksStream);
    }

    let writes = followers.iter().map(async |follower| {
        let cell = Once::<String>::writer(follower, "large");
        while cell.write("x".repeat(2_000)).await.is_err() {}
    });
    let written = tokio::time::timeout(Duration::from_secs(30), join_all(writes)).await;
    assert!(written.is_ok());
}

/// The backlog needs several requests, and openraft can back off before each of the first two.
#[tokio::test(start_paused = true)]
async fn restarted_follower_catches_up_without_waiting_for_a_long_backoff() {
    let mut cluster = machines::SimCluster::voters(1, "abc").await;
    let leader = cluster.leader().await;
    let follower = "abc".chars().find(|name| *name != leader).unwrap();

    for round in 0..4 {
        cluster.node(follower).shutdown().await;
        cluster.kill(follower);
        for number in 0..30 + 3 * round {
            let cell = Once::<String>::writer(cluster.node(leader), format!("{round} {number}"));
            cell.write("x".repeat(5_000)).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }

        let started_at = Instant::now();
        let restarted = cluster.start(follower, "abc").await;
        while restarted.check_readiness().await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let elapsed = started_at.elapsed();
        assert!(elapsed < Duration::from_millis(400), "{round}: {elapsed:?}");
    }
}

/// All pings are late behind a full queue, which must not make the voter seem dead.
#[tokio::test(start_paused = true)]
async fn observer_sends_no_copies_of_a_burst_through_a_full_link() {
    const VALUES: u64 = 40;
    let net = SimNet::new(1);
    let (nodes, observer) = voters_and_observer(&net).await;
    let last_index = || machines::raft(&nodes[0]).unwrap().log.last().unwrap().index;
    let before = last_index();

    net.set_bottleneck(1_000_000 / 8, Duration::from_millis(400));
    let writes = (0..VALUES).map(async |number| {
        let cell = Once::<String>::writer(&observer, number.to_string());
        cell.write("x".repeat(10_000)).await.is_ok()
    });
    let confirmed = join_all(writes).await.into_iter().filter(|it| *it).count();
    tokio::time::sleep(Duration::from_secs(15)).await;

    let logged = last_index() - before;
    assert!(confirmed > 10 && logged < VALUES, "{confirmed} of {logged}");
}

/// The queue is short, so the leader responds to every ping while the values are on their way.
#[tokio::test(start_paused = true)]
async fn observer_sends_no_copies_of_large_writes_that_share_a_busy_link() {
    for (values, bytes) in [(3, 180_000), (10, 50_000)] {
        let net = SimNet::new(1);
        let (nodes, observer) = voters_and_observer(&net).await;
        let last_index = || machines::raft(&nodes[0]).unwrap().log.last().unwrap().index;

        // Each has its own node, which does not see that the others' writes complete.
        let mut writers = Vec::new();
        for number in 0..values {
            let node = Network::join_simulated(observer.ticket(), &net);
            let node = node.await.unwrap();
            let first = Once::<u64>::writer(&node, format!("first {number}"));
            first.write(1).await.unwrap();
            writers.push(node);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
        let before = last_index();

        net.set_bottleneck(10_000_000 / 8, Duration::from_millis(80));
        let writes = writers.iter().enumerate().map(async |(number, node)| {
            let cell = Once::<String>::writer(node, number.to_string());
            cell.write("x".repeat(bytes)).await.is_ok()
        });
        assert!(!join_all(writes).await.contains(&false), "{bytes} bytes");

        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(last_index() - before, values, "{bytes} bytes");
    }
}
