//! The user-facing name of a cell or map.

use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use std::sync::Arc;

use super::UniqueId;

/// The name of a cell: a string, or 32 bytes of your own.
///
/// [`Once`](crate::Once) handles with the same `StoreId` and value type refer to the same cell,
/// anywhere in the cluster. Store IDs are compared by their 32 bytes; the string is kept only for
/// display to operators.
///
/// ```
/// use raft_once::{StoreId, UniqueId};
///
/// let seed = StoreId::from("cluster-seed");
/// assert_eq!(seed, StoreId::from(UniqueId::from("cluster-seed")));
/// assert_eq!(seed.to_string(), "cluster-seed");
/// ```
#[derive(Clone)]
pub struct StoreId {
    id: UniqueId,
    name: Option<Arc<str>>,
}

impl StoreId {
    /// Returns the 32-byte identifier.
    pub fn unique_id(&self) -> UniqueId {
        self.id
    }
}

impl From<&str> for StoreId {
    fn from(name: &str) -> Self {
        Self {
            id: UniqueId::from(name),
            name: Some(Arc::from(name)),
        }
    }
}

impl From<String> for StoreId {
    fn from(name: String) -> Self {
        Self::from(name.as_str())
    }
}

impl From<&String> for StoreId {
    fn from(name: &String) -> Self {
        Self::from(name.as_str())
    }
}

impl FromStr for StoreId {
    type Err = !;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Ok(Self::from(name))
    }
}

impl From<&StoreId> for StoreId {
    fn from(id: &StoreId) -> Self {
        id.clone()
    }
}

impl From<UniqueId> for StoreId {
    fn from(id: UniqueId) -> Self {
        Self { id, name: None }
    }
}

impl From<[u8; 32]> for StoreId {
    fn from(bytes: [u8; 32]) -> Self {
        Self::from(UniqueId::from(bytes))
    }
}

impl AsRef<[u8]> for StoreId {
    fn as_ref(&self) -> &[u8] {
        self.id.as_ref()
    }
}

impl PartialEq for StoreId {
    fn eq(&self, other: &Self) -> bool {
        self.id == other.id
    }
}

impl Eq for StoreId {}

impl Hash for StoreId {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.id.hash(state);
    }
}

impl PartialOrd for StoreId {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for StoreId {
    fn cmp(&self, other: &Self) -> Ordering {
        self.id.cmp(&other.id)
    }
}

/// Prints the name, or 64 hexadecimal digits if there is none.
impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Some(name) => f.write_str(name),
            None => self.id.fmt(f),
        }
    }
}

debug_is_display!(StoreId);
