//! Finds the parts of a MessagePack value without decoding them, which is several times faster
//! than a pass through serde.
//!
//! It expects well-formed input. Given anything else, it returns meaningless parts, but neither
//! panics nor claims more parts than there are bytes.

/// The encoding of `None`.
pub(super) const NIL: &[u8] = &[0xc0];

/// What a value is, and for a container how many elements or entries follow.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Head {
    Scalar,
    Array(usize),
    Map(usize),
}

impl Head {
    /// Returns how many values follow as its contents.
    pub(super) fn values(self) -> usize {
        match self {
            Self::Scalar => 0,
            Self::Array(elements) => elements,
            Self::Map(entries) => 2 * entries,
        }
    }
}

/// The encoded key and value of a map's entry.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Returns the key if it is a string, as that of a field is.
    pub(super) fn name(&self) -> Option<&'a str> {
        rmp_serde::from_slice(self.key).ok()
    }
}

/// What mostly decides whether a type accepts a value: its marker, and the name of a variant.
pub(super) type Kind<'a> = (u8, &'a [u8]);

/// Returns the kind of an encoded value. Markers that differ only in a small number or length are
/// one kind, except for the length zero, which any collection accepts.
pub(super) fn kind_of(value: &[u8]) -> Kind<'_> {
    match *value {
        [0x81, ref entry @ ..] => (0x81, Reader(entry).values(1)),
        [] | [0x00..=0x7f, ..] => (0x00, &[]),
        [0x82..=0x8f, ..] => (0x82, &[]),
        [0x91..=0x9f, ..] => (0x91, &[]),
        [0xa1..=0xbf, ..] => (0xa1, &[]),
        [0xe0..=0xff, ..] => (0xe0, &[]),
        [marker, ..] => (marker, &[]),
    }
}

/// The bytes that have not been read.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    /// Reads a whole scalar, or the start of a container.
    pub(super) fn head(&mut self) -> Head {
        let marker = self.number(1);
        let payload_bytes = match marker {
            0x80..=0x8f => return Head::Map(marker & 0x0f),
            0xde => return Head::Map(self.length(2)),
            0xdf => return Head::Map(self.length(4)),
            0x90..=0x9f => return Head::Array(marker & 0x0f),
            0xdc => return Head::Array(self.length(2)),
            0xdd => return Head::Array(self.length(4)),

            // Strings and byte strings.
            0xa0..=0xbf => marker & 0x1f,
            0xd9 | 0xc4 => self.length(1),
            0xda | 0xc5 => self.length(2),
            0xdb | 0xc6 => self.length(4),

            // Floats, and unsigned and signed integers.
            0xca => 4,
            0xcb => 8,
            0xcc..=0xd3 => 1 << (marker & 0x03),

            // Extensions, which have one more byte for their type.
            0xc7..=0xc9 => 1 + self.length(1 << (marker - 0xc7)),
            0xd4..=0xd8 => 1 + (1 << (marker - 0xd4)),

            // `None`, booleans and small integers.
            _ => 0,
        };

        self.take(payload_bytes);
        Head::Scalar
    }

    /// Reads this many whole values, and returns their encoding.
    pub(super) fn values(&mut self, mut count: usize) -> &'a [u8] {
        let start = self.0;
        while count > 0 && !self.0.is_empty() {
            count = (count - 1).saturating_add(self.head().values());
        }
        &start[..start.len() - self.0.len()]
    }

    pub(super) fn entry(&mut self) -> Entry<'a> {
        Entry {
            key: self.values(1),
            value: self.values(1),
        }
    }

    /// Returns the next `count` entries of a map.
    pub(super) fn entries(mut self, count: usize) -> impl Iterator<Item = Entry<'a>> {
        (0..count).map(move |_| self.entry())
    }

    fn length(&mut self, bytes: usize) -> usize {
        self.number(bytes).min(self.0.len())
    }

    fn number(&mut self, bytes: usize) -> usize {
        let digits = self.take(bytes).iter();
        digits.fold(0, |number, digit| (number << 8) | usize::from(*digit))
    }

    fn take(&mut self, bytes: usize) -> &'a [u8] {
        let (taken, rest) = self.0.split_at(bytes.min(self.0.len()));
        self.0 = rest;
        taken
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Serialize;

    use super::*;

    fn assert_delimited(value: impl Serialize) {
        let encoded = rmp_serde::to_vec(&value).unwrap();
        assert_bytes_delimited(&encoded);
    }

    #[track_caller]
    fn assert_bytes_delimited(encoded: &[u8]) {
        let followed = [encoded, &[1; 20]].concat();
        assert_eq!(Reader(&followed).values(1).len(), encoded.len());
    }

    #[test]
    fn every_kind_of_value_is_delimited() {
        assert_delimited(((), true, 1.5_f32, 1.5_f64, u128::MAX));
        for bits in [0, 4, 6, 7, 15, 31, 62] {
            assert_delimited((1_u64 << bits, -(1_i64 << bits) - 1));
        }

        for len in [0, 15, 31, 255, 65_535, 65_536] {
            assert_delimited("x".repeat(len));
            assert_delimited(std::ffi::CString::new("x".repeat(len)).unwrap());
            assert_delimited(vec![[300]; len]);
            assert_delimited((0..len).map(|key| (key, ())).collect::<BTreeMap<_, _>>());
        }

        for extension in [
            &[0xd4, 7, 0][..],
            &[0xd6, 7, 0, 0, 0, 0],
            &[0xc7, 3, 7, 0, 0, 0],
            &[0xc9, 0, 0, 0, 1, 7, 0],
        ] {
            assert_bytes_delimited(extension);
        }
    }

    #[test]
    fn claimed_length_is_bounded_by_the_input() {
        assert!(Reader(b"\xdf\xff\xff\xff\xff\x01\x02").head() == Head::Map(2));
        assert_eq!(Reader(b"\xdb\xff\xff\xff\xffa").values(9).len(), 6);
    }
}
