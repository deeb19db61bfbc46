//! Unit tests of the server, one subject per file.

mod released;
mod voter;
