//! The arguments of `once jobs`. Doc comments here are the `--help` text.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// Manage scheduled jobs and view their results. `once serve --jobs` runs them.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples, with one voter on this machine:
  once serve --jobs default &
  once jobs apply -f report.json
  once jobs list
  once jobs history report")]
pub(crate) struct JobsArgs {
    #[command(subcommand)]
    pub(crate) command: JobsCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum JobsCommand {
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
pub(crate) struct JobRef {
    /// The name or ID of the job.
    #[arg(value_name = "JOB")]
    pub(crate) name: String,
}
