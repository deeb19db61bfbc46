//! Finds the name and the type of a group, whose ID is a hash of them.
//!
//! - The names of cells are stored, but sorted by name, whereas entries are listed by group ID.
//!   They are joined through a [`Window`], which is refilled whenever the listing leaves it.
//! - The names of maps and namespaces are not stored, so they are recognized only among those that
//!   the operator supplies. The library records a map's store ID as a hash, with its type.

use std::collections::BTreeMap;

use super::error::InspectError;
use super::merge::{Merge, MergedRow};
use super::source::Source;
use super::window::Window;
use crate::engine::state_machine::CellName;
use crate::engine::state_machine::entries::{self, EntryKey, EntryRow};
use crate::id::{GroupId, UniqueId};
use crate::once::KEY_TYPE_SUFFIX;

/// The memory for the names of cells: about 230,000 short ones.
const CELL_NAMES_BYTES_MAX: usize = 32 * 1024 * 1024;

/// The most maps whose recorded type is looked up, and the longest such type name.
const MAPS_MAX: usize = 10_000;
const TYPE_NAME_BYTES_MAX: usize = 1_024;

/// Names that may belong to maps or namespaces.
#[derive(Debug, Clone, Copy)]
pub struct KnownNames<'a> {
    pub names: &'a [String],
    /// The type of the maps whose type is not recorded, because the HTTP API wrote them.
    pub default_map_type: &'a str,
}

/// The name of a cell, map or namespace.
#[derive(Debug, Clone)]
pub(super) struct Label {
    pub(super) name: String,
    /// `None` for a namespace.
    pub(super) type_name: Option<String>,
}

pub(super) struct Labels<'a> {
    sources: &'a [Source],
    maps_and_namespaces: BTreeMap<GroupId, Label>,
    /// The keys of the rows that name cells, by the group ID of each cell.
    cells: Option<Window<GroupId>>,
}

impl<'a> Labels<'a> {
    pub(super) fn new(sources: &'a [Source], known: KnownNames<'_>) -> Result<Self, InspectError> {
        let mut this = Self {
            sources,
            maps_and_namespaces: BTreeMap::new(),
            cells: None,
        };

        let mut names_by_id = BTreeMap::new();
        for name in known.names {
            let store_id = UniqueId::from(name);
            names_by_id.insert(store_id, name);
            this.add_map(store_id, name, known.default_map_type);
            for group in [GroupId::of_tasks(name), GroupId::of_jobs(name)] {
                let label = Label {
                    name: name.clone(),
                    type_name: None,
                };
                this.maps_and_namespaces.insert(group, label);
            }
        }

        let mut merge = Merge::new(sources, &entries::map_keys(GroupId::map_types()));
        for _ in 0..MAPS_MAX {
            let Some(row) = merge.next_row()? else {
                break;
            };
            for (store_id, type_name) in recorded_map_types(sources, &row)? {
                // As a store ID, the hexadecimal digits address the same map as its name.
                let name = names_by_id.get(&store_id).map(ToString::to_string);
                let name = name.unwrap_or_else(|| store_id.to_string());
                this.add_map(store_id, &name, &type_name);
            }
        }
        Ok(this)
    }

    fn add_map(&mut self, store_id: UniqueId, name: &str, type_name: &str) {
        let permanent = GroupId::of_map(store_id, type_name);
        for group in [permanent, GroupId::of_expiring_map(store_id, type_name)] {
            let label = Label {
                name: name.into(),
                type_name: Some(type_name.into()),
            };
            self.maps_and_namespaces.insert(group, label);
        }
    }

    /// Returns the label of a group, if it is known. Look up cells in ascending order, because
    /// otherwise each call may read all names.
    pub(super) fn get(&mut self, group: GroupId) -> Result<Option<Label>, InspectError> {
        if !group.is_cell() {
            return Ok(self.maps_and_namespaces.get(&group).cloned());
        }

        // The old window is dropped before the next one is filled.
        let window = match self.cells.take().filter(|window| window.covers(&group)) {
            Some(window) => window,
            None => self.read_cell_names(group)?,
        };

        let key = self.cells.insert(window).get(&group);
        Ok(key.and_then(decode_name).map(|name| Label {
            name: name.store().into(),
            type_name: Some(name.type_name().into()),
        }))
    }

    fn read_cell_names(&self, start: GroupId) -> Result<Window<GroupId>, InspectError> {
        let mut window = Window::new(start, CELL_NAMES_BYTES_MAX);
        let mut merge = Merge::new(self.sources, &entries::cell_name_keys());
        while let Some(row) = merge.next_row()? {
            if let Some(name) = decode_name(&row.key) {
                window.insert(name.group(), &row.key);
            }
        }
        Ok(window)
    }
}

/// Decodes a cell's name. A source with a malformed one does not open.
fn decode_name(key: &[u8]) -> Option<CellName> {
    CellName::from_key(key).ok()
}

/// Returns the store ID and the type name that each source has in a row of the map of map types.
fn recorded_map_types(
    sources: &[Source],
    row: &MergedRow,
) -> Result<Vec<(UniqueId, String)>, InspectError> {
    let mut types = Vec::new();
    let Some(key) = EntryKey::parse(&row.key) else {
        return Ok(types);
    };
    let Some((store_id, suffix)) = key.suffix.split_first_chunk() else {
        return Ok(types);
    };
    if suffix == KEY_TYPE_SUFFIX {
        return Ok(types);
    }

    for (source, value) in sources.iter().zip(&row.values) {
        if let Some(value) = value
            && let EntryRow::Permanent(record) =
                source.read(|rows| EntryRow::decode(rows, key, value))?
            && let Ok(type_name) = str::from_utf8(&record.proposal.value)
            && type_name.len() <= TYPE_NAME_BYTES_MAX
        {
            types.push((UniqueId::from_bytes(*store_id), type_name.into()));
        }
    }
    Ok(types)
}
