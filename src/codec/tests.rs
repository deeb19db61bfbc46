//! Limits and malformed input.

use super::wire::INTERNAL_CONFIG;
use super::*;

#[test]
fn bounded_list_matches_vec_and_rejects_excess_length() {
    let list = AtMost::<u64, 3>::new(vec![1, 300, 2]);
    let bytes = encode(1, &list);
    assert_eq!(bytes, encode(1, &vec![1_u64, 300, 2]));
    assert_eq!(decode(1, &bytes), Ok(list));
    for length in [4, 1 << 20, u64::MAX] {
        let error = decode::<AtMost<u64, 3>>(1, &encode(1, &length)).unwrap_err();
        let MalformedError::Body(reason) = error else {
            panic!("{error}");
        };
        assert!(reason.contains("exceeds its maximum length"), "{reason}");
    }
    // The length is within the limit, but the items are missing.
    assert!(decode::<AtMost<u64, 3>>(1, &encode(1, &3_u64)).is_err());
}

#[test]
fn oversized_value_error_reports_limit() {
    let value = vec![7_u8; 100];
    assert!(encode_value(&value, 101).is_ok());
    assert_eq!(
        encode_value(&value, 100),
        Err(EncodeError::TooLarge { bytes_max: 100 })
    );
}

#[test]
fn serialize_error_message_is_preserved() {
    struct Broken;
    impl Serialize for Broken {
        fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
            Err(serde::ser::Error::custom("the pen is dry"))
        }
    }
    let error = encode_value(&Broken, 100).unwrap_err();
    assert!(error.to_string().contains("the pen is dry"), "{error}");
}

#[test]
fn trailing_bytes_are_an_error() {
    let mut bytes = encode_value(&5_u32, 100).unwrap();
    assert_eq!(decode_value::<u32>(&bytes).unwrap(), 5);
    bytes.push(0);
    assert!(decode_value::<u32>(&bytes).is_err());
    assert!(decode_value::<String>(&[200]).is_err());
}

#[test]
fn internal_types_round_trip_and_reject_malformed_input() {
    let bytes = encode(3, &(7_u64, vec![1_u8, 2]));
    assert_eq!(
        decode::<(u64, Vec<u8>)>(3, &bytes).unwrap(),
        (7, vec![1, 2])
    );
    assert_eq!(
        decode::<(u64, Vec<u8>)>(4, &bytes),
        Err(MalformedError::Version {
            found: 3,
            supported: 4
        })
    );
    let mut long = bytes.clone();
    long.push(0);
    assert_eq!(
        decode::<(u64, Vec<u8>)>(3, &long),
        Err(MalformedError::Trailing(1))
    );
    assert!(decode::<(u64, Vec<u8>)>(3, &bytes[..bytes.len() - 1]).is_err());
    assert_eq!(decode::<u64>(3, &[]), Err(MalformedError::Empty));
}

/// One encoded byte expands to 16 in memory, the worst case for any integer.
#[test]
fn values_with_worst_case_expansion_are_decoded() {
    for count in [SMALL_VALUE_BYTES_MAX - 5, SMALL_VALUE_BYTES_MAX] {
        let value = vec![1_u128; count];
        let bytes = encode_value(&value, VALUE_BYTES_CAP).unwrap();
        assert_eq!(
            bytes.len() <= SMALL_VALUE_BYTES_MAX,
            count < SMALL_VALUE_BYTES_MAX
        );
        assert_eq!(decode_value::<Vec<u128>>(&bytes), Ok(value));
    }
}

#[test]
fn small_value_with_huge_length_prefix_is_rejected() {
    let length_prefix = |bytes: u32| [&[252][..], &bytes.to_le_bytes()].concat();
    let limit = SMALL_VALUE_DECODE_BYTES_MAX as u32;
    let error = decode_value::<String>(&length_prefix(limit))
        .unwrap_err()
        .reason;
    assert!(error.contains("too much memory"), "{error}");
    let error = decode_value::<String>(&length_prefix(limit / 2))
        .unwrap_err()
        .reason;
    assert!(error.contains("ends too early"), "{error}");
}

#[test]
fn excess_length_prefix_is_rejected_before_allocation() {
    let mut bytes = vec![0];
    bincode::encode_into_std_write(u64::MAX / 2, &mut bytes, INTERNAL_CONFIG).unwrap();
    assert!(decode::<Vec<u8>>(0, &bytes).is_err());
}
