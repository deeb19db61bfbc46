//! Unit tests of `state_machine`, one subject in each file.

mod command;
pub(crate) mod counting;
pub(crate) mod expiring;
mod history;
pub(crate) mod released;
mod slots;
