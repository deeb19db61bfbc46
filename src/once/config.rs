//! Per-handle configuration of cells and maps.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{EncodeError, Encoding, VALUE_BYTES_CAP, encode_readable_value};

/// Configuration of a cell, for [`Once::writer_with_config`] and [`Once::reader_with_config`].
///
/// ```
/// use raft_once::{Network, Once, OnceConfig};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let network = Network::new("demo").await?;
/// let config = OnceConfig::new()
///     .type_name("orders.Seed.v1")
///     .value_bytes_max(64 * 1024);
/// let seed = Once::<String>::writer_with_config(&network, "seed", config);
/// # let _ = seed;
/// # Ok(())
/// # }
/// ```
///
/// [`Once::writer_with_config`]: crate::Once::writer_with_config
/// [`Once::reader_with_config`]: crate::Once::reader_with_config
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OnceConfig {
    type_name: Option<String>,
    encoding: Encoding,
    value_bytes_max: usize,
}

impl Default for OnceConfig {
    fn default() -> Self {
        Self {
            type_name: None,
            encoding: Encoding::Auto,
            value_bytes_max: VALUE_BYTES_CAP,
        }
    }
}

impl OnceConfig {
    /// Creates the default configuration.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a stable name for the value type, such as `"orders.Seed.v1"`.
    ///
    /// A cell is identified by its store ID **and** the name of its value type. The default is
    /// [`std::any::type_name`], which contains the module path and can change with the compiler.
    ///
    /// # The hazard of the default
    ///
    /// <div class="warning">
    ///
    /// If you rename the type, move it, or change the compiler, the new build may open **another,
    /// empty cell**. In a rolling upgrade, old and new processes then decide two cells: **two
    /// values, two winners, and no error.**
    ///
    /// Set a name for every cell that outlives one build of your program. Do so in the first
    /// release, because adding a name later also opens a new cell, unless it equals the default.
    ///
    /// </div>
    ///
    /// To change the type under a fixed name, also set the [`encoding`](Self::encoding).
    ///
    /// # Pinning the name later, or after a rename
    ///
    /// A node logs a warning when it decides or waits on a store ID that also exists under another
    /// type name. It checks at most 100 decisions a second, so it can miss a conflict.
    ///
    /// 1. Run `once cells` with an admin ticket. It lists each decided cell with its store ID and
    ///    type name. It omits maps, but the warning gives a map's old name as `decided_as`.
    /// 2. Pass exactly the old name to this method, and deploy that build.
    ///
    /// If the store ID is listed under both names, the new cell is already decided too, and the two
    /// cannot be merged or deleted. Compare their values with `once cells get`, and pin the name of
    /// the one that you keep. Replicas may have acted on the other value, so check what they have
    /// done.
    #[must_use]
    pub fn type_name(mut self, name: impl Into<String>) -> Self {
        self.type_name = Some(name.into());
        self
    }

    /// Sets how this handle encodes the values that it writes. Readers need no setting.
    ///
    /// Values are permanent, so choose [`Encoding::SelfDescribing`] and a
    /// [`type_name`](Self::type_name) for every struct or enum that may change. Do so in your first
    /// release: a value that is already stored keeps its encoding.
    ///
    /// ```
    /// use raft_once::{Encoding, Network, Once, OnceConfig};
    /// use serde::{Deserialize, Serialize};
    ///
    /// #[derive(Serialize, Deserialize)]
    /// struct Old { shards: u32 }
    ///
    /// #[derive(Serialize, Deserialize)]
    /// struct New { #[serde(default)] region: Option<String>, shards: u32 }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// let config = OnceConfig::new()
    ///     .type_name("orders.Genesis")
    ///     .encoding(Encoding::SelfDescribing);
    /// let old = Once::<Old>::writer_with_config(&network, "genesis", config.clone());
    /// old.write(Old { shards: 16 }).await?;
    ///
    /// let new = Once::<New>::reader_with_config(&network, "genesis", config);
    /// assert_eq!(new.wait().await?.shards, 16);
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn encoding(mut self, encoding: Encoding) -> Self {
        self.encoding = encoding;
        self
    }

    /// Sets the maximum encoded size of values written through this handle. The default is 1 MiB,
    /// which also caps `bytes`.
    ///
    /// A larger value is rejected with [`EncodeError::TooLarge`](crate::EncodeError::TooLarge)
    /// before anything is sent. The limit does not apply to reads. Every voter stores the value
    /// permanently, and every node that opens the cell keeps it in memory, so for more than a few
    /// kilobytes, store a digest and an address instead.
    #[must_use]
    pub fn value_bytes_max(mut self, bytes: usize) -> Self {
        self.value_bytes_max = bytes.min(VALUE_BYTES_CAP);
        self
    }

    /// Encodes a value and checks that it can be decoded again.
    pub(crate) fn encode<T: Serialize + DeserializeOwned>(
        &self,
        value: &T,
    ) -> Result<Vec<u8>, EncodeError> {
        encode_readable_value(value, self.encoding, self.value_bytes_max)
    }

    /// Returns the name of `T` that is hashed into the group ID of a cell or map.
    pub(crate) fn type_name_of<T>(&self) -> &str {
        let type_name = self.type_name.as_deref();
        type_name.unwrap_or_else(|| std::any::type_name::<T>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_group_id_matches_reference() {
        let store_id = crate::StoreId::from("cell-0");
        let group =
            crate::admin::GroupId::of_once(store_id, OnceConfig::new().type_name_of::<u64>());
        assert_eq!(
            group.to_string(),
            "acab3b27c7fd6bc2548bc4b45163c63059a1ac2981ea52cb8ccf3818555cefab"
        );
    }

    #[test]
    fn explicit_type_name_overrides_compiler_name() {
        let named = OnceConfig::new().type_name("v1");
        assert_eq!(named.type_name_of::<u64>(), named.type_name_of::<u32>());
        let default = OnceConfig::new();
        assert_ne!(default.type_name_of::<u64>(), default.type_name_of::<u32>());
    }

    #[test]
    fn value_size_limit_is_capped() {
        assert_eq!(OnceConfig::new().value_bytes_max, VALUE_BYTES_CAP);
        let config = OnceConfig::new().value_bytes_max(usize::MAX);
        assert_eq!(config.value_bytes_max, VALUE_BYTES_CAP);
        assert_eq!(OnceConfig::new().value_bytes_max(3).value_bytes_max, 3);
    }
}
