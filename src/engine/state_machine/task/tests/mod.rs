//! Unit tests of `state_machine::task`, one subject in each file.

#[cfg(all(feature = "cli", unix))]
mod entries;
mod model;
mod step;
