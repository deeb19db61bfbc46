//! Fuzz targets, one for each kind of untrusted input. Each accepts arbitrary bytes and panics if
//! the library mishandles them.
//!
//! This module is compiled for tests, and for `tests/fuzz` under `--cfg fuzzing` with the `testing`
//! feature. docs/testing.md explains how to run the targets. Start reading at [`TARGETS`].

#[cfg(test)]
mod memory;
#[cfg(test)]
mod samples;
#[cfg(test)]
mod tests;
mod value;

#[cfg(test)]
pub(crate) use tests::corrupt_requests;

use crate::codec::{DECODE_BYTES_MAX, SMALL_VALUE_DECODE_BYTES_MAX};
use crate::engine::{peer, raft, server, storage, transport};

/// A fuzz target.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// The target's name, which `tests/fuzz` also uses.
    pub name: &'static str,
    /// Decodes the input and exercises the result.
    pub run: fn(&[u8]),
    /// The peak memory that a run may use, in bytes, in addition to [`PER_INPUT_BYTE`].
    pub memory_bytes_max: usize,
}

/// The memory that a run may use per input byte. One byte can decode to a whole struct.
pub const PER_INPUT_BYTE: usize = 512;

/// The allowance for fixed costs, such as a log on a simulated disk.
const BASE_BYTES: usize = 8 * 1024 * 1024;

/// Decoders trust a length prefix up to the limit, and converting a `Vec` to an `Arc<[u8]>` copies
/// it.
const DECODER_BYTES_MAX: usize = 2 * DECODE_BYTES_MAX + BASE_BYTES;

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
    target("frame", transport::fuzzing::frame, BASE_BYTES),
    target("handshake", peer::fuzzing::handshake, DECODER_BYTES_MAX),
    target("identity", peer::fuzzing::identity, DECODER_BYTES_MAX),
    target("ticket", peer::fuzzing::ticket, DECODER_BYTES_MAX),
    target("requests", server::fuzzing::requests, DECODER_BYTES_MAX),
    target("responses", server::fuzzing::responses, DECODER_BYTES_MAX),
    target("raft", raft::fuzzing::messages, DECODER_BYTES_MAX),
    target("log_recovery", log_recovery, 2 * BASE_BYTES),
    target(
        "value",
        value::value,
        SMALL_VALUE_DECODE_BYTES_MAX + BASE_BYTES,
    ),
];
