//! Cells, map keys and reservations for clients that run no node, such as those of the HTTP API.

pub(crate) mod raw;
pub(crate) mod remote;
