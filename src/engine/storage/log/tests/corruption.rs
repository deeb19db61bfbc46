//! Damage that no crash explains is refused; a torn end is cut off.

use super::super::record::HEADER_BYTES;
use super::super::segment::{HEAD_BYTES, segment_name};
use super::*;
use crate::engine::storage::Disk;

/// What one of `three`'s records takes.
const RECORD_BYTES: usize = HEADER_BYTES + 56;

fn entries(indexes: std::ops::Range<u64>) -> Vec<LogEntry> {
    indexes.map(|index| entry(1, index, [7; 56])).collect()
}

/// Three entries in the first segment, each synced by itself.
async fn three() -> SimDisk {
    let disk = SimDisk::new(1);
    let log = open(&disk).unwrap();
    for entry in entries(0..3) {
        append(&log, vec![entry]).await.unwrap();
    }
    disk.kill()
}

/// Entries in four segments or more, none of them purged.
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
fn assert_refused(disk: &SimDisk, reason: &str) {
    let error = open(disk).err().expect("damage is found").to_string();
    assert!(error.contains(reason), "{error}");
    assert!(
        error.contains("do not use its data directory again"),
        "{error}"
    );
    // The first start left nothing that a second one takes for sound.
    let again = open(&disk.kill()).err().expect("damage is found");
    assert_eq!(again.to_string(), error);
}

/// The log holds `expected`, and goes on.
async fn assert_opens(disk: &SimDisk, expected: &[LogEntry]) {
    let log = open(disk).unwrap();
    assert_eq!(all(&log), expected);
    let next = entry(9, expected.len() as u64, "next");
    append(&log, vec![next.clone()]).await.unwrap();
    let log = open(&disk.cut_power()).unwrap();
    assert_eq!(all(&log), [expected, &[next]].concat());
}

#[tokio::test]
async fn a_flipped_byte_in_a_synced_record_is_refused() {
    let sound = three().await;
    for byte in (0..2 * RECORD_BYTES).step_by(3) {
        let disk = sound.copy();
        disk.damage(&segment_name(1), |bytes| bytes[HEAD_BYTES + byte] ^= 1);
        assert_refused(&disk, "is damaged at byte");
    }
}

/// Schedule 11: taken for the torn end, it would cost all entries after it.
#[tokio::test]
async fn a_lost_or_unreadable_sector_in_the_middle_is_refused() {
    let (sound, entries) = many_segments().await;
    for number in 1..4 {
        let disk = sound.copy();
        disk.damage(&segment_name(number), |bytes| {
            bytes[HEAD_BYTES + 100..][..512].fill(0);
        });
        assert_refused(&disk, "is damaged at byte");
    }
    let mut failures = 0;
    for reads in 0.. {
        let disk = sound.copy();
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
async fn a_lost_record_before_a_synced_one_is_refused() {
    let sound = three().await;
    let disk = sound.copy();
    disk.damage(&segment_name(1), |bytes| {
        bytes[HEAD_BYTES..][..2 * RECORD_BYTES].fill(0);
    });
    assert_refused(&disk, "is damaged at byte 4096");
    let disk = sound.copy();
    disk.damage(&segment_name(1), |bytes| {
        bytes.drain(HEAD_BYTES..HEAD_BYTES + RECORD_BYTES);
    });
    assert_refused(&disk, "lacks a record at byte 4096");
}

#[tokio::test]
async fn a_torn_last_write_is_cut_off_and_the_log_goes_on() {
    let sound = three().await;
    let end = HEAD_BYTES + 3 * RECORD_BYTES;
    for torn in 1..=RECORD_BYTES {
        let disk = sound.copy();
        disk.damage(&segment_name(1), |bytes| bytes[end - torn] ^= 1);
        assert_opens(&disk, &entries(0..2)).await;
    }
    for length in HEAD_BYTES..end {
        let disk = sound.copy();
        disk.truncate(&segment_name(1), length);
        let whole = ((length - HEAD_BYTES) / RECORD_BYTES) as u64;
        assert_opens(&disk, &entries(0..whole)).await;
    }
}

/// Any part of a write may survive a power cut, also its end without its beginning.
#[tokio::test]
async fn good_records_behind_a_torn_one_of_the_same_write_are_cut_off() {
    let disk = SimDisk::new(1);
    let log = open(&disk).unwrap();
    append(&log, entries(0..2)).await.unwrap();
    append(&log, entries(2..9)).await.unwrap();
    let sound = disk.kill();
    for torn in 2..9 {
        let disk = sound.copy();
        disk.damage(&segment_name(1), |bytes| {
            bytes[HEAD_BYTES + torn * RECORD_BYTES..][..10].fill(0);
        });
        assert_opens(&disk, &entries(0..torn as u64)).await;
    }
    // The write before had been synced.
    for damaged in 0..2 {
        let disk = sound.copy();
        disk.damage(&segment_name(1), |bytes| {
            bytes[HEAD_BYTES + damaged * RECORD_BYTES] ^= 1;
        });
        assert_refused(&disk, "is damaged at byte");
    }
}

#[tokio::test]
async fn a_lost_or_damaged_segment_is_refused() {
    let (sound, _) = many_segments().await;
    let count = sound.files().len() as u32;
    for number in 1..count {
        let disk = sound.copy();
        disk.remove(&segment_name(number)).unwrap();
        assert_refused(&disk, "lacks the entries from 0");
        let disk = sound.copy();
        disk.damage(&segment_name(number), |bytes| bytes[20] ^= 1);
        assert_refused(&disk, "has a damaged head");
        // The last record of a segment that another one follows was synced.
        let disk = sound.copy();
        disk.damage(&segment_name(number), |bytes| {
            let last = bytes.iter().rposition(|&byte| byte != 0).unwrap();
            bytes[last] ^= 1;
        });
        assert_refused(&disk, "is damaged at byte");
        let disk = sound.copy();
        disk.damage(&segment_name(number), |bytes| {
            let last = bytes.iter().rposition(|&byte| byte != 0).unwrap();
            bytes[last - RECORD_BYTES + 1..].fill(0);
        });
        assert_refused(&disk, "does not go on after record");
    }
}

/// The segment that was being created says that all before it was synced. It has to go on saying
/// so at the next start.
#[tokio::test]
async fn a_damaged_end_before_an_unfinished_segment_stays_refused() {
    let disk = three().await;
    disk.open(&segment_name(2)).unwrap();
    assert_opens(&disk.copy(), &entries(0..3)).await;
    disk.damage(&segment_name(1), |bytes| {
        bytes[HEAD_BYTES + 3 * RECORD_BYTES - 1] ^= 1;
    });
    assert_refused(&disk, "is damaged at byte");
}

#[tokio::test]
async fn an_unfinished_segment_is_made_anew_unless_the_one_before_it_is_lost() {
    let (sound, entries) = many_segments().await;
    let last = sound.files().len() as u32;
    for length in (0..HEAD_BYTES).step_by(100) {
        let disk = sound.copy();
        let unfinished = disk.open(&segment_name(last + 1)).unwrap();
        unfinished.write_at(0, &vec![7; length]).unwrap();
        assert_opens(&disk, &entries).await;
    }
    let disk = sound.copy();
    disk.open(&segment_name(last + 1)).unwrap();
    disk.remove(&segment_name(last)).unwrap();
    assert_refused(&disk, "is missing");
}

#[tokio::test]
async fn removed_segments_that_a_crash_brings_back_do_no_harm() {
    let (sound, entries) = many_segments().await;
    let removed: Vec<_> = sound.files();
    let log = open(&sound).unwrap();
    let old = sound.copy();
    log.purge(at(1, 30));
    flush(&log).await.unwrap();
    log.close().await;
    let disk = sound.kill();
    assert!(disk.files().len() < removed.len() - 1);
    for back in 0..1 << removed.len() {
        let disk = disk.copy();
        for (position, name) in removed.iter().enumerate() {
            if back & 1 << position != 0 && !disk.files().contains(name) {
                disk.open(name).unwrap();
                disk.damage(name, |bytes| *bytes = old.bytes(name));
            }
        }
        let log = open(&disk).unwrap();
        assert_eq!(log.purged(), Some(at(1, 30)));
        assert_eq!(all(&log), entries[31..]);
    }
}

#[tokio::test]
async fn a_first_start_may_be_interrupted_anywhere() {
    for changes in 0.. {
        let disk = SimDisk::new(changes);
        disk.fail_after_changes(changes);
        let is_done = open(&disk).is_ok();
        for disk in [disk.kill(), disk.cut_power()] {
            assert_opens(&disk, &[]).await;
        }
        if is_done {
            assert!(changes > 4);
            return;
        }
    }
}

#[tokio::test]
async fn a_newer_format_is_refused_by_its_version() {
    let disk = three().await;
    disk.damage(&segment_name(1), |bytes| {
        let body_bytes = u32::from_le_bytes(bytes[12..16].try_into().unwrap()) as usize;
        bytes[16] = 9;
        let crc = crc32fast::hash(&bytes[16..16 + body_bytes]);
        bytes[8..12].copy_from_slice(&crc.to_le_bytes());
    });
    let error = open(&disk).err().unwrap();
    assert!(
        matches!(error, OpenError::Version { found: 9, known: 1 }),
        "{error}"
    );
}

#[tokio::test]
async fn an_entry_that_rots_while_the_log_runs_stops_it() {
    let (disk, entries) = many_segments().await;
    let log = open(&disk).unwrap();
    disk.damage(&segment_name(1), |bytes| bytes[HEAD_BYTES + 60] ^= 1);
    assert_eq!(log.read(1, 3, usize::MAX).unwrap(), entries[1..3]);
    let failure = log.read(0, 3, usize::MAX).unwrap_err();
    assert!(
        failure.to_string().contains("entry 0 is damaged"),
        "{failure}"
    );
    assert_eq!(log.failed().await, failure);
    assert_eq!(log.read(1, 3, usize::MAX), Err(failure.clone()));
    assert_eq!(append(&log, vec![]).await, Err(failure));
}

/// The zeros after the end were written by a start whose sync failed: they are in the cache only.
#[tokio::test]
async fn a_torn_end_does_not_come_back_after_a_failed_sync() {
    for seed in 0..30 {
        let disk = SimDisk::new(seed);
        let log = open(&disk).unwrap();
        append(&log, entries(0..1)).await.unwrap();
        disk.damage(&segment_name(1), |bytes| bytes.resize(8_000, 7));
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

/// If it came back, it would say that a torn write had been synced.
#[tokio::test]
async fn an_unfinished_segment_that_was_removed_does_not_come_back() {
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
        let found = all(&log);
        assert_eq!(found, entries(0..found.len() as u64));
    }
}

#[test]
fn the_segment_that_is_missing_is_named() {
    let disk = SimDisk::new(1);
    disk.open(&segment_name(5)).unwrap();
    assert_refused(&disk, &format!("{} is missing", segment_name(4)));
}

/// No entry is missing: only the numbers of the records tell.
#[tokio::test]
async fn a_lost_vote_is_refused() {
    let disk = SimDisk::new(1);
    let log = open(&disk).unwrap();
    answer_of(|done| log.save_vote(vote(1), done))
        .await
        .unwrap();
    append(&log, entries(0..1)).await.unwrap();
    let disk = disk.kill();
    disk.damage(&segment_name(1), |bytes| {
        bytes.drain(HEAD_BYTES..HEAD_BYTES + HEADER_BYTES);
    });
    assert_refused(&disk, "lacks a record at byte 4096");
}

/// As after a write that the disk has put in the wrong place. Its checksums are right.
#[tokio::test]
async fn an_entry_in_the_place_of_another_is_not_read() {
    let (disk, _) = many_segments().await;
    let log = open(&disk).unwrap();
    disk.damage(&segment_name(1), |bytes| {
        bytes[HEAD_BYTES..].copy_within(RECORD_BYTES..2 * RECORD_BYTES, 0);
    });
    assert!(log.read(0, 1, usize::MAX).is_err());
}
