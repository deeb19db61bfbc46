//! 64-bit digests of token streams, by which two values are compared.
//!
//! They detect accidents in a program's own types, and need not resist crafted collisions.

use std::collections::BTreeMap;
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

/// Whether a comparison distinguishes what JSON does not.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::codec) enum Nulls {
    Compared,
    /// `Some` around a unit counts as `None`, and so does an omitted field. A map's entries that
    /// are null do not count, because a flattened `None` can be read as a struct of such fields.
    /// `Some(None)` still differs, because a type has nested options only to tell them apart.
    Ignored,
}

/// A digest for each name of a field or type, of everything under that name except the contents of
/// nested names. The empty name has what is under no name.
pub(super) type DigestsByName = BTreeMap<&'static str, u64>;

/// Returns a digest that ignores the order of a sequence's elements and of a map's entries.
pub(super) fn unordered(trace: &Trace) -> Result<u64, Mismatch> {
    let mut digester = Digester {
        cursor: trace.cursor(),
        nulls: Nulls::Compared,
        by_name: None,
    };
    digester.next_value()
}

/// Works like [`unordered`], but shows under which names two values differ.
pub(super) fn unordered_by_name(trace: &Trace, nulls: Nulls) -> Result<DigestsByName, Mismatch> {
    let mut by_name = DigestsByName::new();
    let mut digester = Digester {
        cursor: trace.cursor(),
        nulls,
        by_name: Some(&mut by_name),
    };

    let unnamed = digester.next_value()?;
    digester.field("", unnamed);
    Ok(by_name)
}

struct Digester<'a> {
    cursor: TraceCursor<'a>,
    nulls: Nulls,
    /// If set, it receives the contents of each field, which then are no part of their parent.
    by_name: Option<&'a mut DigestsByName>,
}

impl Digester<'_> {
    /// Consumes the tokens of one value, including its nested values, and returns their digest.
    fn next_value(&mut self) -> Result<u64, Mismatch> {
        let ignores_nulls = self.nulls == Nulls::Ignored;
        let token = self.cursor.next()?;
        let mut digest = digest_of(token);

        match token {
            SerdeToken::Some if ignores_nulls && self.cursor.skip_null() => {
                digest = digest_of(SerdeToken::None);
            }
            SerdeToken::Omitted(name) if ignores_nulls => {
                return Ok(self.field(name, digest_of(SerdeToken::None).0));
            }
            SerdeToken::Field(name) => {
                let contents = self.next_value()?;
                return Ok(self.field(name, contents));
            }
            SerdeToken::Bytes(len) => digest.write(self.cursor.bytes(len)),
            SerdeToken::Some | SerdeToken::Variant(..) => digest.write_u64(self.next_value()?),
            SerdeToken::Tuple => {
                while !self.cursor.skip(SerdeToken::End) {
                    digest.write_u64(self.next_value()?);
                }
            }
            SerdeToken::Seq(_) | SerdeToken::Map(_) => {
                // Addition commutes, so the sum of the elements' digests does not depend on their
                // order. An element of a map is a key and its value.
                let mut sum = 0_u64;
                while !self.cursor.skip(SerdeToken::End) {
                    let mut element = OrderedDigest::default();
                    element.write_u64(self.next_value()?);
                    if matches!(token, SerdeToken::Map(_)) {
                        if ignores_nulls
                            && (self.cursor.skip(SerdeToken::None) || self.cursor.skip_null())
                        {
                            continue;
                        }
                        element.write_u64(self.next_value()?);
                    }
                    sum = sum.wrapping_add(element.0);
                }
                digest.write_u64(sum);
            }
            _ => {}
        }

        Ok(digest.0)
    }

    /// Returns what a field with these contents contributes to its parent.
    fn field(&mut self, name: &'static str, contents: u64) -> u64 {
        let mut digest = digest_of(SerdeToken::Field(name));
        match &mut self.by_name {
            Some(by_name) => {
                let sum = by_name.entry(name).or_default();
                *sum = sum.wrapping_add(contents);
            }
            None => digest.write_u64(contents),
        }
        digest.0
    }
}

fn digest_of(token: SerdeToken) -> OrderedDigest {
    let mut digest = OrderedDigest::default();
    token.hash(&mut digest);
    digest
}
