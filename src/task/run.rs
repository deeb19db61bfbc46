//! The claim-run-record loop behind `Task::run`.
//!
//! Invariant: an action starts only after its claim is committed, and its outcome is recorded in
//! the background even if the caller is canceled.

use std::fmt;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::DropGuard;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::attempt::{Attempt, Claimed, Here, Ran};
use super::claim_guard::ClaimGuard;
use super::client::TaskClient;
use super::status::{State, Status};
use super::{ClaimId, Outcome, Policy, TaskError};
use crate::engine::client::Call;
use crate::engine::server::HEARTBEAT_INTERVAL_MS;
use crate::engine::state_machine::task::TaskStep;
use crate::executor::timeout;
use crate::id::Version;
use crate::subscription::NameWatcher;

/// How long the caller waits for an outcome to be recorded. Recording continues in the background
/// afterwards.
const RECORD_TIMEOUT: Duration = Duration::from_secs(60);

/// The failure of an attempt whose future was dropped.
const CANCELLED: &str = "cancelled while the action was running; it may have had effects";

/// Per-call options of `run` and `ensure`.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RunOptions {
    /// Bounds the wait for other processes.
    pub(super) timeout: Option<Duration>,
    pub(super) reset: PendingReset,
    /// Whether the action can be called only once.
    pub(super) is_single_attempt: bool,
}

impl RunOptions {
    /// Returns when a wait that starts now ends. A deadline that overflows counts as none.
    pub(super) fn deadline(&self) -> Option<Instant> {
        Instant::now().checked_add(self.timeout?)
    }

    /// Returns whether the call may run the action again after it has failed here.
    pub(super) fn may_retry(&self, client: &TaskClient) -> bool {
        !self.is_single_attempt && client.spec.policy != Policy::AtMostOnce
    }
}

/// Whether a call resets the task before it claims it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum PendingReset {
    #[default]
    No,
    IfFailed,
    /// The task was seen failed at this version. The reset is conditional on it, so it has no
    /// effect if another replica was faster, or if it is repeated after a lost response.
    At(Version),
}

/// Performs `reset`, and advances it so that a retry after an error continues where this left off.
async fn apply_pending_reset(
    client: &TaskClient,
    reset: &mut PendingReset,
) -> Result<(), TaskError> {
    if let PendingReset::IfFailed = reset {
        *reset = match client.status().await? {
            Some(status) if status.state == State::Failed => PendingReset::At(status.version),
            _ => PendingReset::No,
        };
    }

    if let PendingReset::At(read_version) = *reset {
        client
            .commit(client.backend.new_claim_id(), read_version, TaskStep::Reset)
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

/// Claims the task and runs `action`, or waits for the process that does. On return, `guard` owns
/// any claim that may have committed although no action was started for it. Run this as a
/// [waiting call](Call::waiting).
pub(super) async fn run<T, E, F, Fut>(
    client: &TaskClient,
    options: &mut RunOptions,
    guard: &mut ClaimGuard<'_>,
    mut action: F,
) -> Result<Ran<T, E>, TaskError>
where
    F: FnMut(Attempt) -> Fut,
    Fut: Future<Output = Result<T, E>>,
    E: fmt::Display,
{
    client.check()?;
    apply_pending_reset(client, &mut options.reset).await?;

    let mut deadline = options.deadline();
    // The result of this process's last attempt, if the task will be retried.
    let mut last_result = None;
    let mut watcher = NameWatcher::new(client.backend.subscription());

    loop {
        let known = client.known_version();
        let claimed = match guard.claim().await {
            // The claim committed, but its response was lost and the attempt has since expired.
            Err(TaskError::Superseded) => {
                guard.hand_over();
                continue;
            }
            // If an earlier attempt ran here, report its result rather than this error.
            Err(error) => return last_result.unwrap_or(Err(error)),
            Ok(claimed) => claimed,
        };

        // Run the action, or find out how long to wait before the next claim.
        let (delay, status) = match claimed {
            Claimed::Here(attempt) => {
                // No await may separate this from the call of the action: a cancellation there
                // would neither release the claim nor start the action.
                let work = guard.hand_over();
                let (result, will_retry) = run_attempt(client, attempt, work, &mut action).await;
                if !will_retry || !options.may_retry(client) {
                    return result;
                }

                // The timeout bounds the wait for others, so it restarts after an attempt here.
                last_result = Some(result);
                deadline = options.deadline();
                continue;
            }
            Claimed::RetryAfter(delay) => match client.status().await {
                Ok(status) => (delay, status.map(Box::new)),
                Err(error) => return last_result.unwrap_or(Err(error)),
            },
            Claimed::Elsewhere(status) => match status.state {
                State::Running => (Duration::from_millis(HEARTBEAT_INTERVAL_MS), Some(status)),
                // The task changed after the claim was rejected, so claim again.
                State::Pending => continue,
                State::Succeeded | State::Failed | State::Abandoned => {
                    return Ok(Ran::Elsewhere(status));
                }
            },
        };

        // Without a status, the task has been removed meanwhile and can be claimed anew.
        let Some(status) = status else { continue };

        let mut delay = delay.max(Duration::from_millis(1));
        if let Some(deadline) = deadline {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return last_result.unwrap_or(Ok(Ran::Elsewhere(status)));
            }
            delay = delay.min(remaining);
        }

        let changed = watcher.wait_for_change(&client.name, status.version.max(known), delay);
        // Whether the wait times out or not, the next iteration reads the task again.
        if let Err(error) = changed.await {
            return last_result.unwrap_or(Err(error.into()));
        }
    }
}

/// Runs the action and records its outcome. Also returns whether the task will be retried.
async fn run_attempt<T, E, F, Fut>(
    client: &TaskClient,
    attempt: Attempt,
    work: Option<TaskTrackerToken>,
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
        client,
        claim: attempt.claim(),
        heartbeats: Some(attempt.spawn_heartbeats()),
        work,
    };
    let (action_result, outcome) = Call::user_code(attempt.run(action)).await;

    let status_rx = running.finish(outcome);
    let status = match timeout(RECORD_TIMEOUT, status_rx).await {
        Ok(Ok(status)) => status,
        // No quorum responded, or the node has shut down.
        _ => {
            let task = &client.name;
            let claim = attempt.claim();
            tracing::warn!(task, %claim, "the task's outcome has not been recorded yet");
            None
        }
    };

    let will_retry = status.as_ref().is_some_and(|status| {
        status.state == State::Pending && status.policy != Policy::AtMostOnce
    });
    let ran = action_result.map_err(TaskError::Panicked).map(|result| {
        Ran::Here(Here {
            result,
            status: status.map(Box::new),
            attempt,
        })
    });

    (ran, will_retry)
}

/// An attempt whose action has started. Dropping it unfinished records a cancellation.
struct RunningAttempt<'a> {
    client: &'a TaskClient,
    claim: ClaimId,
    /// Keeps the heartbeats going. `None` once the attempt has an outcome.
    heartbeats: Option<DropGuard>,
    /// Makes a shutdown wait for the action.
    work: Option<TaskTrackerToken>,
}

impl RunningAttempt<'_> {
    /// Records the outcome in a background task, which outlives a canceled caller.
    fn finish(&mut self, outcome: Outcome) -> oneshot::Receiver<Option<Status>> {
        let recording = record_outcome(self.client.clone(), self.claim, outcome);
        let heartbeats = self.heartbeats.take();
        // The cleanup is tracked before this token is dropped, so a shutdown sees one of the two.
        let _work = self.work.take();

        let (tx, rx) = oneshot::channel();
        self.client
            .backend
            .subscription()
            .network()
            .spawn_cleanup(async move {
                // The caller may be gone.
                let _ = tx.send(recording.await);
                // The heartbeats continue until here, so that a slow commit does not make the
                // attempt look abandoned.
                drop(heartbeats);
            });
        rx
    }
}

impl Drop for RunningAttempt<'_> {
    fn drop(&mut self) {
        if self.heartbeats.is_some() {
            drop(self.finish(Outcome::failed(CANCELLED)));
        }
    }
}

/// Records an outcome, retrying until a quorum responds. Returns `None` if the cluster rejects it.
async fn record_outcome(client: TaskClient, claim: ClaimId, outcome: Outcome) -> Option<Status> {
    let finish = || client.finish(claim, outcome.clone());
    let recorded = client.retry_while_offline(finish).await;
    if let Err(error) = &recorded {
        tracing::warn!(task = client.name, %claim, %error, "cannot record the task's outcome");
    }
    recorded.ok()
}
