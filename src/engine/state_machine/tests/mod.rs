//! Unit tests of `state_machine`, one subject in each file.

mod command;
mod history;
pub(crate) mod released;
mod slots;
