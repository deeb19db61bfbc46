//! The on-disk format of a record. All integers are little-endian.
//!
//! ```text
//! magic 3 | kind 1 | payload bytes 4 | sequence 8 | a 8 | b 8 | batch offset 4 | payload crc 4
//!         | header crc 4 | payload
//! ```
//!
//! The kind determines the meaning of `a`, `b` and the payload. The batch offset is the number of
//! records that precede this one in the same write, which lets recovery distinguish the last write
//! from earlier ones.
//!
//! Both checksums are salted with the segment ID, so neither bytes of another segment nor a copy of
//! a log inside a value can pass for a record.

use crate::engine::storage::{LogEntry, LogPosition, Vote};
use crate::id::NodeId;

pub(super) const HEADER_BYTES: usize = 44;

/// The largest payload of an entry: a 1 MiB value plus its envelope.
pub(crate) const ENTRY_BYTES_MAX: usize = 1024 * 1024 + 64 * 1024;

pub(super) const RECORD_BYTES_MAX: usize = HEADER_BYTES + ENTRY_BYTES_MAX;

/// An upper bound on indexes and sequence numbers that no real log reaches. A larger number
/// indicates corruption, and a smaller one can be incremented without overflow.
pub(super) const NUMBER_MAX: u64 = 1 << 62;

const MAGIC: [u8; 3] = *b"oR\xb1";

// The kinds of records, as they are stored in the header.
const KIND_ENTRY: u8 = 1;
const KIND_VOTE: u8 = 2;
const KIND_COMMITTED_VOTE: u8 = 3;
const KIND_TRUNCATE_FROM: u8 = 4;
const KIND_PURGE: u8 = 5;
const KIND_COMMITTED: u8 = 6;
const KIND_PEER: u8 = 7;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LogRecord {
    Entry(LogEntry),
    Vote(Vote),
    /// Removes the entries from this index on.
    TruncateFrom(u64),
    /// Removes the entries up to and including this one.
    Purge(LogPosition),
    Committed(LogPosition),
    /// The fsynced sequence number that a peer has reported.
    Peer(NodeId, u64),
}

/// The key under which a newer lazy record replaces an older one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct CoalescingKey {
    kind: u8,
    /// The peer that the record describes, or 0 if it describes this log.
    peer: u64,
}

impl LogRecord {
    /// Returns `Some` for lazy records, which are written only with the next record that a caller
    /// waits for. A lazy record supersedes earlier ones with the same key.
    pub(super) fn coalescing_key(&self) -> Option<CoalescingKey> {
        let peer = match self {
            Self::Purge(_) | Self::Committed(_) => 0,
            Self::Peer(id, _) => id.as_u64(),
            Self::Entry(_) | Self::Vote(_) | Self::TruncateFrom(_) => return None,
        };
        let (kind, ..) = self.fields();
        Some(CoalescingKey { kind, peer })
    }

    /// Returns the bytes that count toward backpressure. Lazy records count as 0, because they do
    /// not wait for the disk.
    pub(super) fn queued_bytes(&self) -> usize {
        if self.coalescing_key().is_some() {
            return 0;
        }
        let (.., payload) = self.fields();
        HEADER_BYTES + payload.len()
    }

    /// Returns the kind, `a`, `b` and the payload.
    fn fields(&self) -> (u8, u64, u64, &[u8]) {
        match self {
            Self::Entry(LogEntry { at, payload }) => (KIND_ENTRY, at.term, at.index, payload),
            Self::Vote(vote) => {
                let kind = if vote.committed {
                    KIND_COMMITTED_VOTE
                } else {
                    KIND_VOTE
                };
                (kind, vote.term, vote.node.as_u64(), &[])
            }
            Self::TruncateFrom(index) => (KIND_TRUNCATE_FROM, 0, *index, &[]),
            Self::Purge(at) => (KIND_PURGE, at.term, at.index, &[]),
            Self::Committed(at) => (KIND_COMMITTED, at.term, at.index, &[]),
            Self::Peer(id, synced) => (KIND_PEER, id.as_u64(), *synced, &[]),
        }
    }

    /// Reverses `fields`. Returns `None` for an unknown kind or an implausible index.
    fn from_fields(kind: u8, a: u64, b: u64, payload: &[u8]) -> Option<Self> {
        let index = || (b <= NUMBER_MAX).then_some(b);
        let at = || {
            Some(LogPosition {
                term: a,
                index: index()?,
            })
        };
        let vote = |committed| {
            Self::Vote(Vote {
                term: a,
                node: NodeId::from_u64(b),
                committed,
            })
        };

        Some(match kind {
            KIND_ENTRY => Self::Entry(LogEntry {
                at: at()?,
                payload: payload.into(),
            }),
            KIND_VOTE => vote(false),
            KIND_COMMITTED_VOTE => vote(true),
            KIND_TRUNCATE_FROM => Self::TruncateFrom(index()?),
            KIND_PURGE => Self::Purge(at()?),
            KIND_COMMITTED => Self::Committed(at()?),
            KIND_PEER => Self::Peer(NodeId::from_u64(a), b),
            _ => return None,
        })
    }

    /// Appends the bytes of this record to `out`.
    pub(super) fn encode(
        &self,
        segment_id: u64,
        sequence: u64,
        batch_offset: u32,
        out: &mut Vec<u8>,
    ) {
        let (kind, a, b, payload) = self.fields();
        let start = out.len();

        out.extend_from_slice(&MAGIC);
        out.push(kind);
        // `ENTRY_BYTES_MAX` is far below 4 GiB.
        out.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        out.extend_from_slice(&sequence.to_le_bytes());
        out.extend_from_slice(&a.to_le_bytes());
        out.extend_from_slice(&b.to_le_bytes());
        out.extend_from_slice(&batch_offset.to_le_bytes());
        out.extend_from_slice(&crc(segment_id, payload).to_le_bytes());

        let header_crc = crc(segment_id, &out[start..]);
        out.extend_from_slice(&header_crc.to_le_bytes());
        out.extend_from_slice(payload);
    }

    /// Decodes the record at the start of `bytes`. Returns `None` if it is torn, corrupt or was
    /// never written.
    pub(super) fn decode(segment_id: u64, bytes: &[u8]) -> Option<(Header, Self)> {
        let header = Header::decode(segment_id, bytes)?;
        let payload = bytes.get(HEADER_BYTES..header.bytes())?;
        if crc(segment_id, payload) != header.payload_crc {
            return None;
        }
        let record = Self::from_fields(header.kind, header.a, header.b, payload)?;
        Some((header, record))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// The record's sequence number, counted from 1 across all segments.
    pub(super) sequence: u64,
    /// The number of preceding records in the same write. Always less than `sequence`.
    batch_offset: u32,
    payload_bytes: u32,
    payload_crc: u32,
    kind: u8,
    a: u64,
    b: u64,
}

impl Header {
    /// Decodes the header at the start of `bytes`, without verifying the payload.
    pub(super) fn decode(segment_id: u64, bytes: &[u8]) -> Option<Self> {
        let mut input = bytes.get(..HEADER_BYTES)?;
        if !input.starts_with(&MAGIC) {
            return None;
        }

        // The header's checksum is its last field, and covers all the others.
        let header_crc = crc(segment_id, &input[..HEADER_BYTES - size_of::<u32>()]);

        let _magic: [u8; 3] = take(&mut input)?;
        let [kind] = take(&mut input)?;
        let payload_bytes = u32::from_le_bytes(take(&mut input)?);
        let sequence = u64::from_le_bytes(take(&mut input)?);
        let a = u64::from_le_bytes(take(&mut input)?);
        let b = u64::from_le_bytes(take(&mut input)?);
        let batch_offset = u32::from_le_bytes(take(&mut input)?);
        let payload_crc = u32::from_le_bytes(take(&mut input)?);

        let is_intact = u32::from_le_bytes(take(&mut input)?) == header_crc;
        let is_plausible = payload_bytes as usize <= ENTRY_BYTES_MAX
            && sequence <= NUMBER_MAX
            && u64::from(batch_offset) < sequence;
        (is_intact && is_plausible).then_some(Self {
            sequence,
            batch_offset,
            payload_bytes,
            payload_crc,
            kind,
            a,
            b,
        })
    }

    /// Returns the size of the record, including its header.
    pub(super) fn bytes(&self) -> usize {
        HEADER_BYTES + self.payload_bytes as usize
    }

    /// Returns the sequence number of the first record in the same write.
    pub(super) fn batch_first_sequence(&self) -> u64 {
        self.sequence - u64::from(self.batch_offset)
    }
}

/// Removes the first `N` bytes from `bytes` and returns them.
fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, tail) = bytes.split_first_chunk()?;
    *bytes = tail;
    Some(*first)
}

fn crc(segment_id: u64, bytes: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&segment_id.to_le_bytes());
    hasher.update(bytes);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: LogPosition = LogPosition { term: 3, index: 9 };

    fn sample_records() -> Vec<LogRecord> {
        let vote = |committed| {
            let node = NodeId::from_u64(u64::MAX);
            LogRecord::Vote(Vote {
                term: 8,
                node,
                committed,
            })
        };
        let entry = |payload: &[u8]| {
            LogRecord::Entry(LogEntry {
                at: AT,
                payload: payload.into(),
            })
        };
        vec![
            entry(b""),
            entry(b"some value"),
            vote(false),
            vote(true),
            LogRecord::TruncateFrom(0),
            LogRecord::Purge(AT),
            LogRecord::Committed(AT),
            LogRecord::Peer(NodeId::from_u64(5), u64::MAX),
        ]
    }

    fn encoded(record: &LogRecord) -> Vec<u8> {
        let mut bytes = Vec::new();
        record.encode(7, 41, 2, &mut bytes);
        bytes
    }

    #[test]
    fn every_record_kind_round_trips() {
        for record in sample_records() {
            let mut bytes = encoded(&record);
            let length = bytes.len();
            bytes.extend_from_slice(b"what follows");
            let (header, decoded) = LogRecord::decode(7, &bytes).unwrap();
            assert_eq!(decoded, record);
            assert_eq!((header.sequence, header.batch_first_sequence()), (41, 39));
            assert_eq!(header.bytes(), length);
        }
    }

    #[test]
    fn bit_flips_and_truncation_are_detected() {
        for record in sample_records() {
            let bytes = encoded(&record);
            for bit in 0..bytes.len() * 8 {
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                assert_eq!(LogRecord::decode(7, &flipped), None, "bit {bit}");
            }
            for length in 0..bytes.len() {
                assert_eq!(LogRecord::decode(7, &bytes[..length]), None, "{length}");
            }
        }
    }

    #[test]
    fn foreign_record_and_zeros_are_rejected() {
        for record in sample_records() {
            assert_eq!(LogRecord::decode(8, &encoded(&record)), None);
        }
        assert_eq!(LogRecord::decode(7, &[0; 100]), None);
    }

    /// The checksums are valid; only the numbers are out of range.
    #[test]
    fn implausible_numbers_are_rejected() {
        let record = LogRecord::TruncateFrom(1);
        for (sequence, batch_offset) in [(0, 0), (NUMBER_MAX + 1, 0), (u64::MAX, 0), (5, 5)] {
            let mut bytes = Vec::new();
            record.encode(7, sequence, batch_offset, &mut bytes);
            assert_eq!(
                LogRecord::decode(7, &bytes),
                None,
                "{sequence}, {batch_offset}"
            );
        }
        let index = NUMBER_MAX + 1;
        let at = LogPosition { term: 1, index };
        for record in [LogRecord::TruncateFrom(index), LogRecord::Purge(at)] {
            assert_eq!(LogRecord::decode(7, &encoded(&record)), None);
        }
    }
}
