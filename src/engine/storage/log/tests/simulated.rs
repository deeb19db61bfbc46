//! The log of whole nodes in simulated time: a task on the caller's runtime.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::*;

#[tokio::test(start_paused = true)]
async fn a_sync_takes_its_time_and_a_seed_replays() {
    let run = async |seed| {
        let disk = SimDisk::new(seed);
        disk.set_sync_ms(1, 20);
        let log = open(&disk).unwrap();
        let mut times = Vec::new();
        for index in 0..50 {
            let began = Instant::now();
            append(&log, vec![entry(1, index, "")]).await.unwrap();
            times.push(began.elapsed().as_millis());
        }
        times
    };
    let times = run(1).await;
    assert!(times.iter().all(|ms| (1..=21).contains(ms)), "{times:?}");
    assert_eq!(run(1).await, times);
    assert_ne!(run(2).await, times);
}

#[tokio::test(start_paused = true)]
async fn while_a_sync_lasts_entries_pile_up_and_can_be_read() {
    let disk = SimDisk::new(1);
    let log = open(&disk).unwrap();
    disk.hold_syncs();
    let (answer, mut answered) = tokio::sync::mpsc::unbounded_channel();
    for index in 0..5 {
        let answer = answer.clone();
        log.append(vec![entry(1, index, [7; 56])], move |result| {
            answer.send((index, result)).unwrap();
        });
        sleep(Duration::from_secs(1)).await;
    }
    assert!(answered.is_empty(), "answered before the sync");
    assert_eq!((all(&log).len(), log.synced()), (5, 0));
    assert_eq!(log.queued_bytes(), 500);
    let changes = disk.changes();
    disk.release_syncs();
    for index in 0..5 {
        assert_eq!(answered.recv().await, Some((index, Ok(()))));
    }
    // One sync, and one write and one sync for all others.
    assert_eq!(disk.changes(), changes + 3);
    assert_eq!((log.synced(), log.queued_bytes()), (5, 0));
}

#[tokio::test(start_paused = true)]
async fn a_power_cut_during_a_sync_takes_what_it_had_not_confirmed() {
    let mut found = [0; 2];
    for seed in 0..40 {
        let disk = SimDisk::new(seed);
        let log = open(&disk).unwrap();
        append(&log, vec![entry(1, 0, "")]).await.unwrap();
        disk.hold_syncs();
        let (answer, answers) = std::sync::mpsc::channel();
        let tell = || {
            let answer = answer.clone();
            move |result: Result<(), StorageFailed>| answer.send(result.is_err()).unwrap()
        };
        log.append(vec![entry(1, 1, "")], tell());
        sleep(Duration::from_secs(1)).await;
        log.append(vec![entry(1, 2, "")], tell());
        let left = disk.cut_power();
        assert!(flush(&log).await.is_err());
        assert_eq!(answers.try_iter().collect::<Vec<_>>(), [true, true]);
        let log = open(&left).unwrap();
        // The first one had been written when the other one queued.
        found[all(&log).len() - 1] += 1;
    }
    assert!(found.iter().all(|&times| times > 0), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn notes_have_no_sync_of_their_own() {
    let disk = SimDisk::new(1);
    let log = open(&disk).unwrap();
    append(&log, vec![entry(1, 0, "")]).await.unwrap();
    let changes = disk.changes();
    for round in 1..1_000 {
        log.save_committed(at(1, 0));
        log.note_peer(NodeId::from_u64(1), round);
        sleep(Duration::from_secs(1)).await;
    }
    assert_eq!(disk.changes(), changes);
    append(&log, vec![entry(1, 1, "")]).await.unwrap();
    assert_eq!(disk.changes(), changes + 2);
    let log = open(&disk.cut_power()).unwrap();
    assert_eq!(log.committed(), Some(at(1, 0)));
    assert_eq!(log.peers(), BTreeMap::from([(NodeId::from_u64(1), 999)]));
}

#[tokio::test(start_paused = true)]
async fn a_failed_sync_or_a_full_disk_stops_the_log_for_good() {
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        let log = open(&disk).unwrap();
        append(&log, vec![entry(1, 0, "")]).await.unwrap();
        match seed % 2 {
            0 => disk.fail_after_syncs(0),
            _ => disk.run_out_of_space(10, 1),
        }
        let waiting = log.clone();
        let failed = tokio::spawn(async move { waiting.failed().await });
        let failure = append(&log, vec![entry(1, 1, "")]).await.unwrap_err();
        assert!(failure.to_string().contains("free space"), "{failure}");
        assert_eq!(failed.await.unwrap(), failure);
        let changes = disk.changes();
        assert_eq!(
            append(&log, vec![entry(1, 2, "")]).await,
            Err(failure.clone())
        );
        assert_eq!(log.read(0, 1, 1), Err(failure));
        log.close().await;
        assert_eq!(disk.changes(), changes, "nothing is tried again");
        // The next process finds what was written, and makes it durable.
        let disk = disk.kill();
        let found = all(&open(&disk).unwrap());
        assert_eq!(found.len(), if seed % 2 == 0 { 2 } else { 1 });
        assert_eq!(all(&open(&disk.cut_power()).unwrap()), found);
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_read_stops_what_is_queued() {
    let disk = SimDisk::new(1);
    let log = open(&disk).unwrap();
    append(&log, (0..9).map(|n| entry(1, n, [7; 56])).collect())
        .await
        .unwrap();
    disk.hold_syncs();
    log.append(vec![entry(1, 9, "")], |result| result.unwrap());
    sleep(Duration::from_secs(1)).await;
    let queued = answer_of(|done| log.append(vec![entry(1, 10, "")], done));
    let fail = async {
        disk.fail_reads(0, 1);
        let failure = log.read(0, 1, 1).unwrap_err();
        let changes = disk.changes();
        disk.release_syncs();
        (failure, changes)
    };
    let (answer, (failure, changes)) = tokio::join!(queued, fail);
    assert_eq!(answer, Err(failure));
    // Only the sync that was under way.
    assert_eq!(disk.changes(), changes + 1);
}

#[tokio::test(start_paused = true)]
async fn after_a_failed_read_a_close_writes_nothing() {
    let disk = SimDisk::new(1);
    let log = open(&disk).unwrap();
    let entries = (0..9).map(|n| entry(1, n, [7; 56])).collect();
    append(&log, entries).await.unwrap();
    log.save_committed(at(1, 8));
    disk.fail_reads(0, 1);
    assert!(log.read(0, 1, 1).is_err());
    let changes = disk.changes();
    log.close().await;
    assert_eq!(disk.changes(), changes);
}

#[tokio::test(start_paused = true)]
async fn the_last_handle_takes_the_writer_along_and_the_notes_are_written() {
    let disk = Arc::new(SimDisk::new(1));
    let log = Log::open(disk.clone(), tiny(), LogWriter::Task).unwrap();
    log.save_committed(at(1, 0));
    drop(log);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(Arc::strong_count(&disk), 1);
    assert_eq!(open(&disk.cut_power()).unwrap().committed(), Some(at(1, 0)));
}

#[tokio::test(start_paused = true)]
async fn a_segment_that_cannot_be_made_stops_the_log_after_the_answers() {
    let disk = SimDisk::new(1);
    let log = open(&disk).unwrap();
    disk.fail_after_syncs(1);
    append(&log, vec![entry(1, 0, [7; 5_000])]).await.unwrap();
    let failure = flush(&log).await.unwrap_err();
    assert!(failure.to_string().contains("new segment"), "{failure}");
}

/// The records are in the system's cache only, and another sync alone would not write them.
#[tokio::test(start_paused = true)]
async fn a_start_makes_all_records_of_a_failed_sync_durable() {
    for seed in 0..10 {
        let disk = SimDisk::new(seed);
        let log = open(&disk).unwrap();
        let entries: Vec<_> = (0..3).map(|n| entry(1, n, [7; 2_000])).collect();
        disk.fail_after_syncs(0);
        append(&log, entries.clone()).await.unwrap_err();
        let disk = disk.kill();
        assert!(all(&open(&disk).unwrap()) == entries);
        assert!(all(&open(&disk.cut_power()).unwrap()) == entries, "{seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_log_says_which_entries_are_before_its_last_bytes() {
    let log = open(&SimDisk::new(1)).unwrap();
    // With its header an entry takes 100 bytes.
    let entries = (0..10).map(|n| entry(1, n, [7; 56])).collect();
    append(&log, entries).await.unwrap();
    assert_eq!(
        [0, 299, 300].map(|bytes| log.index_before_last(bytes)),
        [9, 7, 6]
    );
}

#[tokio::test(start_paused = true)]
async fn probes_share_one_fsync_and_leave_the_log_as_it_is() {
    let disk = SimDisk::new(1);
    let log = open(&disk).unwrap();
    append(&log, vec![entry(1, 0, "kept")]).await.unwrap();
    log.truncate_from(0);
    let changes = disk.changes();
    disk.hold_syncs();
    for _ in 0..5 {
        let probe = tokio::time::timeout(Duration::from_millis(100), log.probe());
        assert!(probe.await.is_err());
    }
    disk.release_syncs();
    assert!(log.probe().await);
    // One write and one fsync.
    assert_eq!((disk.changes(), log.synced()), (changes + 2, 1));
    let recovered = open(&disk.cut_power()).unwrap();
    assert_eq!(all(&recovered), [entry(1, 0, "kept")]);
}
