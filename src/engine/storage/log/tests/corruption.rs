//! Recovery truncates a torn tail, and rejects corruption that no crash can explain.

use super::super::record::HEADER_BYTES;
use super::super::segment::{HEAD_BYTES, segment_name};
use super::*;
use crate::engine::storage::Disk;

/// The size of each record that `entries` produces.
const RECORD_BYTES: usize = HEADER_BYTES + 56;

fn entries(indexes: std::ops::Range<u64>) -> Vec<LogEntry> {
    indexes.map(|index| entry(1, index, [7; 56])).collect()
}

/// Returns a disk with three entries in the first segment, each in its own write.
async fn three_entries() -> SimDisk {
    let disk = SimDisk::new(1);
    let log = open(&disk).unwrap();
    for entry in entries(0..3) {
        append(&log, vec![entry]).await.unwrap();
    }
    disk.kill()
}

/// Returns a disk with at least four segments and no purged entries.
async fn many_segments() -> (SimDisk, Vec<LogEntry>) {
    let disk = SimDisk::new(1);
    let log = open(&disk).unwrap();
    let entries = entries(0..40);
    for entry in &entries {
        append(&log, vec![entry.clone()]).await.unwrap();
    }
    log.close().await;
    assert!(disk.files().len() >= 4);
    (disk.kill(), entries)
}

#[track_caller]
fn assert_rejected(disk: &SimDisk, reason: &str) {
    let error = open(disk)
        .err()
        .expect("corruption is detected")
        .to_string();
    assert!(error.contains(reason), "{error}");
    assert!(error.contains("keep the data directory"), "{error}");
    // The failed recovery must not have changed anything that makes a second one succeed.
    let second_error = open(&disk.kill()).err().expect("corruption is detected");
    assert_eq!(second_error.to_string(), error);
}

/// Asserts that the log recovers with `expected` and accepts appends.
async fn assert_opens(disk: &SimDisk, expected: &[LogEntry]) {
    let log = open(disk).unwrap();
    assert_eq!(read_all(&log), expected);
    let next = entry(9, expected.len() as u64, "next");
    append(&log, vec![next.clone()]).await.unwrap();
    let log = open(&disk.cut_power()).unwrap();
    assert_eq!(read_all(&log), [expected, &[next]].concat());
}

#[tokio::test]
async fn bit_flip_in_synced_record_is_rejected() {
    let intact = three_entries().await;
    for byte in (0..2 * RECORD_BYTES).step_by(3) {
        let disk = intact.copy();
        disk.corrupt(&segment_name(1), |bytes| bytes[HEAD_BYTES + byte] ^= 1);
        assert_rejected(&disk, "is corrupt at byte");
    }
}

/// Mistaking the sector for a torn tail would drop all later entries.
#[tokio::test]
async fn lost_or_unreadable_middle_sector_is_rejected() {
    let (intact, entries) = many_segments().await;
    for number in 1..4 {
        let disk = intact.copy();
        disk.corrupt(&segment_name(number), |bytes| {
            bytes[HEAD_BYTES + 100..][..512].fill(0);
        });
        assert_rejected(&disk, "is corrupt at byte");
    }
    let mut failures = 0;
    for reads in 0.. {
        let disk = intact.copy();
        disk.fail_reads(reads, 1);
        match open(&disk) {
            Err(error) => assert!(matches!(error, OpenError::Io { .. }), "{error}"),
            Ok(_) => break,
        }
        failures += 1;
        assert_opens(&disk.kill(), &entries).await;
    }
    assert!(failures > 4);
}

#[tokio::test]
async fn lost_record_before_synced_record_is_rejected() {
    let intact = three_entries().await;
    let disk = intact.copy();
    disk.corrupt(&segment_name(1), |bytes| {
        bytes[HEAD_BYTES..][..2 * RECORD_BYTES].fill(0);
    });
    assert_rejected(&disk, "is corrupt at byte 4096");
    let disk = intact.copy();
    disk.corrupt(&segment_name(1), |bytes| {
        bytes.drain(HEAD_BYTES..HEAD_BYTES + RECORD_BYTES);
    });
    assert_rejected(&disk, "lacks a record at byte 4096");
}

#[tokio::test]
async fn torn_tail_is_truncated_and_appends_resume() {
    let intact = three_entries().await;
    let end = HEAD_BYTES + 3 * RECORD_BYTES;
    for torn in 1..=RECORD_BYTES {
        let disk = intact.copy();
        disk.corrupt(&segment_name(1), |bytes| bytes[end - torn] ^= 1);
        assert_opens(&disk, &entries(0..2)).await;
    }
    for length in HEAD_BYTES..end {
        let disk = intact.copy();
        disk.truncate(&segment_name(1), length);
        let complete = ((length - HEAD_BYTES) / RECORD_BYTES) as u64;
        assert_opens(&disk, &entries(0..complete)).await;
    }
}

/// Any part of a write may survive a power cut, including its end without its beginning.
#[tokio::test]
async fn valid_records_after_torn_record_in_same_write_are_truncated() {
    let disk = SimDisk::new(1);
    let log = open(&disk).unwrap();
    append(&log, entries(0..2)).await.unwrap();
    append(&log, entries(2..9)).await.unwrap();
    let intact = disk.kill();
    for torn in 2..9 {
        let disk = intact.copy();
        disk.corrupt(&segment_name(1), |bytes| {
            bytes[HEAD_BYTES + torn * RECORD_BYTES..][..10].fill(0);
        });
        assert_opens(&disk, &entries(0..torn as u64)).await;
    }
    // The previous write had been fsynced.
    for corrupt in 0..2 {
        let disk = intact.copy();
        disk.corrupt(&segment_name(1), |bytes| {
            bytes[HEAD_BYTES + corrupt * RECORD_BYTES] ^= 1;
        });
        assert_rejected(&disk, "is corrupt at byte");
    }
}

#[tokio::test]
async fn lost_or_corrupt_segment_is_rejected() {
    let (intact, _) = many_segments().await;
    let count = intact.files().len() as u32;
    for number in 1..count {
        let disk = intact.copy();
        disk.remove(&segment_name(number)).unwrap();
        assert_rejected(&disk, "lacks the entries from 0");
        let disk = intact.copy();
        disk.corrupt(&segment_name(number), |bytes| bytes[20] ^= 1);
        assert_rejected(&disk, "has a corrupt head");
        // If another segment follows, the last record had been fsynced.
        let disk = intact.copy();
        disk.corrupt(&segment_name(number), |bytes| {
            let last = bytes.iter().rposition(|&byte| byte != 0).unwrap();
            bytes[last] ^= 1;
        });
        assert_rejected(&disk, "is corrupt at byte");
        let disk = intact.copy();
        disk.corrupt(&segment_name(number), |bytes| {
            let last = bytes.iter().rposition(|&byte| byte != 0).unwrap();
            bytes[last - RECORD_BYTES + 1..].fill(0);
        });
        assert_rejected(&disk, "does not continue from record");
    }
}

/// An unfinished segment proves that everything before it was fsynced. A failed recovery must not
/// destroy that evidence.
#[tokio::test]
async fn corrupt_tail_before_unfinished_segment_stays_rejected() {
    let disk = three_entries().await;
    disk.open(&segment_name(2)).unwrap();
    assert_opens(&disk.copy(), &entries(0..3)).await;
    disk.corrupt(&segment_name(1), |bytes| {
        bytes[HEAD_BYTES + 3 * RECORD_BYTES - 1] ^= 1;
    });
    assert_rejected(&disk, "is corrupt at byte");
}

#[tokio::test]
async fn unfinished_segment_is_recreated_unless_predecessor_is_lost() {
    let (intact, entries) = many_segments().await;
    let last = intact.files().len() as u32;
    for length in (0..HEAD_BYTES).step_by(100) {
        let disk = intact.copy();
        let unfinished = disk.open(&segment_name(last + 1)).unwrap();
        unfinished.write_at(0, &vec![7; length]).unwrap();
        assert_opens(&disk, &entries).await;
    }
    let disk = intact.copy();
    disk.open(&segment_name(last + 1)).unwrap();
    disk.remove(&segment_name(last)).unwrap();
    assert_rejected(&disk, "is missing");
}

#[tokio::test]
async fn resurrected_segments_are_harmless() {
    let (intact, entries) = many_segments().await;
    let removed: Vec<_> = intact.files();
    let log = open(&intact).unwrap();
    let old = intact.copy();
    log.purge(at(1, 30));
    flush(&log).await.unwrap();
    log.close().await;
    let disk = intact.kill();
    assert!(disk.files().len() < removed.len() - 1);
    for resurrected_mask in 0..1 << removed.len() {
        let disk = disk.copy();
        for (position, name) in removed.iter().enumerate() {
            if resurrected_mask & 1 << position != 0 && !disk.files().contains(name) {
                disk.open(name).unwrap();
                disk.corrupt(name, |bytes| *bytes = old.bytes(name));
            }
        }
        let log = open(&disk).unwrap();
        assert_eq!(log.purged(), Some(at(1, 30)));
        assert_eq!(read_all(&log), entries[31..]);
    }
}

#[tokio::test]
async fn log_creation_survives_crash_at_any_point() {
    for changes in 0.. {
        let disk = SimDisk::new(changes);
        disk.fail_after_changes(changes);
        let is_opened = open(&disk).is_ok();
        for disk in [disk.kill(), disk.cut_power()] {
            assert_opens(&disk, &[]).await;
        }
        if is_opened {
            assert!(changes > 4);
            return;
        }
    }
}

#[tokio::test]
async fn newer_format_version_is_rejected() {
    let disk = three_entries().await;
    disk.corrupt(&segment_name(1), |bytes| {
        let body_bytes = u32::from_le_bytes(bytes[12..16].try_into().unwrap()) as usize;
        bytes[16] = 9;
        let crc = crc32fast::hash(&bytes[16..16 + body_bytes]);
        bytes[8..12].copy_from_slice(&crc.to_le_bytes());
    });
    let error = open(&disk).err().unwrap();
    assert!(
        matches!(
            error,
            OpenError::Version {
                found: 9,
                supported: 1
            }
        ),
        "{error}"
    );
}

#[tokio::test]
async fn bit_rot_in_open_log_poisons_it() {
    let (disk, entries) = many_segments().await;
    let log = open(&disk).unwrap();
    disk.corrupt(&segment_name(1), |bytes| bytes[HEAD_BYTES + 60] ^= 1);
    assert_eq!(log.read(1, 3, usize::MAX).unwrap(), entries[1..3]);
    let failure = log.read(0, 3, usize::MAX).unwrap_err();
    assert!(
        failure.to_string().contains("entry 0 is corrupt"),
        "{failure}"
    );
    assert_eq!(log.wait_for_failure().await, failure);
    assert_eq!(log.read(1, 3, usize::MAX), Err(failure.clone()));
    assert_eq!(append(&log, vec![]).await, Err(failure));
}

/// A recovery whose fsync failed has zeroed the tail, but only in the page cache.
#[tokio::test]
async fn torn_tail_does_not_reappear_after_failed_fsync() {
    for seed in 0..30 {
        let disk = SimDisk::new(seed);
        let log = open(&disk).unwrap();
        append(&log, entries(0..1)).await.unwrap();
        disk.corrupt(&segment_name(1), |bytes| bytes.resize(8_000, 7));
        let disk = disk.kill();
        disk.fail_after_syncs(1);
        assert!(matches!(open(&disk), Err(OpenError::Io { .. })));
        let disk = disk.kill();
        let log = open(&disk).unwrap();
        for entry in entries(1..12) {
            append(&log, vec![entry]).await.unwrap();
        }
        assert_eq!(disk.files().len(), 2);
        assert_opens(&disk.cut_power(), &entries(0..12)).await;
    }
}

/// If it reappeared, recovery would treat a torn write as fsynced and report corruption.
#[tokio::test]
async fn removed_unfinished_segment_does_not_reappear() {
    for seed in 0..50 {
        let disk = SimDisk::new(seed);
        let log = open(&disk).unwrap();
        append(&log, entries(0..1)).await.unwrap();
        disk.open(&segment_name(2)).unwrap();
        let disk = disk.copy();
        let log = open(&disk).unwrap();
        disk.hold_syncs();
        log.append(entries(1..9), |_| ());
        tokio::task::yield_now().await;
        let log = open(&disk.cut_power()).unwrap();
        let recovered = read_all(&log);
        assert_eq!(recovered, entries(0..recovered.len() as u64));
    }
}

#[test]
fn error_names_missing_segment() {
    let disk = SimDisk::new(1);
    disk.open(&segment_name(5)).unwrap();
    assert_rejected(&disk, &format!("{} is missing", segment_name(4)));
}

/// No entry is missing, so only the sequence numbers reveal the loss.
#[tokio::test]
async fn lost_vote_is_rejected() {
    let disk = SimDisk::new(1);
    let log = open(&disk).unwrap();
    wait_for_callback(|callback| log.save_vote(vote(1), callback))
        .await
        .unwrap();
    append(&log, entries(0..1)).await.unwrap();
    let disk = disk.kill();
    disk.corrupt(&segment_name(1), |bytes| {
        bytes.drain(HEAD_BYTES..HEAD_BYTES + HEADER_BYTES);
    });
    assert_rejected(&disk, "lacks a record at byte 4096");
}

/// A misdirected write has valid checksums.
#[tokio::test]
async fn misdirected_write_is_detected() {
    let (disk, _) = many_segments().await;
    let log = open(&disk).unwrap();
    disk.corrupt(&segment_name(1), |bytes| {
        bytes[HEAD_BYTES..].copy_within(RECORD_BYTES..2 * RECORD_BYTES, 0);
    });
    assert!(log.read(0, 1, usize::MAX).is_err());
}

#[tokio::test]
async fn torn_tail_is_reported_only_by_the_start_that_drops_it() {
    let disk = three_entries().await;
    disk.flip_bit(&segment_name(1), 8 * (HEAD_BYTES + 3 * RECORD_BYTES - 1));
    assert!(open(&disk).unwrap().had_torn_tail());
    assert!(!open(&disk.kill()).unwrap().had_torn_tail());
}

#[tokio::test]
async fn caller_can_refuse_a_missing_empty_or_used_log() {
    let empty = SimDisk::new(1);
    open(&empty).unwrap().close().await;
    let used = three_entries().await;
    for (disk, has_records) in [(SimDisk::new(1), false), (empty, false), (used, true)] {
        let refuse = |log: LogSummary| {
            assert_eq!(log.has_records, has_records);
            Err(OpenError::corrupt("refused"))
        };
        let result = Log::open_if(Arc::new(disk), tiny_config(), LogWriterMode::Task, &refuse);
        assert!(matches!(result, Err(OpenError::Corrupt { context, .. }) if context == "refused"));
    }
}
