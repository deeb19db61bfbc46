//! Unit tests of `testing`.

mod check;
mod lines;
