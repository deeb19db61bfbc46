//! The names of decided cells, for operators, and for a node that opens a store id with another
//! type than others did.

use super::rows::{self, NAME, Rows, RowsMut};
use crate::codec::{Decode, Encode, MalformedError};
use crate::id::{GroupId, StoreId};

/// The longest store id and the longest type name that are recorded, in bytes.
const STORE_BYTES_MAX: usize = 256;
const TYPE_BYTES_MAX: usize = 1_024;

/// What the group id of a cell was made from.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct CellName {
    /// The store id as its user wrote it.
    store: String,
    type_name: String,
}

impl CellName {
    /// A store id that is too long, or has control characters, is named by its digits. `None` if
    /// the name of the type is too long to be recorded.
    pub fn new(store_id: impl Into<StoreId>, type_name: &str) -> Option<Self> {
        is_text(type_name, TYPE_BYTES_MAX).then(|| Self {
            store: Self::recorded_id(&store_id.into()),
            type_name: type_name.into(),
        })
    }

    pub(crate) fn recorded_id(store_id: &StoreId) -> String {
        let text = store_id.to_string();
        if is_text(&text, STORE_BYTES_MAX) {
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
        GroupId::of_once(StoreId::from(&self.store), &self.type_name)
    }

    /// It is the name of this cell, and can be recorded.
    pub(super) fn is_of(&self, group: GroupId) -> bool {
        is_text(&self.store, STORE_BYTES_MAX)
            && is_text(&self.type_name, TYPE_BYTES_MAX)
            && self.group() == group
    }

    fn key(&self) -> Vec<u8> {
        let (store, type_name) = (self.store.as_bytes(), self.type_name.as_bytes());
        [&[NAME], store, &[0], type_name].concat()
    }

    pub(super) fn of_key(key: &[u8]) -> Result<Self, MalformedError> {
        let text = std::str::from_utf8(&key[1..]).ok();
        let (store, type_name) = text
            .and_then(|text| text.split_once('\0'))
            .ok_or(MalformedError::Body("a cell has a broken name".into()))?;
        Ok(Self {
            store: store.into(),
            type_name: type_name.into(),
        })
    }
}

fn is_text(text: &str, bytes_max: usize) -> bool {
    text.len() <= bytes_max && !text.chars().any(char::is_control)
}

/// The types other than this one with which cells of the same store id were decided: the first
/// of them, if there are many.
pub(crate) fn other_types<R: Rows>(rows: &R, name: &CellName) -> Result<Vec<String>, R::Error> {
    let prefix = [&[NAME], name.store.as_bytes(), &[0]].concat();
    let (same, _) = rows::page(rows, &(prefix.clone()..rows::end_of(prefix)))?;
    let mut types = Vec::new();
    for (key, _) in same {
        let cell = CellName::of_key(&key)?;
        if cell.type_name != name.type_name {
            types.push(cell.type_name);
        }
    }
    Ok(types)
}

/// Records the name of a cell that was decided just now, unless it is another's.
pub(super) fn put<R: RowsMut>(rows: &mut R, group: GroupId, name: &CellName) {
    if name.is_of(group) {
        rows.put(name.key(), Vec::new());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_id_is_named_as_it_was_written_unless_it_is_long_or_no_text() {
        let name = CellName::new("orders/7", "u64").unwrap();
        assert_eq!((name.store(), name.type_name()), ("orders/7", "u64"));
        for store in ["a\nb", &"x".repeat(STORE_BYTES_MAX + 1)] {
            let digits = StoreId::from(store).unique_id().to_string();
            assert_eq!(CellName::new(store, "u64").unwrap().store(), digits);
        }
    }

    #[test]
    fn name_from_a_peer_with_a_control_character_is_that_of_no_cell() {
        for (store, type_name) in [("a\0b", "u64"), ("a", "u\n64")] {
            let (store, type_name) = (store.into(), type_name.into());
            let name = CellName { store, type_name };
            assert!(!name.is_of(name.group()), "{name:?}");
        }
    }
}
