//! Bytes that were synced and changed by themselves, and files that are gone.

use std::collections::BTreeSet;

use super::*;

struct Sample {
    disk: SimDisk,
    history: History,
}

fn sample(seed: u64) -> Sample {
    let mut chance = StdRng::seed_from_u64(seed);
    let history = History::new(&mut chance, 120);
    let disk = SimDisk::new(seed);
    let state = open(&disk).unwrap();
    for upto in [30, 60, 90, 120] {
        history.apply(&mut chance, &state, upto).unwrap();
        state.persist().unwrap();
    }
    drop(state);
    let disk = disk.kill();
    Sample { disk, history }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// Refused at the start, in words.
    Refused,
    /// Found later, when a page was read.
    Found,
    /// All is there.
    Right,
}

/// Opens and reads all of a damaged state. Anything but an honest outcome is a panic.
fn open_damaged(sample: &Sample, disk: &SimDisk, told: &str) -> Outcome {
    let state = match open(disk) {
        Ok(state) => state,
        Err(OpenError::Corrupt { .. }) => return Outcome::Refused,
        Err(error) => panic!("{told}: {error}"),
    };
    let read = state.read().and_then(|reader| all(&reader));
    let Ok(rows) = read else {
        assert!(state.read().is_err(), "{told}: it goes on");
        return Outcome::Found;
    };
    let last = state.applied().unwrap().at.unwrap();
    assert_eq!(last, at(120), "{told}");
    assert!(rows == sample.history.states[120], "{told}: wrong rows");
    Outcome::Right
}

#[test]
fn a_flipped_bit_is_an_error_or_no_matter_and_never_another_value() {
    let mut outcomes = BTreeMap::new();
    for seed in 0..20 {
        let sample = sample(seed);
        let mut chance = StdRng::seed_from_u64(seed);
        let names = ["state.pages", "state.sums", "state.head"];
        for flip in 0..120 {
            let disk = sample.disk.copy();
            let name = names[flip % 3];
            let bit = chance.random_range(0..disk.bytes(name).len() * 8);
            disk.flip_bit(name, bit);
            let told = format!("seed {seed}: bit {bit} of {name}");
            let outcome = open_damaged(&sample, &disk, &told);
            *outcomes.entry((name, outcome)).or_insert(0) += 1;
        }
    }
    println!("{outcomes:?}");
    let seen: BTreeSet<Outcome> = outcomes.keys().map(|(_, outcome)| *outcome).collect();
    assert_eq!(seen.len(), 3);
    assert_eq!(outcomes[&("state.head", Outcome::Refused)], 20 * 40);
}

#[test]
fn a_file_that_is_cut_short_or_gone_is_an_error_or_no_matter() {
    let sample = sample(100);
    let mut chance = StdRng::seed_from_u64(1);
    for name in ["state.pages", "state.sums"] {
        let length = sample.disk.bytes(name).len();
        for round in 0..60 {
            let disk = sample.disk.copy();
            let cut = chance.random_range(0..length);
            match round {
                0 => disk.remove(name).unwrap(),
                _ => disk.truncate(name, cut),
            }
            let outcome = open_damaged(&sample, &disk, &format!("{name} at {cut}"));
            assert!(round > 0 || outcome == Outcome::Refused);
        }
    }
}

#[test]
fn new_rows_are_not_looked_for_on_the_disk() {
    let disk = SimDisk::new(1);
    let write = |state: &VoterState, index: u8| {
        let mut writer = state.write().unwrap();
        // Two of them do not fit one page, and redb keeps the root page in memory.
        writer.put(vec![index], vec![index; 3_000]);
        writer.commit(at(index.into()), None).unwrap();
        state.persist().unwrap();
    };
    write(&open(&disk).unwrap(), 1);
    let disk = disk.kill();
    let disk_of: Arc<dyn Disk> = Arc::new(disk.clone());
    let config = StateConfig {
        cache_bytes_max: 0,
        ..StateConfig::default()
    };
    let state = VoterState::open(&disk_of, config, None).unwrap();
    learn_keys(&state);
    write(&state, 2);
    let get = |key| state.read().unwrap().get(&[key]);
    assert_eq!(get(1), Ok(Some(vec![1; 3_000])));
    assert_eq!(get(2), Ok(Some(vec![2; 3_000])));
    for page in 1..disk.bytes("state.pages").len() / 4096 {
        disk.flip_bit("state.pages", page * 4096 * 8);
    }
    assert_eq!(get(3), Ok(None));
    assert!(get(1).is_err());
}

/// Pages are compared whenever they are read, not only at the start.
#[test]
fn a_page_that_rots_while_the_state_is_open_is_found() {
    let mut found = 0;
    for seed in 0..30 {
        let sample = sample(seed);
        let disk = sample.disk.copy();
        let disk_of: Arc<dyn Disk> = Arc::new(disk.clone());
        let config = StateConfig {
            cache_bytes_max: 0,
            ..StateConfig::default()
        };
        let state = VoterState::open(&disk_of, config, None).unwrap();
        let mut chance = StdRng::seed_from_u64(seed);
        for _ in 0..20 {
            let bits = disk.bytes("state.pages").len() * 8;
            disk.flip_bit("state.pages", chance.random_range(0..bits));
        }
        match state.read().and_then(|reader| all(&reader)) {
            Ok(rows) => assert!(rows == sample.history.states[120]),
            Err(error) => {
                found += 1;
                assert!(error.to_string().contains("is damaged"), "{error}");
            }
        }
    }
    assert!(found > 10, "{found}");
}
