//! Serialization. This is the only module that depends on bincode.
//!
//! This file encodes user values, which go through serde into bincode or a [`self_describing`]
//! format. A write is checked by `round_trip`, a read by `renamed_fields`, and `failure` explains a
//! value that does not decode. Internal wire and disk types use bincode's own traits: see `wire`.

mod at_most;
mod extended;
mod failure;
mod msgpack;
#[cfg(test)]
pub(crate) mod released;
mod renamed_fields;
mod round_trip;
pub(crate) mod self_describing;
mod wire;

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub use at_most::AtMost;
use bincode::config::{Configuration, Limit, LittleEndian, Varint};
pub(crate) use bincode::{Decode, Encode};
pub(crate) use extended::Extended;
use failure::Failure;
use round_trip::Nulls;
use serde::Serialize;
use serde::de::DeserializeOwned;
pub use wire::{MalformedError, Unused};
pub(crate) use wire::{decode, decode_prefix, encode, versioned};

/// The upper bound on a cell's configurable value size. All commands share one log, so a large
/// value causes head-of-line blocking.
pub const VALUE_BYTES_CAP: usize = 1024 * 1024;

/// The largest frame between two nodes: all jobs of a namespace, plus their envelope.
pub(crate) const FRAME_BYTES_MAX: usize = 17 * 1024 * 1024;

/// The most memory that decoding an internal type may allocate. bincode allocates for a length
/// prefix before it reads the data, so this bounds what hostile input can cost.
pub(crate) const DECODE_BYTES_MAX: usize = FRAME_BYTES_MAX;

/// The most memory that decoding a user value may allocate. It far exceeds the value's size,
/// because a 16-byte integer can be encoded in one byte. Values up to [`SMALL_VALUE_BYTES_MAX`] are
/// limited to [`SMALL_VALUE_DECODE_BYTES_MAX`] instead.
pub(crate) const VALUE_DECODE_BYTES_MAX: usize = 512 * 1024 * 1024;

/// The size up to which a value counts as small. Cells are designed for such values.
pub(crate) const SMALL_VALUE_BYTES_MAX: usize = 512 * 1024;

/// The most memory that decoding a small value may allocate. It is less than a frame, so that a few
/// bytes in a cell cannot force a large allocation on all of its readers.
pub(crate) const SMALL_VALUE_DECODE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Fits most encodings, including a request to write a small value with its 160 bytes of IDs and
/// names. Growing the buffer incrementally would cost more than the encoding itself.
const INITIAL_CAPACITY: usize = 384;

const VALUE_CONFIG: Configuration<LittleEndian, Varint, Limit<VALUE_DECODE_BYTES_MAX>> =
    bincode::config::standard().with_limit();
const SMALL_VALUE_CONFIG: Configuration<LittleEndian, Varint, Limit<SMALL_VALUE_DECODE_BYTES_MAX>> =
    bincode::config::standard().with_limit();

/// How a value is stored: see [`OnceConfig::encoding`](crate::OnceConfig::encoding).
///
/// The encoding is not part of a cell's identity. Readers detect it for each value.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Encoding {
    /// Uses `Bincode` for a *standard* type: a primitive, `String`, or any `Vec`, `Option`, tuple
    /// or array of them. All other types are `SelfDescribing`. If you set a
    /// [`type_name`](crate::OnceConfig::type_name), that name decides instead of the type.
    ///
    /// Reading fails with a [`DecodeError`] if a field may have been renamed: the type ignores a
    /// stored field, and another one in the same struct was not stored and would accept its value.
    #[default]
    Auto,
    /// Stores every value in MessagePack with the names of its fields and variants, behind a header
    /// of 49 bytes. The type can then evolve by serde's usual rules: add a field with
    /// `#[serde(default)]`, keep a renamed one's stored name with `#[serde(rename)]`, and reorder
    /// freely.
    ///
    /// Unlike with `Auto`, a field may be removed and another of the same type added.
    SelfDescribing,
    /// Stores a value in bincode, which is compact but records neither names nor types. **If fields
    /// or variants are reordered later, or their types change, the value is misread.**
    ///
    /// A value that bincode cannot carry, such as a `serde_json::Value` or a type with `tag`,
    /// `untagged`, `flatten` or `skip_serializing_if`, is stored as with `SelfDescribing`.
    Bincode,
}

/// Why a value could not be encoded. Nothing was sent.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// The encoded value is larger than the cell allows.
    #[error(
        "the encoded value is larger than {bytes_max} bytes; {}. If it is stored with names, \
         Encoding::Bincode is smaller, but its type must then never change",
        size_advice(*bytes_max)
    )]
    TooLarge {
        /// The applicable limit, in bytes.
        bytes_max: usize,
    },
    /// The encoded key of a map is empty or too long.
    #[error(
        "the encoded key has {bytes} bytes, but must have 1 to {bytes_max}; use a digest of it \
         as the key"
    )]
    KeyLength {
        /// The size of the encoded key, in bytes.
        bytes: usize,
        /// The limit, in bytes.
        bytes_max: usize,
    },
    /// The type's `Serialize` failed.
    #[error("the value could not be serialized: {0}")]
    Serialize(String),
    /// The value would not be read back as it was written.
    ///
    /// Its `Serialize` and `Deserialize` disagree, or it is ambiguous in the self-describing
    /// encoding, which excludes:
    ///
    /// - `Some(None)` and `Some(())`, which would be read as `None`. A value that bincode cannot
    ///   carry either is stored as in JSON instead, where `Some(())` and `Some(Value::Null)` are
    ///   read as `None`, and a flattened `None` as a struct of `None`s;
    /// - an `untagged` variant that an earlier variant also accepts. If their contents are
    ///   identical, this is detected only at the top level of the value;
    /// - a value that its type normalizes on deserialization, unless bincode could carry it.
    ///
    /// The message names [`Encoding::Bincode`] if that can store the value, and never quotes the
    /// value. The check skips a field that is serialized differently each time, as an encrypted one
    /// is. In a tuple struct, it cannot see a `skip_deserializing` field being read as a
    /// `skip_serializing` field of the same type.
    #[error("no node could read this value as it was written: {0}")]
    Unreadable(String),
}

debug_is_display!(EncodeError);

fn size_advice(bytes_max: usize) -> &'static str {
    if bytes_max < VALUE_BYTES_CAP {
        "raise OnceConfig::value_bytes_max (1 MiB at most), or store a reference to the data"
    } else {
        "that is the highest OnceConfig::value_bytes_max, so store a reference to the data. In a \
         self-describing value, a Vec<u8> takes up to twice its size unless it uses serde_bytes"
    }
}

/// Why a committed value could not be decoded as the reader's type.
///
/// It contains no part of the value and no key of a map, so it is safe to log.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("the committed value ({bytes} bytes) is not a {type_name}: {reason}")]
pub struct DecodeError {
    /// The name of the requested type.
    pub type_name: &'static str,
    /// The size of the committed value, in bytes.
    pub bytes: usize,
    /// What does not fit under which store ID, and what to do about it.
    pub reason: String,
}

debug_is_display!(DecodeError);

impl DecodeError {
    pub(crate) fn of<T>(bytes: &[u8], reason: String) -> Self {
        Self {
            type_name: std::any::type_name::<T>(),
            bytes: bytes.len(),
            reason,
        }
    }

    fn of_failure<T>(bytes: &[u8], failure: &Failure) -> Self {
        Self::of::<T>(bytes, format!("{failure}; {}", failure.advice()))
    }

    pub(crate) fn in_store(mut self, store_id: impl fmt::Display) -> Self {
        let store_id = store_id.to_string();
        self.reason = format!("under the store ID {store_id:?}, {}", self.reason);
        self
    }
}

/// A writer with a size limit, so that an unbounded value cannot exhaust memory.
struct BoundedWriter {
    bytes: Vec<u8>,
    bytes_max: usize,
    has_overflowed: bool,
}

impl BoundedWriter {
    fn new(bytes_max: usize) -> Self {
        Self {
            bytes: Vec::with_capacity(INITIAL_CAPACITY.min(bytes_max)),
            bytes_max,
            has_overflowed: false,
        }
    }

    /// Appends `bytes` if they fit, and returns whether they did.
    fn append(&mut self, bytes: &[u8]) -> bool {
        let fits = bytes.len() <= self.bytes_max - self.bytes.len();
        if fits {
            self.bytes.extend_from_slice(bytes);
        } else {
            self.has_overflowed = true;
        }
        fits
    }

    /// Returns the bytes, given the result of the serializer that wrote them.
    fn finish(self, result: Result<(), impl ToString>) -> Result<Vec<u8>, EncodeError> {
        let bytes_max = self.bytes_max;
        match result {
            Ok(()) => Ok(self.bytes),
            Err(_) if self.has_overflowed => Err(EncodeError::TooLarge { bytes_max }),
            Err(error) => Err(EncodeError::Serialize(error.to_string())),
        }
    }
}

impl bincode::enc::write::Writer for BoundedWriter {
    fn write(&mut self, bytes: &[u8]) -> Result<(), bincode::error::EncodeError> {
        if self.append(bytes) {
            Ok(())
        } else {
            Err(bincode::error::EncodeError::UnexpectedEnd)
        }
    }
}

/// Encodes a user's value in bincode, into at most `bytes_max` bytes.
pub fn encode_value<T: Serialize>(value: &T, bytes_max: usize) -> Result<Vec<u8>, EncodeError> {
    let mut writer = BoundedWriter::new(bytes_max);
    let result = bincode::serde::encode_into_writer(value, &mut writer, VALUE_CONFIG);
    writer.finish(result)
}

/// Encodes a value that is about to be stored permanently, and refuses it unless it reads back with
/// the same meaning. The caller has already replaced `Auto` if the type is a standard one.
pub(crate) fn encode_readable_value<T: Serialize + DeserializeOwned>(
    value: &T,
    encoding: Encoding,
    bytes_max: usize,
) -> Result<Vec<u8>, EncodeError> {
    match encoding {
        Encoding::Auto => {
            let mut bytes = encode_named(value, bytes_max)?;
            let omitted = round_trip::count_omitted(value);
            self_describing::record_omitted(&mut bytes, omitted, bytes_max);
            Ok(bytes)
        }
        Encoding::SelfDescribing => encode_named(value, bytes_max),
        Encoding::Bincode => match encode_positional(value, bytes_max) {
            Ok((bytes, _)) => Ok(bytes),
            Err(too_large @ EncodeError::TooLarge { .. }) => Err(too_large),
            Err(_) => encode_named(value, bytes_max),
        },
    }
}

/// Encodes a value in the self-describing format if it round-trips.
fn encode_named<T: Serialize + DeserializeOwned>(
    value: &T,
    bytes_max: usize,
) -> Result<Vec<u8>, EncodeError> {
    let bytes = self_describing::encode(value, bytes_max)?;
    let decoded = decode_any::<T>(&bytes);
    let compare_with = |original: &T, nulls| match &decoded {
        Ok(read) => run_check(|| round_trip::verify_named(original, read, nulls)),
        Err(failure) => Err(failure.to_string()),
    };
    if compare_with(value, Nulls::Compared).is_ok() {
        return Ok(bytes);
    }

    let (result, advice) = match encode_positional(value, VALUE_BYTES_CAP) {
        // A type may normalize its input. bincode's check has proven that it loses nothing else, so
        // the value is accepted if both formats decode to the same result.
        Ok((_, normalized)) => (
            compare_with(&normalized, Nulls::Compared),
            "OnceConfig::encoding(Encoding::Bincode) can store it, but its type must then never \
             change",
        ),
        // No format can do better than JSON, which does not distinguish the kinds of null.
        Err(_) => (
            compare_with(value, Nulls::Ignored),
            "make sure that its type deserializes what it serializes",
        ),
    };

    result.map_err(|reason| EncodeError::Unreadable(format!("{reason}; {advice}")))?;
    Ok(bytes)
}

/// Encodes a value in bincode if it round-trips. Also returns the value as readers will decode it.
fn encode_positional<T: Serialize + DeserializeOwned>(
    value: &T,
    bytes_max: usize,
) -> Result<(Vec<u8>, T), EncodeError> {
    let bytes = encode_value(value, bytes_max)?;
    if self_describing::body(&bytes).is_some() {
        let reason = "its bytes begin like those of a self-describing value";
        return Err(EncodeError::Unreadable(reason.into()));
    }

    let decoded = decode_any(&bytes).map_err(|it| EncodeError::Unreadable(it.to_string()))?;
    run_check(|| round_trip::verify(value, &decoded)).map_err(EncodeError::Unreadable)?;
    Ok((bytes, decoded))
}

/// Runs a round-trip check, which calls `Serialize` on a value that the type's author may never
/// have passed to it.
fn run_check<E: ToString>(check: impl FnOnce() -> Result<(), E>) -> Result<(), String> {
    match catch_unwind(AssertUnwindSafe(check)) {
        Ok(result) => result.map_err(|mismatch| mismatch.to_string()),
        Err(_) => Err("its Serialize or Deserialize panicked".into()),
    }
}

/// Returns whether a stored value is in the self-describing format.
#[cfg(feature = "cli")]
pub fn is_self_describing(bytes: &[u8]) -> bool {
    self_describing::body(bytes).is_some()
}

/// Decodes a user's value in either format. Bytes left over are an error, and so is a panic of its
/// `Deserialize`.
pub fn decode_value<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, DecodeError> {
    decode_any(bytes).map_err(|failure| DecodeError::of_failure::<T>(bytes, &failure))
}

/// A function that decodes a user's value, whichever format it has.
pub(crate) type DecodeFn<T> = fn(&[u8]) -> Result<T, DecodeError>;

/// Decodes only a value that is stored with names, because one in bincode has another type.
pub(crate) fn decode_named<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
) -> Result<T, DecodeError> {
    if self_describing::body(bytes).is_none() {
        let reason = "it is in bincode, and the pinned type name shows another value type; keep \
                      that type and convert after reading";
        return Err(DecodeError::of::<T>(bytes, reason.into()));
    }
    decode_unless_renamed(bytes)
}

/// Works like [`decode_value`], but fails if the value may have lost a field to a rename.
pub(crate) fn decode_unless_renamed<T: Serialize + DeserializeOwned>(
    bytes: &[u8],
) -> Result<T, DecodeError> {
    let value = decode_value(bytes)?;
    let Some(body) = self_describing::body(bytes) else {
        return Ok(value);
    };

    // A type whose `Serialize` panics can still be read.
    let omitted = self_describing::recorded_omitted(bytes);
    let check = || renamed_fields::check(body, omitted, &value);
    match catch_unwind(AssertUnwindSafe(check)) {
        Ok(Err(failure)) => Err(DecodeError::of_failure::<T>(bytes, &failure)),
        Ok(Ok(())) | Err(_) => Ok(value),
    }
}

fn decode_any<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    let decode = || match self_describing::body(bytes) {
        Some(body) => self_describing::decode(body),
        None => decode_positional(bytes),
    };

    // Unwind safety: any state that the panic leaves behind is dropped with the value.
    catch_unwind(AssertUnwindSafe(decode)).unwrap_or(Err(Failure::Panicked))
}

fn decode_positional<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Failure> {
    let decoded = if bytes.len() <= SMALL_VALUE_BYTES_MAX {
        bincode::serde::decode_from_slice(bytes, SMALL_VALUE_CONFIG)
    } else {
        bincode::serde::decode_from_slice(bytes, VALUE_CONFIG)
    };

    let (value, consumed) = decoded.map_err(|error| Failure::of_bincode(&error))?;
    if consumed < bytes.len() {
        return Err(Failure::Positional("has bytes left over"));
    }
    Ok(value)
}

#[cfg(test)]
mod tests;
