//! The error of a handle that would open a second cell or map under one store ID.

use std::fmt;
use std::sync::Arc;

/// A handle would open a second cell or map under a store ID that already has one.
///
/// A cell is identified by its store ID and the name of its type. That name changes when the type
/// is moved or renamed, and the new build would then decide a second value. It gets this error
/// instead, whose message shows both ways on:
///
/// - If the type has changed by accident, open the first cell with
///   [`OnceConfig::type_name`](crate::OnceConfig::type_name).
/// - If both cells are intended, say so with [`OnceConfig::beside`](crate::OnceConfig::beside).
///
/// | A handle to | Fails if the store ID has |
/// |---|---|
/// | an empty cell, unless its type is a standard one | a cell of another type |
/// | a map that was never written | a map of another type, or of the other kind: permanent or expiring |
/// | any map with standard keys | that map with other standard keys |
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
/// - An HTTP client is not checked.
/// - Two types can both run an initializer at the same moment. Only one value is stored.
/// - A read asks only one voter about other types. While that voter lags behind their first write,
///   the read reports an empty slot instead of this error.
/// - A map's types are recorded before its first write, and stay even if that write or its
///   initializer fails.
/// - Under a name that you have set, a map's key type is known only once 0.2.0 or later has
///   written to it. Until then, a handle is refused only if it cannot decode the map's first keys,
///   and the error calls their type `unrecorded`.
/// - The first cell goes unnoticed if its type name has more than 1,024 bytes, and the first map if
///   only 0.1.0, 0.1.1 or the HTTP API of a release before 0.2.0 has written it.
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
    ) -> Self {
        Self(Arc::new(Conflict {
            difference,
            store_id: store_id.to_string(),
            opened: opened.into(),
            existing: existing.into(),
        }))
    }

    /// Returns the type name of the cell or map that exists, or of its keys if only those differ.
    pub fn existing(&self) -> &str {
        &self.0.existing
    }
}

impl fmt::Display for TypeConflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Conflict {
            difference,
            store_id,
            opened,
            existing,
        } = &*self.0;
        let pin = format_args!("OnceConfig::new().type_name({existing:?})");

        write!(f, "the store ID {store_id:?} already has ")?;
        match difference {
            Difference::CellType => write!(
                f,
                "a cell of the type {existing:?}, so {opened:?} would open a second one: if the \
                 type was moved or renamed, open the first cell with {pin}"
            )?,
            Difference::MapType => write!(
                f,
                "a map of the type {existing:?}, so {opened:?} would open a second one: if a type \
                 was moved or renamed, open the first map with its key type and {pin}"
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
                    write!(f, ", and with {pin}")?;
                }
            }
            Difference::KeyType => write!(
                f,
                "this map with keys of the type {existing:?}, which keys of the type {opened:?} \
                 would not find: keep the first key type"
            )?,
        }
        write!(
            f,
            "; if both are intended, pass OnceConfig::new().beside({existing:?})"
        )
    }
}

debug_is_display!(TypeConflict);

impl std::error::Error for TypeConflict {}
