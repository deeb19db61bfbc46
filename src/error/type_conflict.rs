//! The error of a handle that would open a second cell or map under one store ID.

use std::fmt;
use std::sync::Arc;

use crate::type_name::{is_standard, split_pair};

/// A handle would open a second cell or map under a store ID that already has one.
///
/// A cell is identified by its store ID and the name of its type. That name changes when the type
/// is moved, renamed or replaced, and the new build would then decide a second value. It gets this
/// error instead, whose message shows the ways on:
///
/// - If the type was moved or renamed, open the first cell with
///   [`OnceConfig::type_name`](crate::OnceConfig::type_name).
/// - If the first value type is a standard one, keep it and convert its values, which do not record
///   their type.
/// - If both cells are intended, say so with [`OnceConfig::beside`](crate::OnceConfig::beside).
///
/// | A handle to | Fails if the store ID has |
/// |---|---|
/// | an empty cell | a cell of another type, unless both types are standard |
/// | a map that was never written | a map of another type, or of the other kind: permanent or expiring |
/// | any map | that map with other keys |
///
/// The *standard* types are the primitives, `String`, and any `Vec`, `Option`, tuple or array of
/// them. Their names never change, so `Once<u32>` and `Once<u64>` under one store ID are two cells.
///
/// Such a handle stores nothing, runs no initializer and grants no reservation. It neither confirms
/// that a slot is empty nor keeps waiting for one. A cell's [`read`](crate::Once::read) and a map's
/// [`get_local`](crate::OnceMap::get_local) return `None`.
///
/// # Limits
///
/// - The HTTP API, `once cell` and a standard type in a replica of 0.2.0 are not checked.
/// - While another type's first write is under way, an initializer can still run and a read can
///   still find the slot empty. Only one value is stored.
/// - A wait for a cell of a standard type notices only what is written by the end of its first
///   second.
/// - A map's types stay recorded even if its first write fails.
/// - A key type that is not standard is called `unrecorded`, and is judged by the map's first keys.
///   It passes if it reads each one exactly to its end, even if it then rejects it. If their type
///   is not standard either, it also passes if it decodes one, or if it has written to the map
///   before and only gives up early, as an enum does at an unknown variant.
/// - A cell goes unnoticed if its type name exceeds 1,024 bytes, and a map if only 0.1.0, 0.1.1 or
///   the HTTP API before 0.2.0 has written it.
///
/// If `once cells` lists a store ID under two names, both cells are decided and stay readable. They
/// cannot be merged, so compare their values with `once cells get`, pin the name of the one that
/// you keep, and check what replicas have done with the other.
#[derive(Clone, PartialEq, Eq)]
pub struct TypeConflict(Arc<Conflict>);

#[derive(PartialEq, Eq)]
struct Conflict {
    difference: Difference,
    store_id: String,
    opened: String,
    existing: String,
    /// The compiler's name of the handle's value type.
    value_type: &'static str,
}

/// What distinguishes the handle from the cell or map that exists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Difference {
    CellType,
    MapType,
    /// The existing map is of this kind, and the handle of the other.
    MapKind {
        is_expiring: bool,
    },
    KeyType,
}

impl TypeConflict {
    pub(crate) fn new(
        difference: Difference,
        store_id: impl fmt::Display,
        opened: &str,
        existing: &str,
        value_type: &'static str,
    ) -> Self {
        Self(Arc::new(Conflict {
            difference,
            store_id: store_id.to_string(),
            opened: opened.into(),
            existing: existing.into(),
            value_type,
        }))
    }

    /// Returns the type name of the cell or map that exists, or of its keys if only those differ.
    pub fn existing(&self) -> &str {
        &self.0.existing
    }

    /// Returns how to open the first cell or map, whose type name differs.
    fn advice(&self) -> String {
        let Conflict {
            difference,
            existing,
            value_type,
            ..
        } = &*self.0;
        let first_value_type = match split_pair(existing) {
            Some((_, value)) if *difference != Difference::CellType => value,
            _ => existing,
        };

        // Those values are in bincode, which another type would misread under the pinned name.
        if is_standard(first_value_type) && first_value_type != *value_type {
            format!(
                "keep the value type {first_value_type:?} and convert after reading, because its \
                 values do not record their type"
            )
        } else {
            let condition = match difference {
                Difference::CellType => "",
                _ => ", and its keys encode to the same bytes",
            };
            format!(
                "if a type was moved or renamed{condition}, open the first one with \
                 OnceConfig::new().type_name({existing:?})"
            )
        }
    }
}

impl fmt::Display for TypeConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Conflict {
            difference,
            store_id,
            opened,
            existing,
            ..
        } = &*self.0;
        let advice = self.advice();

        write!(f, "the store ID {store_id:?} already has ")?;
        match difference {
            Difference::CellType => write!(
                f,
                "a cell of the type {existing:?}, so {opened:?} would open a second one: {advice}"
            )?,
            Difference::MapType => write!(
                f,
                "a map of the type {existing:?}, so {opened:?} would open a second one: {advice}"
            )?,
            Difference::MapKind { is_expiring } => {
                let (kind, constructors) = if *is_expiring {
                    ("an expiring", "expiring or expiring_reader")
                } else {
                    ("a permanent", "writer or reader")
                };
                write!(
                    f,
                    "{kind} map, so this would open a second one: open the first map with \
                     OnceMap::{constructors}"
                )?;
                if opened != existing {
                    write!(f, "; {advice}")?;
                }
            }
            Difference::KeyType => write!(
                f,
                "this map with keys of the type {existing:?}, which keys of the type {opened:?} \
                 would not find: keep the first key type"
            )?,
        }

        let condition = match difference {
            Difference::KeyType => "encode a key to the same bytes",
            _ => "are intended",
        };
        write!(
            f,
            "; if both {condition}, pass OnceConfig::new().beside({existing:?})"
        )
    }
}

debug_is_display!(TypeConflict);

impl std::error::Error for TypeConflict {}
