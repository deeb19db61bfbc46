//! Judges a key type by how it reads a stored key.
//!
//! A type that cannot decode a key may still be the right one: a wrapper can validate its contents,
//! and an enum can lack a variant that a newer build has written. Encodings are prefix-free, so
//! such a type never passes the end of the key, and never finds a valid key before that end.

use std::panic::catch_unwind;

use crate::engine::state_machine::SLOT_BYTES_MAX;

/// Consumes a key from the front of the bytes, and returns whether it is valid.
pub(super) type ReadKey = fn(&mut &[u8]) -> bool;

/// How well a key type fits a stored key, from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeyFit {
    /// The type expects a key of another length.
    Foreign,
    /// The type gives up before the end of the key, as an enum does at a variant that it lacks, but
    /// also at a key of another type.
    Unfinished,
    /// The type reads exactly the key's bytes, and then rejects them.
    Rejected,
    Valid,
}

impl KeyFit {
    /// A type that panics shows nothing, so it counts as rejecting the key. A program that never
    /// lists its map may have left `decode` unimplemented.
    pub(super) fn of(key: &[u8], read_key: ReadKey) -> Self {
        catch_unwind(|| Self::read(key, read_key)).unwrap_or(Self::Rejected)
    }

    fn read(key: &[u8], read_key: ReadKey) -> Self {
        let mut unread = key;
        if read_key(&mut unread) && unread.is_empty() {
            return Self::Valid;
        }

        // A type that runs out of bytes fails like one that rejects them, unless more bytes follow.
        let padded = [key, &[0; SLOT_BYTES_MAX]].concat();
        let mut remaining = padded.as_slice();
        let is_valid = read_key(&mut remaining);

        if remaining.len() == SLOT_BYTES_MAX {
            Self::Rejected
        } else if remaining.len() > SLOT_BYTES_MAX && !is_valid {
            Self::Unfinished
        } else {
            Self::Foreign
        }
    }
}
