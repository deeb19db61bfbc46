//! Identifiers of stores, groups, clusters, nodes, versions and proposals.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;
use std::sync::LazyLock;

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
    /// Creates an identifier from exactly these bytes.
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Returns the 32 bytes of this identifier.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Derives a new identifier as `blake3(self || suffix)`.
    pub fn derive(&self, suffix: impl AsRef<[u8]>) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(&self.0);
        hasher.update(suffix.as_ref());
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
    type Err = !;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Ok(Self::from(name))
    }
}

impl fmt::Display for UniqueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&self.0, f)
    }
}

debug_is_display!(UniqueId);

fn write_hex(bytes: &[u8], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
}

/// Parses exactly 64 hexadecimal digits.
fn unhex(text: &str) -> Option<[u8; 32]> {
    blake3::Hash::from_hex(text).ok().map(Into::into)
}

/// The last 8 bytes of a group ID encode its kind. A cell's ID has no tag.
const MAP_TAG: [u8; 8] = *b"once-map";
const EXPIRING_MAP_TAG: [u8; 8] = *b"once-ttl";
const TASKS_TAG: [u8; 8] = *b"oncetask";
const JOBS_TAG: [u8; 8] = *b"oncejobs";
const LEASES_TAG: [u8; 8] = *b"oncelock";

/// What a group contains.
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
    /// Any number of slots whose entries expire.
    ExpiringMap,
}

/// The ID of a [`Once`](crate::Once) cell, of an [`OnceMap`](crate::OnceMap), or of a namespace of
/// [tasks](crate::task) or [leases](crate::lease).
///
/// A cell's ID is derived from its store ID and the name of its value type. It is identical on
/// every node and in every version of this library:
///
/// ```text
/// UniqueId::from("mosaik_collections_once").derive(store_id).derive(type_name)
/// ```
///
/// `from(s)` decodes `s` if it is 64 hexadecimal digits and otherwise hashes it with BLAKE3, and
/// `derive(x)` is `blake3(self || x)`. The store ID `"cell-0"` with the type `u64` gives
/// `acab3b27c7fd6bc2548bc4b45163c63059a1ac2981ea52cb8ccf3818555cefab`.
///
/// The first string comes from the crate mosaik, whose `Once` was the model for this library's.
/// Every stored cell's ID depends on it, so it can never change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct GroupId(UniqueId);

impl GroupId {
    /// The group for cluster-wide state. In practice, no hash is all zeros.
    pub(crate) const NETWORK: Self = Self::from_bytes([0; 32]);

    /// Returns the ID of the cell `store_id` with the value type `type_name`.
    pub(crate) fn of_once(store_id: impl AsRef<[u8]>, type_name: &str) -> Self {
        static ROOT: LazyLock<UniqueId> = LazyLock::new(|| "mosaik_collections_once".into());
        Self(ROOT.derive(store_id).derive(type_name))
    }

    /// Returns the ID of the map `store_id` with slots of the type `type_name`.
    ///
    /// Its tag lets a voter validate proposals for a group that it has never seen. A cell's ID ends
    /// with the same bytes with probability 2^-64.
    pub(crate) fn of_map(store_id: impl AsRef<[u8]>, type_name: &str) -> Self {
        let derived = UniqueId::from("raft_once_map")
            .derive(store_id)
            .derive(type_name);
        Self::tagged(derived, MAP_TAG)
    }

    /// Returns the ID of the expiring map `store_id`. Releases without such maps cannot derive it,
    /// so they never cache one of its values as permanent.
    pub(crate) fn of_expiring_map(store_id: impl AsRef<[u8]>, type_name: &str) -> Self {
        let derived = UniqueId::from("raft_once_expiring_map")
            .derive(store_id)
            .derive(type_name);
        Self::tagged(derived, EXPIRING_MAP_TAG)
    }

    /// Returns the internal map that holds the first type name of each map's store ID.
    pub(crate) fn map_types() -> Self {
        Self::of_map("raft-once/map-types", "type name")
    }

    /// Returns the tagged ID of a namespace's tasks.
    #[doc(hidden)]
    pub fn of_tasks(namespace: &str) -> Self {
        let derived = UniqueId::from("raft_once_tasks").derive(namespace);
        Self::tagged(derived, TASKS_TAG)
    }

    /// Returns the tagged ID of a namespace's jobs.
    pub(crate) fn of_jobs(namespace: &str) -> Self {
        let derived = UniqueId::from("raft_once_jobs").derive(namespace);
        Self::tagged(derived, JOBS_TAG)
    }

    /// Returns the tagged ID of a namespace's leases.
    #[doc(hidden)]
    pub fn of_leases(namespace: &str) -> Self {
        let derived = UniqueId::from("raft_once_leases").derive(namespace);
        Self::tagged(derived, LEASES_TAG)
    }

    fn tagged(derived: UniqueId, tag: [u8; 8]) -> Self {
        let mut bytes = *derived.as_bytes();
        bytes[32 - tag.len()..].copy_from_slice(&tag);
        Self::from_bytes(bytes)
    }

    pub(crate) fn kind(&self) -> GroupKind {
        match self.as_bytes().last_chunk() {
            Some(&MAP_TAG) => GroupKind::Map,
            Some(&TASKS_TAG) => GroupKind::Tasks,
            Some(&JOBS_TAG) => GroupKind::Jobs,
            Some(&LEASES_TAG) => GroupKind::Leases,
            Some(&EXPIRING_MAP_TAG) => GroupKind::ExpiringMap,
            _ => GroupKind::Cell,
        }
    }

    /// Returns whether this is a map of permanent slots.
    pub(crate) fn is_map(&self) -> bool {
        self.kind() == GroupKind::Map
    }

    pub(crate) fn is_expiring_map(&self) -> bool {
        self.kind() == GroupKind::ExpiringMap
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

    /// Returns whether this is a cell, which has a single slot.
    pub(crate) fn is_cell(&self) -> bool {
        self.kind() == GroupKind::Cell
    }

    pub(crate) const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(UniqueId::from_bytes(bytes))
    }

    /// Returns the 32 bytes of this identifier.
    pub const fn as_bytes(&self) -> &[u8; 32] {
        self.0.as_bytes()
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Prints the first 8 hex digits, which suffice to distinguish groups in a log.
impl fmt::Debug for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_hex(&self.as_bytes()[..4], f)
    }
}

/// The identity of a cluster, drawn during bootstrap. Unlike its name, it is unique.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub struct NetworkId(pub(crate) [u8; 16]);

impl NetworkId {
    /// Precedes the last byte of an ID that records its founders' feature level. The ID of an older
    /// release or of a restored cluster is entirely random, and contains this mark with a
    /// probability of 2^-48.
    const LEVEL_MARK: &[u8; 6] = b"\x9d\x3a\xe4\x71\x0b\xc6";
    const LEVEL_MARK_BYTES: Range<usize> = 9..15;
    const LEVEL_BYTE: usize = 15;

    /// Returns the ID of a new cluster whose founders all support `level`.
    ///
    /// This build does not read the level, because it knows none above the floor. A release with a
    /// higher level raises a new cluster to it, and every founder stores the ID before the first
    /// election.
    pub(crate) fn founded_at(level: u32, mut random: [u8; 16]) -> Self {
        random[Self::LEVEL_MARK_BYTES].copy_from_slice(Self::LEVEL_MARK);
        random[Self::LEVEL_BYTE] = u8::try_from(level).unwrap_or(0);
        Self(random)
    }
}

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

/// The identity of a node in its cluster. A voter's is random and belongs to its data directory; an
/// observer's is a hash of its key, which is new at each start.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct NodeId(u64);

impl NodeId {
    /// Returns the ID of the observer with this key.
    pub(crate) fn of_key(key: &[u8; 32]) -> Self {
        let hash = blake3::derive_key("raft-once observer id v1", key);
        Self::from_random(std::array::from_fn(|at| hash[at]))
    }

    /// Returns the ID with these random bytes, as for a new data directory.
    pub(crate) fn from_random(bytes: [u8; 8]) -> Self {
        Self(u64::from_le_bytes(bytes).max(1))
    }

    #[doc(hidden)]
    pub const fn from_u64(id: u64) -> Self {
        Self(id)
    }

    /// Parses the 16 hexadecimal digits that `Display` prints and a voter logs.
    pub fn from_hex(text: &str) -> Option<Self> {
        let id = u64::from_str_radix(text, 16).ok()?;
        (text.len() == 16 && id > 0).then_some(Self(id))
    }

    /// Returns the ID as a number, which is never zero.
    pub const fn as_u64(self) -> u64 {
        self.0
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

debug_is_display!(NodeId);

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
/// Every acknowledged write has a version, whether it won or was ignored, and later writes have
/// greater versions. [`Version::ZERO`] denotes a cell that was never written.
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
    /// The version of a cell that was never written.
    pub const ZERO: Self = Self(0);

    /// Creates a version from its number.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the version as a number.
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

/// The idempotency key of a proposal. All retries carry the same ID, so the proposer of the decided
/// value learns that it won however often it retried.
///
/// An ID is never reused by a later process.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct ProposalId {
    /// Distinguishes this proposal from the others of its process.
    pub random: [u8; 16],
    node: NodeId,
    /// Identifies the process. Random, and new at each start.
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

    pub(crate) fn value_hash(&self) -> &[u8; 32] {
        &self.value_hash
    }

    /// Returns whether this ID was created for exactly `value`.
    pub(crate) fn matches_value(&self, value: &[u8]) -> bool {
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
