//! Unit tests of `state_machine::job`, one subject in each file.

mod change;
mod check;
#[cfg(all(feature = "cli", unix))]
mod entries;
mod eviction;
mod history;
mod model;
mod naive_model;
