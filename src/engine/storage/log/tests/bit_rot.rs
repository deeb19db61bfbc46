//! Faults in fsynced data: bit rot, ignored fsyncs and rolled-back disks.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::segment::HEAD_BYTES;
use super::*;

/// A log with a few segments. The last write has `last_write` entries.
struct Sample {
    disk: SimDisk,
    entries: Vec<LogEntry>,
    last_write: usize,
}

async fn sample(seed: u64) -> Sample {
    let mut rng = StdRng::seed_from_u64(seed);
    let disk = SimDisk::new(seed);
    let log = open(&disk).unwrap();
    let mut entries = Vec::new();
    let mut last_write = 0;
    for _ in 0..rng.random_range(1..60) {
        last_write = rng.random_range(1..4);
        let next = entries.len() as u64;
        let batch: Vec<_> = (next..next + last_write as u64)
            .map(|index| entry(1, index, rng.random::<[u8; 40]>()))
            .collect();
        entries.extend_from_slice(&batch);
        append(&log, batch).await.unwrap();
    }
    Sample {
        disk: disk.kill(),
        entries,
        last_write,
    }
}

#[tokio::test]
async fn bit_flip_never_yields_wrong_entry() {
    let mut outcomes = BTreeMap::new();
    for seed in 0..40 {
        let sample = sample(seed).await;
        let mut rng = StdRng::seed_from_u64(seed);
        for _ in 0..30 {
            let disk = sample.disk.copy();
            let files = disk.files();
            let name = &files[rng.random_range(0..files.len())];
            let bytes = disk.bytes(name);
            // Aim half of the flips at the records, because the head is mostly padding.
            let start = [0, HEAD_BYTES][rng.random_range(0..2)].min(bytes.len() - 1);
            let bit = rng.random_range(start * 8..bytes.len() * 8);
            disk.flip_bit(name, bit);
            let outcome = match open(&disk) {
                Err(OpenError::Corrupt { .. }) => "refused",
                Err(error) => panic!("seed {seed}, bit {bit} of {name}: {error}"),
                Ok(log) => {
                    let recovered = read_all(&log);
                    assert!(
                        recovered == sample.entries[..recovered.len()],
                        "seed {seed}, bit {bit}"
                    );
                    match sample.entries.len() - recovered.len() {
                        0 => "no matter",
                        lost if lost <= sample.last_write => "cut off",
                        lost => panic!("seed {seed}, bit {bit} of {name}: {lost} entries lost"),
                    }
                }
            };
            *outcomes.entry(outcome).or_insert(0) += 1;
        }
    }
    println!("{outcomes:?}");
    assert!(outcomes["refused"] > 100 && outcomes["no matter"] > 100);
    assert!(outcomes["cut off"] > 5);
}

/// If fsync reports success without persisting, acknowledged entries may be lost, but what remains
/// must be a prefix of the log.
#[tokio::test]
async fn ignored_fsync_loses_only_suffix_or_is_rejected() {
    let mut outcomes = BTreeMap::new();
    for seed in 0..100 {
        let Sample {
            disk, mut entries, ..
        } = sample(seed).await;
        let log = open(&disk).unwrap();
        let durable = entries.len();
        disk.ignore_syncs();
        for _ in 0..seed % 40 {
            let next = entry(1, entries.len() as u64, [7; 60]);
            entries.push(next.clone());
            append(&log, vec![next]).await.unwrap();
        }
        let outcome = match open(&disk.cut_power()) {
            Ok(log) => {
                let recovered = read_all(&log);
                assert!(
                    durable <= recovered.len() && recovered == entries[..recovered.len()],
                    "seed {seed}"
                );
                recovered.len() == entries.len()
            }
            Err(OpenError::Corrupt { .. }) => continue,
            Err(error) => panic!("seed {seed}: {error}"),
        };
        *outcomes.entry(outcome).or_insert(0) += 1;
    }
    println!("{outcomes:?}");
    assert_eq!(outcomes.len(), 2);
}

#[tokio::test]
async fn rolled_back_disk_has_lower_sequence() {
    let disk = SimDisk::new(1);
    let log = open(&disk).unwrap();
    let mut copies = Vec::new();
    for index in 0..50 {
        copies.push(disk.copy());
        append(&log, vec![entry(1, index, [7; 60])]).await.unwrap();
        if index % 3 == 0 {
            log.save_committed(at(1, index));
            log.purge(at(1, index));
        }
    }
    let mut previous = None;
    for copy in &copies {
        let synced = open(copy).unwrap().synced_sequence();
        assert!(Some(synced) > previous && synced < log.synced_sequence());
        previous = Some(synced);
    }
}

#[test]
fn fuzzed_segments_are_rejected_or_usable() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut opened = 0;
    for _ in 0..1_500 {
        let script: Vec<u8> = (0..rng.random_range(0..300))
            .map(|_| rng.random())
            .collect();
        opened += usize::from(super::super::fuzzing::log_recovery(&script));
    }
    println!("{opened} opened");
    assert!((150..1_300).contains(&opened), "{opened}");
}
