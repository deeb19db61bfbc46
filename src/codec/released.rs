//! Golden tests for released formats, which must never change because old releases are still
//! running.
//!
//! Each module with formats has a test `tests/released.rs` and a file `released.txt`. The test
//! encodes a sample of each kind. The file has one line per sample: its name, and the bytes that
//! 0.1.0, or the release that introduced it, produced. Never change a released line. For a new
//! kind, add a sample to the test, which then prints the line to append.

use std::collections::BTreeMap;
use std::fmt::{Debug, Write};

use super::{Decode, Encode, MalformedError};

/// The name of a format, and its sample as text.
pub(crate) type Line = (String, String);

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        text
    })
}

/// Returns the golden line for `value`, and checks that it round-trips.
pub(crate) fn line<T: PartialEq + Debug>(
    name: &str,
    value: &T,
    encode: impl Fn(&T) -> Vec<u8>,
    decode: impl Fn(&[u8]) -> Result<T, MalformedError>,
) -> Line {
    let bytes = encode(value);
    assert_eq!(decode(&bytes).as_ref(), Ok(value), "{name}");
    (name.into(), hex(&bytes))
}

/// Returns the golden line for a part of a message.
pub(crate) fn part<T: PartialEq + Debug + Encode + Decode<()>>(name: &str, value: T) -> Line {
    let encode = |value: &T| super::encode(1, value);
    line(name, &value, encode, |bytes| super::decode(1, bytes))
}

/// Asserts that `lines` match `text`, the contents of the golden file at `file`.
pub(crate) fn check(file: &str, text: &str, lines: &[Line]) {
    let released = text.lines().filter(|line| !line.starts_with('#'));
    let released = released.map(|line| line.split_once(": ").expect("a name and a sample"));
    let mut released: BTreeMap<&str, &str> = released.collect();
    let mut errors = Vec::new();
    let mut missing_lines = String::new();
    for (name, actual) in lines {
        match released.remove(name.as_str()) {
            Some(expected) if expected == actual => {}
            Some(expected) => errors.push(format!(
                "{name}: this has changed, but programs of old releases still run.\n\
                 Leave it as it is, and add a new kind beside it.\n  was {expected}\n  is  {actual}"
            )),
            None => missing_lines += &format!("{name}: {actual}\n"),
        }
    }
    for (name, expected) in released {
        errors.push(format!(
            "{name}: no test produces this sample any more: {expected}"
        ));
    }
    if !missing_lines.is_empty() {
        errors.push(format!("Add at the end of {file}:\n{missing_lines}"));
    }
    assert!(errors.is_empty(), "\n{}\n", errors.join("\n"));
}

/// User values in the positional format, which has no field names.
mod values {
    use std::time::Duration;

    use serde::{Deserialize, Serialize, de::DeserializeOwned};

    use super::*;
    use crate::codec::{VALUE_BYTES_CAP, decode_value, encode_value};
    use crate::map::MapKey;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Shape {
        Nothing,
        Point(f64, char),
        Named {
            name: String,
            tags: Vec<Option<i128>>,
        },
    }

    fn value<T: PartialEq + Debug + Serialize + DeserializeOwned>(name: &str, value: T) -> Line {
        let encode = |value: &T| encode_value(value, VALUE_BYTES_CAP).unwrap();
        line(name, &value, encode, |bytes| {
            decode_value(bytes).map_err(|error| MalformedError::Body(error.reason))
        })
    }

    /// Returns the golden line for a map key. A changed encoding would address another slot.
    fn key<K: PartialEq + Debug + MapKey>(name: &str, key: K) -> Line {
        let mut bytes = Vec::new();
        key.encode(&mut bytes);
        assert_eq!(K::decode(&mut &bytes[..]), Some(key), "{name}");
        (format!("key, {name}"), hex(&bytes))
    }

    #[test]
    fn user_values_match_released_bytes() {
        let named = Shape::Named {
            name: "n".into(),
            tags: vec![None, Some(-1)],
        };
        let lines = [
            value("u8", 200_u8),
            value(
                "u64 of each length",
                [0_u64, 250, 251, 65_535, 65_536, 1 << 32],
            ),
            value(
                "i64 of each length",
                [0_i64, -1, 125, -126, 32_767, i64::MIN],
            ),
            value("u128", u128::MAX),
            value("floats", (1.5_f32, -0.25_f64)),
            value("bool, char", (true, 'é', '\u{1f600}')),
            value("String", "text".to_owned()),
            value("bytes", vec![1_u8, 2, 255]),
            value("Option", (None::<u32>, Some(7_u32))),
            value(
                "map",
                BTreeMap::from([("a".to_owned(), vec![1_u32]), ("b".to_owned(), vec![])]),
            ),
            value("unit", ()),
            value("Duration", Duration::from_millis(1_500)),
            value(
                "address",
                "[::1]:7400".parse::<std::net::SocketAddr>().unwrap(),
            ),
            value("Result", [Ok(1_u16), Err("no".to_owned())]),
            value("enum", vec![Shape::Nothing, Shape::Point(0.5, 'x'), named]),
            key("numbers", (1_u8, 300_u16, 70_000_u32, 1_u64 << 40)),
            key(
                "numbers with a sign",
                (-1_i8, 300_i16, -70_000_i32, i64::MIN),
            ),
            key("large numbers", (1_u128, -1_i128)),
            key("bool, char", (true, 'é')),
            key("texts", ("a\0b".to_owned(), vec![0_u8, 255], [1_u8, 2])),
        ];
        check(
            "src/codec/released.txt",
            include_str!("released.txt"),
            &lines,
        );
    }
}
