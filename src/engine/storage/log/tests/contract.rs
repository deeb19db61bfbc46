//! Behavior common to all backends: a writer thread or task, on a real, in-memory or simulated
//! disk.

use std::sync::Mutex;

use super::*;
use crate::engine::storage::{DataDir, MemoryDisk};

/// Runs `test` once per backend, passing a function that opens or reopens the log.
async fn for_each_backend<F: Future>(test: impl Fn(Box<dyn Fn() -> Log>) -> F) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    let (memory, sim) = (Arc::new(MemoryDisk::default()), SimDisk::new(1));
    let other_sim = SimDisk::new(2);
    let openers: [Box<dyn Fn() -> Log>; 4] = [
        Box::new(move || {
            let disk = Arc::new(DataDir::open(&path).unwrap());
            Log::open(disk, tiny_config(), LogWriterMode::Thread).unwrap()
        }),
        Box::new(move || Log::open(memory.clone(), tiny_config(), LogWriterMode::Thread).unwrap()),
        Box::new(move || {
            Log::open(
                Arc::new(other_sim.clone()),
                tiny_config(),
                LogWriterMode::Thread,
            )
            .unwrap()
        }),
        Box::new(move || open(&sim).unwrap()),
    ];
    for open in openers {
        test(open).await;
    }
}

#[tokio::test]
async fn contents_survive_close_and_reopen() {
    for_each_backend(async |open| {
        let log = open();
        assert_eq!(
            (log.last(), log.vote(), log.synced_sequence()),
            (None, None, 0)
        );
        assert_eq!(read_all(&log), []);
        let entries: Vec<_> = (0..100)
            .map(|n| entry(1, n, n.to_string().repeat(50)))
            .collect();
        for entries in entries.chunks(7) {
            append(&log, entries.to_vec()).await.unwrap();
        }
        wait_for_callback(|callback| log.save_vote(vote(3), callback))
            .await
            .unwrap();
        assert_eq!(log.synced_sequence(), 101);
        // None of these triggers an fsync.
        log.save_committed(at(1, 98));
        log.purge(at(1, 9));
        log.record_peer_sequence(NodeId::from_u64(5), 77);
        log.truncate_from(99);
        log.close().await;

        let log = open();
        assert_eq!(read_all(&log), entries[10..99]);
        assert_eq!(
            (log.purged(), log.last()),
            (Some(at(1, 9)), Some(at(1, 98)))
        );
        assert_eq!(
            (log.vote(), log.committed()),
            (Some(vote(3)), Some(at(1, 98)))
        );
        assert_eq!(log.peers(), BTreeMap::from([(NodeId::from_u64(5), 77)]));
        assert_eq!(log.synced_sequence(), 105);
        log.close().await;
    })
    .await;
}

#[tokio::test]
async fn ranges_are_readable_before_and_after_write() {
    for_each_backend(async |open| {
        let log = open();
        let entries: Vec<_> = (0..60).map(|n| entry(1, n, [n as u8; 56])).collect();
        log.append(entries[..30].to_vec(), |result| result.unwrap());
        log.append(entries[30..].to_vec(), |result| result.unwrap());
        for round in 0..2 {
            assert_eq!(log.last(), Some(at(1, 59)));
            assert_eq!(read_all(&log), entries);
            assert_eq!(log.read(10, 20, usize::MAX).unwrap(), entries[10..20]);
            // With its header an entry takes 100 bytes.
            assert_eq!(log.read(10, 20, 399).unwrap(), entries[10..13]);
            assert_eq!(log.read(10, 20, 0).unwrap(), entries[10..11]);
            assert_eq!(log.read(55, 70, 1_000).unwrap(), entries[55..]);
            assert_eq!(log.read(60, 70, 1_000).unwrap(), []);
            assert_eq!(log.read(20, 10, 1_000).unwrap(), []);
            assert_eq!(log.bytes(), 6_000, "{round}");
            flush(&log).await.unwrap();
        }
        log.close().await;
    })
    .await;
}

#[tokio::test]
async fn callbacks_run_in_call_order() {
    for_each_backend(async |open| {
        let log = open();
        let order = Arc::new(Mutex::new(Vec::new()));
        for number in 0..500 {
            let order = order.clone();
            let callback = move |result: Result<(), StorageError>| {
                result.unwrap();
                order.lock().unwrap().push(number);
            };
            match number % 5 {
                0 => log.save_vote(vote(number), callback),
                1 => log.flush(callback),
                _ => log.append(
                    vec![entry(1, log.last().map_or(0, |at| at.index + 1), "")],
                    callback,
                ),
            }
        }
        flush(&log).await.unwrap();
        assert_eq!(*order.lock().unwrap(), (0..500).collect::<Vec<_>>());
        assert_eq!(log.queued_bytes(), 0);
        log.close().await;
    })
    .await;
}

#[tokio::test]
async fn truncated_entry_is_replaced() {
    for_each_backend(async |open| {
        let log = open();
        let first: Vec<_> = (0..9).map(|n| entry(1, n, "first")).collect();
        append(&log, first.clone()).await.unwrap();
        log.truncate_from(4);
        assert_eq!(log.last(), Some(at(1, 3)));
        let second = entry(2, 4, "second");
        append(&log, vec![second.clone()]).await.unwrap();
        let expected = [&first[..4], &[second]].concat();
        assert_eq!(read_all(&log), expected);
        assert_eq!(log.synced_sequence(), 11);
        log.truncate_from(7);
        log.close().await;
        let log = open();
        assert_eq!(read_all(&log), expected);
        assert_eq!(
            log.synced_sequence(),
            11,
            "a truncation of nothing is not written"
        );
        log.truncate_from(0);
        assert_eq!((log.last(), read_all(&log)), (None, vec![]));
        append(&log, vec![entry(3, 0, "")]).await.unwrap();
        log.close().await;
        assert_eq!(open().last(), Some(at(3, 0)));
    })
    .await;
}

/// This happens when a snapshot from the leader is installed.
#[tokio::test]
async fn purge_past_end_advances_log() {
    for_each_backend(async |open| {
        let log = open();
        append(&log, (0..5).map(|n| entry(1, n, "")).collect())
            .await
            .unwrap();
        log.purge(at(4, 1_000));
        assert_eq!((log.last(), log.bytes()), (Some(at(4, 1_000)), 0));
        log.truncate_from(3);
        let next = entry(4, 1_001, "next");
        append(&log, vec![next.clone()]).await.unwrap();
        log.close().await;
        let log = open();
        assert_eq!(log.read(0, 2_000, 1_000).unwrap(), [next]);
        log.close().await;
    })
    .await;
}

#[tokio::test]
async fn gaps_and_oversized_entries_are_rejected_without_poisoning() {
    for_each_backend(async |open| {
        let log = open();
        let gap = |index, next| Err(StorageError::Gap { index, next });
        assert_eq!(append(&log, vec![entry(1, 1, "")]).await, gap(1, 0));
        append(&log, vec![entry(1, 0, "")]).await.unwrap();
        assert_eq!(append(&log, vec![entry(1, 0, "")]).await, gap(0, 1));
        let entries = vec![entry(1, 1, ""), entry(1, 3, "")];
        assert_eq!(append(&log, entries).await, gap(3, 2));
        let largest = vec![7; ENTRY_BYTES_MAX];
        let too_large = [&largest[..], &[7]].concat();
        let result = append(&log, vec![entry(1, 1, ""), entry(1, 2, too_large)]).await;
        assert!(matches!(result, Err(StorageError::TooLarge { .. })));
        let entries = vec![entry(1, 1, &largest), entry(1, 2, &largest)];
        append(&log, entries.clone()).await.unwrap();
        log.close().await;
        let log = open();
        assert_eq!(log.read(1, 3, usize::MAX).unwrap(), entries);
        log.close().await;
    })
    .await;
}

#[tokio::test]
async fn operations_fail_after_close() {
    for_each_backend(async |open| {
        let log = open();
        append(&log, vec![entry(1, 0, "")]).await.unwrap();
        let clone = log.clone();
        tokio::join!(log.close(), clone.close());
        log.close().await;
        let closed = Err(StorageError::Closed);
        assert_eq!(append(&log, vec![entry(1, 1, "")]).await, closed);
        assert_eq!(flush(&log).await, closed);
        assert_eq!(log.read(0, 1, 1), Err(StorageError::Closed));
        let failure = tokio::time::timeout(
            std::time::Duration::from_millis(10),
            clone.wait_for_failure(),
        );
        assert!(failure.await.is_err(), "close must not count as a failure");
        // Reopening succeeds immediately, because `close` releases everything even if handles
        // remain.
        assert_eq!(open().last(), Some(at(1, 0)));
    })
    .await;
}

#[tokio::test]
async fn callback_may_append() {
    for_each_backend(async |open| {
        let log = open();
        let handle = log.clone();
        let (tx, rx) = tokio::sync::oneshot::channel();
        log.append(vec![entry(1, 0, "")], move |_| {
            handle.append(vec![entry(1, 1, "")], move |result| {
                tx.send(result).unwrap();
            });
        });
        assert_eq!(rx.await.unwrap(), Ok(()));
        log.close().await;
    })
    .await;
}

#[tokio::test]
async fn panicking_callback_poisons_log_and_others_still_run() {
    for_each_backend(async |open| {
        let log = open();
        log.append(vec![entry(1, 0, "")], |_| panic!("on purpose"));
        let result = append(&log, vec![entry(1, 1, "")]).await;
        // If the appends land in separate batches, the second finds the log poisoned.
        assert!(matches!(result, Ok(()) | Err(StorageError::Poisoned(_))));
        assert!(matches!(
            log.wait_for_failure().await,
            StorageError::Poisoned(_)
        ));
        log.close().await;
    })
    .await;
}

#[tokio::test]
async fn queued_records_are_written_after_last_handle_drops() {
    for_each_backend(async |open| {
        let log = open();
        let (tx, mut rx) = tokio::sync::mpsc::unbounded_channel();
        for index in 0..100 {
            let tx = tx.clone();
            log.append(vec![entry(1, index, "")], move |result| {
                tx.send(result).unwrap();
            });
        }
        drop((log, tx));
        for _ in 0..100 {
            assert_eq!(rx.recv().await, Some(Ok(())));
        }
        assert_eq!(rx.recv().await, None);
    })
    .await;
}
