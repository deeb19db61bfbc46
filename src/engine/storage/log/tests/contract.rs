//! What each kind of log does: on a thread and on a task; on files, in memory, and simulated.

use std::sync::Mutex;

use super::*;
use crate::engine::storage::{DiskFolder, MemoryDisk};

/// Runs `test` with each kind of log. It may close the log and open it again.
async fn each_kind<F: Future>(test: impl Fn(Box<dyn Fn() -> Log>) -> F) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_owned();
    let (memory, sim) = (Arc::new(MemoryDisk::default()), SimDisk::new(1));
    let other_sim = SimDisk::new(2);
    let opens: [Box<dyn Fn() -> Log>; 4] = [
        Box::new(move || {
            let disk = Arc::new(DiskFolder::open(&path).unwrap());
            Log::open(disk, tiny(), LogWriter::Thread).unwrap()
        }),
        Box::new(move || Log::open(memory.clone(), tiny(), LogWriter::Thread).unwrap()),
        Box::new(move || {
            Log::open(Arc::new(other_sim.clone()), tiny(), LogWriter::Thread).unwrap()
        }),
        Box::new(move || open(&sim).unwrap()),
    ];
    for open in opens {
        test(open).await;
    }
}

#[tokio::test]
async fn everything_is_there_after_a_close_and_a_reopen() {
    each_kind(async |open| {
        let log = open();
        assert_eq!((log.last(), log.vote(), log.synced()), (None, None, 0));
        assert_eq!(all(&log), []);
        let entries: Vec<_> = (0..100)
            .map(|n| entry(1, n, n.to_string().repeat(50)))
            .collect();
        for entries in entries.chunks(7) {
            append(&log, entries.to_vec()).await.unwrap();
        }
        answer_of(|done| log.save_vote(vote(3), done))
            .await
            .unwrap();
        assert_eq!(log.synced(), 101);
        // These have no sync of their own.
        log.save_committed(at(1, 98));
        log.purge(at(1, 9));
        log.note_peer(NodeId::from_u64(5), 77);
        log.truncate_from(99);
        log.close().await;

        let log = open();
        assert_eq!(all(&log), entries[10..99]);
        assert_eq!(
            (log.purged(), log.last()),
            (Some(at(1, 9)), Some(at(1, 98)))
        );
        assert_eq!(
            (log.vote(), log.committed()),
            (Some(vote(3)), Some(at(1, 98)))
        );
        assert_eq!(log.peers(), BTreeMap::from([(NodeId::from_u64(5), 77)]));
        assert_eq!(log.synced(), 105);
        log.close().await;
    })
    .await;
}

#[tokio::test]
async fn entries_can_be_read_before_they_are_written_and_in_parts() {
    each_kind(async |open| {
        let log = open();
        let entries: Vec<_> = (0..60).map(|n| entry(1, n, [n as u8; 56])).collect();
        log.append(entries[..30].to_vec(), |result| result.unwrap());
        log.append(entries[30..].to_vec(), |result| result.unwrap());
        for round in 0..2 {
            assert_eq!(log.last(), Some(at(1, 59)));
            assert_eq!(all(&log), entries);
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
async fn callbacks_run_in_the_order_of_the_calls() {
    each_kind(async |open| {
        let log = open();
        let order = Arc::new(Mutex::new(Vec::new()));
        for number in 0..500 {
            let order = order.clone();
            let done = move |result: Result<(), StorageFailed>| {
                result.unwrap();
                order.lock().unwrap().push(number);
            };
            match number % 5 {
                0 => log.save_vote(vote(number), done),
                1 => log.flush(done),
                _ => log.append(
                    vec![entry(1, log.last().map_or(0, |at| at.index + 1), "")],
                    done,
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
async fn a_truncated_entry_is_replaced() {
    each_kind(async |open| {
        let log = open();
        let first: Vec<_> = (0..9).map(|n| entry(1, n, "first")).collect();
        append(&log, first.clone()).await.unwrap();
        log.truncate_from(4);
        assert_eq!(log.last(), Some(at(1, 3)));
        let second = entry(2, 4, "second");
        append(&log, vec![second.clone()]).await.unwrap();
        let expected = [&first[..4], &[second]].concat();
        assert_eq!(all(&log), expected);
        assert_eq!(log.synced(), 11);
        log.truncate_from(7);
        log.close().await;
        let log = open();
        assert_eq!(all(&log), expected);
        assert_eq!(log.synced(), 11, "a truncation of nothing is not written");
        log.truncate_from(0);
        assert_eq!((log.last(), all(&log)), (None, vec![]));
        append(&log, vec![entry(3, 0, "")]).await.unwrap();
        log.close().await;
        assert_eq!(open().last(), Some(at(3, 0)));
    })
    .await;
}

/// As after a snapshot from the leader.
#[tokio::test]
async fn a_purge_behind_the_end_moves_the_log_there() {
    each_kind(async |open| {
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
async fn what_would_leave_a_hole_or_is_too_large_is_refused_and_harms_nobody() {
    each_kind(async |open| {
        let log = open();
        let gap = |index, next| Err(StorageFailed::Gap { index, next });
        assert_eq!(append(&log, vec![entry(1, 1, "")]).await, gap(1, 0));
        append(&log, vec![entry(1, 0, "")]).await.unwrap();
        assert_eq!(append(&log, vec![entry(1, 0, "")]).await, gap(0, 1));
        let entries = vec![entry(1, 1, ""), entry(1, 3, "")];
        assert_eq!(append(&log, entries).await, gap(3, 2));
        let largest = vec![7; ENTRY_BYTES_MAX];
        let too_large = [&largest[..], &[7]].concat();
        let refused = append(&log, vec![entry(1, 1, ""), entry(1, 2, too_large)]).await;
        assert!(matches!(refused, Err(StorageFailed::TooLarge { .. })));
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
async fn after_a_close_everything_says_closed() {
    each_kind(async |open| {
        let log = open();
        append(&log, vec![entry(1, 0, "")]).await.unwrap();
        let clone = log.clone();
        tokio::join!(log.close(), clone.close());
        log.close().await;
        let closed = Err(StorageFailed::Closed);
        assert_eq!(append(&log, vec![entry(1, 1, "")]).await, closed);
        assert_eq!(flush(&log).await, closed);
        assert_eq!(log.read(0, 1, 1), Err(StorageFailed::Closed));
        let failed = tokio::time::timeout(std::time::Duration::from_millis(10), clone.failed());
        assert!(failed.await.is_err(), "a close is no failure");
        // At once: a close releases everything before it returns, also with handles left.
        assert_eq!(open().last(), Some(at(1, 0)));
    })
    .await;
}

#[tokio::test]
async fn a_callback_may_write() {
    each_kind(async |open| {
        let log = open();
        let again = log.clone();
        let (answer, answered) = tokio::sync::oneshot::channel();
        log.append(vec![entry(1, 0, "")], move |_| {
            again.append(vec![entry(1, 1, "")], move |result| {
                answer.send(result).unwrap();
            });
        });
        assert_eq!(answered.await.unwrap(), Ok(()));
        log.close().await;
    })
    .await;
}

#[tokio::test]
async fn a_callback_that_panics_stops_the_log_and_takes_no_answer_along() {
    each_kind(async |open| {
        let log = open();
        log.append(vec![entry(1, 0, "")], |_| panic!("on purpose"));
        let answer = append(&log, vec![entry(1, 1, "")]).await;
        // They may be two writes. Then the second one finds that the log has stopped.
        assert!(matches!(answer, Ok(()) | Err(StorageFailed::Poisoned(_))));
        assert!(matches!(log.failed().await, StorageFailed::Poisoned(_)));
        log.close().await;
    })
    .await;
}

#[tokio::test]
async fn a_log_without_handles_still_writes_what_was_queued() {
    each_kind(async |open| {
        let log = open();
        let (answer, mut answered) = tokio::sync::mpsc::unbounded_channel();
        for index in 0..100 {
            let answer = answer.clone();
            log.append(vec![entry(1, index, "")], move |result| {
                answer.send(result).unwrap();
            });
        }
        drop((log, answer));
        for _ in 0..100 {
            assert_eq!(answered.recv().await, Some(Ok(())));
        }
        assert_eq!(answered.recv().await, None);
    })
    .await;
}
