//! Bit rot in fsynced data, and truncated or missing files.

use std::collections::BTreeSet;

use super::*;

struct Sample {
    disk: SimDisk,
    history: History,
}

fn sample(seed: u64) -> Sample {
    let mut rng = StdRng::seed_from_u64(seed);
    let history = History::new(&mut rng, 120);
    let disk = SimDisk::new(seed);
    let state = open(&disk).unwrap();
    for upto in [30, 60, 90, 120] {
        history.apply(&mut rng, &state, upto).unwrap();
        state.persist().unwrap();
    }
    drop(state);
    let disk = disk.kill();
    Sample { disk, history }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    RejectedOnOpen,
    DetectedOnRead,
    Intact,
}

/// Opens and reads all of a corrupt state. Panics if it returns wrong data.
fn open_corrupt(sample: &Sample, disk: &SimDisk, context: &str) -> Outcome {
    let state = match open(disk) {
        Ok(state) => state,
        Err(OpenError::Corrupt { .. }) => return Outcome::RejectedOnOpen,
        Err(error) => panic!("{context}: {error}"),
    };
    let result = state.read().and_then(|reader| read_all(&reader));
    let Ok(rows) = result else {
        assert!(
            state.read().is_err(),
            "{context}: the state is not poisoned"
        );
        return Outcome::DetectedOnRead;
    };
    let last = state.applied().unwrap().at.unwrap();
    assert_eq!(last, at(120), "{context}");
    assert!(rows == sample.history.states[120], "{context}: wrong rows");
    Outcome::Intact
}

#[test]
fn bit_flip_never_yields_wrong_value() {
    let mut outcomes = BTreeMap::new();
    for seed in 0..20 {
        let sample = sample(seed);
        let mut rng = StdRng::seed_from_u64(seed);
        let names = ["state.pages", "state.sums", "state.head"];
        for flip in 0..120 {
            let disk = sample.disk.copy();
            let name = names[flip % 3];
            let bit = rng.random_range(0..disk.bytes(name).len() * 8);
            disk.flip_bit(name, bit);
            let context = format!("seed {seed}: bit {bit} of {name}");
            let outcome = open_corrupt(&sample, &disk, &context);
            *outcomes.entry((name, outcome)).or_insert(0) += 1;
        }
    }
    println!("{outcomes:?}");
    let seen: BTreeSet<Outcome> = outcomes.keys().map(|(_, outcome)| *outcome).collect();
    assert_eq!(seen.len(), 3);
    assert_eq!(outcomes[&("state.head", Outcome::RejectedOnOpen)], 20 * 40);
}

#[test]
fn truncated_or_missing_file_never_yields_wrong_value() {
    let sample = sample(100);
    let mut rng = StdRng::seed_from_u64(1);
    for name in ["state.pages", "state.sums"] {
        let length = sample.disk.bytes(name).len();
        for round in 0..60 {
            let disk = sample.disk.copy();
            let cut = rng.random_range(0..length);
            match round {
                0 => disk.remove(name).unwrap(),
                _ => disk.truncate(name, cut),
            }
            let outcome = open_corrupt(&sample, &disk, &format!("{name} at {cut}"));
            assert!(round > 0 || outcome == Outcome::RejectedOnOpen);
        }
    }
}

#[test]
fn absent_key_is_not_read_from_disk() {
    let disk = SimDisk::new(1);
    let write = |state: &VoterState, index: u8| {
        let mut writer = state.write().unwrap();
        // Two such rows need separate pages, which matters because redb caches the root page.
        writer.put(vec![index], vec![index; 3_000]);
        writer.commit(at(index.into()), None).unwrap();
        state.persist().unwrap();
    };
    write(&open(&disk).unwrap(), 1);
    let disk = disk.kill();
    let dyn_disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let config = StateConfig {
        cache_bytes_max: 0,
        ..StateConfig::default()
    };
    let state = VoterState::open(&dyn_disk, config).unwrap();
    maintain(&state);
    write(&state, 2);
    let get = |key| {
        let reader = state.read().unwrap();
        reader.get(&[key]).map(|row| row.map(Vec::from))
    };
    assert_eq!(get(1), Ok(Some(vec![1; 3_000])));
    assert_eq!(get(2), Ok(Some(vec![2; 3_000])));
    for page in 1..disk.bytes("state.pages").len() / 4096 {
        disk.flip_bit("state.pages", page * 4096 * 8);
    }
    assert_eq!(get(3), Ok(None));
    assert!(get(1).is_err());
}

/// Checksums are verified on every read, not only at startup.
#[test]
fn bit_rot_in_open_state_is_detected() {
    let mut detected = 0;
    for seed in 0..30 {
        let sample = sample(seed);
        let disk = sample.disk.copy();
        let dyn_disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let config = StateConfig {
            cache_bytes_max: 0,
            ..StateConfig::default()
        };
        let state = VoterState::open(&dyn_disk, config).unwrap();
        let mut rng = StdRng::seed_from_u64(seed);
        for _ in 0..20 {
            let bits = disk.bytes("state.pages").len() * 8;
            disk.flip_bit("state.pages", rng.random_range(0..bits));
        }
        match state.read().and_then(|reader| read_all(&reader)) {
            Ok(rows) => assert!(rows == sample.history.states[120]),
            Err(error) => {
                detected += 1;
                assert!(error.to_string().contains("is corrupt"), "{error}");
            }
        }
    }
    assert!(detected > 10, "{detected}");
}
