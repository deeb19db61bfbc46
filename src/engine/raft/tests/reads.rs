//! Tests how reads of purged entries are reported to openraft.

use futures::StreamExt;
use openraft::EntryPayload;
use openraft::storage::{RaftLogReader, RaftLogStorage};

use super::super::types::encode_entry;
use super::*;

async fn indexes(log: &mut LogStore, from: u64, to: u64) -> Result<Vec<u64>, String> {
    let stream = log.entries_stream(from..to).await;
    let entries: Vec<_> = stream.collect().await;
    let entries = entries.into_iter().map(|entry| match entry {
        Ok(entry) => Ok(entry.log_id.index()),
        Err(error) => Err(error.to_string()),
    });
    entries.collect()
}

#[tokio::test(start_paused = true)]
async fn purged_entry_is_never_skipped() {
    let disk = Disk::open(&SimDisk::new(1)).unwrap();
    let (mut log, _) = disk.stores();
    let entries = (0..10).map(|index| {
        let payload = EntryPayload::Blank;
        let log_id = at(1, index);
        encode_entry(&RaftEntry { log_id, payload })
    });
    disk.log.append(entries.collect(), |_| ());
    log.purge(at(1, 4)).await.unwrap();

    // The state machine would miss entry 4.
    let error = indexes(&mut log, 4, 8).await.unwrap_err();
    assert!(error.contains("entry 4 was purged"), "{error}");
    assert_eq!(indexes(&mut log, 5, 8).await, Ok(vec![5, 6, 7]));
    // Replication would leave a gap in the follower's log, and an error would stop this voter.
    assert!(log.limited_get_log_entries(4, 8).await.unwrap().is_empty());
    assert_eq!(log.limited_get_log_entries(5, 8).await.unwrap().len(), 3);
    // At startup, openraft scans the remaining entries for memberships.
    assert_eq!(log.try_get_log_entries(0..8).await.unwrap().len(), 3);
}
