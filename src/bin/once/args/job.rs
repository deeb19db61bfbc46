//! The command line of `once jobs`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// Create jobs with a schedule, and see their results. `once serve --jobs` runs them.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples, with one voter on this machine:
  once serve --jobs default &
  once jobs apply -f report.json
  once jobs list
  once jobs history report")]
pub(crate) struct JobsArgs {
    #[command(subcommand)]
    pub(crate) verb: JobsVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum JobsVerb {
    /// Create a job, print its number, and say when it runs.
    ///
    /// The job gets the name of the file, unless the document has a `name`. So you can run the same
    /// command at each deployment: it creates only one job. `once jobs apply` also changes the job
    /// if the file has changed.
    #[command(after_help = "\
Example, seconds first:
  echo '{\"schedule\": \"0 0 12 * * MON-FRI\", \"api\": \"https://example.com/report\",
         \"type\": \"AT_MOST_ONCE\", \"isRecurring\": true}' > report.json
  once jobs create -f report.json")]
    Create {
        /// The file with the job, as JSON. With -, `once` reads the standard input, and the job
        /// needs no name.
        #[arg(short, long, value_name = "FILE")]
        file: PathBuf,
    },
    /// Create the jobs of these files, or change them. Changed jobs keep their number and their
    /// history.
    #[command(after_help = "\
Examples:
  once jobs apply -f report.json
  once jobs apply -f jobs/ --prune")]
    Apply {
        /// A file with a job, as JSON, or a folder: `once` reads all its files that end in .json. A
        /// job gets the name of its file, unless the document has a `name`.
        #[arg(short, long = "file", value_name = "FILE|FOLDER", required = true, num_args = 1..)]
        files: Vec<PathBuf>,
        /// Also delete all other jobs of the namespace that have a name. If one file is wrong, `once`
        /// deletes nothing.
        #[arg(long)]
        prune: bool,
        /// Do not ask on a terminal before jobs are deleted.
        #[arg(long, requires = "prune")]
        yes: bool,
    },
    /// List the jobs of the namespace, the next run first.
    List {
        /// Only jobs that are stuck, whose last run failed, or whose failure notification failed.
        #[arg(long)]
        failed: bool,
    },
    /// Show a job.
    Get(JobOf),
    /// Show the executions of a job, latest first. `once` keeps at least the last 100.
    #[command(after_help = "Example:\n  once jobs history report --limit 100")]
    History {
        #[command(flatten)]
        job: JobOf,
        /// Show at most this many.
        #[arg(long, value_name = "COUNT", default_value = "20")]
        limit: usize,
    },
    /// Stop the schedule of a job, until you resume it.
    Pause(JobOf),
    /// Start the schedule of a job again, from now on.
    Resume(JobOf),
    /// Run a job once, now.
    RunNow(JobOf),
    /// Delete a job and its history.
    Delete(JobOf),
    /// Show the namespace's failure notification, or set it with -f.
    ///
    /// This is for all jobs without an `onFailure` of their own.
    #[command(after_help = "\
Examples:
  echo '{\"api\": \"https://hooks.slack.com/services/...\"}' | once jobs on-failure -f -
  once jobs on-failure --none")]
    OnFailure {
        /// The file with an `api` or a `command`, as JSON. With -, `once` reads the standard input.
        #[arg(short, long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Remove the notification. `once serve --on-failure` still applies.
        #[arg(long, conflicts_with = "file")]
        none: bool,
    },
}

/// A job by its name or number.
#[derive(Debug, Args)]
pub(crate) struct JobOf {
    /// The name or the number of the job.
    #[arg(value_name = "JOB")]
    pub(crate) name: String,
}
