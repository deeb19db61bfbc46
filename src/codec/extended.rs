//! Room for more in an encoding that old builds know.

use bincode::{Decode, Encode};

/// A `T` that an old build may have encoded, with `more` that only newer builds know.
///
/// `more` is encoded in front, after a zero, and only if it says anything. So the encoding of a
/// `T` must begin with a number or a length that is not zero.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Grown<T, More> {
    pub base: T,
    pub(crate) more: More,
}

impl<T, More: Default> From<T> for Grown<T, More> {
    fn from(base: T) -> Self {
        let more = More::default();
        Self { base, more }
    }
}

impl<T, More> std::ops::Deref for Grown<T, More> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.base
    }
}

impl<T, More> std::ops::DerefMut for Grown<T, More> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.base
    }
}

impl<T: Encode, More: Encode + Default + PartialEq> Encode for Grown<T, More> {
    fn encode<E: bincode::enc::Encoder>(
        &self,
        encoder: &mut E,
    ) -> Result<(), bincode::error::EncodeError> {
        if self.more != More::default() {
            0_u8.encode(encoder)?;
            self.more.encode(encoder)?;
        }
        self.base.encode(encoder)
    }
}

impl<C, T: Decode<C>, More: Decode<C> + Default> Decode<C> for Grown<T, More> {
    fn decode<D: bincode::de::Decoder<Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, bincode::error::DecodeError> {
        use bincode::de::read::Reader;
        // All that is decoded here lies in memory: there is always something to peek at.
        let begins_with_zero = |left: &mut D| left.reader().peek_read(1) == Some(&[0]);
        let more = if begins_with_zero(decoder) {
            u8::decode(decoder)?;
            More::decode(decoder)?
        } else {
            More::default()
        };
        // bincode also reads a zero in 3, 5 or 9 bytes. It would write it back in one.
        let is_long_zero = [(251, 3), (252, 5), (253, 9)].iter().any(|&(mark, bytes)| {
            let next = decoder.reader().peek_read(bytes).unwrap_or_default();
            next.first() == Some(&mark) && next[1..].iter().all(|byte| *byte == 0)
        });
        if is_long_zero || begins_with_zero(decoder) {
            let what = "a zero in front of a part that cannot begin with one";
            return Err(bincode::error::DecodeError::Other(what));
        }
        let base = T::decode(decoder)?;
        Ok(Self { base, more })
    }
}

impl<'de, C, T: Decode<C>, More: Decode<C> + Default> bincode::BorrowDecode<'de, C>
    for Grown<T, More>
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
    fn old_encoding_is_read_and_nothing_new_is_written_that_says_nothing() {
        type Now = Grown<(String, u8), Option<u64>>;
        let old = ("text".to_string(), 7);
        let plain = Now::from(old.clone());
        assert_eq!(encode(1, &plain), encode(1, &old));
        let mut grown = plain.clone();
        grown.more = Some(300);
        for value in [plain, grown] {
            assert_eq!(decode::<Now>(1, &encode(1, &value)), Ok(value));
        }
        let nameless = encode(1, &(0_u8, None::<u64>, String::new(), 7_u8));
        assert!(decode::<Now>(1, &nameless).is_err());
    }

    #[test]
    fn zero_in_front_is_refused_in_its_long_forms_too() {
        let read = |number: &[u8]| decode::<Grown<u64, Option<u64>>>(1, &[&[1], number].concat());
        for zero in [
            &[251, 0, 0][..],
            &[252, 0, 0, 0, 0],
            &[253, 0, 0, 0, 0, 0, 0, 0, 0],
        ] {
            assert!(read(zero).is_err(), "{zero:?}");
        }
        for number in [251, 256, 1 << 16, 1 << 24, 1 << 32, 1 << 56] {
            assert_eq!(read(&encode(1, &number)[1..]), Ok(Grown::from(number)));
        }
    }
}
