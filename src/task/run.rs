//! Runs an action under a claim, and waits for others that run it.

use std::fmt;
use std::future::Future;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;

use super::attempt::{Attempt, Claimed, Here, Ran};
use super::claim_guard::ClaimGuard;
use super::status::{State, Status};
use super::steps::Steps;
use super::{ClaimId, Outcome, Policy, TaskError};
use crate::engine::server::RENEW_MS;
use crate::engine::state_machine::task::TaskStep;
use crate::executor::timeout;
use crate::id::Version;

/// How long the caller waits until an outcome is recorded.
const RECORD_WITHIN: Duration = Duration::from_secs(60);

/// The failure of an attempt whose future was dropped.
const CANCELLED: &str = "cancelled while the action was running; it may have had effects";

/// How one call treats a task.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RunOptions {
    /// Bounds the wait for other processes.
    pub(super) timeout: Option<Duration>,
    pub(super) reset: PendingReset,
    /// The action can be called only once.
    pub(super) is_single_attempt: bool,
}

/// Whether a call resets the task before it claims it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum PendingReset {
    #[default]
    No,
    IfFailed,
    /// The task was seen failed at this version. The reset is conditional on it, so it has no effect
    /// if another replica was faster, or if it is repeated after a lost response.
    At(Version),
}

/// Performs `reset`, and advances it so that a retry after an error continues where this left off.
async fn reset_first(steps: &Steps, reset: &mut PendingReset) -> Result<(), TaskError> {
    if let PendingReset::IfFailed = reset {
        let failed = steps
            .status()
            .await?
            .filter(|status| status.state == State::Failed);
        *reset = failed.map_or(PendingReset::No, |status| PendingReset::At(status.version));
    }
    if let PendingReset::At(seen) = *reset {
        steps
            .commit(steps.tasks.new_claim_id(), seen, TaskStep::Reset)
            .await?;
        *reset = PendingReset::No;
    }
    Ok(())
}

/// Adapts an `FnOnce` for a call with [`RunOptions::is_single_attempt`].
pub(super) fn single_attempt<Fut>(
    action: impl FnOnce(Attempt) -> Fut,
) -> impl FnMut(Attempt) -> Fut {
    let mut action = Some(action);
    move |attempt| action.take().expect("the call makes a single attempt")(attempt)
}

/// Claims the task and runs `action`, or waits for whoever does. On return, `guard` owns any
/// claim that may hold although no action was started for it.
pub(super) async fn run<T, E, F, Fut>(
    steps: &Steps,
    options: &mut RunOptions,
    guard: &mut ClaimGuard<'_>,
    mut action: F,
) -> Result<Ran<T, E>, TaskError>
where
    F: FnMut(Attempt) -> Fut,
    Fut: Future<Output = Result<T, E>>,
    E: fmt::Display,
{
    steps.check()?;
    reset_first(steps, &mut options.reset).await?;
    // A deadline that is too far away to be told is none.
    let deadline = || {
        options
            .timeout
            .and_then(|timeout| Instant::now().checked_add(timeout))
    };
    let mut until = deadline();
    // The last attempt that was made here, where another may follow.
    let mut last = None;
    loop {
        let mut versions = steps.tasks.hold().view().versions();
        versions.mark_unchanged();
        let claimed = match guard.claim().await {
            // The claim held, the answer was lost, and the claim has expired.
            Err(TaskError::Superseded) => {
                guard.hand_over();
                continue;
            }
            // Nothing was started just now, but perhaps earlier.
            Err(error) => return last.unwrap_or(Err(error)),
            Ok(claimed) => claimed,
        };
        let (wait, status) = match claimed {
            Claimed::Here(attempt) => {
                // No await may separate this from the call of the action: a cancellation there
                // would neither release the claim nor start the action.
                let _shutdown_delay = guard.hand_over();
                let (ran, may_follow) = start(steps, attempt, &mut action).await;
                if !may_follow || options.is_single_attempt {
                    return ran;
                }
                last = Some(ran);
                until = deadline();
                continue;
            }
            Claimed::RetryAfter(wait) => match steps.status().await {
                Ok(status) => (wait, status.map(Box::new)),
                Err(error) => return last.unwrap_or(Err(error)),
            },
            Claimed::Elsewhere(status) => match status.state {
                State::Running => (Duration::from_millis(RENEW_MS), Some(status)),
                // It has changed since the claim.
                State::Pending => continue,
                State::Succeeded | State::Failed | State::Abandoned => {
                    return Ok(Ran::Elsewhere(status));
                }
            },
        };
        let Some(status) = status else { continue };
        let mut wait = wait.max(Duration::from_millis(1));
        if let Some(until) = until {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return last.unwrap_or(Ok(Ran::Elsewhere(status)));
            }
            wait = wait.min(left);
        }
        let changed = timeout(wait, versions.changed());
        // The next look shows what has become of the task.
        if let Err(error) = steps.tasks.hold().unless_down(changed).await {
            return last.unwrap_or(Err(error.into()));
        }
    }
}

/// Runs the action and records the outcome. Also says whether another attempt may follow.
async fn start<T, E, F, Fut>(
    steps: &Steps,
    attempt: Attempt,
    action: &mut F,
) -> (Result<Ran<T, E>, TaskError>, bool)
where
    F: FnMut(Attempt) -> Fut,
    Fut: Future<Output = Result<T, E>>,
    E: fmt::Display,
{
    // Declared before the action's future and therefore dropped after it, so that a cancellation
    // is recorded only when the action has stopped.
    let mut running = RunningAttempt {
        steps,
        claim: attempt.claim(),
        renewal: Some(attempt.keep_renewed()),
    };
    let (ended, outcome) = attempt.run(action).await;
    let recorded = running.finish(outcome);
    let status = match timeout(RECORD_WITHIN, recorded).await {
        Ok(Ok(status)) => status,
        // No majority answers, or the node is down.
        _ => {
            let (task, claim) = (&steps.name, attempt.claim());
            tracing::warn!(task, %claim, "an outcome is not recorded yet");
            None
        }
    };
    let may_follow = status.as_ref().is_some_and(|status| {
        status.state == State::Pending && matches!(status.policy, Policy::AtLeastOnce { .. })
    });
    let ran = ended.map_err(TaskError::Panicked).map(|result| {
        Ran::Here(Here {
            result,
            status: status.map(Box::new),
            attempt,
        })
    });
    (ran, may_follow)
}

/// An attempt whose action has started. Dropping it unfinished records a cancellation.
struct RunningAttempt<'a> {
    steps: &'a Steps,
    claim: ClaimId,
    /// Keeps the heartbeats going. `None` once the attempt has an outcome.
    renewal: Option<DropGuard>,
}

impl RunningAttempt<'_> {
    /// Records the outcome in a background task, which outlives a cancelled caller.
    fn finish(&mut self, outcome: Outcome) -> oneshot::Receiver<Option<Status>> {
        let recording = record(self.steps.clone(), self.claim, outcome);
        let renewal = self.renewal.take();
        let (tx, rx) = oneshot::channel();
        self.steps.tasks.hold().network().spawn_awaited(async move {
            // The caller may be gone.
            let _ = tx.send(recording.await);
            drop(renewal);
        });
        rx
    }
}

impl Drop for RunningAttempt<'_> {
    fn drop(&mut self) {
        if self.renewal.is_some() {
            drop(self.finish(Outcome::failed(CANCELLED)));
        }
    }
}

/// Records an outcome as soon as a majority answers. `None` if the cluster does not take it.
async fn record(steps: Steps, claim: ClaimId, outcome: Outcome) -> Option<Status> {
    let finish = || steps.finish(claim, outcome.clone());
    match steps.retry_offline(finish).await {
        Ok(status) => Some(status),
        Err(error) => {
            tracing::warn!(task = steps.name, %claim, %error, "an outcome is not recorded");
            None
        }
    }
}
