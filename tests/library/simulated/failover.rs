//! Failover after the Raft leader is killed or partitioned.

use crate::support::simulated::*;
use raft_once::Once;

#[tokio::test(start_paused = true)]
async fn after_a_leader_is_killed_the_next_write_takes_less_than_a_second() {
    let leader = 0;
    for writer in 1..4 {
        let mut cluster = Cluster::start(1, 3).await;
        cluster.elect(leader).await;
        let mut nodes = cluster.with_observer().await;
        let cells = writers(&nodes[writer..=writer], "cell");
        cells[0].write(1).await.unwrap();
        cluster.net.kill(addr(leader));
        drop((cluster.voters.remove(leader), nodes.remove(leader)));
        let what = format!("node {writer} writes after the leader was killed");
        let written = within(&what, ms(1_000), cells[0].write(2)).await;
        written.expect("two of three are up");
    }
}

#[tokio::test(start_paused = true)]
async fn leader_that_receives_no_responses_is_replaced() {
    for leader in 0..3 {
        let cluster = Cluster::start(1, 3).await;
        cluster.elect(leader).await;
        let others = (0..3).filter(|other| *other != leader);
        for other in others.clone() {
            cluster.net.drop_replies(addr(other), addr(leader));
        }
        for other in others {
            let cells = writers(&cluster.voters[other..=other], "cell");
            cells[0].write(1).await.expect("a quorum is connected");
        }
        let cells = writers(&cluster.voters, "cell");
        cluster.heal().await;
        assert_eq!(agreed_value(&cells).await, 1);
    }
}

/// The leader and the one follower that it reaches are not a quorum.
#[tokio::test(start_paused = true)]
async fn leader_that_reaches_one_of_five_lets_the_others_elect_a_leader() {
    let cluster = Cluster::start(40, 5).await;
    cluster.elect(0).await;
    cluster.net.isolate(addr(4));
    cluster.net.cut(addr(0), addr(2));
    cluster.net.cut(addr(0), addr(3));
    let cell = Once::<u64>::writer(&cluster.voters[2], "cell");
    let written = async { while cell.write(1).await.is_err() {} };
    within("the majority writes", STEP_TIMEOUT, written).await;
}

#[tokio::test(start_paused = true)]
async fn reads_in_flight_survive_a_change_to_a_single_voter() {
    let mut cluster = raft_once::testing::Cluster::start(3).await.unwrap();
    cluster.net().set_delay(ms(20), ms(20));
    let leader = cluster.leader().await;
    let node = cluster.voter(leader).clone();
    let empty = Once::<u32>::reader(&node, "empty");
    let reads = tokio::spawn(async move {
        for _ in 0..100 {
            let read = tokio::time::timeout(ms(500), empty.read_linearizable()).await;
            assert_eq!(read, Ok(Ok(None)));
        }
    });
    let voter = (["a", "b", "c"][leader], node.local_addr().to_string());
    node.set_voters([voter]).await.unwrap();
    for removed in (0..3).filter(|voter| *voter != leader) {
        cluster.kill(removed);
    }
    reads.await.unwrap();
}
