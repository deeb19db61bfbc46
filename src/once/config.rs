//! Per-handle configuration of cells and maps.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec::{self, DecodeFn, EncodeError, Encoding, VALUE_BYTES_CAP, encode_readable_value};
use crate::type_name::{has_same_layout, is_standard, split_pair};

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
    /// The type names that [`beside`](Self::beside) has declared.
    pub(crate) beside: Vec<String>,
    pub(super) is_unchecked: bool,
    encoding: Encoding,
    value_bytes_max: usize,
}

impl Default for OnceConfig {
    fn default() -> Self {
        Self {
            type_name: None,
            beside: Vec::new(),
            is_unchecked: false,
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

    /// Sets the name of the value type, such as `"orders.Seed"`.
    ///
    /// A cell is identified by its store ID and this name. The default is
    /// [`std::any::type_name`], which contains the module path. After you move or rename the type,
    /// its calls therefore fail with a [`TypeConflict`](crate::TypeConflict) that quotes the old
    /// name. Pass that name here to open the same cell again:
    ///
    /// ```
    /// use raft_once::{Network, Once, OnceConfig, OnceError};
    /// # mod old { #[derive(serde::Serialize, serde::Deserialize)] pub struct Owner(pub u32); }
    /// # mod new { #[derive(Clone, serde::Serialize, serde::Deserialize)] pub struct Owner(pub u32); }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// Once::<old::Owner>::writer(&network, "owner").write(old::Owner(1)).await?;
    ///
    /// let moved = Once::<new::Owner>::writer(&network, "owner");
    /// let Err(OnceError::TypeConflict(conflict)) = moved.claim(new::Owner(2)).await else {
    ///     unreachable!("the store ID has a cell of another type");
    /// };
    ///
    /// let config = OnceConfig::new().type_name(conflict.existing());
    /// let owner = Once::<new::Owner>::reader_with_config(&network, "owner", config);
    /// assert_eq!(owner.wait().await?.0, 1);
    /// # network.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// A name that you set from the first release on survives every refactoring. A map's default
    /// name is that of `(K, V)`.
    ///
    /// Values under the name of a [standard type](Encoding::Auto) are in bincode, which records no
    /// type. Under the name `u32`, a newtype of `i64` reads 7 as -4, so keep the type and convert.
    #[must_use]
    pub fn type_name(mut self, name: impl Into<String>) -> Self {
        self.type_name = Some(name.into());
        self
    }

    /// Declares that this cell or map is meant to share its store ID with one of the type `name`,
    /// so that the two cause no [`TypeConflict`](crate::TypeConflict). Call it once for each such
    /// type, and on both handles unless you know which is written first.
    ///
    /// For a map, `name` may also be that of a map of the other kind, or another key type.
    #[must_use]
    pub fn beside(mut self, name: impl Into<String>) -> Self {
        self.beside.push(name.into());
        self
    }

    /// Lets a cell share its store ID with any type. It is for `once cell`, whose user cannot
    /// declare one, and which must agree with the HTTP API.
    #[doc(hidden)]
    #[must_use]
    pub fn unchecked(mut self) -> Self {
        self.is_unchecked = true;
        self
    }

    /// Sets how this handle encodes the values that it writes. A value that is already stored keeps
    /// its encoding, and every handle can read every encoding.
    ///
    /// With the default, [`Encoding::Auto`], your own types are stored with the names of their
    /// fields and variants, so they can change:
    ///
    /// ```
    /// use raft_once::{Network, Once, OnceConfig};
    /// use serde::{Deserialize, Serialize};
    ///
    /// #[derive(Serialize, Deserialize)]
    /// struct Old { shards: u32 }
    ///
    /// #[derive(Serialize, Deserialize)]
    /// struct New { region: Option<String>, shards: u32 }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let network = Network::new("demo").await?;
    /// let config = OnceConfig::new().type_name("orders.Genesis");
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

    /// Settles what `Auto` means for values of type `V`.
    ///
    /// bincode records no type, so it is safe only under a name that changes with the type. A name
    /// that the user has set does not, unless it is a standard one: the HTTP API shares the cells
    /// that are named like a `String`, and they must keep their bytes.
    pub(crate) fn resolve_encoding<V>(mut self) -> Self {
        let is_standard_name = is_standard(self.type_name_of::<V>());
        if self.encoding == Encoding::Auto && is_standard_name && !self.names_other_type::<V>() {
            self.encoding = Encoding::Bincode;
        }
        self
    }

    /// Returns how a handle with this configuration reads values.
    pub(super) fn decode_fn<T: Serialize + DeserializeOwned>(&self) -> DecodeFn<T> {
        match self.encoding {
            Encoding::Auto if self.names_other_type::<T>() => codec::decode_named,
            Encoding::Auto | Encoding::Bincode => codec::decode_unless_renamed,
            Encoding::SelfDescribing => codec::decode_value,
        }
    }

    /// Returns whether the pinned name shows a standard value type whose bincode the standard type
    /// `V` would misread, as after `u32` has become `i64` under the name `"(app::Tenant, u32)"`.
    fn names_other_type<V>(&self) -> bool {
        let (Some(pinned), own) = (self.type_name.as_deref(), std::any::type_name::<V>()) else {
            return false;
        };

        // A cell is named after its value, and a map after the pair of its key and value.
        let shown = split_pair(pinned).map_or(pinned, |(_, value)| value);
        let is_alike = has_same_layout(pinned, own) || has_same_layout(shown, own);
        !is_alike && is_standard(shown) && is_standard(own)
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
