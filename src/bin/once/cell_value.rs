//! The value encoding of `once cell` and the HTTP API, compatible with `Once<String>` and
//! `OnceMap<String, String>` in a Rust program.
//!
//! Binary values use the same encoding: a length prefix and the bytes. They share the cell with
//! text values, because another type would address another cell and allow a second winner. A Rust
//! program reads them as `Once<Vec<u8>>` with the type name of `String`.

use data_encoding::BASE64;
use raft_once::internal::{VALUE_BYTES_CAP, decode_value, encode_value};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The `type_name` of the cell and map types. They are hard-coded so that a compiler change cannot
/// make stored values unreachable.
pub(super) const CELL_TYPE: &str = "alloc::string::String";
pub(super) const MAP_TYPE: &str = "(alloc::string::String, alloc::string::String)";

/// The largest value that fits in a cell together with its length prefix.
pub(super) const BYTES_MAX: usize = VALUE_BYTES_CAP - 5;

pub(super) const TOO_LARGE: &str =
    "the value exceeds 1,048,571 bytes: store it elsewhere, and its address here";

/// Checks that a value is neither empty nor too large.
pub(super) fn check(value: &[u8]) -> Result<(), &'static str> {
    if value.is_empty() {
        // An empty value is usually the output of a failed command, and could never be corrected.
        Err("the value is empty, and empty values are not allowed")
    } else if value.len() > BYTES_MAX {
        Err(TOO_LARGE)
    } else {
        Ok(())
    }
}

/// Encodes a value that has passed `check`.
pub(super) fn encode(value: &[u8]) -> Vec<u8> {
    /// serde would otherwise visit each byte. bincode gives both forms the same encoding.
    struct Bytes<'a>(&'a [u8]);

    impl Serialize for Bytes<'_> {
        fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.serialize_bytes(self.0)
        }
    }

    encode_value(&Bytes(value), VALUE_BYTES_CAP).expect("the value's size was checked")
}

/// Decodes a cell's value. Returns the raw bytes if a Rust program has written another type under
/// this name.
pub(super) fn decode(encoded: &[u8]) -> Vec<u8> {
    match decode_value(encoded) {
        Ok(CellBytes(value)) => value,
        Err(_) => encoded.into(),
    }
}

/// Returns the name and the content of the JSON field that shows a decoded value.
pub(super) fn json_field(value: &[u8]) -> (&'static str, String) {
    match str::from_utf8(value) {
        Ok(text) => ("value", text.into()),
        Err(_) => ("base64", BASE64.encode(value)),
    }
}

/// A value that serializes like a `String`, and deserializes from text or bytes in either encoding.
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

        // Only the self-describing encoding, which counts as human-readable, distinguishes text
        // from bytes.
        if !deserializer.is_human_readable() {
            return <&[u8]>::deserialize(deserializer).map(|bytes| Self(bytes.into()));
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
    fn type_names_and_encoding_match_the_library() {
        assert_eq!(CELL_TYPE, std::any::type_name::<String>());
        assert_eq!(MAP_TYPE, std::any::type_name::<(String, String)>());
        let text = "é".repeat(200);
        assert_eq!(decode_value::<String>(&encode(text.as_bytes())), Ok(text));
        let bytes: Vec<u8> = (0..=255).collect();
        assert_eq!(decode(&encode(&bytes)), bytes);
    }

    #[test]
    fn largest_value_fits_and_empty_value_is_rejected() {
        let longest = vec![b'x'; BYTES_MAX];
        assert_eq!(check(&longest), Ok(()));
        assert_eq!(encode(&longest).len(), VALUE_BYTES_CAP);
        assert!(check(&[&longest[..], b"x"].concat()).is_err());
        assert!(check(b"").is_err());
    }
}
