//! Names of things: stores, groups, nodes, versions, proposals.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::codec::{Decode, Encode};

mod store_id;

pub use store_id::StoreId;

/// A 32-byte identifier made from a string, from raw bytes, or derived from another one.
///
/// A string of exactly 64 hexadecimal digits stands for those 32 bytes; any other string is
/// hashed with blake3.
///
/// ```
/// use raft_once::UniqueId;
///
/// let id = UniqueId::from("config-seed");
/// assert_eq!(UniqueId::from(id.to_string().as_str()), id);
/// assert_ne!(id.derive("a"), id.derive("b"));
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct UniqueId([u8; 32]);

impl UniqueId {
    /// The identifier with exactly these bytes.
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The 32 bytes of this identifier.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// A new identifier that depends on this one and on `with`: `blake3(self || with)`.
    pub fn derive(&self, with: impl AsRef<[u8]>) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.0);
        hasher.update(with.as_ref());
        Self(*hasher.finalize().as_bytes())
    }
}

impl AsRef<[u8]> for UniqueId {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl From<&str> for UniqueId {
    fn from(name: &str) -> Self {
        match unhex(name) {
            Some(bytes) => Self(bytes),
            None => Self(*blake3::hash(name.as_bytes()).as_bytes()),
        }
    }
}

impl From<String> for UniqueId {
    fn from(name: String) -> Self {
        Self::from(name.as_str())
    }
}

impl From<&String> for UniqueId {
    fn from(name: &String) -> Self {
        Self::from(name.as_str())
    }
}

impl From<[u8; 32]> for UniqueId {
    fn from(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }
}

impl FromStr for UniqueId {
    type Err = std::convert::Infallible;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Ok(Self::from(name))
    }
}

impl fmt::Display for UniqueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&self.0, f)
    }
}

impl fmt::Debug for UniqueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&self.0, f)
    }
}

fn write_hex(bytes: &[u8], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
}

/// 64 hexadecimal digits as 32 bytes, or `None`.
fn unhex(text: &str) -> Option<[u8; 32]> {
    blake3::Hash::from_hex(text).ok().map(Into::into)
}

/// How the id of a map's group ends, and those of groups of tasks, of jobs and of leases.
const MAP_MARK: [u8; 8] = *b"once-map";
const TASKS_MARK: [u8; 8] = *b"oncetask";
const JOBS_MARK: [u8; 8] = *b"oncejobs";
const LEASES_MARK: [u8; 8] = *b"oncelock";

/// What a group holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupKind {
    /// One slot.
    Cell,
    /// Any number of slots.
    Map,
    /// The tasks of a namespace.
    Tasks,
    /// The jobs of a namespace.
    Jobs,
    /// The leases of a namespace.
    Leases,
}

/// The id of a [`Once`](crate::Once) cell, of an [`OnceMap`](crate::OnceMap), or of a namespace of
/// [tasks](crate::task) or [leases](crate::lease).
///
/// For a cell it is derived from the store id and the name of the value type, byte for byte the
/// same on every node and in every version of this library.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct GroupId(UniqueId);

impl GroupId {
    /// What belongs to the network itself. No hash has these bytes.
    pub(crate) const NETWORK: Self = Self::from_bytes([0; 32]);

    /// The id of the cell `store_id` with values of the type called `type_name`.
    #[doc(hidden)]
    pub fn of_once(store_id: impl AsRef<[u8]>, type_name: &str) -> Self {
        Self(
            UniqueId::from("mosaik_collections_once")
                .derive(store_id)
                .derive(type_name),
        )
    }

    /// The id of the map `store_id` with slots of the type called `type_name`.
    ///
    /// Its last bytes say that it is a map. So a voter that meets the id for the first time knows
    /// what may be proposed there. The chance that the id of a cell ends so is 1 in 2^64.
    #[doc(hidden)]
    pub fn of_map(store_id: impl AsRef<[u8]>, type_name: &str) -> Self {
        let derived = UniqueId::from("raft_once_map")
            .derive(store_id)
            .derive(type_name);
        Self::marked(derived, MAP_MARK)
    }

    /// Returns the internal map that holds the first type name of each map's store ID.
    pub(crate) fn map_types() -> Self {
        Self::of_map("raft-once/map-types", "type name")
    }

    /// The id of the tasks of a namespace. Its last bytes say so, as those of a map.
    #[doc(hidden)]
    pub fn of_tasks(namespace: &str) -> Self {
        let derived = UniqueId::from("raft_once_tasks").derive(namespace);
        Self::marked(derived, TASKS_MARK)
    }

    /// The id of the jobs of a namespace. Its last bytes say so, as those of a map.
    pub(crate) fn of_jobs(namespace: &str) -> Self {
        let derived = UniqueId::from("raft_once_jobs").derive(namespace);
        Self::marked(derived, JOBS_MARK)
    }

    /// The id of the leases of a namespace. Its last bytes say so, as those of a map.
    #[doc(hidden)]
    pub fn of_leases(namespace: &str) -> Self {
        let derived = UniqueId::from("raft_once_leases").derive(namespace);
        Self::marked(derived, LEASES_MARK)
    }

    fn marked(derived: UniqueId, mark: [u8; 8]) -> Self {
        let mut bytes = *derived.as_bytes();
        bytes[32 - mark.len()..].copy_from_slice(&mark);
        Self::from_bytes(bytes)
    }

    #[doc(hidden)]
    pub fn kind(&self) -> GroupKind {
        let bytes = self.as_bytes();
        if bytes.ends_with(&MAP_MARK) {
            GroupKind::Map
        } else if bytes.ends_with(&TASKS_MARK) {
            GroupKind::Tasks
        } else if bytes.ends_with(&JOBS_MARK) {
            GroupKind::Jobs
        } else if bytes.ends_with(&LEASES_MARK) {
            GroupKind::Leases
        } else {
            GroupKind::Cell
        }
    }

    /// It is a map's: its slots have names, and there is no limit to their number.
    pub(crate) fn is_map(&self) -> bool {
        self.kind() == GroupKind::Map
    }

    pub(crate) fn is_tasks(&self) -> bool {
        self.kind() == GroupKind::Tasks
    }

    pub(crate) fn is_jobs(&self) -> bool {
        self.kind() == GroupKind::Jobs
    }

    pub(crate) fn is_leases(&self) -> bool {
        self.kind() == GroupKind::Leases
    }

    /// It is that of one slot.
    pub(crate) fn is_cell(&self) -> bool {
        self.kind() == GroupKind::Cell
    }

    /// The id with exactly these bytes.
    pub(crate) const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(UniqueId::from_bytes(bytes))
    }

    /// The 32 bytes of this identifier.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        self.0.as_bytes()
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The first 8 digits: enough for a person to tell groups apart in a log.
impl fmt::Debug for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&self.as_bytes()[..4], f)
    }
}

/// The identity of a network: random, drawn at its first start. Two networks may share a name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct NetworkId(pub(crate) [u8; 16]);

impl fmt::Display for NetworkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&self.0, f)
    }
}

impl fmt::Debug for NetworkId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&self.0[..4], f)
    }
}

/// The identity of a node on its network. A voter's is random and belongs to its data directory;
/// an observer's is a hash of its key, which is new at each start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct NodeId(u64);

impl NodeId {
    /// The id of an observer with this key.
    pub(crate) fn of_key(key: &[u8; 32]) -> Self {
        let hash = blake3::derive_key("raft-once observer id v1", key);
        Self::from_hash(&hash)
    }

    /// The id of a new data directory.
    pub(crate) fn from_random(bytes: [u8; 8]) -> Self {
        Self(u64::from_le_bytes(bytes).max(1))
    }

    fn from_hash(hash: &[u8; 32]) -> Self {
        let mut first = [0; 8];
        first.copy_from_slice(&hash[..8]);
        Self(u64::from_le_bytes(first).max(1))
    }

    #[doc(hidden)]
    pub const fn from_u64(id: u64) -> Self {
        Self(id)
    }

    /// The id as a number, never zero.
    pub const fn as_u64(self) -> u64 {
        self.0
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Serializes types as their hexadecimal `Display` form, which survives JSON's 53-bit numbers.
macro_rules! serde_as_hex {
    ($($type:ty: $parse:expr;)+) => {$(
        impl Serialize for $type {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let parse: fn(&str) -> Option<Self> = $parse;
                let id = parse(&String::deserialize(deserializer)?);
                id.ok_or_else(|| de::Error::custom("expected an ID in hexadecimal digits"))
            }
        }
    )+};
}

serde_as_hex! {
    UniqueId: |text| unhex(text).map(Self);
    GroupId: |text| unhex(text).map(Self::from_bytes);
    NodeId: |text| u64::from_str_radix(text, 16).ok().filter(|id| *id > 0).map(Self);
}

/// A position in the history of one cell: the log index of a committed command.
///
/// Every acknowledged write has one, whether it won or was ignored; a later write has a greater
/// one. [`Version::ZERO`] stands for a cell to which nothing was written yet.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Encode,
    Decode,
    Serialize,
    Deserialize,
)]
#[serde(transparent)]
pub struct Version(u64);

impl Version {
    /// The version of a cell to which nothing was ever written.
    pub const ZERO: Self = Self(0);

    /// The version with this number.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// The version as a number.
    pub const fn as_u64(self) -> u64 {
        self.0
    }
}

impl From<Version> for u64 {
    fn from(version: Version) -> Self {
        version.0
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The identity of one proposal. All retries of a proposal carry the same one, so that the
/// proposer of a decided value is known to have won, however often it asked.
///
/// It never outlives its process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ProposalId {
    pub random: [u8; 16],
    node: NodeId,
    boot: [u8; 16],
    value_hash: [u8; 32],
}

impl ProposalId {
    pub fn new(random: [u8; 16], node: NodeId, boot: [u8; 16], value: &[u8]) -> Self {
        Self {
            random,
            node,
            boot,
            value_hash: *blake3::hash(value).as_bytes(),
        }
    }

    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    /// It was made for exactly this value.
    pub(crate) fn is_of(&self, value: &[u8]) -> bool {
        self.value_hash == *blake3::hash(value).as_bytes()
    }
}

impl fmt::Debug for ProposalId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&self.random[..8], f)
    }
}

#[cfg(test)]
mod tests;
