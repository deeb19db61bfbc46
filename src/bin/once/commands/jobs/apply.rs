//! Creates, updates and prunes jobs, so that the cluster matches their documents.

use std::collections::BTreeSet;
use std::slice;

use futures::{StreamExt, TryStreamExt, stream};
use raft_once::internal::display_name;
use raft_once::job::{Applied, Jobs, JobsError, Status};

use super::documents::Document;
use super::listing::{print_schedule, views};
use super::renames::OtherJobs;
use super::request;
use crate::args::CommonArgs;
use crate::error::{CliError, ExitResult};
use crate::output::progress::Progress;
use crate::output::{confirm, console};

/// How many jobs are looked up concurrently.
const LOOKUP_CONCURRENCY: usize = 32;

/// Returns the current job of each document. This also waits until the cluster responds, so that a
/// later retry indicates a lost response and not a slow connection.
async fn find_all(
    jobs: &Jobs,
    common: &CommonArgs,
    documents: &[Document],
) -> Result<Vec<Option<Status>>, JobsError> {
    let lookups = documents
        .iter()
        .map(|document| request(common, || jobs.find(document.name())));
    let lookups = stream::iter(lookups).buffered(LOOKUP_CONCURRENCY);
    lookups.try_collect().await
}

/// Retries a change. If a response was lost, "unchanged" is reported as "changed", because an
/// earlier attempt may have made the change.
async fn retry_change<F>(
    common: &CommonArgs,
    mut send_change: impl FnMut() -> F,
) -> Result<(Status, Applied), JobsError>
where
    F: Future<Output = Result<(Status, Applied), JobsError>>,
{
    let mut attempts = 0;
    let (job, applied) = request(common, || {
        attempts += 1;
        send_change()
    })
    .await?;

    match applied {
        Applied::Unchanged if attempts > 1 => Ok((job, Applied::Changed)),
        applied => Ok((job, applied)),
    }
}

pub(super) async fn create(jobs: &Jobs, common: &CommonArgs, document: &Document) -> ExitResult {
    let documents = slice::from_ref(document);
    let progress = Progress::new();
    progress.spin("looking up the jobs");
    let existing = find_all(jobs, common, documents).await?;
    let others = OtherJobs::list(jobs, common, documents, &existing).await?;
    others.check_new(document, false)?;

    let body = &document.json;
    let (status, is_new) = match document.job.name() {
        None => {
            // A job without a name needs an idempotency key, or a retry could create a second job.
            let key = format!("{:032x}", rand::random::<u128>());
            let status = request(common, || jobs.create_once(&key, body)).await?;
            (status, true)
        }
        Some(name) => {
            let (status, applied) = retry_change(common, || jobs.create_named(name, body)).await?;
            (status, applied != Applied::Unchanged)
        }
    };

    if !is_new {
        let text = format!("{} already exists and is unchanged", display_name(&status));
        console::note(text);
    }
    print_schedule(&status);
    console::print_result(&status.view(), format!("{}\n", status.id()))
}

/// Creates or updates the job of each document. A job that is rejected does not stop the others.
///
/// Most jobs of a deployment are unchanged, so all are first looked up concurrently. Changes are
/// sent one at a time, so that IDs follow the order of the files and none is sent after an outage.
pub(super) async fn apply(
    jobs: &Jobs,
    common: &CommonArgs,
    documents: &[Document],
    will_prune: bool,
) -> ExitResult {
    let progress = Progress::new();
    progress.spin("looking up the jobs");
    let existing = find_all(jobs, common, documents).await?;
    let others = OtherJobs::list(jobs, common, documents, &existing).await?;

    // A job that replaces a pruned one comes last, because any failure cancels the pruning.
    let mut pairs = Vec::from_iter(documents.iter().zip(existing));
    pairs.sort_by_cached_key(|(document, stored)| {
        stored.is_none() && others.check_new(document, false).is_err()
    });

    let mut statuses = Vec::new();
    let mut code = 0;
    for (document, stored) in progress.track("applying", &pairs) {
        if stored.is_none()
            && let Err(error) = others.check_new(document, will_prune && code == 0)
        {
            console::error(&error);
            code = error.code;
            continue;
        }

        let result = match stored {
            Some(job) if job.matches_document(&document.job) => {
                Ok((job.clone(), Applied::Unchanged))
            }
            _ => retry_change(common, || jobs.apply(document.name(), &document.json)).await,
        };
        let (job, applied) = match result {
            Ok(result) => result,
            Err(error) => {
                let is_offline = matches!(
                    error,
                    JobsError::Offline(_) | JobsError::Refused(_) | JobsError::NetworkDown
                );
                let mut cli_error = CliError::from(error);
                cli_error.message = format!("{}: {}", document.path.display(), cli_error.message);
                // The remaining files would fail in the same way.
                if is_offline {
                    return Err(cli_error);
                }
                console::error(&cli_error);
                code = cli_error.code;
                continue;
            }
        };

        let label = match applied {
            Applied::Created => "created",
            Applied::Changed => "changed",
            Applied::Unchanged => "unchanged",
        };
        if !console::is_json() {
            let line = format!("{} {label}", console::escape(&display_name(&job)));
            if let Err(write_error) = console::print_line(line) {
                // Apply the remaining jobs even if standard output is closed.
                console::error(&write_error);
                code = code.max(write_error.code);
            }
        }

        if applied != Applied::Unchanged {
            print_schedule(&job);
        }
        statuses.push(job);
    }

    if console::is_json() {
        console::print_json(&views(&statuses))?;
    }
    Ok(code)
}

/// Applies the documents, and then deletes the named jobs that are not among them.
pub(super) async fn apply_and_prune(
    jobs: &Jobs,
    common: &CommonArgs,
    documents: &[Document],
    is_confirmed: bool,
) -> ExitResult {
    let desired: BTreeSet<&str> = documents.iter().map(Document::name).collect();
    let mut obsolete = request(common, || jobs.list()).await?;
    obsolete.retain(|job| job.name().is_some_and(|name| !desired.contains(name)));

    let names: Vec<&str> = obsolete.iter().filter_map(Status::name).collect();
    let prompt = format!("Delete these jobs and their history: {}?", names.join(", "));
    let needs_confirmation = !names.is_empty() && !is_confirmed;
    if needs_confirmation && !confirm::prompt(&prompt)? {
        return Err(CliError::failed("no job was deleted or changed"));
    }

    let code = apply(jobs, common, documents, true).await?;
    if code != 0 {
        return Ok(code);
    }

    for job in obsolete {
        request(common, || jobs.delete(job.id())).await?;
        let text = format!("{} deleted", display_name(&job));
        if console::is_json() {
            console::note(text);
        } else {
            // Delete the remaining jobs even if standard output is closed.
            let _ = console::print_line(text);
        }
    }
    Ok(0)
}
