//! `once jobs`: creates, lists and controls scheduled jobs.

mod apply;
mod documents;
mod listing;
mod renames;

use std::io::{IsTerminal, stdout};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use raft_once::internal::display_name;
use raft_once::job::{Jobs, JobsError, Status};
use serde_json::Value;

use super::credentials;
use crate::args::CommonArgs;
use crate::error::{CliError, ExitResult};
use crate::output::console;
use crate::store::cluster::{join, leave, retry_while_offline};
use crate::store::{identity, load_ticket, refuse_empty_ticket};
use apply::{apply, apply_and_prune, create};
use documents::{Document, read_all, read_json};
use listing::{notes, print_history, print_list, print_schedule};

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
        /// The job as a JSON or YAML file, or - for standard input, in which case the job needs no
        /// name.
        #[arg(short, long, value_name = "FILE")]
        file: PathBuf,
    },
    /// Create or update the jobs in these files. Updated jobs keep their ID and history.
    ///
    /// This also accepts the output of `once jobs get`, once you have replaced its masked values.
    #[command(after_help = "\
Examples:
  once jobs apply -f report.json
  once jobs apply -f jobs/ --prune")]
    Apply {
        /// A job as a JSON or YAML file, a directory of .json, .yaml and .yml files, or - for
        /// standard input. A job is named after its file unless the document has a `name`.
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
    /// logs up to 64 KiB of a command's output as it arrives.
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
        /// A JSON or YAML file with an `api` or a `command`, or - for standard input.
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

/// The content of the files that a subcommand names.
#[derive(Default)]
struct Input {
    documents: Vec<Document>,
    /// The exit code for the invalid files, whose errors have been printed.
    exit_code: u8,
    on_failure: Option<String>,
}

impl Input {
    fn read(command: &JobsCommand) -> Result<Self, CliError> {
        let mut input = Self::default();
        match command {
            JobsCommand::Create { file } => input.documents.push(Document::read(file)?),
            JobsCommand::Apply { files, .. } => {
                (input.documents, input.exit_code) = read_all(files)?;
            }
            JobsCommand::OnFailure { file, .. } => {
                input.on_failure = file.as_deref().map(read_json).transpose()?;
            }
            _ => {}
        }
        Ok(input)
    }
}

pub(super) async fn jobs(args: &JobsArgs, common: &CommonArgs) -> ExitResult {
    // Read the files before connecting, so that input errors fail fast.
    let input = Input::read(&args.command)?;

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
    let jobs = Jobs::new(&network, common.namespace()).identity(identity(common));

    let result = dispatch(&jobs, common, &args.command, &input).await;
    let result = result.map_err(|error| error.with_reason(&network));
    leave(&network).await;
    Ok(result?.max(input.exit_code))
}

/// Retries an idempotent request while the cluster is unreachable.
async fn request<T, F>(common: &CommonArgs, request: impl FnMut() -> F) -> Result<T, JobsError>
where
    F: Future<Output = Result<T, JobsError>>,
{
    retry_while_offline(common.answer_within, request).await
}

async fn dispatch(
    jobs: &Jobs,
    common: &CommonArgs,
    command: &JobsCommand,
    input: &Input,
) -> ExitResult {
    // Resume, run-now and stop are not idempotent and cannot be retried, so a lookup first waits
    // until the cluster responds.
    let existing_id = async |name: &str| find(jobs, common, name).await.map(|job| job.id());
    // The other subcommands need no lookup if they are given an ID.
    let id_of = async |name: &str| match name.parse() {
        Ok(id) => Ok(id),
        Err(_) => existing_id(name).await,
    };

    match command {
        JobsCommand::Create { .. } => create(jobs, common, &input.documents[0]).await,
        JobsCommand::Apply { prune, yes, .. } => {
            // An invalid file is not among the documents, so pruning would delete its job.
            if *prune && input.exit_code == 0 {
                apply_and_prune(jobs, common, &input.documents, *yes).await
            } else {
                apply(jobs, common, &input.documents, false).await
            }
        }
        JobsCommand::List { failed } => {
            let mut statuses = request(common, || jobs.list()).await?;
            statuses.retain(|job| !failed || needs_attention(job));
            print_list(statuses)
        }
        JobsCommand::Get(args) => {
            print_pretty_json(&find(jobs, common, &args.name).await?.to_json())
        }
        JobsCommand::History { job, limit } => {
            let id = id_of(&job.name).await?;
            let executions = || jobs.executions(id, None, *limit);
            print_history(&request(common, executions).await?)
        }
        JobsCommand::Pause(args) => {
            let id = id_of(&args.name).await?;
            print_changed(&request(common, || jobs.pause(id)).await?, "paused")
        }
        JobsCommand::Resume(args) => {
            let id = existing_id(&args.name).await?;
            let job = jobs.resume(id).await?;
            print_schedule(&job);
            print_changed(&job, "resumed")
        }
        JobsCommand::RunNow(args) => {
            let id = existing_id(&args.name).await?;
            let job = jobs.run_now(id).await?;
            for note in notes(&job) {
                console::note(note);
            }
            print_changed(&job, "asked to run")
        }
        JobsCommand::Stop(args) => {
            let stopped = jobs.stop(existing_id(&args.name).await?).await?;
            if stopped.is_empty() && !console::is_json() {
                console::note("no execution was running");
                return Ok(0);
            }
            print_history(&stopped)
        }
        JobsCommand::Delete(args) => {
            let id = id_of(&args.name).await?;
            request(common, || jobs.delete(id)).await?;
            confirm_on_terminal(&format!("job {} deleted", args.name))
        }
        JobsCommand::OnFailure { none, .. } => {
            let text = input.on_failure.as_deref();
            if !none && text.is_none() {
                return print_on_failure(jobs, common).await;
            }
            request(common, || jobs.set_on_failure(text)).await?;
            Ok(0)
        }
    }
}

async fn print_on_failure(jobs: &Jobs, common: &CommonArgs) -> ExitResult {
    match request(common, || jobs.on_failure()).await? {
        Some(action) => print_pretty_json(&action),
        None if console::is_json() => print_pretty_json(&Value::Null),
        None => {
            let note = "the namespace has no failure notification; a job's onFailure and `once \
                        serve --on-failure` still apply";
            console::note(note);
            Ok(0)
        }
    }
}

fn needs_attention(job: &Status) -> bool {
    job.trouble().is_some() || job.note().is_some() || job.notification_error().is_some()
}

async fn find(jobs: &Jobs, common: &CommonArgs, name: &str) -> Result<Status, CliError> {
    let status = request(common, || jobs.find(name)).await?;
    status.ok_or_else(|| {
        let text = format!("{name:?}: {}", JobsError::Missing);
        CliError::failed(text)
    })
}

fn print_changed(job: &Status, change: &str) -> ExitResult {
    if console::is_json() {
        return console::print_json(&job.view());
    }
    confirm_on_terminal(&format!("{} {change}", display_name(job)))
}

/// Confirms a change to a user at a terminal. Elsewhere it prints nothing, because cron would mail
/// the line.
fn confirm_on_terminal(text: &str) -> ExitResult {
    if console::is_json() || !stdout().is_terminal() {
        return Ok(0);
    }
    console::print_line(console::escape(text))
}

fn print_pretty_json(job: &Value) -> ExitResult {
    console::print_line(console::escape_json(&format!("{job:#}")))
}
