//! Voters that do not reach each other, while all of them run.

use std::time::Duration;

use tokio::time::timeout;

use super::machines::{Machines, addr_of};
use crate::engine::peer::BrokenLink;
use crate::node::Network;

/// Three voters. The leader and the follower that is returned do not reach each other.
async fn cut_off_from_leader(machines: &Machines) -> (char, char) {
    let leader = machines.leader().await;
    let follower = "abc".chars().find(|name| *name != leader).unwrap();
    machines.net.cut(addr_of(leader), addr_of(follower));
    (leader, follower)
}

async fn until(awaited: &str, mut reached: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !reached().await {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    assert!(
        timeout(Duration::from_secs(60), waiting).await.is_ok(),
        "in vain awaited: {awaited}"
    );
}

#[tokio::test(start_paused = true)]
async fn node_is_ready_if_another_voter_forwards_its_writes() {
    let mut machines = Machines::voters(1, "abc").await;
    let (leader, follower) = cut_off_from_leader(&machines).await;
    machines.write(follower, "by another voter", 1).await;
    until("it can write", async || {
        machines.nodes[&follower].can_write()
    })
    .await;
    machines.kill(follower);
    machines.start(follower, "abc").await;
    machines.ready(follower).await;

    // An observer that reaches this follower alone.
    let observer = Network::join_simulated(machines.nodes[&follower].ticket(), &machines.net);
    let observer = observer.await.unwrap();
    for name in "abc".chars().filter(|name| *name != follower) {
        machines.net.cut(observer.local_addr(), addr_of(name));
    }
    assert_eq!(
        timeout(Duration::from_secs(60), observer.ready()).await,
        Ok(true)
    );
    // Without a majority, nobody can write.
    let third = "abc"
        .chars()
        .find(|name| ![leader, follower].contains(name))
        .unwrap();
    machines.kill(third);
    until("nobody can write", async || {
        !observer.can_write() && !machines.nodes[&follower].can_write()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn voters_tell_whom_they_do_not_reach() {
    let machines = Machines::voters(1, "abc").await;
    let observer = Network::join_simulated(machines.nodes[&'a'].ticket(), &machines.net);
    let observer = observer.await.unwrap();
    until("all are linked", async || {
        observer.status().voters.iter().all(|voter| voter.linked)
    })
    .await;
    assert_eq!(observer.broken_links().await, []);
    let (leader, follower) = cut_off_from_leader(&machines).await;
    let mut pair = [leader, follower].map(String::from);
    pair.sort();
    until("both say it", async || {
        let broken = observer.broken_links().await;
        let pairs = broken
            .into_iter()
            .map(|BrokenLink { from, to, .. }| [from, to]);
        let mut pairs: Vec<_> = pairs.collect();
        pairs.sort();
        let [one, other] = &pair;
        pairs == [[one.clone(), other.clone()], [other.clone(), one.clone()]]
    })
    .await;
}
