//! Tests that every failed fsync stops its voter, and that none runs on the Raft thread.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::machines::SimCluster;
use crate::engine::storage::SimDisk;
use crate::node::Network;
use crate::once::Once;

/// Fails each fsync in turn: those of the identity, of the log and of the first snapshots. The
/// restart keeps the unwritten pages in the cache, and the power cut then loses them.
#[tokio::test(start_paused = true)]
async fn any_failed_fsync_stops_the_voter_and_loses_nothing() {
    for syncs in 0.. {
        let mut cluster = SimCluster::new(syncs);
        for name in "abc".chars() {
            cluster.start(name, "abc").await;
        }
        cluster.disks[&'b'].fail_after_syncs(syncs);
        sleep(Duration::from_secs(3)).await;
        if cluster.disks[&'b'].sync_failed_at().is_none() {
            return assert!(syncs > 12, "only {syncs} fsyncs");
        }
        let failure = cluster.node('b').status().failure;
        assert!(failure.is_some(), "fsync {syncs} was ignored");
        for (value, crash) in [(1, SimDisk::kill as fn(&_) -> _), (2, SimDisk::cut_power)] {
            cluster.crash('b', crash);
            cluster.start('b', "abc").await;
            cluster.ready('b').await;
            assert_eq!(cluster.write('b', "cell", value).await, 1);
        }
    }
}

/// Such an fsync panics in a debug build: see `forbid_fsync_on_this_thread`.
#[tokio::test]
async fn voter_bootstraps_without_fsync_on_its_raft_thread() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Network::builder("test").voters([("a", "127.0.0.1:0")]);
    let builder = builder.name("a").secret("a secret of the tests");
    let node = builder.data_dir(dir.path()).start().await.unwrap();
    let ready = timeout(Duration::from_secs(30), node.ready()).await;
    assert_eq!(ready, Ok(true));
    Once::<u64>::writer(&node, "cell").write(1).await.unwrap();
    node.shutdown().await;
}
