//! On files of a real file system, with a thread that writes.

use std::path::Path;

use super::*;
use crate::engine::storage::DiskFolder;

fn open(dir: &Path, config: LogConfig) -> Log {
    let disk = Arc::new(DiskFolder::open(dir).unwrap());
    Log::open(disk, config, LogWriter::Thread).unwrap()
}

#[tokio::test]
async fn segments_go_when_their_entries_are_purged() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), tiny());
    let segments = || std::fs::read_dir(dir.path().join("log")).unwrap().count();
    for index in 0..100 {
        append(&log, vec![entry(1, index, [7; 56])]).await.unwrap();
    }
    assert!(segments() > 9);
    log.purge(at(1, 94));
    flush(&log).await.unwrap();
    log.close().await;
    assert!(segments() <= 2, "{}", segments());
    let log = open(dir.path(), tiny());
    assert_eq!(all(&log).len(), 5);
    log.close().await;
}

#[tokio::test]
async fn a_segment_file_of_an_absurd_length_is_refused_unread() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), tiny());
    append(&log, vec![entry(1, 0, "")]).await.unwrap();
    log.close().await;
    let disk = Arc::new(DiskFolder::open(dir.path()).unwrap());
    disk.open("log/00000001").unwrap().set_len(1 << 40).unwrap();
    let error = Log::open(disk, tiny(), LogWriter::Thread).err().unwrap();
    assert!(
        error.to_string().contains("larger than any segment"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn readers_follow_a_log_that_grows_and_is_purged() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), tiny());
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
