//! The typed map of write-once slots. Start reading at [`OnceMap`].
//!
//! ```text
//! OnceMap (handle) -> propose, Slot (once) -> subscription -> client
//! Entries, Changes: streams that read pages
//! Changes that have caught up -> dispatcher, waiters
//! ```

mod changes;
mod dispatcher;
mod entries;
mod handle;
mod key;
mod waiters;

use crate::once::{READER, WRITER};

pub use changes::{Change, Changes};
pub use entries::Entries;
pub use handle::OnceMap;
pub use key::MapKey;
#[cfg(test)]
pub(crate) use key::encode_key;

/// A read-write handle to a map.
pub type OnceMapWriter<K, V> = OnceMap<K, V, WRITER>;

/// A read-only handle to a map.
pub type OnceMapReader<K, V> = OnceMap<K, V, READER>;
