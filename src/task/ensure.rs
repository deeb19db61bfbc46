//! The call for actions that must have succeeded before a program goes on: migrations, first data.

use std::convert::Infallible;
use std::fmt;
use std::future::Future;
use std::time::Duration;

use tokio::time::Instant;

use super::attempt::{Attempt, Here, Ran};
use super::claim_guard::ClaimGuard;
use super::run::{RunOptions, run};
use super::status::{State, Status};
use super::steps::{AGAIN_MS, Steps};
use super::{Outcome, TaskError};
use crate::engine::protocol::{Response, StateQuery, TasksAnswer};
use crate::executor::{sleep, timeout};

/// How long the leader may take to say how the task stands, before this node looks at its own disk.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

/// What to do about a task that has failed.
const REMEDY: &str = "repair the cause, then reset the task";

/// Why [`Task::ensure`](super::Task::ensure) cannot say that the task has succeeded.
///
/// `E` need not implement `Error`, so it cannot be the [`source`](std::error::Error::source). The
/// message includes its alternate form (`{:#}`), which for `anyhow::Error` is the whole chain. To pass
/// the error on intact, use [`flatten`](Self::flatten).
#[derive(thiserror::Error)]
pub enum EnsureError<E> {
    /// The action failed here. This is recorded: [`reset`](super::Task::reset) the task to run it
    /// again.
    #[error("the action failed ({0:#}): {REMEDY}")]
    Failed(E),
    /// The task has failed on another node, nobody knows how it ended, or it still runs and the
    /// wait is over.
    #[error("{}", in_words(.0))]
    Elsewhere(Box<Status>),
    /// The cluster could not be asked, or the action could not be started.
    #[error(transparent)]
    Task(#[from] TaskError),
}

impl<E> EnsureError<E> {
    /// Converts every case into your own error type, so that the action's error keeps its type and its
    /// causes: `.map_err(EnsureError::flatten::<anyhow::Error>)?`.
    pub fn flatten<F: From<E> + From<EnsureError<Infallible>>>(self) -> F {
        match self {
            Self::Failed(error) => error.into(),
            Self::Elsewhere(status) => EnsureError::<Infallible>::Elsewhere(status).into(),
            Self::Task(error) => EnsureError::<Infallible>::Task(error).into(),
        }
    }
}

/// In words, as all errors. But the error of an action may have no `Display`.
impl<E: fmt::Debug> fmt::Debug for EnsureError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(error) => write!(f, "the action failed ({error:?}): {REMEDY}"),
            Self::Elsewhere(status) => f.write_str(&in_words(status)),
            Self::Task(error) => fmt::Display::fmt(error, f),
        }
    }
}

fn in_words(status: &Status) -> String {
    let name = &status.name;
    let who = status.executor.as_deref().unwrap_or("another node");
    match (status.state, &status.outcome) {
        (State::Failed, Some(Outcome::Failed(failure))) => {
            format!("{name} has failed on {who} ({failure}): {REMEDY}")
        }
        (State::Abandoned, _) => format!(
            "{who} started {name} and has stopped reporting: find out how it ended, then resolve or \
             reset the task"
        ),
        _ => format!("{name} still runs on {who}, and your wait is over: call ensure again"),
    }
}

pub(super) async fn ensure<T, E, F, Fut>(
    steps: &Steps,
    mut options: RunOptions,
    mut action: F,
) -> Result<(), EnsureError<E>>
where
    F: FnMut(Attempt) -> Fut,
    Fut: Future<Output = Result<T, E>>,
    E: fmt::Display,
{
    let until = options
        .timeout
        .and_then(|timeout| Instant::now().checked_add(timeout));
    let is_over = || until.is_some_and(|until| until <= Instant::now());
    // One id until an action starts: a claim may hold although its answer was lost.
    let mut guard = ClaimGuard::new(steps);
    let mut has_logged_wait = false;
    let ran = loop {
        if has_succeeded(steps).await {
            return Ok(());
        }
        let left = until.map(|until| until.saturating_duration_since(Instant::now()));
        options.timeout = left;
        let ran = run(steps, &mut options, &mut guard, &mut action).await;
        match &ran {
            // Nothing was started here. The voters of a new service start one after the other.
            Err(TaskError::Offline | TaskError::InDoubt(_)) => {}
            // It failed here, and no majority answered when the next attempt was due.
            Ok(Ran::Here(here)) if is_pending(here) && !is_over() && !options.is_single_attempt => {
            }
            _ => break ran,
        }
        if left == Some(Duration::ZERO) || steps.tasks.hold().network().is_refused() {
            break ran;
        }
        if !std::mem::replace(&mut has_logged_wait, true) {
            let reason = steps.tasks.hold().network().status().reason();
            tracing::warn!(task = steps.name, reason, "waiting for a quorum");
        }
        sleep(Duration::from_millis(AGAIN_MS)).await;
    };
    match ran.map_err(|error| guard.returning(error))? {
        // The node can no longer record the success, so other replicas would see an abandoned task.
        Ran::Here(Here {
            result: Ok(_),
            status: None,
            ..
        }) if steps.tasks.hold().is_down() => Err(TaskError::NetworkDown.into()),
        Ran::Here(here) => here.result.map(drop).map_err(EnsureError::Failed),
        Ran::Elsewhere(status) if status.state == State::Succeeded => Ok(()),
        Ran::Elsewhere(status) => Err(EnsureError::Elsewhere(status)),
    }
}

fn is_pending<T, E>(here: &Here<T, E>) -> bool {
    let status = here.status.as_ref();
    status.is_some_and(|status| status.state == State::Pending)
}

async fn has_succeeded(steps: &Steps) -> bool {
    match timeout(ANSWER_WITHIN, steps.status()).await {
        Ok(Ok(status)) => status.is_some_and(|status| status.state == State::Succeeded),
        _ => {
            let had_succeeded = had_succeeded(steps).await;
            if had_succeeded {
                let name = &steps.name;
                tracing::info!(name, "no majority answers, but the task had succeeded");
            }
            had_succeeded
        }
    }
}

/// What this node, or a voter that it reaches, knows without the leader.
async fn had_succeeded(steps: &Steps) -> bool {
    let hold = steps.tasks.hold();
    let (group, name) = (hold.group(), steps.name.clone());
    let known = hold.read_seen(StateQuery::Task { group, name });
    match timeout(ANSWER_WITHIN, known).await {
        Ok(Ok(Response::Tasks(TasksAnswer::Seen {
            seen: Some(seen), ..
        }))) => {
            let is_over = seen.task.is_over(hold.network().clock().now_ms());
            !is_over && steps.status_of(&seen).state == State::Succeeded
        }
        _ => false,
    }
}
