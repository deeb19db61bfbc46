//! `once inspect`: opens stopped data directories and backups, and prints a comparison or their
//! entries. The library compares them; this module and its children present the result.

mod entries;
mod progress;
mod report;

use std::path::{Path, PathBuf};

use clap::Args;
use raft_once::internal::inspect::{self, SOURCES_MAX, Source};

use crate::error::{CliError, ExitResult};
use crate::files::owner::OwnedDir;
use crate::output::console;
use progress::ProgressNotes;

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
pub(super) struct InspectArgs {
    /// The data directory of a stopped voter, or a backup file.
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<PathBuf>,
    /// Instead of the report, print JSON lines with the values: the entries that differ, or all
    /// entries of a single source.
    #[arg(long)]
    entries: bool,
    /// Label the entries of the map or namespace with this name, which is stored only as a hash.
    /// Can be repeated.
    #[arg(long = "name", value_name = "NAME", requires = "entries")]
    names: Vec<String>,
}

pub(super) fn inspect(args: &InspectArgs) -> ExitResult {
    if args.sources.len() > SOURCES_MAX {
        return Err(CliError::usage(format!(
            "at most {SOURCES_MAX} sources can be compared at a time: leave out the oldest backups"
        )));
    }

    let mut notes = ProgressNotes::new();
    let sources = open_all(args, &mut notes)?;
    check_cluster_names(&sources)?;

    if args.entries {
        warn_about_torn_logs(&sources);
        return entries::print(&sources, &args.names, &mut notes);
    }

    let comparison = inspect::compare(&sources, &mut |progress| notes.on_entries(progress))?;
    drop(notes);

    let summary = report::to_json(&sources, &comparison);
    console::print_result(&summary, report::to_text(&sources, &comparison))
}

/// Opens every source. The error names all that fail, so that one run reveals them.
fn open_all(args: &InspectArgs, notes: &mut ProgressNotes) -> Result<Vec<Source>, CliError> {
    let mut sources = Vec::new();
    let mut failures = Vec::new();
    let total = args.sources.len();
    for (path, number) in args.sources.iter().zip(1..) {
        notes.note(&format!("reading {} ({number} of {total})", path.display()));
        match open(path, notes) {
            Ok(source) => sources.push(source),
            Err(error) => failures.push(console::escape(&error.message)),
        }
    }

    if failures.is_empty() {
        Ok(sources)
    } else {
        Err(CliError::failed(failures.join("\n")))
    }
}

/// Refuses to compare unrelated clusters, because the report would recommend the larger one. A
/// restore or a split brain changes a cluster's ID, but never its name.
fn check_cluster_names(sources: &[Source]) -> Result<(), CliError> {
    // clap requires at least one source.
    let first = sources[0].summary();
    let mut summaries = sources.iter().map(Source::summary);
    let Some(other) = summaries.find(|other| other.cluster != first.cluster) else {
        return Ok(());
    };

    let message = format!(
        "{} is of the cluster {}, and {} of the cluster {}: pass only the sources of one cluster",
        first.path.display(),
        first.cluster,
        other.path.display(),
        other.cluster
    );
    Err(CliError::failed(console::escape(&message)))
}

fn open(path: &Path, notes: &mut ProgressNotes) -> Result<Source, CliError> {
    // Root acts as the directory's owner until its files are open.
    let dir = if path.is_dir() {
        Some(OwnedDir::enter(path)?)
    } else {
        None
    };
    let access_path = dir.as_ref().map_or(path, OwnedDir::path);

    let mut on_progress = |rows| notes.on_rows(path, rows);
    Ok(Source::open(path, access_path, &mut on_progress)?)
}

/// Warns about torn logs on standard error, because `--entries` omits the report that lists them.
fn warn_about_torn_logs(sources: &[Source]) {
    for summary in sources.iter().map(Source::summary) {
        if summary.voter.as_ref().is_some_and(|it| it.has_torn_log) {
            let text = format!("{}: {}", summary.path.display(), report::TORN_LOG);
            console::note(text);
        }
    }
}
