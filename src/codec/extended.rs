//! Backward-compatible extension of a released encoding.

use bincode::de::read::Reader;
use bincode::de::{BorrowDecoder, Decoder};
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{BorrowDecode, Decode, Encode};

/// Every form in which bincode accepts a zero: as a varint of 8, 16, 32 and 64 bits.
const ZEROS: [&[u8]; 4] = [b"\0", b"\xfb\0\0", b"\xfc\0\0\0\0", b"\xfd\0\0\0\0\0\0\0\0"];

/// A `T` that old builds can decode, with an `extension` that only newer builds know.
///
/// A non-default `extension` is encoded first, after a zero byte as its marker; a default one is
/// omitted. The encoding of `T` must therefore begin with a nonzero number or length.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Extended<T, Extension> {
    pub base: T,
    pub(crate) extension: Extension,
}

impl<T, Extension: Default> From<T> for Extended<T, Extension> {
    fn from(base: T) -> Self {
        let extension = Extension::default();
        Self { base, extension }
    }
}

impl<T, Extension> std::ops::Deref for Extended<T, Extension> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.base
    }
}

impl<T, Extension> std::ops::DerefMut for Extended<T, Extension> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.base
    }
}

impl<T: Encode, Extension: Encode + Default + PartialEq> Encode for Extended<T, Extension> {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        if self.extension != Extension::default() {
            0_u8.encode(encoder)?;
            self.extension.encode(encoder)?;
        }
        self.base.encode(encoder)
    }
}

impl<C, T: Decode<C>, Extension: Decode<C> + Default> Decode<C> for Extended<T, Extension> {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        // `peek_read` is reliable here, because the input is always a slice.
        let begins_with =
            |input: &mut D, bytes: &[u8]| input.reader().peek_read(bytes.len()) == Some(bytes);
        let extension = if begins_with(decoder, &[0]) {
            u8::decode(decoder)?;
            Extension::decode(decoder)?
        } else {
            Extension::default()
        };

        // The base must not begin with a zero. A long one would be re-encoded as one byte, and then
        // mistaken for the marker.
        if ZEROS.iter().any(|zero| begins_with(decoder, zero)) {
            let message = "unexpected leading zero in an extensible encoding";
            return Err(DecodeError::Other(message));
        }

        let base = T::decode(decoder)?;
        Ok(Self { base, extension })
    }
}

impl<'de, C, T: Decode<C>, Extension: Decode<C> + Default> BorrowDecode<'de, C>
    for Extended<T, Extension>
{
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, DecodeError> {
        Self::decode(decoder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};

    #[test]
    fn default_extension_keeps_old_encoding() {
        type Current = Extended<(String, u8), Option<u64>>;
        let old = ("text".to_string(), 7);
        let plain = Current::from(old.clone());
        assert_eq!(encode(1, &plain), encode(1, &old));
        let mut extended = plain.clone();
        extended.extension = Some(300);
        for value in [plain, extended] {
            assert_eq!(decode::<Current>(1, &encode(1, &value)), Ok(value));
        }
        let nameless = encode(1, &(0_u8, None::<u64>, String::new(), 7_u8));
        assert!(decode::<Current>(1, &nameless).is_err());
    }

    #[test]
    fn non_canonical_leading_zero_is_rejected() {
        let read =
            |number: &[u8]| decode::<Extended<u64, Option<u64>>>(1, &[&[1], number].concat());
        for zero in [
            &[251, 0, 0][..],
            &[252, 0, 0, 0, 0],
            &[253, 0, 0, 0, 0, 0, 0, 0, 0],
        ] {
            assert!(read(zero).is_err(), "{zero:?}");
        }
        for number in [251, 256, 1 << 16, 1 << 24, 1 << 32, 1 << 56] {
            assert_eq!(read(&encode(1, &number)[1..]), Ok(Extended::from(number)));
        }
    }
}
