//! What all fuzz targets share: each runs the target of its name in `raft_once::fuzzing`, and
//! checks how much memory it takes.

#[path = "../../../src/fuzzing/memory.rs"]
mod memory;

pub use libfuzzer_sys::fuzz_target;
use raft_once::fuzzing::{PER_INPUT_BYTE, TARGETS};

/// Defines the fuzz target of this name.
#[macro_export]
macro_rules! fuzz {
    ($name:literal) => {
        $crate::fuzz_target!(|bytes: &[u8]| $crate::run($name, bytes));
    };
}

/// Runs a target on one input.
///
/// # Panics
///
/// If the target panics, or holds more memory than it may.
pub fn run(name: &str, bytes: &[u8]) {
    let target = TARGETS.iter().find(|target| target.name == name);
    let target = target.expect("the library has a target of this name");
    let peak = memory::peak_bytes(|| (target.run)(bytes));
    let allowed = target.memory_bytes_max + bytes.len() * PER_INPUT_BYTE;
    assert!(
        peak <= allowed,
        "{name} held {peak} bytes, {allowed} are allowed"
    );
}
