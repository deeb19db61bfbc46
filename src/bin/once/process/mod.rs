//! The child process of `once run` and `once lock`, and the signals and limits of this process.

pub(crate) mod child;
mod descendants;
mod interruption;
pub(crate) mod open_files;
pub(crate) mod program;
mod signal_origin;
pub(crate) mod startup;
pub(crate) mod stop_signals;
mod suspension;
