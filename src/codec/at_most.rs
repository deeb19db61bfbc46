//! A length-bounded list for messages from peers. It is encoded as a `Vec`, but a forged length
//! prefix cannot force a large allocation.

use bincode::de::{BorrowDecoder, Decoder};
use bincode::error::DecodeError;
use bincode::{BorrowDecode, Decode, Encode};

/// A list of at most `MAX` items. Decoding rejects a greater length before it allocates.
#[derive(Debug, Clone, PartialEq, Eq, Encode)]
pub struct AtMost<T, const MAX: usize>(Vec<T>);

impl<T, const MAX: usize> AtMost<T, MAX> {
    /// Wraps `items`.
    ///
    /// # Panics
    ///
    /// Panics if there are more than `MAX`, because no receiver could decode them.
    pub(crate) fn new(items: Vec<T>) -> Self {
        assert!(items.len() <= MAX, "{} of {MAX} items", items.len());
        Self(items)
    }

    pub(crate) fn into_vec(self) -> Vec<T> {
        self.0
    }
}

impl<T, const MAX: usize> std::ops::Deref for AtMost<T, MAX> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

/// Uses the encoding of a `Vec`.
impl<C, T: Decode<C>, const MAX: usize> Decode<C> for AtMost<T, MAX> {
    fn decode<D: Decoder<Context = C>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let length = u64::decode(decoder)?;
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length > MAX {
            return Err(DecodeError::Other("a list exceeds its maximum length"));
        }

        decoder.claim_container_read::<T>(length)?;
        let mut items = Vec::with_capacity(length);
        for _ in 0..length {
            // Undo this item's share of the claim above, because decoding the item claims it again.
            decoder.unclaim_bytes_read(size_of::<T>());
            items.push(T::decode(decoder)?);
        }
        Ok(Self(items))
    }
}

impl<'de, C, T: Decode<C>, const MAX: usize> BorrowDecode<'de, C> for AtMost<T, MAX> {
    fn borrow_decode<D: BorrowDecoder<'de, Context = C>>(
        decoder: &mut D,
    ) -> Result<Self, DecodeError> {
        Self::decode(decoder)
    }
}
