//! Unit tests of `state_machine::task`, one subject in each file.

mod model;
mod step;
