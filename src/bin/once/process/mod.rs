//! The child process of `once run` and `once lock`, and the signals and limits of this process.
//!
//! Start reading at `spawn` and `Child::wait` in `child`. `program` and `startup` prepare the
//! command, and `descendants` ends what it leaves behind, through the library's `supervisor`.
//! `watcher` ends the command if `once lock` is killed. `stop_signals` and `open_files` are for
//! `once serve`.

pub(crate) mod child;
mod descendants;
mod interruption;
pub(crate) mod open_files;
pub(crate) mod program;
mod signal_origin;
pub(crate) mod startup;
pub(crate) mod stop_signals;
mod suspension;
pub(crate) mod watcher;
