//! `once inspect`: opens stopped data directories and backups, and prints a comparison or their
//! entries. The library compares them; this module and its children present the result.

mod entries;
mod progress;
mod report;

use std::path::Path;

use raft_once::internal::inspect::{self, SOURCES_MAX, Source};

use crate::args::CommonArgs;
use crate::args::inspect::InspectArgs;
use crate::error::{CliError, ExitResult, FAILED};
use crate::files::owner::OwnedDir;
use crate::output::console;
use progress::ProgressNotes;

pub(crate) fn inspect(args: &InspectArgs, common: &CommonArgs) -> ExitResult {
    if args.sources.len() > SOURCES_MAX {
        return Err(CliError::usage(format!(
            "at most {SOURCES_MAX} sources can be compared at a time: leave out the oldest backups"
        )));
    }

    let mut notes = ProgressNotes::new(common.json);
    let sources = open_all(args, &mut notes)?;
    check_cluster_names(&sources)?;

    if args.entries {
        warn_about_torn_logs(&sources, common);
        return entries::print(&sources, &args.names, &mut notes);
    }

    let comparison = inspect::compare(&sources, &mut |progress| notes.on_entries(progress))?;
    let summary = report::to_json(&sources, &comparison);
    console::print_result(common.json, &summary, || {
        report::to_text(&sources, &comparison)
    })
}

/// Opens every source. The error names all that fail, so that one run reveals them.
fn open_all(args: &InspectArgs, notes: &mut ProgressNotes) -> Result<Vec<Source>, CliError> {
    let mut sources = Vec::new();
    let mut failures = Vec::new();
    for (path, number) in args.sources.iter().zip(1..) {
        notes.on_source(path, number, args.sources.len());
        match open(path, notes) {
            Ok(source) => sources.push(source),
            Err(error) => failures.push(console::escape(&error.message)),
        }
    }

    if failures.is_empty() {
        Ok(sources)
    } else {
        Err(CliError::new(FAILED, failures.join("\n")))
    }
}

/// Refuses to compare unrelated clusters, because the report would recommend the larger one. A
/// restore or a split brain changes a cluster's ID, but never its name.
fn check_cluster_names(sources: &[Source]) -> Result<(), CliError> {
    let mut summaries = sources.iter().map(Source::summary);
    let Some(first) = summaries.next() else {
        return Ok(());
    };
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
    Err(CliError::new(FAILED, console::escape(&message)))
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
fn warn_about_torn_logs(sources: &[Source], common: &CommonArgs) {
    for summary in sources.iter().map(Source::summary) {
        if summary.voter.as_ref().is_some_and(|it| it.has_torn_log) {
            let text = format!("{}: {}", summary.path.display(), report::TORN_LOG);
            console::note(common.json, &text);
        }
    }
}
