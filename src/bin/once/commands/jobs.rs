//! `once jobs`: creates, lists and controls scheduled jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use raft_once::internal::{JobView, display_name, explain_waiting_run};
use raft_once::job::{self, Applied, Execution, JobId, JobsError, Status};
use serde_json::Value;

use super::credentials;
use crate::args::CommonArgs;
use crate::error::{CliError, ExitResult, FAILED, USAGE};
use crate::files::text::{DOCUMENT_BYTES_MAX, expand_paths, is_stdin, is_yaml, read_input};
use crate::files::yaml;
use crate::output::{confirm, console};
use crate::store::cluster::{join, leave, retry_while_offline};
use crate::store::{identity, load_ticket, refuse_empty_ticket};

/// Manage scheduled jobs and view their results. `once serve --jobs` runs them.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples, with one voter on this machine:
  once serve --jobs default &
  once jobs apply -f report.json
  once jobs list
  once jobs history report")]
pub(super) struct JobsArgs {
    #[command(subcommand)]
    pub(super) command: JobsCommand,
}

#[derive(Debug, Subcommand)]
pub(super) enum JobsCommand {
    /// Create a job, and print its ID and its next run times.
    ///
    /// The job is named after the file unless the document has a `name`, so repeating the command
    /// on each deployment creates only one job. `once jobs apply` also updates the job if the file
    /// has changed.
    #[command(after_help = "\
Example, seconds first:
  echo '{\"schedule\": \"0 0 12 * * MON-FRI\", \"api\": \"https://example.com/report\",
         \"type\": \"AT_MOST_ONCE\", \"isRecurring\": true}' > report.json
  once jobs create -f report.json")]
    Create {
        /// The job as a JSON or YAML file, or - for JSON on standard input, in which case the job
        /// needs no name.
        #[arg(short, long, value_name = "FILE")]
        file: PathBuf,
    },
    /// Create or update the jobs in these files. Updated jobs keep their ID and history.
    #[command(after_help = "\
Examples:
  once jobs apply -f report.json
  once jobs apply -f jobs/ --prune")]
    Apply {
        /// A job as a JSON or YAML file, or a directory of .json, .yaml and .yml files. A job is
        /// named after its file unless the document has a `name`.
        #[arg(short, long = "file", value_name = "FILE|FOLDER", required = true, num_args = 1..)]
        files: Vec<PathBuf>,
        /// Also delete all other named jobs in the namespace. Nothing is deleted if any file is
        /// invalid.
        #[arg(long)]
        prune: bool,
        /// Delete without asking for confirmation.
        #[arg(long, requires = "prune")]
        yes: bool,
    },
    /// List the jobs in the namespace, ordered by their next run.
    List {
        /// Only jobs that are stuck or blocked, or whose last run or failure notification failed.
        #[arg(long)]
        failed: bool,
    },
    /// Show a job.
    Get(JobRef),
    /// Show the executions of a job, latest first. `once` keeps at least the last 100.
    ///
    /// Each failure and the last 100 successes have the last 256 bytes of their output. The worker
    /// logs up to 4 KiB of a failure.
    #[command(after_help = "Example:\n  once jobs history report --limit 100")]
    History {
        #[command(flatten)]
        job: JobRef,
        /// Show at most this many.
        #[arg(long, value_name = "COUNT", default_value = "20")]
        limit: usize,
    },
    /// Pause a job's schedule.
    Pause(JobRef),
    /// Resume a job's schedule from the current time.
    Resume(JobRef),
    /// Run a job once, now.
    ///
    /// Unless the job allows overlap, the run waits for one that is running or being retried. `once
    /// jobs stop` ends that one.
    RunNow(JobRef),
    /// End a job's running executions, and wait until they have ended.
    ///
    /// A command gets SIGTERM, and SIGKILL after 10 s. A stopped execution is not retried. The
    /// schedule continues unless you pause the job first.
    ///
    /// Exit with 75 if an execution has not ended after 20 s, or if a paused job waits for a retry,
    /// which is dropped when the job resumes.
    ///
    /// If a worker is down, wait until its execution is ABANDONED and exit with 79, because the
    /// command may still be running. Restart that worker, which ends what it left, or end the
    /// command on its machine. For a worker in an observer, only the first `stop` reports this, and
    /// only before a retry begins.
    Stop(JobRef),
    /// Stop a job's executions, and delete it with its history.
    ///
    /// The job is deleted even if stopping takes more than 20 s, its worker is unresponsive or you
    /// interrupt `once`.
    Delete(JobRef),
    /// Show the namespace's failure notification, or set it with -f.
    ///
    /// It applies to all jobs without their own `onFailure`.
    #[command(after_help = "\
Examples:
  echo '{\"api\": \"https://hooks.slack.com/services/...\"}' | once jobs on-failure -f -
  once jobs on-failure --none")]
    OnFailure {
        /// A JSON file with an `api` or a `command`, or - for standard input.
        #[arg(short, long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Remove the notification. `once serve --on-failure` still applies.
        #[arg(long, conflicts_with = "file")]
        none: bool,
    },
}

/// A job, by name or ID.
#[derive(Debug, Args)]
pub(super) struct JobRef {
    /// The name or ID of the job.
    #[arg(value_name = "JOB")]
    name: String,
}

/// A job document. `name` comes from the document or from its file name.
struct Document {
    path: PathBuf,
    name: Option<String>,
    text: String,
}

pub(super) async fn jobs(args: &JobsArgs, common: &CommonArgs) -> ExitResult {
    let command = &args.command;
    // Read the files before connecting, so that input errors fail fast.
    let (documents, input_exit_code) = match command {
        JobsCommand::Create { file } => (vec![read_document(file)?], 0),
        JobsCommand::OnFailure {
            file: Some(file), ..
        } => (vec![read_document(file)?], 0),
        JobsCommand::Apply { files, .. } => read_all(common, files)?,
        _ => (Vec::new(), 0),
    };

    let ticket = match load_ticket(common)? {
        Some(ticket) => Some(ticket),
        None => {
            refuse_empty_ticket(common)?;
            credentials::wait_for_local_ticket_blocking(common.answer_within)?
        }
    };
    let Some(ticket) = ticket else {
        return Err(CliError::usage(
            "jobs need a cluster: start one on this machine with `once serve --jobs \
             default`, or pass a ticket with --ticket-file",
        ));
    };
    let network = join(ticket, common).await?;
    let jobs = job::Jobs::new(&network, common.namespace()).identity(identity(common));

    let mut result = dispatch(&jobs, common, command, &documents).await;

    // Prune only if every file was valid and applied. An invalid file is not among `documents`, so
    // its job would be deleted.
    let is_all_applied = matches!(result, Ok(0)) && input_exit_code == 0;
    if let JobsCommand::Apply {
        prune: true, yes, ..
    } = command
        && is_all_applied
    {
        result = prune(&jobs, common, &documents, *yes).await;
    }

    let result = result.map_err(|error| error.with_reason(&network));
    leave(&network).await;
    Ok(result?.max(input_exit_code))
}

/// Retries an idempotent request while the cluster is unreachable.
async fn request<T, F>(common: &CommonArgs, request: impl FnMut() -> F) -> Result<T, JobsError>
where
    F: Future<Output = Result<T, JobsError>>,
{
    retry_while_offline(common.answer_within, request).await
}

/// Waits until the cluster responds, so that a later retry indicates a lost response and not a slow
/// connection.
async fn wait_for_cluster(common: &CommonArgs, jobs: &job::Jobs) -> Result<(), JobsError> {
    request(common, || jobs.get(JobId::default())).await?;
    Ok(())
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

async fn create(jobs: &job::Jobs, common: &CommonArgs, document: &Document) -> ExitResult {
    wait_for_cluster(common, jobs).await?;

    let body = &document.text;
    let (status, is_new) = match &document.name {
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
        console::note(common.json, &text);
    }
    print_schedule(common, &status);
    console::print_result(common.json, &status.view(), || format!("{}\n", status.id()))
}

/// Creates or updates the job of each document. A job that is rejected does not stop the others.
async fn apply(jobs: &job::Jobs, common: &CommonArgs, documents: &[Document]) -> ExitResult {
    wait_for_cluster(common, jobs).await?;

    let mut statuses = Vec::new();
    let mut code = 0;
    for Document { path, name, text } in documents {
        let name = name.as_deref().unwrap_or_default();
        let (job, applied) = match retry_change(common, || jobs.apply(name, text)).await {
            Ok(result) => result,
            Err(error) => {
                let is_offline = matches!(
                    error,
                    JobsError::Offline(_) | JobsError::Refused(_) | JobsError::NetworkDown
                );
                let mut cli_error = CliError::from(error);
                cli_error.message = format!("{}: {}", path.display(), cli_error.message);
                // The remaining files would fail in the same way.
                if is_offline {
                    return Err(cli_error);
                }
                console::error(common.json, &cli_error);
                code = cli_error.code;
                continue;
            }
        };

        let label = match applied {
            Applied::Created => "created",
            Applied::Changed => "changed",
            Applied::Unchanged => "unchanged",
        };
        if !common.json {
            let line = format!("{} {label}\n", console::escape(&display_name(&job)));
            if let Err(write_error) = console::print(&line) {
                // Apply the remaining jobs even if standard output is closed.
                console::error(false, &write_error);
                code = code.max(write_error.code);
            }
        }

        if applied != Applied::Unchanged {
            print_schedule(common, &job);
        }
        statuses.push(job);
    }

    if common.json {
        console::print_json(&views(&statuses))?;
    }
    Ok(code)
}

/// Deletes the named jobs that are not among `documents`.
async fn prune(
    jobs: &job::Jobs,
    common: &CommonArgs,
    documents: &[Document],
    is_confirmed: bool,
) -> ExitResult {
    let desired = documents
        .iter()
        .filter_map(|document| document.name.as_deref());
    let desired: BTreeSet<&str> = desired.collect();
    let mut obsolete = request(common, || jobs.list()).await?;
    obsolete.retain(|job| job.name().is_some_and(|name| !desired.contains(name)));

    let names: Vec<&str> = obsolete.iter().filter_map(Status::name).collect();
    let prompt = format!("Delete these jobs and their history: {}?", names.join(", "));
    let needs_confirmation = !names.is_empty() && !is_confirmed;
    if needs_confirmation && !confirm::prompt(&prompt)? {
        return Err(CliError::new(FAILED, "no job was deleted"));
    }

    for job in obsolete {
        request(common, || jobs.delete(job.id())).await?;
        let text = format!("{} deleted", display_name(&job));
        if common.json {
            console::note(true, &text);
        } else {
            // Delete the remaining jobs even if standard output is closed.
            let _ = console::print(&format!("{text}\n"));
        }
    }
    Ok(0)
}

/// Prints when a job will run next, or why it will not.
fn print_schedule(common: &CommonArgs, job: &Status) {
    for text in job::explain(job) {
        console::note(common.json, &text);
    }
}

async fn dispatch(
    jobs: &job::Jobs,
    common: &CommonArgs,
    command: &JobsCommand,
    documents: &[Document],
) -> ExitResult {
    let id_of = async |name: &str| resolve_id(jobs, common, name).await;
    // Resume, run-now and stop are not idempotent and cannot be retried, so a lookup first waits
    // until the cluster responds.
    let existing_id = async |name: &str| find(jobs, common, name).await.map(|job| job.id());

    match command {
        JobsCommand::Create { .. } => create(jobs, common, &documents[0]).await,
        JobsCommand::Apply { .. } => apply(jobs, common, documents).await,
        JobsCommand::List { failed } => {
            let mut statuses = request(common, || jobs.list()).await?;
            statuses.retain(|job| !failed || needs_attention(job));
            print_list(common, statuses)
        }
        JobsCommand::Get(args) => {
            print_pretty_json(&find(jobs, common, &args.name).await?.to_json())
        }
        JobsCommand::History { job, limit } => {
            let id = id_of(&job.name).await?;
            let executions = || jobs.executions(id, None, *limit);
            print_history(common, &request(common, executions).await?)
        }
        JobsCommand::Pause(args) => {
            let id = id_of(&args.name).await?;
            print_changed(common, &request(common, || jobs.pause(id)).await?)
        }
        JobsCommand::Resume(args) => {
            let id = existing_id(&args.name).await?;
            let job = jobs.resume(id).await?;
            print_schedule(common, &job);
            print_changed(common, &job)
        }
        JobsCommand::RunNow(args) => {
            let id = existing_id(&args.name).await?;
            let job = jobs.run_now(id).await?;
            for note in notes(&job) {
                console::note(common.json, &note);
            }
            print_changed(common, &job)
        }
        JobsCommand::Stop(args) => {
            let stopped = jobs.stop(existing_id(&args.name).await?).await?;
            if stopped.is_empty() && !common.json {
                console::note(false, "no execution was running");
                return Ok(0);
            }
            print_history(common, &stopped)
        }
        JobsCommand::Delete(args) => {
            let id = id_of(&args.name).await?;
            request(common, || jobs.delete(id)).await?;
            Ok(0)
        }
        JobsCommand::OnFailure { none, .. } => {
            let text = documents.first().map(|document| document.text.as_str());
            if *none || text.is_some() {
                request(common, || jobs.set_on_failure(text)).await?;
                return Ok(0);
            }
            match request(common, || jobs.on_failure()).await? {
                Some(action) => print_pretty_json(&action),
                None if common.json => print_pretty_json(&Value::Null),
                None => {
                    let note = "the namespace has no failure notification; a job's onFailure and \
                                `once serve --on-failure` still apply";
                    console::note(false, note);
                    Ok(0)
                }
            }
        }
    }
}

/// Returns the reasons that a job, or its requested run, does not start.
fn notes(job: &Status) -> impl Iterator<Item = String> {
    job.note().into_iter().chain(explain_waiting_run(job))
}

fn needs_attention(job: &Status) -> bool {
    job.trouble().is_some() || job.note().is_some() || job.notification_error().is_some()
}

/// Returns the ID of the job that `name` refers to. If `name` is an ID, no request is sent.
async fn resolve_id(jobs: &job::Jobs, common: &CommonArgs, name: &str) -> Result<JobId, CliError> {
    match name.parse() {
        Ok(id) => Ok(id),
        Err(_) => Ok(find(jobs, common, name).await?.id()),
    }
}

async fn find(jobs: &job::Jobs, common: &CommonArgs, name: &str) -> Result<Status, CliError> {
    let status = request(common, || jobs.find(name)).await?;
    status.ok_or_else(|| {
        let text = format!("{name:?}: {}", JobsError::Missing);
        CliError::new(FAILED, text)
    })
}

fn print_changed(common: &CommonArgs, status: &Status) -> ExitResult {
    console::print_result(common.json, &status.view(), String::new)
}

fn print_pretty_json(job: &Value) -> ExitResult {
    let text = serde_json::to_string_pretty(job);
    let text = text.map_err(|error| CliError::usage(error.to_string()))?;
    console::print(&format!("{}\n", console::escape_json(&text)))
}

fn views(jobs: &[Status]) -> Vec<JobView> {
    jobs.iter().map(Status::view).collect()
}

fn print_list(common: &CommonArgs, mut statuses: Vec<Status>) -> ExitResult {
    if common.json {
        return console::print_json(&views(&statuses));
    }

    // Sort by the next run, and put the jobs without one last.
    statuses.sort_by_cached_key(|job| {
        let next = job.next_runs(1).first().map(|next| next.at);
        (next.is_none(), next, job.id())
    });

    let rows = statuses.iter().map(|job| {
        let view = job.to_json();
        let text = |value: &Value| match value {
            Value::String(text) => text.clone(),
            Value::Null => "-".into(),
            other => other.to_string(),
        };

        let action = match &view["command"] {
            Value::Array(argv) => argv.iter().map(text).collect::<Vec<_>>().join(" "),
            _ => text(&view["api"]),
        };
        let frequency = if job.is_recurring() { "" } else { " (once)" };
        let schedule = format!(
            "{} {}{frequency}",
            text(&view["schedule"]),
            text(&view["timezone"])
        );
        let next = if job.is_blocked() {
            "blocked".into()
        } else {
            text(&view["next"]["local"])
        };

        [
            text(&view["id"]),
            text(&view["name"]),
            text(&view["state"]),
            next,
            text(&view["last"]["status"]),
            schedule,
            action,
        ]
    });

    let header = ["ID", "NAME", "STATE", "NEXT", "LAST", "SCHEDULE", "ACTION"];
    console::print(&console::escaped_table(header, rows))?;

    for job in &statuses {
        for note in notes(job).chain(job.notification_error().map(String::from)) {
            console::note(false, &format!("{}: {note}", display_name(job)));
        }
    }
    Ok(0)
}

fn print_history(common: &CommonArgs, executions: &[Execution]) -> ExitResult {
    let views: Vec<_> = executions.iter().map(Execution::view).collect();
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    let rows = executions.iter().map(|execution| {
        let duration = execution
            .duration
            .map(raft_once::internal::duration::format);
        [
            execution.slot.to_string(),
            execution.state.as_str().into(),
            execution.retries.to_string(),
            console::format_time(execution.at),
            duration.unwrap_or_else(|| "-".into()),
            execution.worker.clone(),
            text(&execution.error),
            text(&execution.output),
        ]
    });

    let header = [
        "TICK", "STATUS", "RETRIES", "AT", "TOOK", "WORKER", "ERROR", "OUTPUT",
    ];
    console::print_result(common.json, &views, || console::escaped_table(header, rows))
}

/// Reads the valid documents. Prints an error for each invalid one, and returns the exit code for
/// those errors.
fn read_all(common: &CommonArgs, paths: &[PathBuf]) -> Result<(Vec<Document>, u8), CliError> {
    let mut documents = Vec::new();
    let mut code = 0;
    let mut reject = |error: &CliError| {
        console::error(common.json, error);
        code = error.code;
    };

    let mut files_per_job = BTreeMap::<Option<String>, usize>::new();
    for path in expand_paths(paths)? {
        let checked = read_document(&path).and_then(|document| {
            let name = job::check(&document.text, document.name.as_deref());
            let name = name.map_err(|error| {
                CliError::usage(format!("{}: {error}", document.path.display()))
            })?;
            Ok(Document {
                name: Some(name),
                ..document
            })
        });
        match checked {
            Ok(document) => {
                *files_per_job.entry(document.name.clone()).or_default() += 1;
                documents.push(document);
            }
            Err(error) => reject(&error),
        }
    }

    // Reject duplicates, because each would overwrite the other's job.
    documents.retain(|Document { path, name, .. }| {
        let is_unique = files_per_job[name] == 1;
        if !is_unique {
            let path = path.display();
            let name = name.as_deref().unwrap_or_default();
            let text =
                format!("{path}: another file also defines the job {name:?}: rename one of them");
            reject(&CliError::usage(text));
        }
        is_unique
    });

    if documents.is_empty() {
        // The message is empty, because each rejected file's error has already been printed.
        return Err(CliError::new(USAGE, ""));
    }
    Ok((documents, code))
}

fn read_document(path: &Path) -> Result<Document, CliError> {
    let Some(text) = read_input(path, DOCUMENT_BYTES_MAX as u64)? else {
        let path = path.display();
        return Err(CliError::usage(format!("{path}: the job exceeds 64 KiB")));
    };

    let text = if is_yaml(path) {
        yaml::to_json(&text, path)?
    } else {
        text
    };

    let name = if is_stdin(path) {
        None
    } else {
        path.file_stem()
            .map(|stem| stem.to_string_lossy().into_owned())
    };
    let path = path.into();
    Ok(Document { path, name, text })
}
