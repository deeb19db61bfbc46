//! The self-describing value format: MessagePack with field and variant names, behind a header.
//!
//! Types see a human-readable format and so take the same form as in JSON. That matters inside
//! `flatten`, `tag` and `untagged`, where serde always reads the human-readable form. Unlike JSON,
//! MessagePack also carries NaN, byte strings and map keys of any type.
//!
//! The header is a run of `0xFF` and a signature. In bincode, `0xFF` is valid only inside a `u8`,
//! an `i8` or a float, so hardly any value begins like that. The run has at least 41 bytes. Any
//! reader accepts a longer one, so its length can carry a number: see [`record_omitted`].

use std::io::{self, Cursor};
use std::iter::repeat_n;

use rmp_serde::decode::Error as MsgpackError;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::failure::Failure;
use super::{BoundedWriter, EncodeError};

const PADDING: u8 = 0xFF;

/// The minimum length of the run of `0xFF`: longer than a 32-byte key followed by a float.
const PADDING_BYTES_MIN: usize = 41;

/// The highest count of omitted fields that is recorded. Each takes a byte.
const OMITTED_MAX: usize = 255;

const SIGNATURE: &[u8] = b"MSGPACK1";

/// How deeply arrays and maps may nest, as in serde_json. Decoding recurses once per level.
const DEPTH_MAX: usize = 128;

/// Returns the MessagePack in `bytes`, or `None` if they hold bincode.
pub(crate) fn body(bytes: &[u8]) -> Option<&[u8]> {
    let padding = bytes.iter().position(|byte| *byte != PADDING)?;
    if padding < PADDING_BYTES_MIN {
        return None;
    }
    bytes[padding..].strip_prefix(SIGNATURE)
}

/// Encodes `value` and its header into at most `bytes_max` bytes.
pub(crate) fn encode<T: Serialize>(value: &T, bytes_max: usize) -> Result<Vec<u8>, EncodeError> {
    let mut writer = BoundedWriter::new(bytes_max);
    let header = [&[PADDING; PADDING_BYTES_MIN][..], SIGNATURE].concat();
    if !writer.append(&header) {
        return Err(EncodeError::TooLarge { bytes_max });
    }

    let serializer = rmp_serde::Serializer::new(&mut writer);
    let result = value.serialize(&mut serializer.with_struct_map().with_human_readable());
    writer.finish(result)
}

/// Records how many fields `skip_serializing_if` has left out of an encoded value, by lengthening
/// its run of `0xFF` by one more than that. It records nothing if that would take too much space.
pub(super) fn record_omitted(bytes: &mut Vec<u8>, count: usize, bytes_max: usize) {
    if count <= OMITTED_MAX && bytes.len() + count < bytes_max {
        bytes.splice(..0, repeat_n(PADDING, count + 1));
    }
}

/// Returns the count that [`record_omitted`] has added to this value, if any.
pub(super) fn recorded_omitted(bytes: &[u8]) -> Option<usize> {
    let padding = bytes.iter().position(|byte| *byte != PADDING)?;
    padding.checked_sub(PADDING_BYTES_MIN + 1)
}

/// Decodes a [`body`].
pub(super) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    // rmp-serde does not count the depth of enums, and types allocate for the lengths that the
    // input claims. An untyped pass bounds both before the type sees anything.
    let mut scan = rmp_serde::Deserializer::new(Cursor::new(body));
    // rmp-serde fails on reaching its limit, so add one.
    scan.set_max_depth(DEPTH_MAX + 1);
    match IgnoredAny::deserialize(&mut scan) {
        Ok(_) if scan.position() == body.len() as u64 => {}
        Err(MsgpackError::DepthLimitExceeded) => return Err(Failure::TooDeep(DEPTH_MAX)),
        Ok(_) | Err(_) => return Err(Failure::Malformed),
    }

    let mut unread = body;
    decode_scanned(&mut unread)
        .map_err(|error| Failure::of_msgpack::<T>(&error, body, body.len() - unread.len()))
}

/// Returns whether an altered copy of a [`body`] that has been decoded is a `T` too.
pub(super) fn is_decodable<T: DeserializeOwned>(mut body: &[u8]) -> bool {
    decode_scanned::<T>(&mut body).is_ok()
}

fn decode_scanned<T: DeserializeOwned>(unread: &mut &[u8]) -> Result<T, MsgpackError> {
    let mut typed = rmp_serde::Deserializer::new(unread).with_human_readable();
    typed.set_max_depth(DEPTH_MAX + 1);
    T::deserialize(&mut typed)
}

impl io::Write for BoundedWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.append(bytes) {
            Ok(bytes.len())
        } else {
            Err(io::ErrorKind::StorageFull.into())
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Encoding, decode_value, encode_readable_value};

    fn encoded<T: Serialize + DeserializeOwned>(value: &T) -> Vec<u8> {
        encode_readable_value(value, Encoding::SelfDescribing, 1 << 20).unwrap()
    }

    #[test]
    fn stored_form_is_pinned() {
        #[derive(Serialize, Deserialize)]
        enum Plan {
            Pro { seats: u16 },
        }
        let body = b"MSGPACK1\x81\xa3Pro\x81\xa5seats\xcd\x01\x2c";
        let expected = [&[0xFF; 41][..], body].concat();
        assert_eq!(encoded(&Plan::Pro { seats: 300 }), expected);
    }

    #[test]
    fn stored_value_with_a_longer_header_is_read() {
        let bytes = [&[PADDING; 2][..], &encoded(&7_u32)].concat();
        assert_eq!(decode_value(&bytes), Ok(7_u32));
    }

    #[test]
    fn depth_is_bounded_also_for_enums() {
        #[derive(Debug, Deserialize)]
        enum List {
            E,
            L(#[expect(dead_code, reason = "only its depth matters")] Box<List>),
        }
        let nested = |depth| [b"\x81\xa1L".repeat(depth), b"\xa1E".into()].concat();
        decode::<List>(&nested(DEPTH_MAX)).unwrap();
        for depth in [DEPTH_MAX + 1, 300_000] {
            let error = decode::<List>(&nested(depth)).unwrap_err();
            assert_eq!(error, Failure::TooDeep(128));
        }
    }

    #[test]
    fn claimed_lengths_and_trailing_bytes_are_errors() {
        assert!(decode::<Vec<u64>>(b"\xdd\xff\xff\xff\xff\x01").is_err());
        assert!(decode::<String>(b"\xdb\xff\xff\xff\xffa").is_err());
        assert_eq!(decode::<u8>(b"\x01\x01"), Err(Failure::Malformed));
    }
}
