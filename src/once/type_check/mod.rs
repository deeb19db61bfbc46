//! Keeps a store ID to one cell or map, whatever a later build does to its types.
//!
//! A group ID contains the type's name, so a moved or changed type addresses an empty group, in
//! which it would decide a second value. Only an empty slot or a write is therefore checked, and a
//! failure is a [`TypeConflict`](crate::TypeConflict), whose documentation has the rules.
//!
//! `cell` compares the names that the voters record, and `map` records and compares its own. Two
//! parts belong to lower layers: the error is in `error/type_conflict.rs`, because `OnceError`
//! contains it, and a node remembers which maps have passed in `node/checked_maps.rs`.

mod cell;
mod key_fit;
mod map;

use std::time::Duration;

use crate::backoff::Backoff;

pub(super) use cell::CellTypes;
pub(crate) use map::{Intent, KEY_TYPE_SUFFIX, MapTypes};

/// The delay before a waiting call looks for another type again. No subscription reports one, so it
/// is noticed after at most the time that the call had already waited.
const WATCH_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));
