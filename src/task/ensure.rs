//! `Task::ensure`, for actions that must have succeeded before a program continues, such as
//! migrations and seed data.
//!
//! It retries `run` through outages, and accepts a stale read of an earlier success so that a
//! replica can restart without a quorum.

use std::fmt;
use std::time::Duration;

use tokio::time::Instant;

use super::attempt::{Attempt, Here, Ran};
use super::claim_guard::ClaimGuard;
use super::client::TaskClient;
use super::run::{RunOptions, run};
use super::status::{State, Status};
use super::{Outcome, TaskError};
use crate::backoff::Backoff;
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{AsOf, RequestBody, StateQuery, TasksQuery, TasksResponse};
use crate::executor::timeout;

/// How long a status query may take. If the leader exceeds it, the node falls back to a stale read.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// How long an observer waits before it repeats a stale read that has found no success. Without a
/// quorum, only another voter could give a different response.
const STALE_READ_INTERVAL: Duration = Duration::from_secs(30);

/// The advice appended to the message of a failed task.
const REMEDY: &str = "fix the cause, then reset the task";

/// Error returned by [`Task::ensure`](super::Task::ensure) when the task is not known to have
/// succeeded.
///
/// `E` need not implement `Error`, so it cannot be the [`source`](std::error::Error::source). The
/// message includes its alternate form (`{:#}`), which for `anyhow::Error` is the whole chain. To
/// pass the error on intact, use [`flatten`](Self::flatten).
#[derive(thiserror::Error)]
pub enum EnsureError<E> {
    /// The action failed in this process, and the failure is recorded.
    /// [`reset`](super::Task::reset) the task to run it again.
    #[error("the action failed ({0:#}): {REMEDY}")]
    Failed(E),
    /// The task failed on another node, was abandoned, or was still running when the wait timed
    /// out.
    #[error("{}", describe_status(.0))]
    Elsewhere(Box<Status>),
    /// The cluster was unreachable, or the action could not be started.
    #[error(transparent)]
    Task(#[from] TaskError),
}

impl<E> EnsureError<E> {
    /// Returns whether the same call may succeed later without an operator: the task is still
    /// running elsewhere, or the error of the cluster [is retryable](TaskError::is_retryable).
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Failed(_) => false,
            Self::Elsewhere(status) => matches!(status.state, State::Pending | State::Running),
            Self::Task(error) => error.is_retryable(),
        }
    }

    /// Converts every case into your own error type, so that the action's error keeps its type and
    /// its causes: `.map_err(EnsureError::flatten::<anyhow::Error>)?`.
    pub fn flatten<F: From<E> + From<EnsureError<!>>>(self) -> F {
        match self {
            Self::Failed(error) => error.into(),
            Self::Elsewhere(status) => EnsureError::<!>::Elsewhere(status).into(),
            Self::Task(error) => EnsureError::<!>::Task(error).into(),
        }
    }
}

/// Prints the message, using `Debug` for `E` because it may not implement `Display`.
impl<E: fmt::Debug> fmt::Debug for EnsureError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed(error) => write!(f, "the action failed ({error:?}): {REMEDY}"),
            Self::Elsewhere(status) => f.write_str(&describe_status(status)),
            Self::Task(error) => fmt::Display::fmt(error, f),
        }
    }
}

fn describe_status(status: &Status) -> String {
    let name = &status.name;
    let executor = status.executor.as_deref().unwrap_or("another node");
    match (status.state, &status.outcome) {
        (State::Failed, Some(Outcome::Failed(failure))) => {
            format!("{name} has failed on {executor} ({failure}): {REMEDY}")
        }
        (State::Abandoned, _) => format!(
            "{executor} started {name} and has stopped reporting: find out how it ended, then \
             resolve or reset the task"
        ),
        _ => format!(
            "timed out waiting for {name}, which is still running on {executor}: call ensure again"
        ),
    }
}

/// Runs the task until it has succeeded on some node, another attempt would not help, or the
/// timeout has elapsed.
pub(super) async fn ensure<T, E, F, Fut>(
    client: &TaskClient,
    mut options: RunOptions,
    mut action: F,
) -> Result<(), EnsureError<E>>
where
    F: FnMut(Attempt) -> Fut,
    Fut: Future<Output = Result<T, E>>,
    E: fmt::Display,
{
    let deadline = options.deadline();
    let time_left = || deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
    let has_timed_out = || time_left() == Some(Duration::ZERO);

    // Reuse one claim ID until an action starts, because a claim may commit although its response
    // is lost.
    let mut guard = ClaimGuard::new(client);
    let network = client.backend.subscription().network();
    let mut backoff = Backoff::AFTER_TIMEOUT;
    let mut stale_read_at = None;

    client.check()?;
    let result = loop {
        match has_succeeded(client).await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(RequestError::QueueFull) => return Err(TaskError::Busy.into()),
            // The leader did not respond, but an earlier success may be known without it.
            Err(_) if has_succeeded_stale(client, &mut stale_read_at).await => return Ok(()),
            Err(_) => {}
        }

        let remaining = time_left();
        options.timeout = remaining;
        let result = run(client, &mut options, &mut guard, &mut action).await;
        match &result {
            // No action was started, so retry. The voters of a new service may still be starting.
            Err(TaskError::Offline(_) | TaskError::InDoubt(_)) => {}
            // The attempt failed here, and no quorum responded when the next one was due.
            Ok(Ran::Here(here))
                if is_pending(here) && !has_timed_out() && options.may_retry(client) => {}
            _ => break result,
        }

        // The time is checked as of before `run`, so a last try follows the final backoff.
        if remaining == Some(Duration::ZERO) {
            break result;
        }
        let backoff_max = time_left().unwrap_or(Duration::MAX);
        let _ = timeout(backoff_max, network.back_off(&mut backoff)).await;
    };

    match result.map_err(|error| guard.hand_over_if_in_doubt(error))? {
        // The node can no longer record the success, so other replicas would see an abandoned task.
        Ran::Here(Here {
            result: Ok(_),
            status: None,
            ..
        }) if client.backend.subscription().is_down() => Err(TaskError::NetworkDown.into()),
        Ran::Here(here) => here.result.map(drop).map_err(EnsureError::Failed),
        Ran::Elsewhere(status) if status.state == State::Succeeded => Ok(()),
        Ran::Elsewhere(status) => Err(EnsureError::Elsewhere(status)),
    }
}

/// Returns whether the task waits for a retry after the attempt that ran here.
fn is_pending<T, E>(here: &Here<T, E>) -> bool {
    let status = here.status.as_ref();
    status.is_some_and(|status| status.state == State::Pending)
}

/// Checks with the leader whether the task has succeeded.
async fn has_succeeded(client: &TaskClient) -> Result<bool, RequestError> {
    let subscription = client.backend.subscription();
    let group = subscription.group();
    let task = client.name.clone();
    let query = TasksQuery::Get { task };
    let body = RequestBody::Tasks { group, query };
    let request = subscription.request_until(body, Instant::now() + STATUS_TIMEOUT);

    let TasksResponse::Task { version, observed } = request.await? else {
        return Err(RequestError::NO_RESPONSE);
    };

    subscription.observe_version(version, None);
    Ok(observed.is_some_and(|observed| client.status_of(&observed).state == State::Succeeded))
}

/// Checks for a success without the leader, in the state of this node or of a reachable voter.
/// `read_at` is when such a read last got a response.
async fn has_succeeded_stale(client: &TaskClient, read_at: &mut Option<Instant>) -> bool {
    let subscription = client.backend.subscription();
    // Only an observer limits its reads. A voter reads its own state, which costs little.
    let is_voter = subscription.network().client().is_voter();
    if !is_voter && read_at.is_some_and(|at| at.elapsed() < STALE_READ_INTERVAL) {
        return false;
    }

    let group = subscription.group();
    let name = client.name.clone();
    let body = RequestBody::Read {
        as_of: AsOf::AtLeast(subscription.view().cached_version()),
        query: StateQuery::Task { group, name },
    };

    let request = subscription.request_until(body, Instant::now() + STATUS_TIMEOUT);
    let Ok(TasksResponse::Task { observed, .. }) = request.await else {
        return false;
    };
    *read_at = Some(Instant::now());

    // A stale read also returns a task whose TTL has passed, so check that by this node's clock.
    let now_ms = subscription.network().clock().now_ms();
    let observed = observed.filter(|observed| !observed.task.is_expired(now_ms));
    let has_succeeded = observed.is_some_and(|it| client.status_of(&it).state == State::Succeeded);

    if has_succeeded {
        tracing::info!(
            name = client.name,
            "no quorum is reachable, but the task had already succeeded"
        );
    }
    has_succeeded
}
