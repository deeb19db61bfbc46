//! Backward-compatible extension of a released encoding.

use bincode::{Decode, Encode};

/// bincode's tags for a varint of 16, 32 and 64 bits, each with the length of that varint in bytes.
const LONG_VARINTS: [(u8, usize); 3] = [(251, 3), (252, 5), (253, 9)];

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
    fn encode<E: bincode::enc::Encoder>(
        &self,
        encoder: &mut E,
    ) -> Result<(), bincode::error::EncodeError> {
        if self.extension != Extension::default() {
            0_u8.encode(encoder)?;
            self.extension.encode(encoder)?;
        }
        self.base.encode(encoder)
    }
}

impl<C, T: Decode<C>, Extension: Decode<C> + Default> Decode<C> for Extended<T, Extension> {
    fn decode<D: bincode::de::Decoder<Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, bincode::error::DecodeError> {
        use bincode::de::read::Reader;

        // `peek_read` is reliable here, because the input is always a slice.
        let begins_with_zero = |input: &mut D| input.reader().peek_read(1) == Some(&[0]);
        let extension = if begins_with_zero(decoder) {
            u8::decode(decoder)?;
            Extension::decode(decoder)?
        } else {
            Extension::default()
        };

        // The base must not begin with a zero. bincode also accepts a zero as a 3, 5 or 9-byte
        // varint, which would be re-encoded as one byte and then mistaken for the marker.
        let is_long_zero = LONG_VARINTS.iter().any(|&(tag, bytes)| {
            let next = decoder.reader().peek_read(bytes).unwrap_or_default();
            next.first() == Some(&tag) && next[1..].iter().all(|byte| *byte == 0)
        });
        if is_long_zero || begins_with_zero(decoder) {
            let message = "unexpected leading zero in an extensible encoding";
            return Err(bincode::error::DecodeError::Other(message));
        }

        let base = T::decode(decoder)?;
        Ok(Self { base, extension })
    }
}

impl<'de, C, T: Decode<C>, Extension: Decode<C> + Default> bincode::BorrowDecode<'de, C>
    for Extended<T, Extension>
{
    fn borrow_decode<D: bincode::de::BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, bincode::error::DecodeError> {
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
