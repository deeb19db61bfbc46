//! Finds a field that may have been renamed after a self-describing value was stored.
//!
//! serde ignores the stored field and, if the new one is optional, fills that with its default.
//! Three steps notice this, also inside `flatten`, `tag` and `untagged`, where a wrapper around the
//! deserializer would see nothing:
//!
//! 1. The decoded value is encoded again. Almost always, that gives the stored bytes.
//! 2. Otherwise the two are read side by side, to find a map that has both lost and gained keys.
//! 3. *Probes* decode altered copies of the stored bytes. The value is ambiguous if the type
//!    ignores a lost key, and a gained field would accept its value and be changed by it.
//!
//! A field that `skip_serializing_if` leaves out of both encodings may be new, or may have been
//! left out by the writer too. It counts as gained only if the writer has left out fewer fields.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap};
use std::hash::{DefaultHasher, Hash, Hasher};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::failure::Failure;
use super::msgpack::{Entry, Head, Kind, NIL, Reader, kind_of};
use super::round_trip::{OmittedFields, count_omitted};
use super::{FRAME_BYTES_MAX, self_describing};

/// A MessagePack extension, which serde's data model lacks.
const UNACCEPTABLE: &[u8] = &[0xd4, 0x7f, 0];

/// Each probe may decode the whole value, so the search ends after this many.
const PROBES_MAX: usize = 128;

/// Compares `decoded` with the MessagePack from which it was read, and from which its writer has
/// left out `stored_omitted` fields.
pub(super) fn check<T: Serialize + DeserializeOwned>(
    stored: &[u8],
    stored_omitted: Option<usize>,
    decoded: &T,
) -> Result<(), Failure> {
    let encoded = self_describing::encode(decoded, FRAME_BYTES_MAX).unwrap_or_default();
    let Some(current) = self_describing::body(&encoded) else {
        return Ok(());
    };
    if is_same_in_any_order(stored, current) {
        return Ok(());
    }

    let omitted = LazyCell::new(|| {
        let omits_more = stored_omitted.is_some_and(|count| count < count_omitted(decoded));
        omits_more.then(|| OmittedFields::of(decoded)).flatten()
    });
    let mut search = Search {
        stored,
        is_decodable: self_describing::is_decodable::<T>,
        omitted: &|| LazyCell::force(&omitted).as_ref(),
        probes: BTreeMap::new(),
    };
    search.compare_values(stored, current)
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

/// A stored map that has lost keys.
#[derive(Clone, Copy)]
struct StoredMap<'a> {
    /// Starts at its first entry.
    entries: Reader<'a>,
    /// A hash of its keys. The rows of a table have the same, and share their probes.
    shape: u64,
}

/// How a probe alters the entry with a lost key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Probe<'a> {
    /// Makes its value unacceptable. That decodes only if the key is ignored.
    Spoil,
    /// Gives it the name of a gained field. Only rows whose values have the same kind share the
    /// result, because a field that refuses one row's `None` can accept the next row's number.
    Rename(&'a str, Kind<'a>),
    RenameAndSpoil(&'a str),
}

struct Search<'a> {
    /// The whole stored value, of which every stored slice here is a part.
    stored: &'a [u8],
    is_decodable: fn(&[u8]) -> bool,
    /// Returns the omitted fields, if they count as gained.
    omitted: &'a dyn Fn() -> Option<&'a OmittedFields>,
    /// Whether each probe has decoded, by the shape of its map and its key.
    probes: BTreeMap<(u64, &'a [u8], Probe<'a>), bool>,
}

impl<'a> Search<'a> {
    /// Reads one value from each side.
    fn compare(
        &mut self,
        stored: &mut Reader<'a>,
        current: &mut Reader<'a>,
    ) -> Result<(), Failure> {
        let (old, new) = (stored.head(), current.head());
        let paired = match (old, new) {
            (Head::Map(old_len), Head::Map(new_len)) => {
                return self.compare_maps(stored, old_len, current, new_len);
            }
            (Head::Array(old_len), Head::Array(new_len)) => old_len.min(new_len),
            _ => 0,
        };

        for _ in 0..paired {
            self.compare(stored, current)?;
        }
        stored.values(old.values() - paired);
        current.values(new.values() - paired);
        Ok(())
    }

    fn compare_values(&mut self, stored: &'a [u8], current: &'a [u8]) -> Result<(), Failure> {
        self.compare(&mut Reader(stored), &mut Reader(current))
    }

    /// Reads the entries of two maps.
    fn compare_maps(
        &mut self,
        stored: &mut Reader<'a>,
        old_len: usize,
        current: &mut Reader<'a>,
        new_len: usize,
    ) -> Result<(), Failure> {
        let (stored_start, current_start) = (*stored, *current);

        // Most keys are in the same order on both sides, so their values are read only once. If the
        // next keys differ, the longer side skips an entry, which realigns them after an insertion.
        let (mut old_left, mut new_left) = (old_len, new_len);
        let (mut skipped, mut gained) = (Vec::new(), Vec::new());
        while old_left > 0 || new_left > 0 {
            let (mut old, mut new) = (*stored, *current);
            if old_left > 0 && new_left > 0 && old.values(1) == new.values(1) {
                (*stored, *current) = (old, new);
                self.compare(stored, current)?;
                old_left -= 1;
                new_left -= 1;
            } else if old_left > new_left {
                skipped.push(stored.entry());
                old_left -= 1;
            } else {
                gained.push(current.entry());
                new_left -= 1;
            }
        }
        if skipped.is_empty() {
            return Ok(());
        }

        // Pair the skipped entries that have only moved.
        let mut unpaired: HashMap<_, _> = gained.iter().map(|it| (it.key, it.value)).collect();
        let mut lost = Vec::new();
        for entry in skipped {
            match unpaired.remove(entry.key) {
                Some(value) => self.compare_values(entry.value, value)?,
                None => lost.push(entry),
            }
        }
        if lost.is_empty() {
            return Ok(());
        }

        let gained = gained.iter().filter(|it| unpaired.contains_key(it.key));
        let gained = gained.filter_map(|it| Some((it.name()?, it.value)));
        let mut fields: Vec<_> = gained.take(PROBES_MAX).collect();

        // `skip_serializing_if` keeps a field that has received its default out of `current`.
        if let Some(omitted) = (self.omitted)() {
            let written = current_start.entries(new_len).filter_map(|it| it.name());
            let names = omitted.beside(&written.collect::<Vec<_>>());
            fields.extend(names.into_iter().map(|name| (name, NIL)));
        }
        if fields.is_empty() {
            return Ok(());
        }

        let mut keys = DefaultHasher::new();
        for entry in stored_start.entries(old_len) {
            entry.key.hash(&mut keys);
        }
        let map = StoredMap {
            entries: stored_start,
            shape: keys.finish(),
        };
        lost.into_iter()
            .try_for_each(|entry| self.check_lost(map, entry, &fields))
    }

    /// Fails if `lost` may be the former name of one of the `gained` fields, which come with their
    /// current values.
    fn check_lost(
        &mut self,
        map: StoredMap<'a>,
        lost: Entry<'a>,
        gained: &[(&'a str, &'a [u8])],
    ) -> Result<(), Failure> {
        // The probe that fails for an unrelated field comes first, because a failure is quick.
        for &(name, value) in gained {
            let rename = Probe::Rename(name, kind_of(lost.value));
            if lost.value != value && self.decodes(map, lost, rename) {
                if !self.decodes(map, lost, Probe::Spoil) {
                    break;
                }

                // A field with `skip_deserializing` is written, but would accept nothing.
                if !self.decodes(map, lost, Probe::RenameAndSpoil(name)) {
                    return Err(Failure::RenamedField(name.into()));
                }
            }
        }

        // A lost key that is read is an alias, whose value can contain renamed fields too.
        let has_parts = |value: &[u8]| Reader(value).head().values() > 0;
        if let [(_, value)] = *gained
            && has_parts(lost.value)
            && has_parts(value)
            && !self.decodes(map, lost, Probe::Spoil)
        {
            self.compare_values(lost.value, value)?;
        }
        Ok(())
    }

    /// Returns whether the stored value still decodes after `probe` has altered `entry`.
    fn decodes(&mut self, map: StoredMap<'a>, entry: Entry<'a>, probe: Probe<'a>) -> bool {
        if self.probes.len() == PROBES_MAX {
            return false;
        }

        let id = (map.shape, entry.key, probe);
        *self.probes.entry(id).or_insert_with(|| {
            let encode = |name: &str| rmp_serde::to_vec(name).unwrap_or_default();
            let (key, value) = match probe {
                Probe::Spoil => (entry.key.to_vec(), UNACCEPTABLE),
                Probe::Rename(name, _) => (encode(name), entry.value),
                Probe::RenameAndSpoil(name) => (encode(name), UNACCEPTABLE),
            };

            // The entry moves to the front of its map, so that a failure comes early.
            let stored = self.stored;
            let offset = |part: &[u8]| part.as_ptr().addr() - stored.as_ptr().addr();
            let (front, start) = (offset(map.entries.0), offset(entry.key));
            let end = offset(entry.value) + entry.value.len();

            let (before, earlier, after) =
                (&stored[..front], &stored[front..start], &stored[end..]);
            (self.is_decodable)(&[before, &key, value, earlier, after].concat())
        })
    }
}
