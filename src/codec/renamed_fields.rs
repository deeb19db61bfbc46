//! Finds a field that was renamed after a self-describing value was stored.
//!
//! serde ignores the stored field and, if the new one is optional, fills that with its default. Two
//! steps notice this, also inside `flatten`, `tag` and `untagged`, where a wrapper around the
//! deserializer would see nothing:
//!
//! 1. The decoded value is encoded again. Almost always, that gives the stored bytes.
//! 2. Otherwise the two are compared map by map. If a map has both lost and gained keys, the value
//!    of each lost key is replaced by one that no type accepts. If the whole still decodes, that
//!    key is ignored, and if not, it is an alias or an entry of a collection.
//!
//! A field that `skip_serializing_if` leaves out of both encodings may be new, or may have been
//! left out by the writer too. It counts as gained only if the writer has left out fewer fields.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::Cursor;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::round_trip::{OmittedFields, count_omitted};
use super::{FRAME_BYTES_MAX, self_describing};

/// A MessagePack extension, which serde's data model lacks.
const UNACCEPTABLE: &[u8] = &[0xd4, 0x7f, 0];

/// Each probe decodes the whole value, so the search ends after this many.
const PROBES_MAX: usize = 64;

pub(super) struct RenamedField {
    ignored: String,
    missing: String,
}

impl fmt::Display for RenamedField {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { ignored, missing } = self;
        write!(
            f,
            "the stored field `{ignored}` would be ignored, and the field `{missing}` was not \
             stored. If it was renamed, add #[serde(rename = \"{ignored}\")]; if the two are \
             unrelated, set OnceConfig::encoding(Encoding::SelfDescribing)"
        )
    }
}

/// Compares `decoded` with the MessagePack from which it was read, and from which its writer has
/// left out `stored_omitted` fields.
pub(super) fn find<T>(
    stored: &[u8],
    stored_omitted: Option<usize>,
    decoded: &T,
) -> Option<RenamedField>
where
    T: Serialize + DeserializeOwned,
{
    let encoded = self_describing::encode(decoded, FRAME_BYTES_MAX).ok()?;
    let current = self_describing::body(&encoded)?;
    if is_same_in_any_order(stored, current) {
        return None;
    }

    let omits_more = stored_omitted.is_some_and(|count| count < count_omitted(decoded));
    let omitted = if omits_more {
        OmittedFields::of(decoded)?
    } else {
        OmittedFields::default()
    };

    let mut search = Search {
        stored,
        is_decodable: |bytes| self_describing::decode::<T>(bytes).is_ok(),
        omitted,
        probes: BTreeMap::new(),
    };
    search.compare(stored, current).err()
}

/// Returns whether two encodings have the same bytes. A hash container writes its entries in
/// another order each time, so the order does not count.
fn is_same_in_any_order(stored: &[u8], current: &[u8]) -> bool {
    let histogram = |bytes: &[u8]| {
        let mut counts = [0_u32; 256];
        for byte in bytes {
            counts[usize::from(*byte)] += 1;
        }
        counts
    };
    stored == current || (stored.len() == current.len() && histogram(stored) == histogram(current))
}

/// The encoded keys and values of a map.
type Entries<'a> = BTreeMap<&'a [u8], &'a [u8]>;

struct Search<'a> {
    /// The whole stored value, of which every stored slice here is a part.
    stored: &'a [u8],
    is_decodable: fn(&[u8]) -> bool,
    omitted: OmittedFields,
    /// Whether a key is ignored, by that key and the others of its map.
    probes: BTreeMap<(&'a [u8], Vec<&'a [u8]>), bool>,
}

impl<'a> Search<'a> {
    fn compare(&mut self, stored: &'a [u8], current: &[u8]) -> Result<(), RenamedField> {
        if stored == current {
            return Ok(());
        }

        match (Node::parse(stored), Node::parse(current)) {
            (Some(Node::Map(old)), Some(Node::Map(new))) => self.compare_maps(&old, &new),
            (Some(Node::Array(old)), Some(Node::Array(new))) => {
                let mut pairs = old.into_iter().zip(new);
                pairs.try_for_each(|(old_item, new_item)| self.compare(old_item, new_item))
            }
            _ => Ok(()),
        }
    }

    fn compare_maps(
        &mut self,
        stored: &Entries<'a>,
        current: &Entries<'_>,
    ) -> Result<(), RenamedField> {
        let mut lost = Vec::new();
        for (key, value) in stored {
            match current.get(key) {
                Some(current_value) => self.compare(value, current_value)?,
                None => lost.push(*key),
            }
        }
        if lost.is_empty() {
            return Ok(());
        }

        // `skip_serializing_if` keeps a field that has received its default out of `current`.
        let written: BTreeSet<&str> = current.keys().map(|key| text(key)).collect();
        let omitted = self.omitted.beside(&written);
        let was_stored: BTreeSet<&str> = stored.keys().map(|key| text(key)).collect();
        let fields = written.iter().copied().chain(omitted);
        let gained: Vec<&str> = fields.filter(|it| !was_stored.contains(it)).collect();
        if gained.is_empty() {
            return Ok(());
        }

        let (ignored, read): (Vec<_>, Vec<_>) = lost
            .into_iter()
            .partition(|key| self.is_ignored(key, stored));
        let value_of = |field: &str| current.iter().find(|(key, _)| text(key) == field);

        // Each lost key that was read is an alias, and accounts for one of the gained fields.
        if let Some(ignored) = ignored.first()
            && gained.len() > read.len()
        {
            let is_alias = |field: &&&str| {
                value_of(field).is_some_and(|(_, value)| read.iter().any(|it| stored[it] == *value))
            };
            let missing = gained.iter().find(|it| !is_alias(it)).unwrap_or(&gained[0]);
            return Err(RenamedField {
                ignored: text(ignored).into(),
                missing: (*missing).into(),
            });
        }

        if let ([alias], [field]) = (&read[..], &gained[..])
            && let Some((_, value)) = value_of(field)
        {
            self.compare(stored[alias], value)?;
        }
        Ok(())
    }

    /// Returns whether the type ignores `key` of the stored `map`.
    fn is_ignored(&mut self, key: &'a [u8], map: &Entries<'a>) -> bool {
        if self.probes.len() == PROBES_MAX {
            return false;
        }

        let shape = (key, map.keys().copied().collect());
        *self.probes.entry(shape).or_insert_with(|| {
            let value = map[key];
            let start = value.as_ptr().addr() - self.stored.as_ptr().addr();
            let (before, after) = (&self.stored[..start], &self.stored[start + value.len()..]);
            (self.is_decodable)(&[before, UNACCEPTABLE, after].concat())
        })
    }
}

/// Returns the text of an encoded key, which is empty unless the key is a string.
fn text(key: &[u8]) -> &str {
    rmp_serde::from_slice(key).unwrap_or_default()
}

/// A MessagePack container, with the encodings of its parts.
enum Node<'a> {
    Map(Entries<'a>),
    Array(Vec<&'a [u8]>),
}

impl<'a> Node<'a> {
    /// Splits exactly one encoded value. Returns `None` for a scalar.
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (is_map, header_bytes) = match bytes.first()? {
            0x80..=0x8f => (true, 1),
            0xde => (true, 3),
            0xdf => (true, 5),
            0x90..=0x9f => (false, 1),
            0xdc => (false, 3),
            0xdd => (false, 5),
            _ => return None,
        };

        let mut rest = bytes.get(header_bytes..)?;
        let mut parts = Vec::new();
        while !rest.is_empty() {
            let mut scan = rmp_serde::Deserializer::new(Cursor::new(rest));
            IgnoredAny::deserialize(&mut scan).ok()?;
            parts.push(rest.split_off(..scan.position() as usize)?);
        }

        Some(if is_map {
            let (pairs, _) = parts.as_chunks();
            Self::Map(pairs.iter().map(|&[key, value]| (key, value)).collect())
        } else {
            Self::Array(parts)
        })
    }
}
