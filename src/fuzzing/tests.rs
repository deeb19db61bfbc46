//! Runs every target for a moment. The bytes are seeded, so that a failure comes again.

use std::path::Path;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{PER_INPUT_BYTE, TARGETS, Target, memory, samples};
use crate::engine::protocol::{Follow, News, Request, Response};
use crate::engine::state_machine::generate;

/// Names a folder. If it is set, the samples are written there, for `tests/fuzz`.
const CORPUS: &str = "RAFT_ONCE_CORPUS";

/// Runs of a target. Those that open a log or a state take a millisecond or so.
fn rounds(target: &Target) -> usize {
    match target.name {
        "log_recovery" | "raft" => 200,
        _ => 2_000,
    }
}

fn run(target: &Target, bytes: &[u8]) {
    let ran = std::panic::catch_unwind(|| memory::peak_bytes(|| (target.run)(bytes)));
    let Ok(peak) = ran else {
        panic!("{} fails on {bytes:?}", target.name);
    };
    let allowed = target.memory_bytes_max + bytes.len() * PER_INPUT_BYTE;
    assert!(
        peak <= allowed,
        "{} held {peak} bytes, {allowed} are allowed, for {bytes:?}",
        target.name
    );
}

#[test]
fn good_bytes_are_read() {
    for target in TARGETS {
        let samples = samples::of(target.name);
        assert!(!samples.is_empty(), "{} has no samples", target.name);
        samples.iter().for_each(|sample| run(target, sample));
        if let Some(corpus) = std::env::var_os(CORPUS) {
            save(&Path::new(&corpus).join(target.name), &samples);
        }
    }
}

/// The targets pass over what they cannot read.
#[test]
fn samples_of_messages_can_be_read() {
    for sample in samples::of("requests") {
        let length = usize::from(u16::from_le_bytes([sample[0], sample[1]]));
        assert!(Request::decode(&sample[2..][..length]).is_ok());
    }
    for sample in samples::of("answers") {
        let is_read = Response::decode(&sample).is_ok()
            || News::decode(&sample).is_ok()
            || Follow::decode(&sample).is_ok();
        assert!(is_read, "{sample:?}");
    }
}

fn save(folder: &Path, samples: &[Vec<u8>]) {
    std::fs::create_dir_all(folder).unwrap();
    for (number, sample) in samples.iter().enumerate() {
        std::fs::write(folder.join(format!("sample-{number:03}")), sample).unwrap();
    }
}

/// The second segment says another state than the first one. When the first was gone, the log could
/// not be opened any more.
#[test]
fn a_log_whose_segments_disagree_is_refused_at_once() {
    let target = TARGETS.iter().find(|target| target.name == "log_recovery");
    run(target.unwrap(), &[3, 0, 0, 0, 0, 0, 0, 255, 255]);
}

#[test]
fn random_bytes_do_no_harm() {
    let mut rng = StdRng::seed_from_u64(1);
    for target in TARGETS {
        for _ in 0..rounds(target) {
            run(target, &generate::bytes(&mut rng, 200));
        }
    }
}

#[test]
fn damaged_bytes_do_no_harm() {
    let mut rng = StdRng::seed_from_u64(2);
    for target in TARGETS {
        let samples = samples::of(target.name);
        for _ in 0..rounds(target) {
            run(target, &damaged(&mut rng, &samples));
        }
    }
}

/// Single frames.
pub(crate) fn damaged_requests(count: usize) -> impl Iterator<Item = Vec<u8>> {
    let mut rng = StdRng::seed_from_u64(3);
    let frames: Vec<_> = (0..100).map(|_| samples::request(&mut rng)).collect();
    (0..count).map(move |_| damaged(&mut rng, &frames))
}

/// Flips, cuts and inserts, writes a length that nothing has, or goes on as another sample does.
fn damaged(rng: &mut StdRng, samples: &[Vec<u8>]) -> Vec<u8> {
    let mut bytes = samples[rng.random_range(0..samples.len())].clone();
    for _ in 0..rng.random_range(1..4) {
        let at = rng.random_range(0..=bytes.len());
        match rng.random_range(0..7) {
            0 | 1 if at < bytes.len() => bytes[at] ^= 1 << rng.random_range(0..8),
            2 if at < bytes.len() => bytes[at] = rng.random(),
            3 => bytes.truncate(at),
            4 => bytes.insert(at, rng.random()),
            5 => {
                let other = &samples[rng.random_range(0..samples.len())];
                let from = rng.random_range(0..=other.len());
                bytes.splice(at.., other[from..].iter().copied());
            }
            _ => {
                // As bincode writes a number of eight bytes.
                let length = u64::MAX >> rng.random_range(0..64);
                let length = [&[253], &length.to_le_bytes()[..]].concat();
                let to = bytes.len().min(at + rng.random_range(0..2));
                bytes.splice(at..to, length);
            }
        }
    }
    bytes
}

/// The reader allocated 500 MB for these ten bytes once.
#[test]
fn small_value_that_claims_to_be_a_long_text_takes_little_memory() {
    let claimed = 500_000_000_u64.to_le_bytes();
    let value = TARGETS.iter().find(|target| target.name == "value");
    run(value.unwrap(), &[&[1, 253], &claimed[..]].concat());
}

/// The length of its schedule is a zero in three bytes. Written back, the page could not be read.
#[test]
fn job_with_an_empty_schedule_is_not_read() {
    let page = b"020801010101fb0000000101010101010101010101000101010101010101\
        010128010101010000000000000101010001014242424242010101000101\
        0103010101010100000101010101010101010101010101010101";
    let answers = TARGETS.iter().find(|target| target.name == "answers");
    run(
        answers.unwrap(),
        &data_encoding::HEXLOWER.decode(page).unwrap(),
    );
}
