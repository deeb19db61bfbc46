//! The arguments of `once cell`.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use raft_once::internal::duration::parse as duration;

/// Write a value once, or read it.
///
/// The first write wins permanently. `once` prints the winning value verbatim, without a trailing
/// newline.
///
/// A write exits with 0 even if an earlier value has won, so compare the output with yours. After
/// exit code 69 it may still win, and is safe to repeat. A value from standard input includes its
/// final newline.
///
/// Cells are not namespaced. A Rust program reads the same cell as `Once::<String>`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  seed=$(once cell seed \"$(openssl rand -hex 16)\")     # the same on each host
  once cell seed                 # reads it; exits with 1 if it is empty
  once cell seed --wait          # waits until it is written
  openssl rand 32 | once cell key - > key     # binary-safe")]
pub(crate) struct CellArgs {
    /// The name of the cell.
    pub(crate) name: String,
    /// The value to write, or `-` to read it from standard input. Use `-` for secrets, because
    /// other users can see arguments.
    #[arg(conflicts_with = "wait")]
    pub(crate) value: Option<OsString>,
    /// Wait until the cell has a value.
    #[arg(long)]
    pub(crate) wait: bool,
    /// Wait at most this long, then exit with 75, or with 69 if no quorum confirms that the cell is
    /// empty.
    #[arg(long, value_name = "DURATION", value_parser = duration, requires = "wait")]
    pub(crate) timeout: Option<Duration>,
}
