//! The child process of `once run` and `once lock`: lookup, startup and signals.

pub(crate) mod child;
mod descendants;
pub(crate) mod program;
mod signal_origin;
pub(crate) mod startup;
