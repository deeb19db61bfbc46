//! Order-preserving (memcomparable) encoding of map keys into slot keys.
//!
//! Invariant: encodings are prefix-free and sort bytewise like their keys, so tuples can
//! concatenate them and a key range is a byte range.

use std::ops::RangeBounds;

use crate::codec::{DecodeError, EncodeError};
use crate::engine::state_machine::{Range, SLOT_BYTES_MAX, SlotKey};
use crate::id::{UniqueId, Version};

/// A type that can be the key of a [`OnceMap`](crate::OnceMap).
///
/// Implemented for integers, `bool`, `char`, `String`, `Vec<u8>`, byte arrays, [`UniqueId`],
/// [`Version`], `uuid::Uuid` (with the `uuid` feature) and tuples of up to four keys. Compose your
/// own key types from these. An encoded key is limited to 1,024 bytes.
///
/// ```
/// use raft_once::MapKey;
///
/// #[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
/// struct Shard {
///     table: String,
///     number: u32,
/// }
///
/// impl MapKey for Shard {
///     fn encode(&self, bytes: &mut Vec<u8>) {
///         self.table.encode(bytes);
///         self.number.encode(bytes);
///     }
///     fn decode(bytes: &mut &[u8]) -> Option<Self> {
///         Some(Self {
///             table: MapKey::decode(bytes)?,
///             number: MapKey::decode(bytes)?,
///         })
///     }
/// }
/// ```
///
/// # Implementing `MapKey`
///
/// * `decode` must return the key that was encoded, and consume only its bytes.
/// * Encodings must sort bytewise like their keys, or the map is iterated in the wrong order. No
///   encoding may be a prefix of another.
/// * The encoding must never change while a map uses it, because a different encoding addresses a
///   different slot.
pub trait MapKey: Sized {
    /// Appends the encoded key to `bytes`.
    fn encode(&self, bytes: &mut Vec<u8>);

    /// Consumes one key from the front of `bytes`, or returns `None` if they do not start with a
    /// valid key.
    fn decode(bytes: &mut &[u8]) -> Option<Self>;
}

/// Encodes a key range. Unlike a key, a bound may exceed the length limit.
pub(super) fn encode_range<K: MapKey>(range: impl RangeBounds<K>) -> Range {
    Range::from_bounds(
        range.start_bound().map(to_bytes),
        range.end_bound().map(to_bytes),
    )
}

fn to_bytes(key: &impl MapKey) -> SlotKey {
    let mut slot = SlotKey::new();
    key.encode(&mut slot);
    slot
}

/// Encodes a key, and rejects an encoding that is empty or too long.
pub(crate) fn encode_key<K: MapKey>(key: &K) -> Result<SlotKey, EncodeError> {
    let slot = to_bytes(key);
    match slot.len() {
        1..=SLOT_BYTES_MAX => Ok(slot),
        bytes => Err(EncodeError::KeyLength {
            bytes,
            bytes_max: SLOT_BYTES_MAX,
        }),
    }
}

/// Decodes a slot key, and rejects trailing bytes.
pub(super) fn decode_key<K: MapKey>(slot: &[u8]) -> Result<K, DecodeError> {
    let mut remaining = slot;
    match K::decode(&mut remaining) {
        Some(key) if remaining.is_empty() => Ok(key),
        _ => {
            let reason =
                "it is a key of another type; open the map with the key type that wrote it";
            Err(DecodeError::of::<K>(slot, reason.into()))
        }
    }
}

fn take<const N: usize>(bytes: &mut &[u8]) -> Option<[u8; N]> {
    let (chunk, remaining) = bytes.split_first_chunk()?;
    *bytes = remaining;
    Some(*chunk)
}

/// An XOR with `MIN` flips the sign bit, if there is one, so that negative numbers sort first.
macro_rules! integers {
    ($($number:ty),*) => {$(
        impl MapKey for $number {
            fn encode(&self, bytes: &mut Vec<u8>) {
                bytes.extend_from_slice(&(self ^ Self::MIN).to_be_bytes());
            }

            fn decode(bytes: &mut &[u8]) -> Option<Self> {
                Some(Self::from_be_bytes(take(bytes)?) ^ Self::MIN)
            }
        }
    )*};
}

integers!(u8, u16, u32, u64, u128, i8, i16, i32, i64, i128);

impl MapKey for bool {
    fn encode(&self, bytes: &mut Vec<u8>) {
        u8::from(*self).encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        u8::decode(bytes)?.try_into().ok()
    }
}

impl MapKey for char {
    fn encode(&self, bytes: &mut Vec<u8>) {
        u32::from(*self).encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Self::from_u32(u32::decode(bytes)?)
    }
}

impl<const N: usize> MapKey for [u8; N] {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.extend_from_slice(self);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        take(bytes)
    }
}

/// Escapes a zero byte as `0 255` and terminates with `0 0`, so that a string sorts before its
/// extensions regardless of what follows it in a tuple.
impl MapKey for Vec<u8> {
    fn encode(&self, bytes: &mut Vec<u8>) {
        encode_bytes(self, bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        let mut decoded = Self::new();
        loop {
            match take(bytes)? {
                [0] => match take(bytes)? {
                    [0] => return Some(decoded),
                    [255] => decoded.push(0),
                    _ => return None,
                },
                [byte] => decoded.push(byte),
            }
        }
    }
}

fn encode_bytes(content: &[u8], bytes: &mut Vec<u8>) {
    for byte in content {
        bytes.push(*byte);
        if *byte == 0 {
            bytes.push(255);
        }
    }
    bytes.extend_from_slice(&[0, 0]);
}

impl MapKey for String {
    fn encode(&self, bytes: &mut Vec<u8>) {
        encode_bytes(self.as_bytes(), bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        Self::from_utf8(Vec::decode(bytes)?).ok()
    }
}

impl MapKey for UniqueId {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.as_bytes().encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        take(bytes).map(Self::from_bytes)
    }
}

/// Requires the `uuid` feature.
#[cfg(feature = "uuid")]
impl MapKey for uuid::Uuid {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.as_bytes().encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        take(bytes).map(Self::from_bytes)
    }
}

impl MapKey for Version {
    fn encode(&self, bytes: &mut Vec<u8>) {
        self.as_u64().encode(bytes);
    }

    fn decode(bytes: &mut &[u8]) -> Option<Self> {
        u64::decode(bytes).map(Self::new)
    }
}

macro_rules! tuple {
    ($($part:ident $n:tt),*) => {
        impl<$($part: MapKey),*> MapKey for ($($part,)*) {
            fn encode(&self, bytes: &mut Vec<u8>) {
                $(self.$n.encode(bytes);)*
            }

            fn decode(bytes: &mut &[u8]) -> Option<Self> {
                Some(($($part::decode(bytes)?,)*))
            }
        }
    };
}

tuple!(A 0);
tuple!(A 0, B 1);
tuple!(A 0, B 1, C 2);
tuple!(A 0, B 1, C 2, D 3);

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use rand::rngs::StdRng;
    use rand::{Rng, RngExt, SeedableRng};

    use super::*;

    fn encoded<K: MapKey>(key: &K) -> Vec<u8> {
        let mut bytes = Vec::new();
        key.encode(&mut bytes);
        bytes
    }

    fn check<K: MapKey + Ord + Debug>(mut keys: Vec<K>) {
        for key in &keys {
            let bytes = encoded(key);
            assert_eq!(&decode_key::<K>(&bytes).unwrap(), key);
            assert!(decode_key::<K>(&[&bytes[..], &[7]].concat()).is_err());
            assert!(decode_key::<K>(&bytes[..bytes.len() - 1]).is_err());
        }
        keys.sort();
        for pair in keys.windows(2) {
            let (lower, upper) = (encoded(&pair[0]), encoded(&pair[1]));
            assert_eq!(pair[0].cmp(&pair[1]), lower.cmp(&upper), "{pair:?}");
            assert!(lower == upper || !upper.starts_with(&lower), "{pair:?}");
        }
    }

    fn random_bytes(rng: &mut StdRng) -> Vec<u8> {
        let mut bytes = vec![0; rng.random_range(0..5)];
        rng.fill_bytes(&mut bytes);
        // Favor the values around the escape and terminator bytes.
        for byte in &mut bytes {
            *byte = [0, 1, 254, 255, *byte][rng.random_range(0..5)];
        }
        bytes
    }

    #[test]
    fn encoding_preserves_order_and_round_trips() {
        let mut rng = StdRng::seed_from_u64(7);
        let mut random_numbers =
            |count: usize| -> Vec<u64> { (0..count).map(|_| rng.random()).collect() };
        check(random_numbers(100));
        check(
            random_numbers(100)
                .into_iter()
                .map(|n| n.cast_signed())
                .collect(),
        );
        check(vec![i8::MIN, -1, 0, 1, i8::MAX]);
        check(vec![false, true]);
        check(vec!['\0', 'a', '\u{10ffff}']);
        check(random_numbers(50).into_iter().map(Version::new).collect());
        let mut rng = StdRng::seed_from_u64(8);
        check((0..500).map(|_| random_bytes(&mut rng)).collect());
        check(
            (0..500)
                .map(|_| {
                    (
                        random_bytes(&mut rng),
                        rng.random::<u8>(),
                        random_bytes(&mut rng),
                    )
                })
                .collect(),
        );
        check(vec![
            "".to_string(),
            "a".into(),
            "a\0".into(),
            "ab".into(),
            "é".into(),
        ]);
    }

    #[test]
    fn empty_or_oversized_key_is_rejected() {
        let longest = vec![1; SLOT_BYTES_MAX - 2];
        assert!(encode_key(&longest).is_ok());
        let error = encode_key(&vec![1; SLOT_BYTES_MAX - 1]).unwrap_err();
        assert!(error.to_string().contains("1025"), "{error}");
        assert!(encode_key(&[0_u8; 0]).is_err());
    }
}
