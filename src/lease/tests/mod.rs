//! Unit tests of `lease`.

mod released;
