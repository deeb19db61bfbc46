//! The cells and maps of `once cell` and of the HTTP API: what `Once<String>` and
//! `OnceMap<String, String>` are in a Rust program.
//!
//! A value that is no text has the same form, a length and the bytes. It is in the same cell, since
//! another type would be another cell, and so have a second winner. A Rust program reads it as
//! `Once<Vec<u8>>` with the type name of a `String`.

use raft_once::internal::codec::{VALUE_BYTES_CAP, decode_value, encode_value};
use serde::{Deserialize, Deserializer, Serialize};

/// What the compiler calls their types. They are written down, so that no compiler can change where
/// values are found that users have stored.
pub(super) const CELL_TYPE: &str = "alloc::string::String";
pub(super) const MAP_TYPE: &str = "(alloc::string::String, alloc::string::String)";

/// The longest value, in bytes: with its length, it is as long as a cell can hold.
pub(super) const BYTES_MAX: usize = VALUE_BYTES_CAP - 5;

pub(super) const TOO_LARGE: &str =
    "the value exceeds 1,048,571 bytes: store it elsewhere, and its address here";

/// Why a value is refused, if it is.
pub(super) fn check(value: &[u8]) -> Result<(), &'static str> {
    if value.is_empty() {
        // It is usually the output of a command that failed, and could never be corrected.
        Err("the value is empty, and empty values are not allowed")
    } else if value.len() > BYTES_MAX {
        Err(TOO_LARGE)
    } else {
        Ok(())
    }
}

/// A value that was checked, as a cell holds it.
pub(super) fn encode(value: &[u8]) -> Vec<u8> {
    encode_value(&value, VALUE_BYTES_CAP).expect("it was checked that the value is short enough")
}

/// The value that a cell holds. If a Rust program has written another type under this name, these are
/// the bytes of that.
pub(super) fn decode(encoded: &[u8]) -> Vec<u8> {
    decode_value(encoded).map_or_else(|_| encoded.into(), |CellBytes(value)| value)
}

/// A value that is written as a `String` is, and read from text or bytes in either encoding.
#[derive(Clone, Serialize)]
#[serde(transparent)]
pub(super) struct CellBytes(pub(super) Vec<u8>);

impl<'de> Deserialize<'de> for CellBytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(untagged)]
        enum TextOrBytes {
            Text(String),
            Bytes(Vec<u8>),
        }
        // Only the self-describing encoding distinguishes the two.
        if !deserializer.is_human_readable() {
            return Vec::deserialize(deserializer).map(Self);
        }
        Ok(Self(match TextOrBytes::deserialize(deserializer)? {
            TextOrBytes::Text(text) => text.into(),
            TextOrBytes::Bytes(bytes) => bytes,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rust_programs_have_the_same_cells_and_values() {
        assert_eq!(CELL_TYPE, std::any::type_name::<String>());
        assert_eq!(MAP_TYPE, std::any::type_name::<(String, String)>());
        let text = "é".repeat(200);
        assert_eq!(decode_value::<String>(&encode(text.as_bytes())), Ok(text));
        let bytes: Vec<u8> = (0..=255).collect();
        assert_eq!(decode(&encode(&bytes)), bytes);
    }

    #[test]
    fn longest_value_fits_and_an_empty_one_is_refused() {
        let longest = vec![b'x'; BYTES_MAX];
        assert_eq!(check(&longest), Ok(()));
        assert_eq!(encode(&longest).len(), VALUE_BYTES_CAP);
        assert!(check(&[&longest[..], b"x"].concat()).is_err());
        assert!(check(b"").is_err());
    }
}
