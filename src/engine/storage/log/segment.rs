//! Segment files. Each has a fixed-size head, followed by records and then by preallocated zeros.
//!
//! ```text
//! head: magic 8 | crc 4 | body bytes 4 | body (version byte first) | zeros
//! ```

use std::io;

use super::hard_state::HardState;
use super::record::{HEADER_BYTES, LogRecord, NUMBER_MAX};
use crate::codec::{self, Decode, Encode, MalformedError};
use crate::engine::storage::disk::{Disk, DiskFile};
use crate::engine::storage::error::OpenError;
use crate::engine::storage::shortage::wait_for_descriptor;
use crate::engine::storage::{LogEntry, LogPosition};

pub(super) const HEAD_BYTES: usize = 4096;

/// An upper bound on the size of a segment, which keeps offsets within 32 bits.
pub(super) const SEGMENT_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// The format version of a segment's head and records.
pub(super) const FORMAT_VERSION: u8 = 1;

const MAGIC: [u8; 8] = *b"onceLOG\n";

/// The size of the magic, the checksum and the body's length together.
const FRAME_BYTES: usize = 16;

/// A checkpoint of all earlier segments, except for their entries. Once those are purged, the
/// earlier segments can be deleted.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct SegmentHead {
    /// Salts the checksums of this segment's records.
    pub(super) id: u64,
    /// The sequence number of the first record in this segment.
    pub(super) first_sequence: u64,
    pub(super) state: HardState,
}

impl SegmentHead {
    pub(super) fn encode(&self) -> Vec<u8> {
        let body = codec::encode(FORMAT_VERSION, self);
        let mut bytes = Vec::with_capacity(HEAD_BYTES);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&crc32fast::hash(&body).to_le_bytes());
        bytes.extend_from_slice(&(body.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&body);

        debug_assert!(bytes.len() <= HEAD_BYTES, "the hard state is bounded");
        bytes.resize(HEAD_BYTES, 0);
        bytes
    }

    /// Decodes a head. Returns `None` if it is torn, corrupt or was never written.
    pub(super) fn decode(bytes: &[u8]) -> Result<Option<Self>, OpenError> {
        let Some((frame, tail)) = bytes.split_first_chunk::<FRAME_BYTES>() else {
            return Ok(None);
        };
        let [.., l0, l1, l2, l3] = *frame;
        let body_bytes = u32::from_le_bytes([l0, l1, l2, l3]) as usize;
        let Some(body) = tail.get(..body_bytes) else {
            return Ok(None);
        };
        if frame[..8] != MAGIC || frame[8..12] != crc32fast::hash(body).to_le_bytes() {
            return Ok(None);
        }

        match codec::decode::<Self>(FORMAT_VERSION, body) {
            Ok(head) => Ok(head.is_plausible().then_some(head)),
            Err(MalformedError::Version { found, supported }) => Err(OpenError::Version {
                found: found.into(),
                supported: supported.into(),
            }),
            Err(_) => Ok(None),
        }
    }

    fn is_plausible(&self) -> bool {
        let HardState {
            purged, next_index, ..
        } = self.state;
        (1..=NUMBER_MAX).contains(&self.first_sequence)
            && next_index <= NUMBER_MAX
            && purged.is_none_or(|at| at.index < next_index)
    }
}

/// An open segment file. Readers can keep using it after it is rotated out or deleted.
#[derive(Debug)]
pub(super) struct Segment {
    pub(super) number: u32,
    pub(super) id: u64,
    pub(super) file: Box<dyn DiskFile>,
}

impl Segment {
    /// Creates an empty segment. Both the file and its directory entry are durable on return.
    /// Blocks while the process has no free descriptor.
    pub(super) fn create(
        disk: &dyn Disk,
        number: u32,
        first_sequence: u64,
        state: &HardState,
    ) -> io::Result<Self> {
        let head = SegmentHead {
            id: disk.random_id(),
            first_sequence,
            state: state.clone(),
        };

        let file = wait_for_descriptor(|| disk.open(&segment_name(number)))?;
        // Discard what an interrupted earlier attempt may have left.
        file.set_len(0)?;
        file.write_at(0, &head.encode())?;
        file.sync()?;
        wait_for_descriptor(|| disk.sync_dir())?;

        Ok(Self {
            number,
            id: head.id,
            file,
        })
    }

    /// Reads and verifies the entry at `offset`.
    pub(super) fn read_entry(
        &self,
        at: LogPosition,
        offset: u32,
        payload_bytes: usize,
    ) -> io::Result<LogEntry> {
        let mut bytes = vec![0; HEADER_BYTES + payload_bytes];
        self.file.read_at(offset.into(), &mut bytes)?;
        match LogRecord::decode(self.id, &bytes) {
            Some((_, LogRecord::Entry(entry))) if entry.at == at => Ok(entry),
            _ => Err(io::Error::new(
                io::ErrorKind::InvalidData,
                format!("entry {} is corrupt", at.index),
            )),
        }
    }
}

pub(super) fn segment_name(number: u32) -> String {
    format!("log/{number:08x}")
}

/// Returns the numbers of all segments in ascending order, ignoring foreign files.
pub(super) fn segment_numbers(disk: &dyn Disk) -> io::Result<Vec<u32>> {
    let names = disk.list()?;
    let mut numbers: Vec<u32> = names
        .iter()
        .filter_map(|name| {
            let number = u32::from_str_radix(name.strip_prefix("log/")?, 16).ok()?;
            // Parsing also accepts other spellings of the number, such as `log/1`.
            (segment_name(number) == *name).then_some(number)
        })
        .collect();
    numbers.sort_unstable();
    Ok(numbers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::storage::Vote;
    use crate::id::NodeId;

    fn full_head() -> SegmentHead {
        let at = LogPosition {
            term: u64::MAX,
            index: NUMBER_MAX - 1,
        };
        let mut state = HardState {
            vote: Some(Vote {
                term: u64::MAX,
                node: NodeId::from_u64(u64::MAX),
                committed: true,
            }),
            purged: Some(at),
            committed: Some(at),
            next_index: NUMBER_MAX,
            ..HardState::default()
        };
        for id in 0..1_000 {
            state.apply(&LogRecord::Peer(
                NodeId::from_u64(u64::MAX - id),
                u64::MAX - id,
            ));
        }
        SegmentHead {
            id: u64::MAX,
            first_sequence: NUMBER_MAX,
            state,
        }
    }

    #[test]
    fn largest_head_fits_and_round_trips() {
        let head = full_head();
        let bytes = head.encode();
        assert_eq!(bytes.len(), HEAD_BYTES);
        assert_eq!(SegmentHead::decode(&bytes).unwrap(), Some(head));
    }

    #[test]
    fn corrupt_or_implausible_head_is_rejected() {
        let bytes = full_head().encode();
        for bit in 0..FRAME_BYTES * 8 + 800 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentHead::decode(&flipped).unwrap(), None, "bit {bit}");
        }
        for length in 0..2_000 {
            assert_eq!(
                SegmentHead::decode(&bytes[..length]).unwrap(),
                None,
                "{length}"
            );
        }
        assert_eq!(SegmentHead::decode(&[0; HEAD_BYTES]).unwrap(), None);
        for (first_sequence, next_index) in [(0, NUMBER_MAX), (1, 0), (1, u64::MAX)] {
            let mut head = full_head();
            head.first_sequence = first_sequence;
            head.state.next_index = next_index;
            assert_eq!(SegmentHead::decode(&head.encode()).unwrap(), None);
        }
    }

    #[test]
    fn head_with_purged_next_index_is_rejected() {
        let mut head = full_head();
        head.state.next_index = head.state.purged.unwrap().index;
        assert_eq!(SegmentHead::decode(&head.encode()).unwrap(), None);
    }
}
