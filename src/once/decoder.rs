//! Turns stored bytes into a handle's values, and names its store ID in every failure.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::config::OnceConfig;
use crate::codec::{DecodeError, DecodeFn};
use crate::engine::state_machine::Record;
use crate::id::StoreId;

/// How one handle reads values of type `T`. Its users need no bounds on `T`.
pub(crate) struct Decoder<T> {
    decode: DecodeFn<T>,
    store_id: StoreId,
}

impl<T> Decoder<T> {
    pub(crate) fn new(store_id: &StoreId, config: &OnceConfig) -> Self
    where
        T: Serialize + DeserializeOwned,
    {
        Self {
            decode: config.decode_fn(),
            store_id: store_id.clone(),
        }
    }

    pub(crate) fn decode(&self, record: &Record) -> Result<T, DecodeError> {
        (self.decode)(&record.proposal.value).map_err(|error| self.locate(error))
    }

    /// Adds the store ID to an error.
    pub(crate) fn locate(&self, error: DecodeError) -> DecodeError {
        error.in_store(&self.store_id)
    }
}

impl<T> Clone for Decoder<T> {
    fn clone(&self) -> Self {
        Self {
            decode: self.decode,
            store_id: self.store_id.clone(),
        }
    }
}
