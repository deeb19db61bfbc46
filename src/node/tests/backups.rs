//! Tests of which voter sends a backup, and of backups whose sender fails.

use std::time::Duration;

use tokio::time::sleep;

use super::machines::SimCluster;
use crate::node::Network;
use crate::once::Once;
use crate::{TicketScope, backup};

#[tokio::test(start_paused = true)]
async fn backup_starts_over_and_names_the_voter_that_died() {
    let mut cluster = SimCluster::voters(1, "a").await;
    let cell = Once::<String>::writer(cluster.node('a'), "cell");
    cell.write("x".repeat(1_000_000)).await.unwrap();
    let ticket = cluster.node('a').ticket_for(TicketScope::admin());
    let observer = Network::join_simulated(ticket.unwrap(), &cluster.net).await;
    let (observer, file) = (observer.unwrap(), tempfile::tempfile().unwrap());
    cluster.net.set_bytes_per_ms(1_000);
    let restart = async {
        // The value takes a second to arrive.
        sleep(Duration::from_millis(500)).await;
        cluster.kill('a');
        while observer.status().voters[0].linked {
            sleep(Duration::from_millis(10)).await;
        }
        cluster.start('a', "a").await;
    };
    let (saved, ()) = tokio::join!(backup::save(&observer, &file), restart);
    let saved = saved.unwrap();
    assert_eq!((saved.decided, saved.warnings.len()), (1, 1));
    assert!(saved.warnings[0].starts_with("a: "), "{:?}", saved.warnings);
}

#[tokio::test(start_paused = true)]
async fn sole_voter_backs_up_its_own_state() {
    let cluster = SimCluster::voters(1, "a").await;
    cluster.write('a', "cell", 1).await;
    let file = tempfile::tempfile().unwrap();
    let saved = backup::save(cluster.node('a'), &file).await.unwrap();
    assert_eq!(saved.decided, 1);
}
