//! A block: sorted rows, each stored as its difference from the previous one (front coding).
//!
//! ```text
//! five LEB128 numbers   the lengths of the key's shared prefix, shared suffix and middle,
//!                       and of the value's shared prefix and rest
//! the key's middle, the value's rest
//! ```
//!
//! The shared suffix removes the type name from the rows of cell names.

use redb::Error;

#[derive(Default)]
pub(super) struct BlockWriter {
    bytes: Vec<u8>,
    rows: usize,
    last_key: Vec<u8>,
    last_value: Vec<u8>,
}

impl BlockWriter {
    pub(super) fn push(&mut self, key: &[u8], value: &[u8]) {
        self.try_push(key, value, usize::MAX);
    }

    /// Appends a row and returns `true`, unless the block would then exceed `bytes_max`. The first
    /// row is always appended.
    pub(super) fn try_push(&mut self, key: &[u8], value: &[u8], bytes_max: usize) -> bool {
        let start = self.bytes.len();

        // The suffix is taken from what follows the prefix, so that the two never overlap.
        let prefix = shared_prefix(&self.last_key, key);
        let suffix = shared_suffix(&self.last_key[prefix..], &key[prefix..]);
        let middle = &key[prefix..key.len() - suffix];
        let value_prefix = shared_prefix(&self.last_value, value);
        let rest = &value[value_prefix..];

        for length in [prefix, suffix, middle.len(), value_prefix, rest.len()] {
            write_length(&mut self.bytes, length);
        }
        if self.rows > 0 && self.bytes.len() + middle.len() + rest.len() > bytes_max {
            self.bytes.truncate(start);
            return false;
        }

        self.bytes.extend_from_slice(middle);
        self.bytes.extend_from_slice(rest);
        key.clone_into(&mut self.last_key);
        value.clone_into(&mut self.last_value);
        self.rows += 1;
        true
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(super) fn rows(&self) -> usize {
        self.rows
    }
}

fn shared_prefix(a: &[u8], b: &[u8]) -> usize {
    // Neighboring keys share at least a group ID, so compare whole words first.
    let words = a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0);
    let start = 8 * words.take_while(|(x, y)| x == y).count();
    let pairs = a[start..].iter().zip(&b[start..]);
    start + pairs.take_while(|(x, y)| x == y).count()
}

fn shared_suffix(a: &[u8], b: &[u8]) -> usize {
    let pairs = a.iter().rev().zip(b.iter().rev());
    pairs.take_while(|(x, y)| x == y).count()
}

/// Appends a LEB128 number: seven bits per byte, with the high bit set in all but the last byte.
fn write_length(bytes: &mut Vec<u8>, mut length: usize) {
    while length >= 0x80 {
        bytes.push(length as u8 | 0x80);
        length >>= 7;
    }
    bytes.push(length as u8);
}

/// A key and its value.
pub(super) type Row<'a> = (&'a [u8], &'a [u8]);

pub(super) struct BlockReader<'a> {
    remaining: &'a [u8],
    key: Vec<u8>,
    value: Vec<u8>,
}

impl<'a> BlockReader<'a> {
    pub(super) fn new(block: &'a [u8]) -> Self {
        Self {
            remaining: block,
            key: Vec::new(),
            value: Vec::new(),
        }
    }

    pub(super) fn next_row(&mut self) -> Result<Option<Row<'_>>, Error> {
        if self.remaining.is_empty() {
            return Ok(None);
        }
        match self.decode_row() {
            Some(()) => Ok(Some((&self.key, &self.value))),
            None => Err(Error::Corrupted("a block of rows is malformed".into())),
        }
    }

    /// Returns the value of `key`, if the block has it.
    pub(super) fn find(mut self, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        while let Some((found, _)) = self.next_row()? {
            if found >= key {
                return Ok((found == key).then_some(self.value));
            }
        }
        Ok(None)
    }

    /// Turns `key` and `value` into the next row in place. Returns `None` if it is malformed.
    fn decode_row(&mut self) -> Option<()> {
        let prefix = self.length()?;
        let suffix = self.length()?;
        let middle_bytes = self.length()?;
        let value_prefix = self.length()?;
        let rest_bytes = self.length()?;
        let middle = self.remaining.split_off(..middle_bytes)?;
        let rest = self.remaining.split_off(..rest_bytes)?;

        let old_bytes = self.key.len();
        if prefix + suffix > old_bytes || value_prefix > self.value.len() {
            return None;
        }

        // The prefix stays where it is. The suffix moves if the key's length changes.
        let middle_end = prefix + middle_bytes;
        let new_bytes = middle_end + suffix;
        if new_bytes != old_bytes {
            self.key.resize(old_bytes.max(new_bytes), 0);
            self.key
                .copy_within(old_bytes - suffix..old_bytes, middle_end);
            self.key.truncate(new_bytes);
        }
        self.key[prefix..middle_end].copy_from_slice(middle);

        self.value.truncate(value_prefix);
        self.value.extend_from_slice(rest);
        Some(())
    }

    /// Reads a LEB128 length of up to 28 bits. That is more than any frame holds, but small enough
    /// that a sum of lengths cannot overflow.
    fn length(&mut self) -> Option<usize> {
        let mut length = 0;
        let mut shift = 0;
        while shift < 28 {
            let byte = *self.remaining.split_off_first()?;
            length |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(length);
            }
            shift += 7;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROWS: [Row<'_>; 4] = [
        (b"", b"value"),
        (b"n10\0u64", b"valid"),
        (b"n9\0u64", b""),
        (b"n999\0u64", &[7; 200]),
    ];

    fn block() -> Vec<u8> {
        let mut writer = BlockWriter::default();
        ROWS.iter().for_each(|(key, value)| writer.push(key, value));
        writer.bytes
    }

    #[test]
    fn format_is_stable() {
        let expected: [&[u8]; 5] = [
            b"\0\0\0\0\x05value",
            b"\0\0\x07\x03\x02n10\0u64id",
            b"\x01\x04\x01\x00\x009",
            b"\x02\x04\x02\0\xc8\x0199",
            &[7; 200],
        ];
        assert_eq!(block(), expected.concat());
        for (key, value) in ROWS {
            assert_eq!(
                BlockReader::new(&block()).find(key).unwrap().unwrap(),
                value
            );
        }
    }

    #[test]
    fn row_is_rejected_only_if_its_encoding_does_not_fit() {
        let [first @ .., (key, value)] = ROWS;
        let mut writer = BlockWriter::default();
        first.iter().for_each(|row| writer.push(row.0, row.1));
        assert!(!writer.try_push(key, value, block().len() - 1));
        assert!(writer.try_push(key, value, block().len()));
        assert_eq!((writer.rows, writer.bytes), (ROWS.len(), block()));
        assert!(BlockWriter::default().try_push(key, value, 0));
    }

    #[test]
    fn malformed_block_does_not_panic() {
        let mut errors = 0;
        for bit in 0..50 * 8 {
            let mut bytes = block();
            bytes[bit / 8] ^= 1 << (bit % 8);
            errors += u32::from(BlockReader::new(&bytes).find(&[255; 9]).is_err());
        }
        assert!(errors > 50, "{errors}");
    }

    #[test]
    fn length_of_more_than_28_bits_is_malformed() {
        let length = |bytes: &[u8]| BlockReader::new(bytes).length();
        assert_eq!(length(b"\xff\xff\xff\x7f"), Some((1 << 28) - 1));
        assert_eq!(length(b"\x80\x80\x80\x80\x01"), None);
    }
}
