//! A shorter form of a decided slot's record, from which its exact bytes can be restored.
//!
//! ```text
//! record   1, random, node, boot, hash of the value, length, value, time, version
//! packed   node, boot, time with its high byte first, version, 4 bytes of the hash, random,
//!          length, value
//! ```
//!
//! The fields that neighboring records share come first, where a block's front coding removes them.
//! The hash is recomputed from the value, and the 4 bytes keep that from giving a corrupt value a
//! valid hash. Numbers keep their encoding, so packing works on bytes: any row with this shape and
//! a matching hash is restored exactly, whatever its type.

/// The first byte of a record.
const RECORD_VERSION: u8 = 1;
const ID_BYTES: usize = 16;
const CHECK_BYTES: usize = 4;

/// A larger record is stored as it is, because hashing it on every read would save under 2%.
const RECORD_BYTES_MAX: usize = 4096;

/// The fields of a record, as they are encoded.
pub(super) struct RecordFields<'a> {
    random: &'a [u8],
    /// The node and boot IDs.
    pub(super) proposer: &'a [u8],
    check: &'a [u8],
    length: &'a [u8],
    value: &'a [u8],
    time: &'a [u8],
    version: &'a [u8],
}

impl<'a> RecordFields<'a> {
    /// Returns `None` if the row is not a record that can be packed.
    pub(super) fn parse(row: &'a [u8]) -> Option<Self> {
        if row.len() > RECORD_BYTES_MAX {
            return None;
        }

        let mut rest = row.strip_prefix(&[RECORD_VERSION])?;
        let random = rest.split_off(..ID_BYTES)?;
        let proposer = take_proposer(&mut rest)?;
        let hash = rest.split_off(..blake3::OUT_LEN)?;
        let length = take_number(&mut rest)?;
        // The length takes one byte or three, because the record is at most `RECORD_BYTES_MAX`.
        let value_bytes = match *length {
            [bytes] => bytes.into(),
            [_, low, high] => usize::from(u16::from_le_bytes([low, high])),
            _ => return None,
        };

        let fields = Self {
            random,
            proposer,
            check: &hash[..CHECK_BYTES],
            length,
            value: rest.split_off(..value_bytes)?,
            time: take_number(&mut rest)?,
            version: take_number(&mut rest)?,
        };

        // The hash must match, because `unpack` recomputes it from the value.
        (rest.is_empty() && blake3::hash(fields.value).as_bytes() == hash).then_some(fields)
    }

    /// Replaces the contents of `packed` with the packed record.
    pub(super) fn pack_into(&self, packed: &mut Vec<u8>) {
        self.proposer.clone_into(packed);
        packed.extend_from_slice(self.time);
        // Keep the time's marker byte in front, and put its high byte next.
        packed[self.proposer.len() + 1..].reverse();

        for field in [
            self.version,
            self.check,
            self.random,
            self.length,
            self.value,
        ] {
            packed.extend_from_slice(field);
        }
    }
}

/// Restores a record. Returns `None` if `packed` is corrupt.
pub(super) fn unpack(mut packed: &[u8]) -> Option<Vec<u8>> {
    let proposer = take_proposer(&mut packed)?;
    let time = take_number(&mut packed)?;
    let version = take_number(&mut packed)?;
    let check = packed.split_off(..CHECK_BYTES)?;
    let random = packed.split_off(..ID_BYTES)?;
    let length = take_number(&mut packed)?;
    let value = packed;

    let hash = blake3::hash(value);
    let hash = hash.as_bytes();
    if !hash.starts_with(check) {
        return None;
    }

    let first = &[RECORD_VERSION][..];
    let mut record = [first, random, proposer, hash, length, value, time, version].concat();

    // Restore the time's little-endian order after its marker byte.
    let time_end = record.len() - version.len();
    record[time_end - time.len() + 1..time_end].reverse();
    Some(record)
}

fn take_proposer<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let node_bytes = number_bytes(bytes)?;
    bytes.split_off(..node_bytes + ID_BYTES)
}

fn take_number<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = number_bytes(bytes)?;
    bytes.split_off(..length)
}

/// Returns the size of the variable-length integer at the start of `bytes`: a small number, or a
/// marker and 2, 4 or 8 little-endian bytes.
fn number_bytes(bytes: &[u8]) -> Option<usize> {
    match bytes.first()? {
        0..=250 => Some(1),
        251 => Some(3),
        252 => Some(5),
        253 => Some(9),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::engine::state_machine::{Proposal, Record};
    use crate::id::{NodeId, ProposalId, Version};

    fn record(number: u64, value: &[u8]) -> Vec<u8> {
        let proposal = Proposal {
            id: ProposalId::new([5; 16], NodeId::from_u64(number), [6; 16], value),
            value: value.into(),
            proposed_at_ms: number + 1,
        };
        let version = Version::new(number + 2);
        codec::encode(RECORD_VERSION, &Record { proposal, version })
    }

    fn pack(row: &[u8]) -> Option<Vec<u8>> {
        let mut packed = Vec::new();
        RecordFields::parse(row)?.pack_into(&mut packed);
        Some(packed)
    }

    #[test]
    fn record_is_restored_exactly() {
        for number in [1, 300, 70_000, 1 << 50] {
            for value_bytes in [0, 250, 251, 3_000] {
                let row = record(number, &vec![9; value_bytes]);
                let packed = pack(&row).unwrap();
                assert_eq!(packed.len(), row.len() - 29);
                assert_eq!(unpack(&packed), Some(row));
            }
        }
    }

    #[test]
    fn format_is_stable() {
        let hash = blake3::hash(b"value");
        let expected: [&[u8]; 6] = [
            &[251, 1, 9],
            &[6; 16],
            &[251, 9, 2, 251, 3, 9],
            &hash.as_bytes()[..4],
            &[5; 16],
            b"\x05value",
        ];
        assert_eq!(pack(&record(0x0901, b"value")), Some(expected.concat()));
    }

    #[test]
    fn altered_record_is_restored_exactly_or_not_packed() {
        let row = record(1 << 50, b"value");
        for bit in 0..row.len() * 8 {
            let mut altered = row.clone();
            altered[bit / 8] ^= 1 << (bit % 8);
            if let Some(packed) = pack(&altered) {
                assert_eq!(unpack(&packed), Some(altered));
            }
        }
        assert_eq!(pack(&[&row[..], &[0]].concat()), None);
    }

    #[test]
    fn corrupt_value_does_not_get_a_valid_hash() {
        let mut packed = pack(&record(1, b"value")).unwrap();
        *packed.last_mut().unwrap() ^= 1;
        assert_eq!(unpack(&packed), None);
    }
}
