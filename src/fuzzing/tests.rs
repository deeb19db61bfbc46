//! Runs every fuzz target briefly. The inputs are seeded, so failures are reproducible.

use std::path::Path;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::{PER_INPUT_BYTE, TARGETS, Target, memory, samples};
use crate::engine::protocol::{Request, Response, WatchRequest, WatchUpdate};
use crate::engine::state_machine::generate;

/// If this environment variable names a directory, the samples are written there for `tests/fuzz`.
const CORPUS: &str = "RAFT_ONCE_CORPUS";

/// Returns how many inputs to try. Targets that open a log or a state take about a millisecond
/// each.
fn rounds(target: &Target) -> usize {
    match target.name {
        "log_recovery" | "raft" => 200,
        _ => 2_000,
    }
}

fn run(target: &Target, bytes: &[u8]) {
    let result = std::panic::catch_unwind(|| memory::peak_bytes(|| (target.run)(bytes)));
    let Ok(peak) = result else {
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
fn valid_samples_pass_every_target() {
    for target in TARGETS {
        let samples = samples::for_target(target.name);
        assert!(!samples.is_empty(), "{} has no samples", target.name);
        samples.iter().for_each(|sample| run(target, sample));
        if let Some(corpus) = std::env::var_os(CORPUS) {
            save(&Path::new(&corpus).join(target.name), &samples);
        }
    }
}

/// The targets skip undecodable input, so invalid samples would otherwise go unnoticed.
#[test]
fn message_samples_decode() {
    for sample in samples::for_target("requests") {
        let length = usize::from(u16::from_le_bytes([sample[0], sample[1]]));
        assert!(Request::decode(&sample[2..][..length]).is_ok());
    }
    for sample in samples::for_target("responses") {
        let decodes = Response::decode(&sample).is_ok()
            || WatchUpdate::decode(&sample).is_ok()
            || WatchRequest::decode(&sample).is_ok();
        assert!(decodes, "{sample:?}");
    }
}

fn save(dir: &Path, samples: &[Vec<u8>]) {
    std::fs::create_dir_all(dir).unwrap();
    for (number, sample) in samples.iter().enumerate() {
        std::fs::write(dir.join(format!("sample-{number:03}")), sample).unwrap();
    }
}

/// Regression test: the second segment records a different state than the first, and the log failed
/// to open only after the first was purged.
#[test]
fn log_with_inconsistent_segments_is_rejected_immediately() {
    let target = TARGETS.iter().find(|target| target.name == "log_recovery");
    run(target.unwrap(), &[3, 0, 0, 0, 0, 0, 0, 255, 255]);
}

#[test]
fn random_input_is_handled_safely() {
    let mut rng = StdRng::seed_from_u64(1);
    for target in TARGETS {
        for _ in 0..rounds(target) {
            run(target, &generate::bytes(&mut rng, 200));
        }
    }
}

#[test]
fn mutated_input_is_handled_safely() {
    let mut rng = StdRng::seed_from_u64(2);
    for target in TARGETS {
        let samples = samples::for_target(target.name);
        for _ in 0..rounds(target) {
            run(target, &mutate(&mut rng, &samples));
        }
    }
}

/// Returns `count` mutated request frames.
pub(crate) fn corrupt_requests(count: usize) -> impl Iterator<Item = Vec<u8>> {
    let mut rng = StdRng::seed_from_u64(3);
    let frames: Vec<_> = (0..100).map(|_| samples::request(&mut rng)).collect();
    (0..count).map(move |_| mutate(&mut rng, &frames))
}

/// Mutates a random sample: flips bits, truncates, inserts bytes, writes an implausible length, or
/// splices in another sample.
fn mutate(rng: &mut StdRng, samples: &[Vec<u8>]) -> Vec<u8> {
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
                // bincode's varint encoding of an eight-byte integer.
                let length = u64::MAX >> rng.random_range(0..64);
                let length = [&[253], &length.to_le_bytes()[..]].concat();
                let to = bytes.len().min(at + rng.random_range(0..2));
                bytes.splice(at..to, length);
            }
        }
    }
    bytes
}

/// Regression test: these ten bytes must not make the decoder allocate 500 MB.
#[test]
fn small_value_with_huge_length_prefix_uses_little_memory() {
    let claimed = 500_000_000_u64.to_le_bytes();
    let value = TARGETS.iter().find(|target| target.name == "value");
    run(value.unwrap(), &[&[1, 253], &claimed[..]].concat());
}

/// Regression test: the schedule's length is zero, encoded in three bytes. The page did not decode
/// after it was re-encoded.
#[test]
fn job_with_empty_schedule_is_rejected() {
    let page = b"020801010101fb0000000101010101010101010101000101010101010101\
        010128010101010000000000000101010001014242424242010101000101\
        0103010101010100000101010101010101010101010101010101";
    let target = TARGETS.iter().find(|target| target.name == "responses");
    run(
        target.unwrap(),
        &data_encoding::HEXLOWER.decode(page).unwrap(),
    );
}

/// Regression test: the decoder quotes an unknown variant, whose name the target took for a panic.
#[test]
fn variant_named_like_a_panic_is_an_ordinary_error() {
    let value = TARGETS.iter().find(|target| target.name == "value");
    run(value.unwrap(), b"\x0a\xa9panicked\n");
}
