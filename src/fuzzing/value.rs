//! Fuzz target for user values. Any ticket holder can commit arbitrary bytes to a cell, so decoding
//! must be safe.
//!
//! Recursive types are tested only in the self-describing format, because bincode recurses as deep
//! as the input says and would overflow the stack.

use std::collections::{BTreeMap, HashMap};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::codec::{VALUE_BYTES_CAP, decode_value, encode_value, self_describing};

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Shape {
    Nothing,
    Point(f64, char),
    Named {
        name: String,
        tags: BTreeMap<String, Option<i128>>,
    },
    Many(Vec<Option<(u8, String)>>),
}

#[derive(Debug, Serialize, Deserialize)]
enum Tree {
    Leaf(Shape),
    Inner(Box<Tree>),
    Forest(Vec<Tree>),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Tagged {
    Unit,
    Flat {
        id: Option<u64>,
        #[serde(flatten)]
        rest: BTreeMap<String, Tagged>,
    },
}

/// Decodes `body` as a `T` in the self-describing format.
fn check_self_describing<T: DeserializeOwned>(body: &[u8]) {
    let mut bytes = self_describing::encode(&(), VALUE_BYTES_CAP).expect("a header fits");
    bytes.pop();
    bytes.extend_from_slice(body);
    if let Err(error) = decode_value::<T>(&bytes) {
        assert!(!error.reason.contains("panicked"), "{error}");
        assert!(!error.to_string().contains(char::is_control));
    }
}

/// Decodes the bytes as a `T` and, on success, checks that the value round-trips.
fn check_round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    match decode_value::<T>(bytes) {
        Ok(value) => {
            let reencoded =
                encode_value(&value, VALUE_BYTES_CAP).expect("a decoded value can be encoded");
            let is_shortest =
                reencoded.len() <= bytes.len() || self_describing::body(bytes).is_some();
            assert!(is_shortest, "the shortest form is written");
            let value = decode_value::<T>(&reencoded).expect("an encoded value can be decoded");
            // Compare only lengths: values may contain NaN, and a `HashMap` has no stable byte
            // order.
            let last =
                encode_value(&value, VALUE_BYTES_CAP).expect("a decoded value can be encoded");
            assert_eq!(last.len(), reencoded.len());
        }
        Err(error) => assert!(error.to_string().contains("the committed value")),
    }
}

/// Decodes a value of the type that the first byte selects.
pub(crate) fn value(bytes: &[u8]) {
    let Some((&kind, bytes)) = bytes.split_first() else {
        return;
    };
    match kind % 14 {
        0 => check_round_trip::<u64>(bytes),
        1 => check_round_trip::<String>(bytes),
        2 => check_round_trip::<Vec<u8>>(bytes),
        3 => check_round_trip::<Vec<String>>(bytes),
        4 => check_round_trip::<(i8, u16, i32, i64, u128, f32, bool, char)>(bytes),
        5 => check_round_trip::<Option<Box<[u32]>>>(bytes),
        6 => check_round_trip::<BTreeMap<String, Vec<u64>>>(bytes),
        7 => check_round_trip::<HashMap<u8, (u128, [u64; 8])>>(bytes),
        8 => check_round_trip::<Vec<Result<std::net::SocketAddr, std::time::Duration>>>(bytes),
        9 => check_round_trip::<Shape>(bytes),
        10 => check_self_describing::<Tree>(bytes),
        11 => check_self_describing::<Tagged>(bytes),
        12 => check_self_describing::<BTreeMap<String, Vec<u64>>>(bytes),
        _ => check_self_describing::<Vec<(u128, std::net::SocketAddr, char)>>(bytes),
    }
}
