//! Unit tests of `state_machine::lease`, one subject in each file.

mod cost;
mod model;
