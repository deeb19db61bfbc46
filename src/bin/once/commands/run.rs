//! `once run`.

mod input;
mod result;

use std::convert::Infallible;
use std::io;
use std::time::{Duration, UNIX_EPOCH};

use nix::sys::signal::Signal;
use raft_once::internal::job::duration;
use raft_once::internal::protocol::Process;
use raft_once::internal::state_machine::task::{AttemptRow, TaskSpec};
use raft_once::internal::task::steps::TaskClaim;
use raft_once::task::{ClaimId, Failure, Outcome, Policy, State, Status};
use serde_json::json;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::task_names::warn_if_listed;
use crate::args::Common;
use crate::args::task::Run;
use crate::args::tick::Every;
use crate::error::{
    ExitResult, FAILED, IN_DOUBT, NOT_EXECUTABLE, Problem, RUNNING, UNAVAILABLE, code_elsewhere,
    code_of, of_signal, signal_of, words,
};
use crate::local::{Keeper, note};
use crate::nesting;
use crate::output::console;
use crate::process::child::{self, Signals};
use crate::process::program::Program;
use crate::process::startup::open_store;
use crate::store::{Held, TaskStore};
use crate::task_steps::new_id;

use result::{RunResult, write_report};
pub(crate) use result::{abandoned, elsewhere, pid_of};

struct Running<'a> {
    args: &'a Run,
    common: &'a Common,
    name: String,
    spec: TaskSpec,
    program: Program,
    store: &'a TaskStore,
    signals: Signals,
    /// How long it waits for others, and until when.
    patience: Option<Duration>,
    until: Option<Instant>,
    /// The last attempt that was made here, where another may follow.
    last: Option<RunResult>,
    /// It has said for what it waits, or is to be quiet about it.
    has_said: bool,
}

pub(crate) async fn run(args: &Run, common: &Common) -> ExitResult {
    let went = prepare(args, common).await;
    if let Some(path) = &args.report {
        let (code, report) = match &went {
            Ok(went) => (went.code, went.report.clone()),
            Err(problem) => {
                let report = json!({ "name": args.name, "ran": false, "error": problem.message });
                (problem.code, report)
            }
        };
        write_report(path, report, code);
    }
    let signal = match &went {
        Ok(went) => went.signal,
        Err(problem) => signal_of(problem.code),
    };
    let Some(signal) = signal else {
        return went.map(|went| went.code);
    };
    let code = match went {
        Ok(went) => went.code,
        Err(problem) => {
            console::problem(common.json, &problem);
            problem.code
        }
    };
    child::die_of(signal);
    Ok(code)
}

async fn prepare(args: &Run, common: &Common) -> Result<RunResult, Problem> {
    let program = Program::find(&args.command)?;
    let name = args.task_name(common.json)?;
    let ttl = args.spec.ttl.or(args.every.map(Every::ttl));
    let spec = TaskSpec {
        policy: args.spec.policy(),
        ttl_ms: ttl.map(|ttl| ttl.as_millis() as u64),
    };
    spec.check().map_err(Problem::usage)?;
    let (store, signals) = open_store(&name, common).await?;
    match &store {
        TaskStore::Cluster(cluster) if args.quiet => cluster.be_quiet(),
        _ if args.quiet => {}
        _ => store.warn_if_short_lived(common.json),
    }
    warn_if_listed(&store, &name, common.json).await;
    let patience = if args.no_wait {
        Some(Duration::ZERO)
    } else {
        args.wait
    };
    let mut running = Running {
        args,
        common,
        name,
        spec,
        program,
        store: &store,
        signals,
        patience,
        until: patience.map(|patience| Instant::now() + patience),
        last: None,
        has_said: args.quiet,
    };
    let went = running.go().await;
    drop(running);
    let went = went.map_err(|problem| store.explain(problem));
    store.close().await;
    went
}

impl Running<'_> {
    async fn go(&mut self) -> Result<RunResult, Problem> {
        // Keep the same id until a command starts. If the answer to a claim is lost, the next try
        // with this id gets the claim.
        let mut id = new_id();
        loop {
            let claim = match self.claim(id).await {
                Ok(claim) => claim,
                Err(problem) => return self.given_up(problem),
            };
            match claim {
                TaskClaim::Here(held) => {
                    id = new_id();
                    let (went, may_follow) = self.start(held).await?;
                    if !may_follow {
                        return Ok(went);
                    }
                    self.last = Some(went);
                    self.until = self.patience.map(|patience| Instant::now() + patience);
                }
                TaskClaim::Elsewhere(status) => match status.state {
                    State::Running | State::Pending => {
                        if let Err(problem) = self.wait_for(&status).await {
                            return self.given_up(problem);
                        }
                    }
                    State::Succeeded => {
                        if !self.args.quiet {
                            self.say_ttl(&status);
                            self.say(&format!("{}; nothing to do", elsewhere(&status)));
                        }
                        self.unless_signalled(input::skip()).await?;
                        return Ok(RunResult::elsewhere(
                            self.named(),
                            &status,
                            self.args.skip_exit_code,
                        ));
                    }
                    State::Failed => {
                        let (how, name) = (elsewhere(&status), &self.name);
                        let once = self.once();
                        self.say(&format!("{how}; `{once} reset {name}` lets it run again"));
                        return Ok(RunResult::elsewhere(
                            self.named(),
                            &status,
                            code_elsewhere(&status),
                        ));
                    }
                    State::Abandoned => return Err(abandoned(self.common, &status)),
                },
                TaskClaim::RetryAfter(pause) => {
                    if self
                        .until
                        .is_some_and(|until| until < Instant::now() + pause)
                    {
                        let why =
                            "the last attempt has failed, and the next one has not started yet";
                        let problem = self.out_of_patience(why);
                        return self.given_up(problem);
                    }
                    self.unless_signalled(sleep(pause)).await?;
                }
            }
        }
    }

    /// A signal that comes while nothing is claimed yet ends it. What is claimed then all the same
    /// is given back.
    async fn claim(&mut self, id: ClaimId) -> Result<TaskClaim<Held>, Problem> {
        let (store, name, stop) = (self.store, self.name.clone(), CancellationToken::new());
        let claim = store.claim(&name, self.spec, Keeper::Process, id, &stop);
        let mut claim = std::pin::pin!(claim);
        let signal = tokio::select! {
            biased;
            claimed = &mut claim => return claimed,
            signal = self.signals.next() => signal,
        };
        stop.cancel();
        match claim.await {
            Ok(TaskClaim::Here(held)) => Err(self.ended_before_start(&held, signal).await),
            Err(problem) if problem.code == IN_DOUBT => Err(problem),
            _ => Err(ended_by(signal, &name, "before it was claimed")),
        }
    }

    /// A process that ran an attempt, and does not wait for the next one, ends as its attempt did.
    fn given_up(&mut self, problem: Problem) -> Result<RunResult, Problem> {
        match self.last.take() {
            Some(went) if problem.code == RUNNING => Ok(went),
            Some(went) if problem.code == UNAVAILABLE => {
                self.say(&format!("no further attempt: {}", problem.message));
                Ok(went)
            }
            _ => Err(problem),
        }
    }

    /// Waits until somebody else may have ended it.
    async fn wait_for(&mut self, status: &Status) -> Result<(), Problem> {
        let why = elsewhere(status);
        if self.until.is_some_and(|until| until <= Instant::now()) {
            return Err(self.out_of_patience(&why));
        }
        if nesting::is_inside(&id_of(status)) {
            let name = &self.name;
            let message = format!(
                "this command already runs inside the task {name}, and would wait for itself: \
                 remove one of the two `once run {name}`, or give one of them another name"
            );
            return Err(Problem::usage(message));
        }
        if !std::mem::replace(&mut self.has_said, true) {
            self.say(&format!("{why}; waiting until it has ended"));
        }
        let (store, name, until) = (self.store, self.name.clone(), self.until);
        let waiting = async {
            let changed = store.changed(&name, Some(status.state));
            match until {
                None => changed.await,
                // Looked at once more then.
                Some(until) => tokio::time::timeout_at(until, changed)
                    .await
                    .unwrap_or(Ok(())),
            }
        };
        self.unless_signalled(waiting).await?
    }

    /// Nothing runs here meanwhile: a signal that would end this process does.
    async fn unless_signalled<T>(&mut self, future: impl Future<Output = T>) -> Result<T, Problem> {
        tokio::select! {
            result = future => Ok(result),
            signal = self.signals.next() => {
                let message = format!("{}: ended by {signal} while it waited", self.name);
                Err(Problem::new(of_signal(signal as i32), message))
            }
        }
    }

    fn out_of_patience(&self, why: &str) -> Problem {
        let (name, once) = (&self.name, self.once());
        let message = format!("{name}: {why}; `{once} wait {name}` waits for it");
        Problem::new(RUNNING, message)
    }

    /// A signal has ended it between the claim and the start.
    async fn ended_before_start(&mut self, held: &Held, signal: Signal) -> Problem {
        let outcome = Outcome::Failed(Failure::Signal(signal as i32));
        match self.give_back(held, outcome).await {
            Ok(true) => ended_by(signal, &self.name, "before it was started"),
            Ok(false) => {
                let why = "when it was claimed, and before it was started";
                ended_by(signal, &self.name, why)
            }
            Err(problem) => problem,
        }
    }

    /// Returns whether the command can be started by the next process that asks.
    async fn give_back(&mut self, held: &Held, outcome: Outcome) -> Result<bool, Problem> {
        let (claim, within) = (held.attempt.claim, self.args.record_within);
        let stop = CancellationToken::new();
        let giving_back = self
            .store
            .give_back(&self.name, claim, outcome, within, &stop);
        self.signals.cancel_on_termination(&stop, giving_back).await
    }

    /// Starts the command, and waits until it has ended. Returns how it ended, and the signal that
    /// told it to, if one did. An error: nothing was started.
    async fn execute(&mut self, held: &Held) -> io::Result<(Outcome, Option<Signal>)> {
        let mut environment = vec![
            ("ONCE_KEY", self.name.clone()),
            ("ONCE_CLAIM_ID", held.attempt.claim.to_string()),
            ("ONCE_ATTEMPT", held.attempt.number.to_string()),
            ("ONCE_VERSION", held.attempt.version.to_string()),
        ];
        environment.push(nesting::variable(&id_of_attempt(&self.name, &held.attempt)));
        let gets_ticket = self.args.pass_ticket;
        environment.extend(child::for_nested_once(self.store, self.common, gets_ticket));
        let lock = held.lock.as_ref();
        let child = child::start(&self.program, &environment, gets_ticket, lock)?;
        let (pid, mut command) = (child.pid(), self.program.line());
        command.truncate(command.floor_char_boundary(Process::COMMAND_BYTES_MAX));
        let process = Process { pid, command };
        if let Some(lock) = lock {
            note(lock, &process);
        }
        let (store, name, json) = (self.store, &self.name, self.common.json);
        let superseded = async {
            store.keep(name, held.attempt.claim, process).await;
            console::note(
                json,
                &format!(
                    "{name} has changed while its command runs: somebody has reset, \
                     resolved or deleted the task, or another host has taken it over"
                ),
            );
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            ended = child.end(&mut self.signals) => Ok(ended),
            never = superseded => match never {},
        }
    }

    /// Starts the command, and records how it ended; and whether it is to be started again.
    async fn start(&mut self, held: Held) -> Result<(RunResult, bool), Problem> {
        if let Some(signal) = self.signals.has_told_to_end() {
            return Err(self.ended_before_start(&held, signal).await);
        }
        let (outcome, ended_by) = match self.execute(&held).await {
            Ok(ended) => ended,
            Err(error) if self.spec.policy == Policy::AtMostOnce => {
                return self.not_started(&held, &error).await;
            }
            // It is tried again, after a pause.
            Err(error) => {
                self.say(&format!("the command could not be started: {error}"));
                let failure = Failure::Exit(NOT_EXECUTABLE.into());
                (Outcome::Failed(failure), None)
            }
        };
        let (name, json) = (self.name.clone(), self.common.json);
        let (recorded, is_told_to_end) = self.record(held.attempt.claim, outcome.clone()).await;
        let status = match recorded {
            Ok(status) => status,
            Err(problem) if problem.code == FAILED => {
                // It ran here, whatever became of its name since.
                console::note(
                    json,
                    &format!("{name} {}: {}", words(&outcome), problem.message),
                );
                return Ok((RunResult::here(self.named(), &held, &outcome, None), false));
            }
            // It says where the outcome is kept.
            Err(problem) if self.store.is_cluster() && problem.code == IN_DOUBT => {
                return Err(problem);
            }
            Err(problem) => {
                // Its code would say that nothing was claimed.
                let message = format!(
                    "{name} {}, but the outcome could not be recorded: {}. Record it with \
                     `{} finish {name} --claim {} --exit-code {}`",
                    words(&outcome),
                    problem.message,
                    self.once(),
                    held.attempt.claim,
                    code_of(&outcome)
                );
                return Err(Problem::new(IN_DOUBT, message));
            }
        };
        self.say_ttl(&status);
        // The lock of the claim is freed only now.
        if status.policy != self.spec.policy {
            let policy = match status.policy {
                Policy::AtMostOnce => "at most once",
                Policy::AtLeastOnce { .. } => "at least once, with its own retries",
            };
            console::note(
                json,
                &format!(
                    "{name} was created to run {policy}; it keeps this policy until you delete it"
                ),
            );
        }
        // A process that asks for at most once starts it at most once, whatever others do.
        let may_follow = status.state == State::Pending
            && matches!(self.spec.policy, Policy::AtLeastOnce { .. })
            && ended_by.is_none()
            && !is_told_to_end;
        if may_follow {
            let (number, how) = (held.attempt.number, words(&outcome));
            self.say(&format!("attempt {number} {how}; trying again"));
        }
        let went = RunResult::here(self.named(), &held, &outcome, Some(&status));
        Ok((went, may_follow))
    }

    /// Records how the command ended. Also returns whether a signal told this process to end
    /// meanwhile. Then it does not wait for the cluster: a later `once` records the outcome.
    async fn record(
        &mut self,
        claim: ClaimId,
        outcome: Outcome,
    ) -> (Result<Status, Problem>, bool) {
        let (store, stop) = (self.store, CancellationToken::new());
        let within = self.args.record_within;
        let record = store.record(&self.name, claim, outcome, within, &stop);
        let recorded = self.signals.cancel_on_termination(&stop, record).await;
        (recorded, stop.is_cancelled())
    }

    /// The system has refused to start the command. So nothing ran, and the claim is given back.
    async fn not_started(
        &mut self,
        held: &Held,
        error: &io::Error,
    ) -> Result<(RunResult, bool), Problem> {
        let outcome = Outcome::Failed(Failure::Exit(NOT_EXECUTABLE.into()));
        let is_free = self.give_back(held, outcome.clone()).await?;
        let next = if is_free {
            "the next call starts it".into()
        } else {
            format!("then run `{} reset {}`", self.once(), self.name)
        };
        self.say(&format!(
            "the command could not be started: {error}. Repair that; {next}"
        ));
        let mut went = RunResult::here(self.named(), held, &outcome, None);
        went.report["ran"] = (!is_free).into();
        Ok((went, false))
    }

    /// A task keeps the ttl that it was created with.
    fn say_ttl(&self, status: &Status) {
        let wanted = self.args.spec.ttl;
        if wanted.is_some() && wanted != status.ttl {
            let ttl = status.ttl.map_or("none".into(), duration::format);
            self.say(&format!(
                "--ttl changes nothing: the task keeps its ttl ({ttl}) until you delete it"
            ));
        }
    }

    /// The namespace and the name of the task.
    fn named(&self) -> (&str, &str) {
        (self.common.namespace(), &self.name)
    }

    fn once(&self) -> String {
        console::once_in(self.common.namespace())
    }

    /// In one line, also where nobody looks at a terminal: in the log of a container.
    fn say(&self, text: &str) {
        console::note(self.common.json, &format!("{}: {text}", self.name));
    }
}

/// For [`inside`].
fn id_of_attempt(name: &str, attempt: &AttemptRow) -> String {
    nesting::id(&format!("{name} {} {}", attempt.version, attempt.at_ms))
}

/// The same, as others see the task.
fn id_of(status: &Status) -> String {
    let version = status.claimed.unwrap_or_default();
    let at = status.executed_at.unwrap_or(UNIX_EPOCH);
    let at_ms = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    nesting::id(&format!("{} {version} {}", status.name, at_ms.as_millis()))
}

fn ended_by(signal: Signal, name: &str, why: &str) -> Problem {
    let message = format!("{name}: ended by {signal} {why}");
    Problem::new(of_signal(signal as i32), message)
}
