//! Fuzzing: a function for each kind of bytes that come from elsewhere. Each takes any bytes, and
//! panics if the library does something wrong with them.
//!
//! This module exists in tests, and for `tests/fuzz` under `--cfg fuzzing` with the feature `testing`.
//! CONTRIBUTING.md says how to run the targets. Start reading at [`TARGETS`].

#[cfg(test)]
mod memory;
#[cfg(test)]
mod samples;
#[cfg(test)]
mod tests;
mod value;

#[cfg(test)]
pub(crate) use tests::damaged_requests;

use crate::codec::{DECODE_BYTES_MAX, SMALL_VALUE_DECODE_BYTES_MAX};
use crate::engine::{peer, raft, server, storage, transport};

/// What a fuzzer runs.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// Its name, also in `tests/fuzz`.
    pub name: &'static str,
    /// Reads the bytes and uses the result.
    pub run: fn(&[u8]),
    /// The most memory that a run may hold at once, in bytes, beside [`PER_INPUT_BYTE`].
    pub memory_bytes_max: usize,
}

/// The memory that a run may hold for each byte of its input. A byte can become a whole struct.
pub const PER_INPUT_BYTE: usize = 512;

/// The memory of everything else, such as a log on a simulated disk.
const ROOM_BYTES: usize = 8 * 1024 * 1024;

/// A claimed length is believed up to the limit, and a shared slice is made of a vector.
const CLAIMED_BYTES_MAX: usize = 2 * DECODE_BYTES_MAX + ROOM_BYTES;

const fn target(name: &'static str, run: fn(&[u8]), memory_bytes_max: usize) -> Target {
    Target {
        name,
        run,
        memory_bytes_max,
    }
}

fn log_recovery(bytes: &[u8]) {
    let _was_opened = storage::fuzzing::log_recovery(bytes);
}

/// All targets.
pub const TARGETS: &[Target] = &[
    target("frame", transport::fuzzing::frame, ROOM_BYTES),
    target("admission", peer::fuzzing::admission, CLAIMED_BYTES_MAX),
    target("identity", peer::fuzzing::identity, CLAIMED_BYTES_MAX),
    target("ticket", peer::fuzzing::ticket, CLAIMED_BYTES_MAX),
    target("requests", server::fuzzing::requests, CLAIMED_BYTES_MAX),
    target("answers", server::fuzzing::answers, CLAIMED_BYTES_MAX),
    target("raft", raft::fuzzing::messages, CLAIMED_BYTES_MAX),
    target("log_recovery", log_recovery, 2 * ROOM_BYTES),
    target(
        "value",
        value::value,
        SMALL_VALUE_DECODE_BYTES_MAX + ROOM_BYTES,
    ),
];
