//! Runs the target of `raft_once::fuzzing` that `FUZZ_TARGET` names, and checks how much memory it
//! takes. The library has those targets only under `--cfg fuzzing`, which cargo-fuzz sets.
#![cfg_attr(fuzzing, no_main)]

#[cfg(not(fuzzing))]
fn main() -> Result<(), &'static str> {
    Err("this program needs cargo-fuzz: run `.ci/run fuzz`")
}

#[cfg(fuzzing)]
#[path = "../../src/fuzzing/memory.rs"]
mod memory;

#[cfg(fuzzing)]
libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    use raft_once::fuzzing::{PER_INPUT_BYTE, TARGETS, Target};

    static TARGET: std::sync::LazyLock<&Target> = std::sync::LazyLock::new(|| {
        let name = std::env::var("FUZZ_TARGET").expect("FUZZ_TARGET is set");
        let target = TARGETS.iter().find(|target| target.name == name);
        target.expect("FUZZ_TARGET names one of `TARGETS`")
    });

    let peak = memory::peak_bytes(|| (TARGET.run)(bytes));
    let allowed = TARGET.memory_bytes_max + bytes.len() * PER_INPUT_BYTE;
    assert!(peak <= allowed, "held {peak} bytes, {allowed} are allowed");
});
