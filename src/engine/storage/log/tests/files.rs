//! Tests on a real file system, with a writer thread.

use std::path::Path;

use super::*;
use crate::engine::storage::DataDir;

fn open(dir: &Path, config: LogConfig) -> Log {
    let disk = Arc::new(DataDir::open(dir).unwrap());
    Log::open(disk, config, LogWriterMode::Thread).unwrap()
}

#[tokio::test]
async fn purged_segments_are_deleted() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), tiny_config());
    let segments = || std::fs::read_dir(dir.path().join("log")).unwrap().count();
    for index in 0..100 {
        append(&log, vec![entry(1, index, [7; 56])]).await.unwrap();
    }
    assert!(segments() > 9);
    log.purge(at(1, 94));
    flush(&log).await.unwrap();
    log.close().await;
    assert!(segments() <= 2, "{}", segments());
    let log = open(dir.path(), tiny_config());
    assert_eq!(read_all(&log).len(), 5);
    log.close().await;
}

#[tokio::test]
async fn oversized_segment_is_rejected_unread() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), tiny_config());
    append(&log, vec![entry(1, 0, "")]).await.unwrap();
    log.close().await;
    let disk = Arc::new(DataDir::open(dir.path()).unwrap());
    disk.open("log/00000001").unwrap().set_len(1 << 40).unwrap();
    let error = Log::open(disk, tiny_config(), LogWriterMode::Thread)
        .err()
        .unwrap();
    assert!(
        error.to_string().contains("larger than any segment"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reads_are_consistent_during_appends_and_purges() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), tiny_config());
    let reader = log.clone();
    let reads = tokio::task::spawn_blocking(move || {
        let mut next = 0;
        while next < 2_000 {
            for entry in reader.read(next, u64::MAX, 2_000).unwrap() {
                assert!(entry.at.index >= next);
                assert_eq!(*entry.payload, entry.at.index.to_le_bytes());
                next = entry.at.index + 1;
            }
        }
    });
    for index in (0..2_000).step_by(20) {
        let entries = (index..index + 20).map(|n| entry(1, n, n.to_le_bytes()));
        append(&log, entries.collect()).await.unwrap();
        log.purge(at(1, index.saturating_sub(100)));
    }
    reads.await.unwrap();
    log.close().await;
}
