//! A node's cached state of the keys for which it has handles, and the watch that updates it.
//!
//! ```text
//! source -> subscriber -> table -> view: the state of one key, which all its handles share
//! ```

mod own_writes;
mod pending_loads;
mod source;
pub(super) mod subscriber;
pub(super) mod table;
pub(super) mod view;
