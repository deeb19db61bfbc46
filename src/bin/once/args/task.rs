//! The command line of what is about tasks.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use raft_once::internal::job::duration::parse as duration;
use raft_once::internal::state_machine::task::REASON_BYTES_MAX;
use raft_once::task::{ClaimId, Failure, Outcome, Policy};

use super::tick::{self, Every};
use crate::error::Problem;
use crate::output::console;
use crate::output::format::Output;

/// A period of `once run --every`.
#[derive(Debug, Args)]
pub(crate) struct PeriodArgs {
    /// Use the task of this hour, day, week or month: see `once run --every`.
    #[arg(long, value_name = "PERIOD")]
    pub(crate) every: Option<Every>,
    /// The time zone of the period, as in Europe/Berlin.
    #[arg(long, value_name = "ZONE", default_value = "UTC", requires = "every")]
    pub(super) timezone: String,
}

impl PeriodArgs {
    /// The name of a task, with the period after it.
    pub(crate) fn full(&self, name: &str) -> Result<String, Problem> {
        match self.every {
            None => Ok(name.into()),
            Some(every) => tick::name(name, every, &self.timezone).map_err(Problem::usage),
        }
    }
}

/// A task by its name, as scripts for koncli give it.
#[derive(Debug, Args)]
pub(crate) struct KoncliName {
    /// The name of the task.
    pub(crate) name: String,
}

/// Say whether a task has succeeded, also by the exit code.
///
/// The exit code is 0 if the task has succeeded, 1 if it has not run yet, 2 if it has failed, 75
/// if it runs now, and 79 if nobody knows how it ended.
///
/// This only reads, so another process can start the task right after it. `once run` checks and
/// starts in one step.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once check db-init && start-app")]
pub(crate) struct Check {
    /// The name of the task.
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) period: PeriodArgs,
}

/// Delete tasks. The next `once run` runs them again.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  once delete db-init\n  once delete db-init seed")]
pub(crate) struct Delete {
    /// The names of the tasks.
    #[arg(required = true)]
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) period: PeriodArgs,
}

/// Let tasks run again.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once reset db-init && once run db-init -- run-migrations
  once reset backup --every day
  once reset --abandoned        # asks first, on a terminal")]
pub(crate) struct Reset {
    /// The names of the tasks.
    #[arg(required_unless_present = "abandoned")]
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) period: PeriodArgs,
    /// Reset all abandoned tasks of the namespace.
    #[arg(long, conflicts_with_all = ["names", "every"])]
    pub(crate) abandoned: bool,
    /// Do not ask before.
    #[arg(long, requires = "abandoned")]
    pub(crate) yes: bool,
}

/// The options that a new task keeps.
#[derive(Debug, Clone, Args)]
pub(crate) struct SpecArgs {
    /// Forget the task this long after its end. Then it can run again.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) ttl: Option<Duration>,
    /// Start the command again if it fails, or if its `once` dies. Two attempts may overlap.
    /// ONCE_ATTEMPT and ONCE_VERSION tell them apart.
    #[arg(long)]
    pub(super) at_least_once: bool,
    /// Start the command again at most N times.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 3,
        requires = "at_least_once"
    )]
    pub(crate) retries: u32,
    /// Wait this long before the first retry. The pause doubles each time.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration, requires = "at_least_once")]
    pub(crate) backoff: Duration,
    /// The longest pause between two attempts.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration, requires = "at_least_once")]
    pub(crate) backoff_max: Duration,
}

impl SpecArgs {
    pub(crate) fn policy(&self) -> Policy {
        if self.at_least_once {
            Policy::AtLeastOnce {
                retries_max: self.retries,
                // A duration is a hundred years at most.
                backoff_first_ms: self.backoff.as_millis() as u64,
                backoff_max_ms: self.backoff_max.as_millis() as u64,
            }
        } else {
            Policy::AtMostOnce
        }
    }
}

/// Run a command, unless it has run before or runs elsewhere.
///
/// Start the same line as often as you like. One process runs the command. The others wait and end
/// with the same exit code. Across machines, this needs --ticket-file: without it, each machine
/// runs the command. `once` writes its claim to the disk before the command starts, in a cluster to
/// the disks of a majority of the voters.
///
/// The command gets ONCE_KEY, ONCE_CLAIM_ID, ONCE_ATTEMPT and ONCE_VERSION. `once` passes signals
/// on to the command.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once run db-init -- run-migrations
  once run report --every week --timezone Europe/Berlin -- make-report
  once run import --at-least-once --retries 5 -- import-data
  once run db-init --wait 2m -- run-migrations      # 75 if another process takes longer
  once run seed --skip-exit-code 100 -- seed-data   # 100 if it ran before")]
pub(crate) struct Run {
    /// The name of the task.
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) spec: SpecArgs,
    /// Run the command once in each hour, day, week or month. Call `once` from cron or a timer: it
    /// does not start by itself. The name of the task gets the date.
    #[arg(long, value_name = "PERIOD")]
    pub(crate) every: Option<Every>,
    /// The time zone of the period, as in Europe/Berlin.
    #[arg(long, value_name = "ZONE", default_value = "UTC", requires = "every")]
    pub(super) timezone: String,
    /// If the command runs elsewhere, wait at most this long. If you give no time, `once` waits
    /// for the end.
    #[arg(long, value_name = "DURATION", value_parser = duration, conflicts_with = "no_wait")]
    pub(crate) wait: Option<Duration>,
    /// Do not wait: exit with 75 if the command runs elsewhere.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Exit with this code if the command has succeeded before, or elsewhere.
    #[arg(long, value_name = "CODE", default_value_t = 0)]
    pub(crate) skip_exit_code: u8,
    /// If no majority of the voters answers after the command, try this long to record the
    /// outcome.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration)]
    pub(crate) record_within: Duration,
    /// Let the command use the same cluster and namespace. Scripts need this if they call `once`
    /// themselves.
    #[arg(long)]
    pub(crate) pass_ticket: bool,
    /// Say nothing if there is nothing to do. Errors are still shown.
    #[arg(short, long)]
    pub(crate) quiet: bool,
    /// Write the result to this file, as JSON.
    #[arg(long, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

impl Run {
    /// The name of the task, with the period after it.
    pub(crate) fn task_name(&self, json: bool) -> Result<String, Problem> {
        let Some(every) = self.every else {
            return Ok(self.name.clone());
        };
        let (given, zone) = (&self.name, &self.timezone);
        let name = tick::name(given, every, zone).map_err(Problem::usage)?;
        // Cron would mail it each time.
        if tick::has_period(given) && (!self.quiet || io::stderr().is_terminal()) {
            let text = format!("this is the new task {name}. To run {given}, leave out --every");
            console::note(json, &text);
        }
        Ok(name)
    }
}

/// Claim a task for a script. The script does the work, and then calls `once finish`.
///
/// Use `once run` if you can: it does the same, and less can go wrong.
///
/// If the script may do the work, this prints the id of the claim and exits with 0. Otherwise it
/// exits with another code, such as 1, 69, 75 or 79. `once` cannot notice when a script dies. So in
/// a cluster the task shows as abandoned 15 seconds after the claim, even if the script still
/// works. This does no harm.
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
    /// Forget the task this long after its end.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) ttl: Option<Duration>,
}

/// Record how a claimed task has ended.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once finish db-init --claim \"$id\"
  once finish db-init --claim \"$id\" --failed \"no disk space\"")]
pub(crate) struct Finish {
    /// The name of the task.
    pub(crate) name: String,
    /// The id that `once claim` printed.
    #[arg(long, value_name = "ID", env = "ONCE_CLAIM_ID")]
    pub(crate) claim: ClaimId,
    #[command(flatten)]
    pub(crate) ending: Ending,
}

#[derive(Debug, Args)]
pub(crate) struct Ending {
    /// The task failed, for this reason.
    #[arg(long, value_name = "REASON", conflicts_with = "exit_code")]
    pub(crate) failed: Option<String>,
    /// The task ended with this exit code. 0 is success.
    #[arg(long, value_name = "CODE")]
    pub(crate) exit_code: Option<u8>,
}

impl Ending {
    pub(crate) fn outcome(&self) -> Outcome {
        match (&self.failed, self.exit_code) {
            (Some(reason), _) => {
                // What is longer is cut in a cluster, too.
                let end = reason.floor_char_boundary(REASON_BYTES_MAX);
                Outcome::Failed(Failure::Error(reason[..end].into()))
            }
            (None, Some(code)) if code > 0 => Outcome::Failed(Failure::Exit(code.into())),
            _ => Outcome::SUCCESS,
        }
    }
}

/// Create a task that runs later.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once create db-init --ttl 24h")]
pub(crate) struct Create {
    /// The name of the task.
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) spec: SpecArgs,
}

/// List the tasks of the namespace.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once list
  once list -o wide
  once list -w
  once list --abandoned")]
pub(crate) struct List {
    /// List only abandoned tasks: nobody knows how they ended.
    #[arg(long, conflicts_with = "watch")]
    pub(crate) abandoned: bool,
    #[command(flatten)]
    pub(crate) shown: Shown,
}

/// Show the state of tasks. If you give no name, show all tasks.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once get db-init
  once get db-init seed -o yaml
  once get db-init -o jsonpath='{.status.state}'")]
pub(crate) struct Get {
    /// The names of the tasks.
    pub(crate) names: Vec<String>,
    #[command(flatten)]
    pub(crate) shown: Shown,
}

#[derive(Debug, Args)]
pub(crate) struct Shown {
    /// The form of the output: table, wide, name, json, yaml or jsonpath=TEMPLATE.
    #[arg(short, long, default_value = "table")]
    pub(crate) output: Output,
    /// Go on and show each change, until you stop it.
    #[arg(short, long)]
    pub(crate) watch: bool,
}

/// Wait until a task has ended, and exit with its code. Exit with 66 if there is no such task.
///
/// It goes on waiting while no majority of the voters answers. Set --timeout to end it.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once wait stage-1 --for-creation && start-stage-2")]
pub(crate) struct Wait {
    /// The name of the task.
    pub(crate) name: String,
    /// If there is no such task yet, wait until somebody creates it.
    #[arg(long)]
    pub(crate) for_creation: bool,
    /// Wait at most this long, then exit with 75.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
}

/// Record how an abandoned task has ended.
///
/// A task is abandoned if its `once` has stopped reporting while the command ran.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  once resolve db-init --succeeded
  once resolve db-init --failed \"the host burned down\"
  once reset db-init        # lets it run again instead")]
pub(crate) struct Resolve {
    /// The name of the task.
    pub(crate) name: String,
    /// The task succeeded.
    #[arg(long, conflicts_with_all = ["failed", "exit_code"])]
    pub(crate) succeeded: bool,
    #[command(flatten)]
    pub(crate) ending: Ending,
}

/// Show each change of a task in the namespace, as it happens.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  once watch\n  once watch db-init --json")]
pub(crate) struct WatchArgs {
    /// Only this task.
    pub(crate) name: Option<String>,
}

/// Create the tasks of a manifest, or update those that exist.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  once apply -f once.yaml")]
pub(crate) struct Apply {
    /// The manifest: YAML documents of kind Once. - is the standard input. Of a folder, `once` reads
    /// all files that end in .yaml, .yml or .json.
    #[arg(short, long = "file", value_name = "FILE|FOLDER", required = true, num_args = 1..)]
    pub(crate) files: Vec<PathBuf>,
}
