//! The command line of `once inspect`. Doc comments here are the `--help` text.

use std::path::PathBuf;

use clap::Args;

/// Compare stopped data directories and backups, or export their entries.
///
/// Report which source is the newest, whether their histories conflict, and what choosing each
/// would lose. No source is changed, and no cluster, ticket or secret is needed. Exit with 0 if the
/// sources could be compared, even if they conflict.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once inspect saved/a saved/b saved/c /backup/once
  once inspect --entries saved/a saved/c   # the entries that differ
  once inspect --entries --name orders /backup/once > export.jsonl")]
pub(crate) struct InspectArgs {
    /// The data directory of a stopped voter, or a backup file.
    #[arg(required = true, value_name = "SOURCE")]
    pub(crate) sources: Vec<PathBuf>,
    /// Instead of the report, print JSON lines with the values: the entries that differ, or all
    /// entries of a single source.
    #[arg(long)]
    pub(crate) entries: bool,
    /// Label the entries of the map or namespace with this name, which is stored only as a hash.
    /// Can be repeated.
    #[arg(long = "name", value_name = "NAME", requires = "entries")]
    pub(crate) names: Vec<String>,
}
