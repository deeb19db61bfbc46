//! An index of the names of decided cells. It lets operators list cells, and keeps a moved or
//! renamed type from deciding a second cell under its store ID.

use super::rows::{self, NAME, Rows, RowsMut};
use crate::codec::{Decode, Encode, MalformedError};
use crate::id::{GroupId, StoreId, UniqueId};

/// The longest store ID and type name that are recorded, in bytes.
const STORE_BYTES_MAX: usize = 256;
const TYPE_BYTES_MAX: usize = 1_024;

/// The most cells that one write may name as its siblings. They fit into a log entry beside the
/// largest value.
pub(crate) const SIBLINGS_MAX: usize = 1_024;

/// The inputs from which a cell's group ID is derived.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CellName {
    /// The store ID as the user wrote it.
    store: String,
    type_name: String,
}

impl CellName {
    /// Creates a cell name. Returns `None` if the type name is too long or has control characters.
    pub fn new(store_id: impl Into<StoreId>, type_name: &str) -> Option<Self> {
        if !is_printable(type_name, TYPE_BYTES_MAX) {
            return None;
        }
        Some(Self::for_query(&store_id.into(), type_name))
    }

    /// Creates a name for [`other_types`], even if it could not be recorded.
    pub(crate) fn for_query(store_id: &StoreId, type_name: &str) -> Self {
        Self {
            store: Self::recorded_id(store_id),
            type_name: type_name.into(),
        }
    }

    /// Returns the store ID's text, or its hexadecimal form if the text is too long or has control
    /// characters.
    pub(crate) fn recorded_id(store_id: &StoreId) -> String {
        let text = store_id.to_string();
        if is_printable(&text, STORE_BYTES_MAX) {
            text
        } else {
            store_id.unique_id().to_string()
        }
    }

    pub(crate) fn store(&self) -> &str {
        &self.store
    }

    pub(crate) fn type_name(&self) -> &str {
        &self.type_name
    }

    pub(crate) fn group(&self) -> GroupId {
        GroupId::of_once(UniqueId::from(self.store.as_str()), &self.type_name)
    }

    /// Returns whether this is a recordable name of `group`.
    pub(super) fn is_valid_for(&self, group: GroupId) -> bool {
        is_printable(&self.store, STORE_BYTES_MAX)
            && is_printable(&self.type_name, TYPE_BYTES_MAX)
            && self.group() == group
    }

    fn key(&self) -> Vec<u8> {
        let store = self.store.as_bytes();
        let type_name = self.type_name.as_bytes();
        [&[NAME], store, &[0], type_name].concat()
    }

    pub(crate) fn from_key(key: &[u8]) -> Result<Self, MalformedError> {
        let text = std::str::from_utf8(&key[1..]).ok();
        let (store, type_name) = text
            .and_then(|text| text.split_once('\0'))
            .ok_or(MalformedError::Body("a cell name is malformed".into()))?;
        Ok(Self {
            store: store.into(),
            type_name: type_name.into(),
        })
    }
}

fn is_printable(text: &str, bytes_max: usize) -> bool {
    text.len() <= bytes_max && !text.chars().any(char::is_control)
}

/// Returns the other types with which cells of the same store ID were decided, up to two pages of
/// them.
pub(crate) fn other_types<R: Rows>(rows: &R, name: &CellName) -> Result<Vec<String>, R::Error> {
    // A handle that was opened with the 32 bytes of a store ID has recorded their digits.
    let id = UniqueId::from(name.store.as_str());
    let digits = blake3::Hash::from_bytes(*id.as_bytes()).to_hex();

    let mut types = Vec::new();
    for store in [name.store.as_str(), digits.as_str()] {
        let prefix = [&[NAME], store.as_bytes(), &[0]].concat();
        if !rows.may_contain(&prefix) {
            continue;
        }

        let (entries, _) = rows::page(rows, &(prefix.clone()..rows::prefix_end(prefix)))?;
        for (key, _) in entries {
            let cell = CellName::from_key(&key)?;
            if cell.type_name != name.type_name && !types.contains(&cell.type_name) {
                types.push(cell.type_name);
            }
        }
    }
    Ok(types)
}

/// Returns whether the store ID has a cell of another type that is not among `siblings`.
pub(super) fn has_conflict<R: Rows>(
    rows: &R,
    name: &CellName,
    siblings: &[GroupId],
) -> Result<bool, R::Error> {
    let group_of = |type_name| GroupId::of_once(UniqueId::from(name.store.as_str()), type_name);
    let types = other_types(rows, name)?;
    Ok(types.iter().any(|it| !siblings.contains(&group_of(it))))
}

/// Records the name of a newly decided cell, unless the name does not match `group`.
pub(super) fn put<R: RowsMut>(rows: &mut R, group: GroupId, name: &CellName) {
    if name.is_valid_for(group) {
        rows.put(name.key(), Vec::new());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_id_is_recorded_verbatim_unless_long_or_unprintable() {
        let name = CellName::new("orders/7", "u64").unwrap();
        assert_eq!((name.store(), name.type_name()), ("orders/7", "u64"));
        for store in ["a\nb", &"x".repeat(STORE_BYTES_MAX + 1)] {
            let digits = StoreId::from(store).unique_id().to_string();
            assert_eq!(CellName::new(store, "u64").unwrap().store(), digits);
        }
    }

    #[test]
    fn name_with_control_character_is_invalid() {
        for (store, type_name) in [("a\0b", "u64"), ("a", "u\n64")] {
            let (store, type_name) = (store.into(), type_name.into());
            let name = CellName { store, type_name };
            assert!(!name.is_valid_for(name.group()), "{name:?}");
        }
    }
}
