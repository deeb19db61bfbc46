//! `once run`: claims a task, runs its command and records the outcome, or waits for the process
//! that holds the claim.
//!
//! Invariant: the command starts only after its claim is durable. A claim whose command never
//! started is released if possible.

mod input;
mod result;

use std::ffi::OsString;
use std::fmt::Display;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use nix::sys::signal::Signal;
use raft_once::internal::{AttemptRow, CommandGuard, Process, TaskClaim, TaskSpec, duration};
use raft_once::task::{ClaimId, Failure, Outcome, Policy, State, Status};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::sync::CancellationToken;

use super::command_exit::conclude;
use super::task_names::warn_if_prefixed;
use super::tick::{self, Every};
use crate::args::CommonArgs;
use crate::error::{
    CliError, ExitResult, FAILED, IN_DOUBT, NOT_EXECUTABLE, RUNNING, UNAVAILABLE, describe_outcome,
    outcome_exit_code, status_exit_code,
};
use crate::local::{ClaimHolder, write_process};
use crate::nesting;
use crate::output::console;
use crate::process::child::{self, Child, Safeguard, Signals, Supervision};
use crate::process::program::Program;
use crate::process::startup::open_store;
use crate::store::{HeldClaim, TaskStore};
use crate::task_steps::new_claim_id;

use result::{RunResult, write_report};
pub(crate) use result::{abandoned_error, describe_status, pid_suffix};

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
  once run warm-up --wait 2m -- fill-cache          # 75 after 2m of waiting
  once run seed --skip-exit-code 100 -- seed-data   # 100 if it ran before")]
pub(super) struct RunArgs {
    /// The name of the task.
    name: String,
    #[command(flatten)]
    spec: SpecArgs,
    /// Run the command once per hour, day, week or month, by appending the date to the task's name.
    /// This is not a scheduler: call `once` from cron or a timer.
    #[arg(long, value_name = "PERIOD")]
    every: Option<Every>,
    /// The time zone of the period, such as Europe/Berlin or UTC. A day, week or month needs it
    /// if the zone in CRON_TZ, TZ or /etc/localtime is not UTC.
    #[arg(long, value_name = "ZONE", requires = "every")]
    timezone: Option<String>,
    /// If the command is running elsewhere, wait at most this long [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, conflicts_with = "no_wait")]
    wait: Option<Duration>,
    /// Do not wait: exit with 75 if the command is running elsewhere.
    #[arg(long)]
    no_wait: bool,
    /// Exit with this code if the command has already succeeded, here or elsewhere.
    #[arg(long, value_name = "CODE", default_value_t = 0)]
    skip_exit_code: u8,
    /// How long to retry recording the outcome if there is no quorum when the command ends.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration::parse)]
    record_within: Duration,
    /// Also fail if the command exits with 0 after SIGHUP or SIGQUIT, as it does after SIGTERM or
    /// SIGINT.
    #[arg(long)]
    fail_on_signal: bool,
    /// Pass the ticket and namespace to the command. Required for scripts that call `once`
    /// themselves.
    #[arg(long)]
    pass_ticket: bool,
    /// Print nothing if there is nothing to do. Errors are still shown.
    #[arg(short, long)]
    quiet: bool,
    /// Write the result to this file, as JSON.
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl RunArgs {
    /// Returns the task's name, with the current period appended if `--every` is set.
    fn task_name(&self) -> Result<String, CliError> {
        let Some(every) = self.every else {
            return Ok(self.name.clone());
        };

        let base_name = &self.name;
        let name = tick::name(base_name, every, self.timezone.as_deref())?;

        // Honor --quiet without a terminal, or cron would mail this note on every run.
        if tick::has_period(base_name) && (!self.quiet || io::stderr().is_terminal()) {
            let text =
                format!("this creates the new task {name}. To run {base_name}, omit --every");
            console::note(text);
        }
        Ok(name)
    }

    /// Returns when a wait for other executors that starts now ends. `None` means no limit.
    fn wait_deadline(&self) -> Option<Instant> {
        let wait = if self.no_wait {
            Duration::ZERO
        } else {
            self.wait?
        };
        Some(Instant::now() + wait)
    }
}

/// The options that are stored with a new task.
#[derive(Debug, Args)]
pub(super) struct SpecArgs {
    /// Expire the task this long after it ends, so that it can run again.
    #[arg(long, value_name = "DURATION", value_parser = duration::parse)]
    ttl: Option<Duration>,
    /// Retry the command if it fails or its `once` dies. Attempts may overlap; ONCE_ATTEMPT and
    /// ONCE_VERSION distinguish them.
    #[arg(long)]
    at_least_once: bool,
    /// Retry the command at most N times.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 3,
        requires = "at_least_once"
    )]
    retries: u32,
    /// The delay before the first retry. It doubles with each retry.
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration::parse, requires = "at_least_once")]
    backoff: Duration,
    /// The maximum delay between attempts.
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::parse, requires = "at_least_once")]
    backoff_max: Duration,
}

impl SpecArgs {
    /// Returns the validated spec. `default_ttl` applies without `--ttl`.
    pub(super) fn to_spec(&self, default_ttl: Option<Duration>) -> Result<TaskSpec, CliError> {
        let policy = if self.at_least_once {
            Policy::AtLeastOnce {
                retries_max: self.retries,
                // The parser limits durations to 100 years, so the casts cannot overflow.
                backoff_first_ms: self.backoff.as_millis() as u64,
                backoff_max_ms: self.backoff_max.as_millis() as u64,
            }
        } else {
            Policy::AtMostOnce
        };

        let ttl_ms = self.ttl.or(default_ttl).map(|ttl| ttl.as_millis() as u64);
        let spec = TaskSpec { policy, ttl_ms };
        spec.check().map_err(CliError::usage)?;
        Ok(spec)
    }
}

/// The state of one `once run`, across its attempts.
struct Runner<'a> {
    args: &'a RunArgs,
    common: &'a CommonArgs,
    name: &'a str,
    spec: TaskSpec,
    program: Program,
    store: &'a TaskStore,
    signals: Signals,

    /// When the wait for other executors ends. It restarts after each attempt of this process.
    deadline: Option<Instant>,
    /// The result of this process's last attempt, if it may be retried.
    last_result: Option<RunResult>,
    /// Whether the waiting notice has been printed or is suppressed.
    has_reported_wait: bool,
    /// The command of this process's last attempt, once it has exited.
    last_child: &'a mut Option<Child>,
}

/// Runs `once run`, and writes its report. If a termination signal has ended the command or the
/// wait for it, this process ends by the same signal.
pub(super) async fn run(args: &RunArgs, common: &CommonArgs) -> ExitResult {
    let mut last_child = None;
    let result = run_task(args, common, &mut last_child).await;

    if let Some(path) = &args.report {
        let report = match &result {
            Ok(result) => &result.report,
            Err(error) => &json!({
                "name": args.name,
                "ran": last_child.is_some(),
                "error": error.message,
                "exitCode": error.code,
            }),
        };
        write_report(path, report);
    }

    // The outcome is recorded by now, so a kill during this wait abandons nothing.
    if let Some(child) = last_child {
        child.settle_before_exit().await;
    }

    conclude(result.map(|result| result.exit))
}

async fn run_task(
    args: &RunArgs,
    common: &CommonArgs,
    last_child: &mut Option<Child>,
) -> Result<RunResult, CliError> {
    let program = Program::find(&args.command)?;
    let name = args.task_name()?;
    let spec = args.spec.to_spec(args.every.map(Every::ttl))?;

    let (store, signals) = open_store(&name, common).await?;
    if !args.quiet {
        store.check_durability()?;
    } else if let TaskStore::Cluster(cluster) = &store {
        cluster.suppress_slow_notice();
    }
    warn_if_prefixed(&store, &name).await;

    let mut runner = Runner {
        args,
        common,
        name: &name,
        spec,
        program,
        store: &store,
        signals,
        deadline: args.wait_deadline(),
        last_result: None,
        has_reported_wait: args.quiet,
        last_child,
    };

    let result = runner.run().await;
    drop(runner);
    let result = result.map_err(|error| store.with_outage_reason(error));
    store.close().await;
    result
}

impl Runner<'_> {
    /// Claims the task repeatedly, until there is a final result or the wait times out.
    async fn run(&mut self) -> Result<RunResult, CliError> {
        // Reuse the claim ID until a command starts, so that a retry recovers a claim whose
        // response was lost.
        let mut id = new_claim_id();
        loop {
            let claim = match self.claim(id).await {
                Ok(claim) => claim,
                Err(error) => return self.give_up(error),
            };

            match claim {
                TaskClaim::Here(held) => {
                    id = new_claim_id();
                    let (result, should_retry) = self.run_attempt(held).await?;
                    if !should_retry {
                        return Ok(result);
                    }

                    self.last_result = Some(result);
                    self.deadline = self.args.wait_deadline();
                }
                TaskClaim::Elsewhere(status) => match status.state {
                    State::Running | State::Pending => {
                        if let Err(error) = self.wait_for_change(&status).await {
                            return self.give_up(error);
                        }
                    }
                    State::Succeeded => {
                        if !self.args.quiet {
                            self.warn_if_ttl_ignored(&status);
                            self.print_note(format!("{}; nothing to do", describe_status(&status)));
                        }

                        self.unless_signaled(input::drain_stdin()).await?;
                        return Ok(RunResult::skipped(
                            self.task_path(),
                            &status,
                            self.args.skip_exit_code,
                        ));
                    }
                    State::Failed => {
                        let description = describe_status(&status);
                        let reset = self.hint("reset");
                        self.print_note(format!("{description}; `{reset}` lets it run again"));
                        return Ok(RunResult::skipped(
                            self.task_path(),
                            &status,
                            status_exit_code(&status),
                        ));
                    }
                    State::Abandoned => {
                        return Err(abandoned_error(self.store.namespace(), &status));
                    }
                },
                TaskClaim::RetryAfter(delay) => {
                    let is_past_deadline = self
                        .deadline
                        .is_some_and(|deadline| deadline < Instant::now() + delay);
                    if is_past_deadline {
                        let reason =
                            "the last attempt has failed, and the next one has not started yet";
                        let error = self.wait_timeout_error(reason);
                        return self.give_up(error);
                    }
                    self.unless_signaled(sleep(delay)).await?;
                }
            }
        }
    }

    /// Claims the task. A signal aborts the attempt, and a claim that succeeds regardless is
    /// released.
    async fn claim(&mut self, id: ClaimId) -> Result<TaskClaim<HeldClaim>, CliError> {
        let stop = CancellationToken::new();
        let claim = self
            .store
            .claim(self.name, self.spec, ClaimHolder::Process, id, &stop);
        let mut claim = std::pin::pin!(claim);
        let signal = tokio::select! {
            biased;
            claimed = &mut claim => return claimed,
            signal = self.signals.next() => signal,
        };

        // The claim may already have been sent, so wait for its result instead of dropping it.
        stop.cancel();
        match claim.await {
            Ok(TaskClaim::Here(held)) => Err(self.abort_before_start(&held, signal).await),
            Err(error) if error.code == IN_DOUBT => Err(error),
            _ => Err(CliError::interrupted(
                signal,
                self.name,
                "before it was claimed",
            )),
        }
    }

    /// Ends the retry loop. If this process ran an attempt and stops waiting for the next one, it
    /// exits with that attempt's result.
    fn give_up(&mut self, error: CliError) -> Result<RunResult, CliError> {
        match self.last_result.take() {
            Some(result) if error.code == RUNNING => Ok(result),
            Some(result) if error.code == UNAVAILABLE => {
                self.print_note(format!("not retrying: {}", error.message));
                Ok(result)
            }
            _ => Err(error),
        }
    }

    /// Waits until the task may have changed state.
    async fn wait_for_change(&mut self, status: &Status) -> Result<(), CliError> {
        let reason = describe_status(status);
        let has_timed_out = self
            .deadline
            .is_some_and(|deadline| deadline <= Instant::now());
        if has_timed_out {
            return Err(self.wait_timeout_error(&reason));
        }
        if nesting::is_held_by_outer(&status_nesting_id(status)) {
            let name = self.name;
            let message = format!(
                "this command already runs inside the task {name} and would deadlock: remove one \
                 of the two `once run {name}`, or rename one of them"
            );
            return Err(CliError::usage(message));
        }

        if !self.has_reported_wait {
            self.has_reported_wait = true;
            self.print_note(format!("{reason}; waiting for it to finish"));
        }

        let changed = self.store.wait_for_change(self.name, Some(status.state));
        match self.deadline {
            None => self.unless_signaled(changed).await?,
            // After the deadline, the caller checks the task one last time.
            Some(deadline) => self
                .unless_signaled(timeout_at(deadline, changed))
                .await?
                .unwrap_or(Ok(())),
        }
    }

    /// Awaits `future`, but fails on any caught signal. Used while there is no command to forward
    /// signals to.
    async fn unless_signaled<T>(&mut self, future: impl Future<Output = T>) -> Result<T, CliError> {
        tokio::select! {
            result = future => Ok(result),
            signal = self.signals.next() => {
                Err(CliError::interrupted(signal, self.name, "while waiting"))
            }
        }
    }

    fn wait_timeout_error(&self, reason: &str) -> CliError {
        let name = self.name;
        let wait = self.hint("wait");
        let message = format!("{name}: {reason}; run `{wait}` to wait for it");
        CliError::new(RUNNING, message)
    }

    /// Handles a signal that arrived between the claim and the start of the command.
    async fn abort_before_start(&mut self, held: &HeldClaim, signal: Signal) -> CliError {
        let outcome = Outcome::Failed(Failure::Signal(signal as i32));
        let stage = match self.release_claim(held, outcome).await {
            Ok(true) => "before it was started",
            Ok(false) => "after it was claimed, but before it was started",
            Err(error) => return error,
        };
        CliError::interrupted(signal, self.name, stage)
    }

    /// Releases a claim whose command never started. Returns whether the next claimant can start
    /// it.
    async fn release_claim(
        &mut self,
        held: &HeldClaim,
        outcome: Outcome,
    ) -> Result<bool, CliError> {
        let claim = held.attempt.claim;
        let record_timeout = self.args.record_within;
        let stop = CancellationToken::new();
        let releasing = self
            .store
            .release_claim(self.name, claim, outcome, record_timeout, &stop);
        self.signals.cancel_on_termination(&stop, releasing).await
    }

    /// Runs the command while sending heartbeats. Returns its outcome and the termination signal
    /// that arrived, if any. An error means that it was not started.
    async fn execute(
        &mut self,
        held: &HeldClaim,
        on_termination: &dyn Fn(),
    ) -> io::Result<(Outcome, Option<Signal>)> {
        let mut environment = vec![
            ("ONCE_KEY", self.name.into()),
            ("ONCE_CLAIM_ID", held.attempt.claim.to_string()),
            ("ONCE_ATTEMPT", held.attempt.number.to_string()),
            ("ONCE_VERSION", held.attempt.version.to_string()),
            nesting::env_var(&attempt_nesting_id(self.name, &held.attempt)),
        ];
        let passes_ticket = self.args.pass_ticket;
        environment.extend(child::nested_once_env(
            self.store,
            self.common,
            passes_ticket,
        ));

        let lock = held.lock.as_ref();
        let mut child = child::spawn(
            &self.program,
            &environment,
            passes_ticket,
            lock.map_or(Safeguard::Claim, Safeguard::InheritedLock),
            &self.signals,
        )?;

        // Publish the command's PID and program: in the lock file locally, and with the heartbeats
        // in a cluster. The arguments may contain passwords, and every ticket can read this.
        let pid = child.pid();
        let mut command = self.program.name.to_string_lossy().into_owned();
        command.truncate(command.floor_char_boundary(Process::COMMAND_BYTES_MAX));
        let process = Process { pid, command };
        if let Some(lock) = lock {
            write_process(lock, &process);
        }

        // The heartbeats end only if the claim is superseded. That does not stop the command, so
        // this future prints a note and never completes.
        let name = self.name;
        let superseded = async {
            self.store
                .run_heartbeats(name, held.attempt.claim, process)
                .await;
            console::note(format!(
                "{name} changed while its command was running: the task was reset, resolved or \
                 deleted, or another host has taken it over"
            ));
            std::future::pending::<!>().await
        };

        let rules = Supervision {
            fails_on_signal: self.args.fail_on_signal,
            fails_on_stop: true,
            is_retried: matches!(self.spec.policy, Policy::AtLeastOnce { .. }),
            is_guarded: &|| true,
            on_termination,
            note: &|text| console::note(format!("{name}: {text}")),
        };
        let exit = tokio::select! {
            exit = child.wait(&mut self.signals, rules) => exit,
            never = superseded => never,
        };
        *self.last_child = Some(child);
        Ok(exit)
    }

    /// Runs one attempt and records its outcome. Also returns whether to retry.
    async fn run_attempt(&mut self, held: HeldClaim) -> Result<(RunResult, bool), CliError> {
        let guard = self.store.network().map(CommandGuard::for_task);
        let on_termination = || guard.iter().for_each(CommandGuard::mark_stopping);

        if let Some(signal) = self.signals.take_termination().await {
            return Err(self.abort_before_start(&held, signal).await);
        }

        let (outcome, termination) = match self.execute(&held, &on_termination).await {
            Ok(exit) => exit,
            Err(error) if self.spec.policy == Policy::AtMostOnce => {
                return self.handle_spawn_error(&held, &error).await;
            }
            // An at-least-once task is retried after its backoff.
            Err(error) => {
                self.print_note(format!("the command could not be started: {error}"));
                let failure = Failure::Exit(NOT_EXECUTABLE.into());
                (Outcome::Failed(failure), None)
            }
        };

        let name = self.name;
        let (recorded, is_terminating) = self.record(held.attempt.claim, outcome.clone()).await;
        let status = match recorded {
            Ok(status) => status,
            Err(error) if error.code == FAILED => {
                // The command ran here, whatever has happened to the task since.
                console::note(format!(
                    "{name} {}: {}",
                    describe_outcome(&outcome),
                    error.message
                ));
                let result = RunResult::executed(self.task_path(), &held, &outcome, None);
                return Ok((result, false));
            }
            // This error already states where the outcome is saved.
            Err(error) if self.store.is_cluster() && error.code == IN_DOUBT => {
                return Err(error);
            }
            Err(error) => {
                // The original exit code would wrongly imply that nothing was claimed.
                let message = format!(
                    "{name} {}, but the outcome could not be recorded: {}. Record it with \
                     `{} --claim {} --exit-code {}`",
                    describe_outcome(&outcome),
                    error.message,
                    self.hint("finish"),
                    held.attempt.claim,
                    outcome_exit_code(&outcome)
                );
                return Err(CliError::new(IN_DOUBT, message));
            }
        };

        self.warn_if_ttl_ignored(&status);
        // `held` is still alive here, so the claim's lock outlasts the recording of its outcome.
        if status.policy != self.spec.policy {
            let policy = match status.policy {
                Policy::AtMostOnce => "at most once",
                Policy::AtLeastOnce { .. } => "at least once, with its own retries",
            };
            console::note(format!(
                "{name} was created to run {policy}; it keeps this policy until you delete it"
            ));
        }

        // A process that requests at-most-once never retries, whatever policy the task was created
        // with. Neither does a process that a signal has interrupted, although other hosts may.
        let is_interrupted =
            termination.is_some() || child::is_terminated(&outcome) || is_terminating;
        let should_retry = status.state == State::Pending
            && matches!(self.spec.policy, Policy::AtLeastOnce { .. })
            && !is_interrupted;
        if should_retry {
            let number = held.attempt.number;
            let description = describe_outcome(&outcome);
            self.print_note(format!("attempt {number} {description}; retrying"));
        }

        let result = RunResult::executed(self.task_path(), &held, &outcome, Some(&status));
        Ok((result, should_retry))
    }

    /// Records the outcome, and also returns whether a termination signal arrived meanwhile. In
    /// that case it stops waiting for the cluster, and a later `once` delivers the outcome.
    async fn record(
        &mut self,
        claim: ClaimId,
        outcome: Outcome,
    ) -> (Result<Status, CliError>, bool) {
        let stop = CancellationToken::new();
        let record_timeout = self.args.record_within;
        let record = self
            .store
            .record(self.name, claim, outcome, record_timeout, &stop);
        let recorded = self.signals.cancel_on_termination(&stop, record).await;
        (recorded, stop.is_cancelled())
    }

    /// Handles a failure to spawn the command. Nothing ran, so the claim is released.
    async fn handle_spawn_error(
        &mut self,
        held: &HeldClaim,
        error: &io::Error,
    ) -> Result<(RunResult, bool), CliError> {
        let outcome = Outcome::Failed(Failure::Exit(NOT_EXECUTABLE.into()));
        let is_claimable = self.release_claim(held, outcome.clone()).await?;

        let advice = if is_claimable {
            "the next `once run` starts it".into()
        } else {
            format!("then run `{}`", self.hint("reset"))
        };
        self.print_note(format!(
            "the command could not be started: {error}. Fix the cause; {advice}"
        ));

        let mut result = RunResult::executed(self.task_path(), held, &outcome, None);
        // If the claim could not be released, the task counts as executed.
        result.report["ran"] = (!is_claimable).into();
        Ok((result, false))
    }

    /// Warns if `--ttl` differs from the TTL that the task was created with, which it keeps.
    fn warn_if_ttl_ignored(&self, status: &Status) {
        let requested = self.args.spec.ttl;
        if requested.is_some() && requested != status.ttl {
            let ttl = status.ttl.map_or("none".into(), duration::format);
            self.print_note(format!(
                "--ttl has no effect: the task keeps its TTL ({ttl}) until you delete it"
            ));
        }
    }

    /// Returns the task's namespace and name.
    fn task_path(&self) -> (&str, &str) {
        (self.store.namespace(), self.name)
    }

    fn hint(&self, subcommand: &str) -> String {
        console::task_hint(self.store.namespace(), subcommand, self.name)
    }

    /// Prints a one-line note about this task, even without a terminal, so that it appears in
    /// container logs.
    fn print_note(&self, text: impl Display) {
        console::note(format!("{}: {text}", self.name));
    }
}

/// Returns the ID by which a nested `once` detects a self-deadlock on this attempt.
fn attempt_nesting_id(name: &str, attempt: &AttemptRow) -> String {
    nesting::id(&format!("{name} {} {}", attempt.version, attempt.at_ms))
}

/// Computes the same ID as `attempt_nesting_id` from the status that other processes see.
fn status_nesting_id(status: &Status) -> String {
    let version = status.claimed.unwrap_or_default();
    let at = status.executed_at.unwrap_or(UNIX_EPOCH);
    let at_ms = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    nesting::id(&format!("{} {version} {}", status.name, at_ms.as_millis()))
}
