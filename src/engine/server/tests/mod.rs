//! Unit tests of `server`, one subject in each file.

mod released;
mod voter;
