//! The typed map of write-once slots. Start reading at [`OnceMap`].
//!
//! ```text
//! OnceMap (handle) -> SlotWriter (once) -> subscription -> client
//! Entries, Changes: streams that read pages
//! ```

mod changes;
mod entries;
mod handle;
mod key;

use serde::de::DeserializeOwned;

use crate::codec::{DecodeError, decode_value};
use crate::engine::state_machine::Record;
use crate::once::{READER, ReadError, WRITER};

pub use changes::{Change, Changes};
pub use entries::Entries;
pub use handle::OnceMap;
pub use key::MapKey;

/// A handle that reads and writes.
pub type OnceMapWriter<K, V> = OnceMap<K, V, WRITER>;

/// A handle that only reads. It has no method that writes.
pub type OnceMapReader<K, V> = OnceMap<K, V, READER>;

fn decode<V: DeserializeOwned>(record: &Record) -> Result<V, DecodeError> {
    decode_value(&record.proposal.value)
}

fn value_of<V: DeserializeOwned>(record: &Record) -> Result<V, ReadError> {
    decode(record).map_err(ReadError::Decode)
}
