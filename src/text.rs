//! Turns the bytes of a file into text, however an editor or a shell has saved it.

use encoding_rs::UTF_8;

/// Decodes UTF-8, or the encoding that a byte-order mark names, and drops that mark. Returns `None`
/// if the bytes are malformed.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    (!is_malformed).then(|| text.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn utf_8_and_utf_16_with_byte_order_mark_are_decoded() {
        let utf_16: Vec<u16> = "\u{feff}{\"é\"}".encode_utf16().collect();
        let little = utf_16.iter().flat_map(|unit| unit.to_le_bytes());
        let big = utf_16.iter().flat_map(|unit| unit.to_be_bytes());
        for bytes in [
            "{\"é\"}".as_bytes().to_vec(),
            "\u{feff}{\"é\"}".as_bytes().to_vec(),
            little.collect(),
            big.collect(),
        ] {
            assert_eq!(decode(&bytes).unwrap(), "{\"é\"}", "{bytes:?}");
        }

        for bytes in [&b"\xff\xfe{"[..], b"\xe9", b"\xff\xfe\x00\xd8"] {
            assert_eq!(decode(bytes), None, "{bytes:?}");
        }
    }
}
