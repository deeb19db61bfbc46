//! Unit tests of `testing`.

mod check;
mod expiring;
mod lines;
