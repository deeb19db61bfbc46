//! Unit tests of `state_machine::lease`, one subject in each file.

mod model;
