//! The encoding of internal types, on the wire and on disk: a version byte, then bincode.
//!
//! Decoding is strict and bounded in memory, because its input may be corrupt or hostile.

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use bincode::{Decode, Encode};

use super::{DECODE_BYTES_MAX, INITIAL_CAPACITY};

/// Implements `encode` and `decode` with a leading format version.
macro_rules! versioned {
    ($version:ident: $($type:ty),+) => {$(
        #[allow(dead_code, reason = "some types are only encoded, or only decoded")]
        impl $type {
            pub(crate) fn encode(&self) -> Vec<u8> {
                $crate::codec::encode($version, self)
            }

            pub(crate) fn decode(bytes: &[u8]) -> Result<Self, $crate::codec::MalformedError> {
                $crate::codec::decode($version, bytes)
            }
        }
    )+};
}
pub(crate) use versioned;

pub(super) const INTERNAL_CONFIG: Configuration<LittleEndian, Varint, Limit<DECODE_BYTES_MAX>> =
    bincode::config::standard().with_limit::<DECODE_BYTES_MAX>();

/// Why bytes from a peer or from disk could not be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum MalformedError {
    #[error("missing version byte")]
    Empty,
    #[error("format version {found}, but this build supports {supported}")]
    Version { found: u8, supported: u8 },
    #[error("malformed: {0}")]
    Body(String),
    #[error("{0} trailing bytes")]
    Trailing(usize),
}

/// Encodes an internal type after a version byte.
pub(crate) fn encode<T: Encode>(version: u8, body: &T) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(INITIAL_CAPACITY);
    bytes.push(version);
    bincode::encode_into_std_write(body, &mut bytes, INTERNAL_CONFIG)
        .expect("encoding an internal type into memory cannot fail");
    bytes
}

/// Decodes an internal type. Another version or trailing bytes are an error.
pub(crate) fn decode<T: Decode<()>>(version: u8, bytes: &[u8]) -> Result<T, MalformedError> {
    match decode_prefix(version, bytes)? {
        (value, []) => Ok(value),
        (_, rest) => Err(MalformedError::Trailing(rest.len())),
    }
}

/// Works like [`decode`], but returns the trailing bytes too.
pub(crate) fn decode_prefix<T: Decode<()>>(
    version: u8,
    bytes: &[u8],
) -> Result<(T, &[u8]), MalformedError> {
    let (&found, body) = bytes.split_first().ok_or(MalformedError::Empty)?;
    if found != version {
        return Err(MalformedError::Version {
            found,
            supported: version,
        });
    }

    let (value, consumed) = bincode::decode_from_slice(body, INTERNAL_CONFIG)
        .map_err(|error| MalformedError::Body(error.to_string()))?;
    Ok((value, &body[consumed..]))
}

/// Reserves the discriminant of a variant that no release has ever written. Decoding it is an
/// error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
pub enum Unused {}
