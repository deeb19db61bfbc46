//! The self-describing value format: MessagePack with field and variant names, behind a header.
//!
//! Types see a human-readable format and so take the same form as in JSON. That matters inside
//! `flatten`, `tag` and `untagged`, where serde always reads the human-readable form. Unlike JSON,
//! MessagePack also carries NaN, byte strings and map keys of any type.
//!
//! The header is a run of `0xFF` and a signature. Releases before 0.1.2 read every value as
//! bincode, in which `0xFF` is valid only inside a `u8`, an `i8` or a float. They therefore report
//! a decode error unless the type begins with a longer run of those, and the writer checks for that
//! case.

use std::io::{self, Cursor};

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::{BoundedWriter, EncodeError};

const PADDING: u8 = 0xFF;

/// The minimum length of the run of `0xFF`: longer than a 32-byte key followed by a float.
const PADDING_BYTES_MIN: usize = 41;

const SIGNATURE: &[u8] = b"MSGPACK1";

/// How deeply arrays and maps may nest, as in serde_json. Decoding recurses once per level.
pub(super) const DEPTH_MAX: usize = 128;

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

/// Lengthens the header until `is_misread` no longer accepts the bytes. A type that takes the
/// header for its own data consumes an exact number of bytes, so one more almost always suffices.
pub(super) fn disambiguate(
    bytes: &mut Vec<u8>,
    bytes_max: usize,
    is_misread: impl Fn(&[u8]) -> bool,
) -> Result<(), EncodeError> {
    for _ in 0..u8::MAX {
        if !is_misread(bytes) {
            return Ok(());
        }
        if bytes.len() == bytes_max {
            return Err(EncodeError::TooLarge { bytes_max });
        }
        bytes.insert(0, PADDING);
    }

    let reason = "earlier releases would read it as another value";
    Err(EncodeError::Unreadable(reason.into()))
}

/// Decodes a [`body`].
pub(super) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    // rmp-serde does not count the depth of enums, and types allocate for the lengths that the
    // input claims. An untyped pass bounds both before the type sees anything.
    let mut scan = rmp_serde::Deserializer::new(Cursor::new(body));
    // rmp-serde fails on reaching its limit, so add one.
    scan.set_max_depth(DEPTH_MAX + 1);
    IgnoredAny::deserialize(&mut scan).map_err(describe)?;

    let trailing = body.len() as u64 - scan.position();
    if trailing > 0 {
        return Err(format!("{trailing} bytes are left over"));
    }

    let mut typed = rmp_serde::Deserializer::new(body).with_human_readable();
    typed.set_max_depth(DEPTH_MAX + 1);
    T::deserialize(&mut typed).map_err(describe)
}

fn describe(error: rmp_serde::decode::Error) -> String {
    match error {
        rmp_serde::decode::Error::DepthLimitExceeded => {
            format!("it is nested more than {DEPTH_MAX} levels deep")
        }
        other => other.to_string(),
    }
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
    use crate::codec::{Encoding, decode_positional, decode_value, encode_readable_value};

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

    /// `decode_positional` is how releases before 0.1.2 read every value.
    #[test]
    fn earlier_releases_reject_it_for_every_type() {
        macro_rules! assert_refused {
            ($bytes:expr; $($type:ty),+) => {
                $(assert!(decode_positional::<$type>($bytes).is_err(), stringify!($type));)+
            };
        }
        for len in 0..300 {
            let bytes = encoded(&"\0".repeat(len));
            assert_refused!(&bytes; (), bool, char, u8, u16, u64, i128, f64, String, Vec<u8>);
            assert_refused!(&bytes; Option<u8>, [u8; 32], ([u8; 32], f64, Vec<u8>), (u8, String));
        }
    }

    #[test]
    fn header_grows_if_bincode_would_misread_value() {
        type Key = [[u8; 32]; 4];
        let mut lengthened = 0;
        // Each `0x80` takes one byte more than a zero, so one of these has the length of a `Key`.
        for large in 0..32 {
            let mut key = [[0_u8; 32]; 1];
            key[0][..large].fill(0x80);
            let mut bytes = encode(&(key, [0_u8; 20]), 999).unwrap();
            let is_misread = |bytes: &[u8]| decode_positional::<Key>(bytes).is_ok();
            lengthened += usize::from(is_misread(&bytes));
            disambiguate(&mut bytes, 999, is_misread).unwrap();
            assert!(!is_misread(&bytes));
            assert_eq!(decode_value(&bytes), Ok((key, [0_u8; 20])));
        }
        assert_eq!(lengthened, 1);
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
            assert!(error.contains("128 levels"), "{error}");
        }
    }

    #[test]
    fn claimed_lengths_and_trailing_bytes_are_errors() {
        assert!(decode::<Vec<u64>>(b"\xdd\xff\xff\xff\xff\x01").is_err());
        assert!(decode::<String>(b"\xdb\xff\xff\xff\xffa").is_err());
        assert!(decode::<u8>(b"\x01\x01").unwrap_err().contains("left over"));
    }
}
