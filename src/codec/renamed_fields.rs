//! Finds a field that was renamed after a self-describing value was stored.
//!
//! serde ignores the stored field and, if the new one is optional, fills that with its default. To
//! notice this, the decoded value is encoded again and compared with the stored one, map by map.
//! Unlike a wrapper around the deserializer, that also sees inside `flatten`, `tag` and `untagged`.
//!
//! A stored field whose value reappears under a new name was read through an alias, and is no
//! finding. Neither is a field that was only removed, or only added.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::Cursor;

use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use super::round_trip::Names;
use super::{FRAME_BYTES_MAX, self_describing};

/// Pairing the lost and the new keys of a map takes quadratic time, so more than this many are
/// taken for the entries of a collection.
const FIELDS_MAX: usize = 256;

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
             stored. If it was renamed, add #[serde(alias = \"{ignored}\")]; if the two are \
             unrelated, set OnceConfig::encoding(Encoding::SelfDescribing)"
        )
    }
}

/// Compares `decoded` with the MessagePack from which it was read.
pub(super) fn find(stored: &[u8], decoded: &impl Serialize) -> Option<RenamedField> {
    let encoded = self_describing::encode(decoded, FRAME_BYTES_MAX).ok()?;
    let current = self_describing::body(&encoded)?;
    if is_same_in_any_order(stored, current) {
        return None;
    }

    compare(stored, current, &Names::of(decoded)?).err()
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

/// Returns whether `current` holds what `stored` does, apart from added and removed fields.
fn compare(stored: &[u8], current: &[u8], names: &Names) -> Result<bool, RenamedField> {
    if stored == current {
        return Ok(true);
    }

    match (Node::parse(stored), Node::parse(current)) {
        (Some(Node::Map(old)), Some(Node::Map(new))) => compare_maps(&old, &new, names),
        (Some(Node::Array(old)), Some(Node::Array(new))) => {
            if is_same_in_any_order(stored, current) {
                return Ok(true);
            }
            let mut is_kept = old.len() == new.len();
            for (old_item, new_item) in old.into_iter().zip(new) {
                is_kept &= compare(old_item, new_item, names)?;
            }
            Ok(is_kept)
        }
        _ => Ok(false),
    }
}

/// The encoded keys and values of a map.
type Entries<'a> = BTreeMap<&'a [u8], &'a [u8]>;

fn compare_maps(
    stored: &Entries<'_>,
    current: &Entries<'_>,
    names: &Names,
) -> Result<bool, RenamedField> {
    let mut is_kept = true;
    let mut lost = Vec::new();
    for (key, value) in stored {
        match current.get(key) {
            Some(current_value) => is_kept &= compare(value, current_value, names)?,
            None => lost.push((*key, *value)),
        }
    }
    if lost.is_empty() || lost.len() > FIELDS_MAX {
        return Ok(is_kept);
    }

    // Set aside each new key that has received the value of a lost one.
    let gained = current.iter().filter(|(key, _)| !stored.contains_key(*key));
    let mut gained: Vec<_> = gained.take(FIELDS_MAX).collect();
    let mut ignored = None;
    for (key, value) in lost {
        let mut alias = None;
        for (at, (new_key, new_value)) in gained.iter().enumerate() {
            // The key of an enum is its variant, which cannot be ignored.
            let is_variant = current.len() == 1 && names.is_variant(text(new_key));
            let is_same = compare(value, new_value, names);
            if is_variant {
                return is_same;
            }
            if matches!(is_same, Ok(true)) {
                alias = Some(at);
                break;
            }
        }

        match alias {
            Some(at) => drop(gained.remove(at)),
            None => ignored = ignored.or(Some(key)),
        }
    }
    let Some(ignored) = ignored else {
        return Ok(is_kept);
    };

    // `skip_serializing_if` keeps a field that has received its default out of `current`.
    let written: BTreeSet<&str> = current.keys().map(|key| text(key)).collect();
    let was_stored = |field: &str| stored.keys().any(|key| text(key) == field);
    let omitted = names.omitted_beside(&written);
    let mut missing = (gained.iter().map(|(key, _)| text(key))).chain(omitted);

    match missing.find(|field| !field.is_empty() && !was_stored(field)) {
        Some(missing) => Err(RenamedField {
            ignored: text(ignored).into(),
            missing: missing.into(),
        }),
        None => Ok(is_kept),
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
            Self::Map(parts.chunks_exact(2).map(|it| (it[0], it[1])).collect())
        } else {
            Self::Array(parts)
        })
    }
}
