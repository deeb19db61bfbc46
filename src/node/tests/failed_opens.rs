//! Tests that a voter outlasts a lack of file descriptors, whichever `open` meets it.

use std::time::Duration;

use tokio::time::sleep;

use super::machines::{SimCluster, settings};
use crate::engine::storage::SimDisk;
use crate::node::NetworkError;

/// Fails each open in turn: those of the identity, of new log segments, of snapshots and of the
/// state's verification.
#[tokio::test(start_paused = true)]
async fn no_failed_open_stops_the_voter_or_loses_a_value() {
    for opens in 0.. {
        let mut cluster = SimCluster::new(1);
        let small_segments = settings("a").segment_bytes_max(5_000);
        cluster.start_with('a', small_segments).await.unwrap();
        cluster.disks[&'a'].fail_opens(opens, 2);

        cluster.ready('a').await;
        for value in 0..8 {
            cluster.write('a', &value.to_string(), value).await;
        }
        sleep(Duration::from_secs(13)).await;
        if cluster.disks[&'a'].failed_opens() == 0 {
            return assert!(opens > 12, "only {opens} opens");
        }

        let status = cluster.node('a').status();
        assert_eq!(status.failure, None, "open {opens}");
        assert_eq!(status.metrics.state_corrupt, 0, "open {opens}");

        cluster.cut_power('a');
        cluster.start('a', "a").await;
        cluster.ready('a').await;
        assert_eq!(cluster.write('a', "7", 0).await, 7, "open {opens}");
    }
}

#[tokio::test(start_paused = true)]
async fn start_that_lacks_a_descriptor_names_the_limit_and_can_be_repeated() {
    for opens in 0.. {
        let mut cluster = SimCluster::new(1);
        let disk = SimDisk::new(1);
        disk.fail_opens(opens, 1);
        cluster.disks.insert('a', disk.clone());

        let started = cluster.try_start('a', "a").await;
        if disk.failed_opens() == 0 {
            return assert!(opens > 12, "only {opens} opens");
        }

        if let Err(error) = started {
            let is_unwritable = matches!(error, NetworkError::DataDirUnwritable { .. });
            assert!(is_unwritable, "open {opens}: {error}");
            assert!(error.to_string().contains("ulimit -n"), "{error}");
            cluster.start('a', "a").await;
        }
        cluster.ready('a').await;
    }
}
