//! The command line of `once inspect`. Doc comments here are the `--help` text.

use std::path::PathBuf;

use clap::Args;

/// Compare stopped data directories and backups, or export their entries.
///
/// Report which source is the newest, whether their histories conflict, and what choosing each
/// would lose. No source is changed, and no cluster, ticket or secret is needed. Exit with 0 if the
/// sources could be compared, even if they conflict.
///
/// This takes up to 32 sources, and exits with 1 if one is missing, corrupt, without data or in
/// use. A directory may be retired or read-only, and its voter cannot start while it is being
/// inspected.
///
/// Cells, entries of maps, tasks and jobs are compared; leases, tickets, failure notifications and
/// the audit history are not. A source loses an entry of another unless it has the same value or
/// state, has changed or deleted the entry later, or the entry has expired. A directory may hold
/// writes that were never acknowledged. Sources with different cluster names are refused.
///
/// A source that loses nothing is recommended. If the histories conflict within one cluster ID, the
/// highest term and then the highest version is recommended, as in a Raft election. That loses only
/// writes that were never acknowledged, unless a voter has run on a restored disk. Between cluster
/// IDs, as after a restore or a split brain, the source that loses the fewest entries is
/// recommended, and clients may have acted on the values that it loses.
///
/// The verdict on cells and permanent maps is exact. Tasks and jobs keep only their last state, so
/// their history is inferred. Two histories may be taken for one if they differ only in the ticks
/// or edits of a job, or in a task that one of them has deleted. A task may be reported as lost if
/// it expired after its TTL was shortened, or if a restored cluster deleted it more than 256
/// operator actions ago.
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
