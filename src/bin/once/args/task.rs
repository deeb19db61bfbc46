//! The arguments of the task subcommands. Doc comments here are the `--help` text.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use raft_once::internal::REASON_BYTES_MAX;
use raft_once::internal::duration::parse as duration;
use raft_once::task::{ClaimId, Failure, Outcome, Policy};

use super::tick::{self, Every};
use crate::error::CliError;
use crate::output::console;
use crate::output::format::OutputFormat;

/// A period of `once run --every`.
#[derive(Debug, Args)]
pub(crate) struct PeriodArgs {
    /// Select the task of the current hour, day, week or month: see `once run --every`.
    #[arg(long, value_name = "PERIOD")]
    pub(crate) every: Option<Every>,
    /// The time zone of the period, such as Europe/Berlin or UTC. A day, week or month needs it
    /// unless this machine's zone is UTC.
    #[arg(long, value_name = "ZONE", requires = "every")]
    pub(super) timezone: Option<String>,
}

impl PeriodArgs {
    /// Returns `name` with the current period appended, if `--every` is set.
    pub(crate) fn task_name(&self, name: &str) -> Result<String, CliError> {
        match self.every {
            None => Ok(name.into()),
            Some(every) => {
                tick::name(name, every, self.timezone.as_deref()).map_err(CliError::usage)
            }
        }
    }
}

/// A task name, as koncli scripts pass it.
#[derive(Debug, Args)]
pub(crate) struct KoncliName {
    /// The name of the task.
    pub(crate) name: String,
}

/// Report whether a task has succeeded.
///
/// The exit code is 0 if the task has succeeded, 1 if it has not run yet, 2 if it has failed, 75 if
/// it is running, and 79 if its outcome is unknown.
///
/// This only reads, so another process can start the task immediately afterwards. `once run` checks
/// and starts atomically.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once check db-init && start-app")]
pub(crate) struct CheckArgs {
    /// The name of the task.
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) period: PeriodArgs,
}

/// Delete tasks. The next `once run` runs them again.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  once delete db-init\n  once delete db-init seed")]
pub(crate) struct DeleteArgs {
    /// The names of the tasks.
    #[arg(required = true)]
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) period: PeriodArgs,
}

/// Reset tasks so that they can run again.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once reset db-init && once run db-init -- run-migrations
  once reset backup --every day --timezone UTC
  once reset --abandoned        # asks first, on a terminal")]
pub(crate) struct ResetArgs {
    /// The names of the tasks.
    #[arg(required_unless_present = "abandoned")]
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) period: PeriodArgs,
    /// Reset all abandoned tasks in the namespace.
    #[arg(long, conflicts_with_all = ["names", "every"])]
    pub(crate) abandoned: bool,
    /// Do not ask for confirmation.
    #[arg(long, requires = "abandoned")]
    pub(crate) yes: bool,
}

/// The options that are stored with a new task.
#[derive(Debug, Clone, Args)]
pub(crate) struct SpecArgs {
    /// Expire the task this long after it ends, so that it can run again.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) ttl: Option<Duration>,
    /// Retry the command if it fails or its `once` dies. Attempts may overlap; ONCE_ATTEMPT and
    /// ONCE_VERSION distinguish them.
    #[arg(long)]
    pub(super) at_least_once: bool,
    /// Retry the command at most N times.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 3,
        requires = "at_least_once"
    )]
    pub(crate) retries: u32,
    /// The delay before the first retry. It doubles with each retry.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration, requires = "at_least_once")]
    pub(crate) backoff: Duration,
    /// The maximum delay between attempts.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration, requires = "at_least_once")]
    pub(crate) backoff_max: Duration,
}

impl SpecArgs {
    pub(crate) fn policy(&self) -> Policy {
        if self.at_least_once {
            Policy::AtLeastOnce {
                retries_max: self.retries,
                // The parser limits durations to 100 years, so the casts cannot overflow.
                backoff_first_ms: self.backoff.as_millis() as u64,
                backoff_max_ms: self.backoff_max.as_millis() as u64,
            }
        } else {
            Policy::AtMostOnce
        }
    }
}

/// Run a command, unless it has already run or is running elsewhere.
///
/// Any number of processes can start the same command line. One runs the command; the others wait
/// and exit with the same code. Coordinating machines requires --ticket-file: without it, each
/// machine runs the command. The claim is on disk before the command starts; in a cluster, on a
/// quorum of the voters.
///
/// The command receives ONCE_KEY, ONCE_CLAIM_ID, ONCE_ATTEMPT and ONCE_VERSION. `once` forwards
/// signals to it. After SIGTERM or SIGINT, the task fails even if the command exits with 0, because
/// it may have stopped halfway.
///
/// If the command exits first, a log filter or another descendant gets time to end before SIGTERM:
/// 2 s after a failure, and 250 ms after an interruption. After a success, a `once` that is PID 1
/// waits up to 2 s too, as a job does. Under an init process, or for a slower filter, the script
/// must `wait` itself. A stop has no such delay, so let a cleanup handler write to a file instead
/// of a filter.
///
/// If the task has already succeeded, `once` drains its input pipe, so that
/// `dump | once run restore -- load` works with `set -o pipefail`. This needs Linux, and `once`
/// must be a direct member of the pipeline, not under `sudo` or inside `{ }`. In
/// `once run a -- dump | head`, SIGPIPE ends `dump` and fails the task.
///
/// With local state, a task whose `once` has died counts as running until the command and its
/// background processes have ended.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once run db-init -- run-migrations
  once run report --every week --timezone Europe/Berlin -- make-report
  once run import --at-least-once --retries 5 -- import-data
  once run warm-up --wait 2m -- fill-cache          # 75 if another process takes longer
  once run seed --skip-exit-code 100 -- seed-data   # 100 if it ran before")]
pub(crate) struct RunArgs {
    /// The name of the task.
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) spec: SpecArgs,
    /// Run the command once per hour, day, week or month, by appending the date to the task's name.
    /// This is not a scheduler: call `once` from cron or a timer.
    #[arg(long, value_name = "PERIOD")]
    pub(crate) every: Option<Every>,
    /// The time zone of the period, such as Europe/Berlin or UTC. A day, week or month needs it
    /// unless this machine's zone is UTC.
    #[arg(long, value_name = "ZONE", requires = "every")]
    pub(super) timezone: Option<String>,
    /// If the command is running elsewhere, wait at most this long [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration, conflicts_with = "no_wait")]
    pub(crate) wait: Option<Duration>,
    /// Do not wait: exit with 75 if the command is running elsewhere.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Exit with this code if the command has already succeeded, here or elsewhere.
    #[arg(long, value_name = "CODE", default_value_t = 0)]
    pub(crate) skip_exit_code: u8,
    /// How long to retry recording the outcome if there is no quorum when the command ends.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration)]
    pub(crate) record_within: Duration,
    /// Also fail if the command exits with 0 after SIGHUP or SIGQUIT, as it does after SIGTERM or
    /// SIGINT.
    #[arg(long)]
    pub(crate) fail_on_signal: bool,
    /// Pass the ticket and namespace to the command. Required for scripts that call `once`
    /// themselves.
    #[arg(long)]
    pub(crate) pass_ticket: bool,
    /// Print nothing if there is nothing to do. Errors are still shown.
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Write the result to this file, as JSON.
    #[arg(long, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

impl RunArgs {
    /// Returns the task's name, with the current period appended if `--every` is set.
    pub(crate) fn task_name(&self, json: bool) -> Result<String, CliError> {
        let Some(every) = self.every else {
            return Ok(self.name.clone());
        };

        let base_name = &self.name;
        let zone = self.timezone.as_deref();
        let name = tick::name(base_name, every, zone).map_err(CliError::usage)?;

        // Honor --quiet without a terminal, or cron would mail this note on every run.
        if tick::has_period(base_name) && (!self.quiet || io::stderr().is_terminal()) {
            let text =
                format!("this creates the new task {name}. To run {base_name}, omit --every");
            console::note(json, &text);
        }
        Ok(name)
    }
}

/// Claim a task for a script, which does the work and then calls `once finish`.
///
/// Prefer `once run`, which does the same with fewer ways to fail.
///
/// If the claim succeeds, this prints the claim ID and exits with 0. Otherwise it exits with
/// another code, such as 1, 69, 75 or 79. `once` cannot detect that a script has died, so in a
/// cluster the task shows as abandoned 15 seconds after the claim, even if the script is still
/// working. This is harmless.
///
/// With local state, the task stays running until `once finish`.
#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  if id=$(once claim db-init); then
    if run-migrations; then once finish db-init --claim \"$id\"
    else once finish db-init --claim \"$id\" --failed \"migrations failed\"; fi
  fi")]
pub(crate) struct ClaimArgs {
    /// The name of the task.
    pub(crate) name: String,
    /// Expire the task this long after it ends.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) ttl: Option<Duration>,
}

/// Record the outcome of a claimed task.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once finish db-init --claim \"$id\"
  once finish db-init --claim \"$id\" --failed \"no disk space\"")]
pub(crate) struct FinishArgs {
    /// The name of the task.
    pub(crate) name: String,
    /// The claim ID that `once claim` printed.
    #[arg(long, value_name = "ID", env = "ONCE_CLAIM_ID")]
    pub(crate) claim: ClaimId,
    #[command(flatten)]
    pub(crate) outcome: OutcomeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct OutcomeArgs {
    /// Record a failure with this reason.
    #[arg(long, value_name = "REASON", conflicts_with = "exit_code")]
    pub(crate) failed: Option<String>,
    /// Record this exit code. 0 is success.
    #[arg(long, value_name = "CODE")]
    pub(crate) exit_code: Option<u8>,
}

impl OutcomeArgs {
    pub(crate) fn to_outcome(&self) -> Outcome {
        match (&self.failed, self.exit_code) {
            (Some(reason), _) => {
                // Truncate as a cluster does.
                let end = reason.floor_char_boundary(REASON_BYTES_MAX);
                Outcome::Failed(Failure::Error(reason[..end].into()))
            }
            (None, Some(code)) if code > 0 => Outcome::Failed(Failure::Exit(code.into())),
            _ => Outcome::SUCCESS,
        }
    }
}

/// Create a task without running it.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once create db-init --ttl 24h")]
pub(crate) struct CreateArgs {
    /// The name of the task.
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) spec: SpecArgs,
}

/// List the tasks in the namespace.
///
/// `-o name` prints `once/NAME`, which other subcommands accept for an existing task, unless a task
/// really has that name. `run`, `claim`, `create` and `wait --for-creation` take it literally,
/// because their task need not exist yet.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once list
  once list -o wide
  once list -w
  once list --abandoned")]
pub(crate) struct ListArgs {
    /// List only abandoned tasks, whose outcome is unknown.
    #[arg(long, conflicts_with = "watch")]
    pub(crate) abandoned: bool,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// Show the state of the named tasks, or of all tasks.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once get db-init
  once get db-init seed -o yaml
  once get db-init -o jsonpath='{.status.state}'")]
pub(crate) struct GetArgs {
    /// The names of the tasks.
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

#[derive(Debug, Args)]
pub(crate) struct OutputArgs {
    /// The output format: table, wide, name, json, yaml or jsonpath=TEMPLATE.
    #[arg(short, long, default_value = "table")]
    pub(crate) output: OutputFormat,
    /// After listing, keep printing changes until interrupted.
    #[arg(short, long)]
    pub(crate) watch: bool,
}

/// Wait until a task has ended, and exit with its code. Exit with 66 if there is no such task.
///
/// The wait continues while there is no quorum. Set --timeout to limit it.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once wait stage-1 --for-creation && start-stage-2")]
pub(crate) struct WaitArgs {
    /// The name of the task.
    pub(crate) name: String,
    /// If the task does not exist yet, wait for it to be created.
    #[arg(long)]
    pub(crate) for_creation: bool,
    /// Wait at most this long, then exit with 75.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
}

/// Record the outcome of an abandoned task.
///
/// A task is abandoned if its `once` stopped sending heartbeats while the command was running.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once resolve db-init --succeeded
  once resolve db-init --failed \"the host burned down\"
  once reset db-init        # lets it run again instead")]
pub(crate) struct ResolveArgs {
    /// The name of the task.
    pub(crate) name: String,
    /// Record a success.
    #[arg(long, conflicts_with_all = ["failed", "exit_code"])]
    pub(crate) succeeded: bool,
    #[command(flatten)]
    pub(crate) outcome: OutcomeArgs,
}

/// Print changes to the tasks in the namespace as they happen.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  once watch\n  once watch db-init --json")]
pub(crate) struct WatchArgs {
    /// Watch only this task.
    pub(crate) name: Option<String>,
}

/// Create or update the tasks in a manifest.
///
/// This also accepts several documents in one file, and the output of `once get` or
/// `kubectl get once` with `-o yaml`. It lists and skips other kinds, and creates nothing if a
/// document is invalid or conflicts with an existing spec.
///
/// It adds labels and annotations, and sets or removes the TTL of a task that has run. For a task
/// that has never run, another TTL is a conflict: delete the task and apply again.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once apply -f once.yaml")]
pub(crate) struct ApplyArgs {
    /// A file of YAML documents of kind Once, a directory of .yaml, .yml and .json files, or - for
    /// standard input.
    #[arg(short, long = "file", value_name = "FILE|FOLDER", required = true, num_args = 1..)]
    pub(crate) files: Vec<PathBuf>,
}
