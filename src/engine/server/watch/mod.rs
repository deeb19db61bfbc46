//! Watches: which nodes subscribe to which keys, and the updates that are pending for them.

mod barrier;
pub(crate) mod registry;
pub(crate) mod session;
