//! 64-bit digests of token streams, by which two values are compared.
//!
//! They detect accidents in a program's own types, and need not resist crafted collisions.

use std::hash::{Hash, Hasher};

use super::tokens::{Mismatch, SerdeToken, TokenSink, Trace, TraceCursor};

/// A digest of the exact token sequence.
///
/// It runs twice per write and once per element of a byte vector, where SipHash would cost several
/// times as much as the encoding. Each step is a bijection of the state, so two streams that differ
/// in a single word never collide.
#[derive(Default, PartialEq, Eq)]
pub(super) struct OrderedDigest(u64);

impl Hasher for OrderedDigest {
    fn write_u64(&mut self, word: u64) {
        // The factor is 2^64 divided by the golden ratio. It is odd, so the multiplication is a
        // bijection. The shift carries high bits back down.
        let product = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = (product ^ (product >> 29)).wrapping_add(1);
    }

    fn write_u8(&mut self, byte: u8) {
        self.write_u64(byte.into());
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }

    fn write(&mut self, bytes: &[u8]) {
        let (words, tail) = bytes.as_chunks();
        for word in words {
            self.write_u64(u64::from_le_bytes(*word));
        }
        for byte in tail {
            self.write_u8(*byte);
        }
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

impl TokenSink for OrderedDigest {
    fn token(&mut self, token: SerdeToken) -> Result<(), Mismatch> {
        token.hash(self);
        Ok(())
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.write(bytes);
    }
}

/// Returns a digest that ignores the order of a sequence's elements and of a map's entries.
pub(super) fn unordered(trace: &Trace) -> Result<u64, Mismatch> {
    next_value(&mut trace.cursor())
}

/// Consumes the tokens of one value, including its nested values, and returns their digest.
fn next_value(cursor: &mut TraceCursor<'_>) -> Result<u64, Mismatch> {
    let token = cursor.next()?;
    let mut digest = OrderedDigest::default();
    token.hash(&mut digest);

    match token {
        SerdeToken::Bytes(len) => digest.write(cursor.bytes(len)),
        SerdeToken::Some | SerdeToken::Field(_) | SerdeToken::Variant(..) => {
            digest.write_u64(next_value(cursor)?);
        }
        SerdeToken::Tuple => {
            while !cursor.skip(SerdeToken::End) {
                digest.write_u64(next_value(cursor)?);
            }
        }
        SerdeToken::Seq(_) | SerdeToken::Map(_) => {
            // Addition commutes, so the sum of the elements' digests does not depend on their
            // order. An element of a map is a key and its value.
            let mut sum = 0_u64;
            while !cursor.skip(SerdeToken::End) {
                let mut element = OrderedDigest::default();
                element.write_u64(next_value(cursor)?);
                if matches!(token, SerdeToken::Map(_)) {
                    element.write_u64(next_value(cursor)?);
                }
                sum = sum.wrapping_add(element.0);
            }
            digest.write_u64(sum);
        }
        _ => {}
    }

    Ok(digest.0)
}
