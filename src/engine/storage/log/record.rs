//! The bytes of a record. All numbers are little-endian.
//!
//! ```text
//! magic 3 | kind 1 | payload bytes 4 | sequence 8 | a 8 | b 8 | earlier 4 | payload crc 4
//!         | header crc 4 | payload
//! ```
//!
//! The kind says what `a`, `b` and the payload are. `earlier` is the number of records that stand
//! before this one in the same write: so a start can tell the last write from those before it.
//!
//! Both checksums are salted with the id of the segment. So bytes of another segment, or a copy of
//! a log inside a value, never pass for a record.

use crate::engine::storage::{LogEntry, LogPosition, Vote};
use crate::id::NodeId;

pub(super) const HEADER_BYTES: usize = 44;

/// The largest payload of an entry, in bytes: a value of 1 MiB and what travels with it.
pub(crate) const ENTRY_BYTES_MAX: usize = 1024 * 1024 + 64 * 1024;

pub(super) const RECORD_BYTES_MAX: usize = HEADER_BYTES + ENTRY_BYTES_MAX;

/// No log gets as far as this, one record at a time. A greater number is damage, and a smaller one
/// can be counted up without fear.
pub(super) const NUMBER_MAX: u64 = 1 << 62;

const MAGIC: [u8; 3] = *b"oR\xb1";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LogRecord {
    Entry(LogEntry),
    Vote(Vote),
    /// Entries from this index on are gone.
    TruncateFrom(u64),
    /// Entries up to this one are gone.
    Purge(LogPosition),
    Committed(LogPosition),
    /// How many records a peer said it has synced.
    Peer(NodeId, u64),
}

/// The key under which a newer note replaces an older one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct NoteTopic {
    kind: u8,
    /// The node that the note describes, or 0 if it describes this log.
    peer: u64,
}

impl LogRecord {
    /// Notes are written with the next record that somebody waits for. Of those with the same topic
    /// only the newest counts.
    pub(super) fn note_topic(&self) -> Option<NoteTopic> {
        match self {
            Self::Purge(_) | Self::Committed(_) => Some(NoteTopic {
                kind: self.fields().0,
                peer: 0,
            }),
            Self::Peer(id, _) => Some(NoteTopic {
                kind: self.fields().0,
                peer: id.as_u64(),
            }),
            Self::Entry(_) | Self::Vote(_) | Self::TruncateFrom(_) => None,
        }
    }

    /// What counts as waiting for the disk. Notes do not: they wait for others.
    pub(super) fn queued_bytes(&self) -> usize {
        match self.note_topic() {
            Some(_) => 0,
            None => HEADER_BYTES + self.fields().3.len(),
        }
    }

    /// Kind, `a`, `b` and payload.
    fn fields(&self) -> (u8, u64, u64, &[u8]) {
        match self {
            Self::Entry(LogEntry { at, payload }) => (1, at.term, at.index, payload),
            Self::Vote(vote) => {
                let kind = if vote.committed { 3 } else { 2 };
                (kind, vote.term, vote.node.as_u64(), &[])
            }
            Self::TruncateFrom(index) => (4, 0, *index, &[]),
            Self::Purge(at) => (5, at.term, at.index, &[]),
            Self::Committed(at) => (6, at.term, at.index, &[]),
            Self::Peer(id, synced) => (7, id.as_u64(), *synced, &[]),
        }
    }

    fn from_fields(kind: u8, a: u64, b: u64, payload: &[u8]) -> Option<Self> {
        let index = || (b <= NUMBER_MAX).then_some(b);
        let at = || {
            Some(LogPosition {
                term: a,
                index: index()?,
            })
        };
        let vote = |committed| {
            let node = NodeId::from_u64(b);
            Self::Vote(Vote {
                term: a,
                node,
                committed,
            })
        };
        Some(match kind {
            1 => Self::Entry(LogEntry {
                at: at()?,
                payload: payload.into(),
            }),
            2 => vote(false),
            3 => vote(true),
            4 => Self::TruncateFrom(index()?),
            5 => Self::Purge(at()?),
            6 => Self::Committed(at()?),
            7 => Self::Peer(NodeId::from_u64(a), b),
            _ => return None,
        })
    }

    /// Appends the bytes of this record to `out`.
    pub(super) fn encode(&self, segment_id: u64, sequence: u64, earlier: u32, out: &mut Vec<u8>) {
        let (kind, a, b, payload) = self.fields();
        let start = out.len();
        out.extend_from_slice(&MAGIC);
        out.push(kind);
        // `ENTRY_BYTES_MAX` is far below 4 GiB.
        out.extend_from_slice(&(payload.len() as u32).to_le_bytes());
        out.extend_from_slice(&sequence.to_le_bytes());
        out.extend_from_slice(&a.to_le_bytes());
        out.extend_from_slice(&b.to_le_bytes());
        out.extend_from_slice(&earlier.to_le_bytes());
        out.extend_from_slice(&crc(segment_id, payload).to_le_bytes());
        let header_crc = crc(segment_id, &out[start..]);
        out.extend_from_slice(&header_crc.to_le_bytes());
        out.extend_from_slice(payload);
    }

    /// Reads the record that starts at `bytes[0]`. `None`: torn, damaged or never written.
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
    /// The number of this record, over all segments. The first record has number 1.
    pub(super) sequence: u64,
    /// Less than `sequence`.
    earlier: u32,
    payload_bytes: u32,
    payload_crc: u32,
    kind: u8,
    a: u64,
    b: u64,
}

impl Header {
    /// Reads the header that starts at `bytes[0]`; says nothing about the payload after it.
    pub(super) fn decode(segment_id: u64, bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes.get(..HEADER_BYTES)?;
        if !rest.starts_with(&MAGIC) {
            return None;
        }
        let header_crc = crc(segment_id, &rest[..HEADER_BYTES - 4]);
        let _: [u8; 3] = take(&mut rest)?;
        let [kind] = take(&mut rest)?;
        let payload_bytes = u32::from_le_bytes(take(&mut rest)?);
        let sequence = u64::from_le_bytes(take(&mut rest)?);
        let a = u64::from_le_bytes(take(&mut rest)?);
        let b = u64::from_le_bytes(take(&mut rest)?);
        let earlier = u32::from_le_bytes(take(&mut rest)?);
        let payload_crc = u32::from_le_bytes(take(&mut rest)?);
        let is_whole = u32::from_le_bytes(take(&mut rest)?) == header_crc;
        let makes_sense = payload_bytes as usize <= ENTRY_BYTES_MAX
            && sequence <= NUMBER_MAX
            && u64::from(earlier) < sequence;
        (is_whole && makes_sense).then_some(Self {
            sequence,
            earlier,
            payload_bytes,
            payload_crc,
            kind,
            a,
            b,
        })
    }

    /// Header and payload.
    pub(super) fn bytes(&self) -> usize {
        HEADER_BYTES + self.payload_bytes as usize
    }

    /// The number of the first record in the same write.
    pub(super) fn first_of_write(&self) -> u64 {
        self.sequence - u64::from(self.earlier)
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (first, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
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

    fn each_kind() -> Vec<LogRecord> {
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
    fn each_kind_of_record_is_read_back() {
        for record in each_kind() {
            let mut bytes = encoded(&record);
            let length = bytes.len();
            bytes.extend_from_slice(b"what follows");
            let (header, decoded) = LogRecord::decode(7, &bytes).unwrap();
            assert_eq!(decoded, record);
            assert_eq!((header.sequence, header.first_of_write()), (41, 39));
            assert_eq!(header.bytes(), length);
        }
    }

    #[test]
    fn every_flipped_bit_and_every_cut_is_noticed() {
        for record in each_kind() {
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
    fn a_record_of_another_segment_and_zeros_are_no_record() {
        for record in each_kind() {
            assert_eq!(LogRecord::decode(8, &encoded(&record)), None);
        }
        assert_eq!(LogRecord::decode(7, &[0; 100]), None);
    }

    /// Their checksums are right: only the numbers are not.
    #[test]
    fn numbers_that_no_log_reaches_are_no_record() {
        let record = LogRecord::TruncateFrom(1);
        for (sequence, earlier) in [(0, 0), (NUMBER_MAX + 1, 0), (u64::MAX, 0), (5, 5)] {
            let mut bytes = Vec::new();
            record.encode(7, sequence, earlier, &mut bytes);
            assert_eq!(LogRecord::decode(7, &bytes), None, "{sequence}, {earlier}");
        }
        let index = NUMBER_MAX + 1;
        let at = LogPosition { term: 1, index };
        for record in [LogRecord::TruncateFrom(index), LogRecord::Purge(at)] {
            assert_eq!(LogRecord::decode(7, &encoded(&record)), None);
        }
    }
}
