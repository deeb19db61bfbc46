//! Tests what the handles of a voter see while it has no quorum.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::machines::SimCluster;
use crate::Once;

/// The write falls between the handle's first read and its subscription. The leader learns of a
/// shutdown before it subscribes, and of a crash afterward.
#[tokio::test(start_paused = true)]
async fn handle_sees_a_value_that_was_applied_just_before_the_quorum_was_lost() {
    for is_graceful in [true, false] {
        let mut cluster = SimCluster::voters(1, "abc").await;
        sleep(Duration::from_secs(2)).await;
        cluster.net.set_delay(Duration::ZERO, Duration::ZERO);
        let leader = cluster.leader().await;
        let others: Vec<char> = "abc".chars().filter(|name| *name != leader).collect();
        let cell = Once::<u64>::writer(cluster.node(leader), "seed");
        assert_eq!(cell.read(), None);
        cluster.write(others[0], "seed", 7).await;
        for name in others {
            if is_graceful {
                cluster.node(name).shutdown().await;
            }
            cluster.kill(name);
        }
        sleep(Duration::from_millis(10)).await;
        let value = timeout(Duration::from_secs(60), cell.wait()).await;
        assert_eq!(*value.expect("the value is on this voter").unwrap(), 7);
    }
}
