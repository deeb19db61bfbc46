//! `testing::Cluster`, as users' tests rely on it.

use std::time::Duration;

use raft_once::task::Tasks;
use raft_once::testing::Cluster;
use raft_once::{Error, NetworkError, Once};

async fn crash_and_partition() {
    let mut cluster = Cluster::start(3).await.unwrap();
    let stale = Once::<u32>::writer(cluster.voter(0), "cell");
    stale.write(1).await.unwrap();
    for voter in 0..3 {
        cluster.kill(voter);
    }
    assert!(matches!(stale.write(2).await, Err(Error::NetworkDown)));
    for voter in 0..3 {
        cluster.restart(voter).await.unwrap();
    }
    let old = cluster.leader().await;
    cluster.partition(&[old]);
    let new = cluster.leader().await;
    assert_ne!(new, old);
    let cell = Once::<u32>::reader(cluster.voter(new), "cell");
    assert_eq!(cell.read_linearizable().await, Ok(Some(1)));
}

#[tokio::test(start_paused = true)]
async fn data_survives_crashes_and_a_partition_moves_the_leader_in_paused_time() {
    crash_and_partition().await;
}

#[tokio::test]
async fn data_survives_crashes_and_a_partition_moves_the_leader_in_real_time() {
    crash_and_partition().await;
}

#[tokio::test(start_paused = true)]
async fn ttl_of_a_task_expires_in_paused_time() {
    let cluster = Cluster::start(1).await.unwrap();
    let ttl = Duration::from_secs(60);
    let task = Tasks::new(cluster.voter(0), "shop").task("t").ttl(ttl);
    task.ensure(async |_| Ok::<_, String>(())).await.unwrap();
    assert!(task.status().await.unwrap().is_some());
    tokio::time::sleep(2 * ttl).await;
    assert_eq!(task.status().await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn only_one_three_or_five_voters_start() {
    assert_eq!(Cluster::start(5).await.unwrap().voters().len(), 5);
    for voters in [0, 2, 7, usize::MAX] {
        let started = Cluster::start(voters).await;
        assert!(
            matches!(started, Err(NetworkError::VoterList(_))),
            "{voters}"
        );
    }
}
