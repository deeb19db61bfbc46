//! Load shedding: refuses authenticated requests with 429 before they have had any effect.
//!
//! Each route declares a class (`classes.rs`), and each class has a gate (`gate.rs`). `permits.rs`
//! is the middleware, which first receives the body within a budget of memory (`body.rs`).

pub(super) mod body;
pub(super) mod classes;
mod gate;
pub(super) mod permits;
