//! Releases a claim whose caller went away before it could start the action.
//!
//! Invariant: a claim is released only if its ID never left the guard. Once an action or a caller
//! has the ID, the action may have started, and releasing the claim would allow a second start.

use tokio_util::task::task_tracker::TaskTrackerToken;

use super::attempt::Claimed;
use super::client::TaskClient;
use super::{ClaimId, Outcome, TaskError};
use crate::engine::client::FromResponse;
use crate::engine::protocol::{Response, TasksResponse};
use crate::engine::state_machine::task::{TaskReply, TaskStep};
use crate::id::Version;
use crate::node::drain::{Activity, Origin};

/// The outcome that a release carries: see [`TaskStep::Release`].
const NOT_STARTED: &str = "cancelled before the action started";

/// Owns a claim ID. Dropping the guard releases the claim in the background if it has committed or
/// may still commit.
pub(super) struct ClaimGuard<'a> {
    client: &'a TaskClient,
    id: ClaimId,
    /// Set while the claim has committed or may still commit, and has not been handed over.
    sent: Option<SentClaim>,
    /// Makes a shutdown wait for the action, once the claim has committed.
    work: Option<TaskTrackerToken>,
}

/// A claim that has committed or may still commit.
struct SentClaim {
    /// The version that the most recent proposal of the claim is conditional on.
    read_version: Version,
    /// Makes a shutdown wait until the claim is handed over or its release has begun.
    _cleanup: TaskTrackerToken,
}

impl<'a> ClaimGuard<'a> {
    pub(super) fn new(client: &'a TaskClient) -> Self {
        Self {
            client,
            id: client.backend.new_claim_id(),
            sent: None,
            work: None,
        }
    }

    /// Claims the task. After an error, the next call retries the same claim.
    pub(super) async fn claim(&mut self) -> Result<Claimed, TaskError> {
        let drain = self.client.backend.subscription().network().drain();
        let origin = Origin::current();

        // Record each proposal before it is sent, so that the guard releases the claim even if this
        // future is dropped while the proposal is in flight.
        let before_send = |read_version| {
            let _cleanup = drain
                .accept(Activity::Cleanup, origin)
                .ok_or(TaskError::NetworkDown)?;
            self.sent = Some(SentClaim {
                read_version,
                _cleanup,
            });
            Ok(())
        };

        let result = self.client.claim_as(self.id, before_send).await;
        match &result {
            Ok(Claimed::Here(_)) => {
                // An action that starts during a shutdown would probably outlive the node.
                let work = drain.accept(Activity::Closure, origin);
                self.work = Some(work.ok_or(TaskError::NetworkDown)?);
            }
            // These say nothing about a claim that was sent earlier, so the guard keeps it.
            Err(TaskError::Offline(_) | TaskError::InDoubt(_)) => {}
            Err(TaskError::Busy | TaskError::Refused(_) | TaskError::NetworkDown) => {}
            // Any other result counts as a lost claim, which needs no release.
            Ok(_) | Err(_) => self.sent = None,
        }
        result
    }

    /// Hands the claim to an action or to the caller, and continues with a new ID. A shutdown
    /// waits for the returned token.
    pub(super) fn hand_over(&mut self) -> Option<TaskTrackerToken> {
        self.id = self.client.backend.new_claim_id();
        self.sent = None;
        self.work.take()
    }

    /// Hands the claim to the caller if `error` reveals its ID, because the caller may then retry
    /// it with `claim_as`.
    pub(super) fn hand_over_if_in_doubt(&mut self, error: TaskError) -> TaskError {
        if matches!(error, TaskError::InDoubt(_)) {
            self.hand_over();
        }
        error
    }
}

impl Drop for ClaimGuard<'_> {
    fn drop(&mut self) {
        let Some(sent) = &self.sent else { return };

        let client = self.client.clone();
        let claim = self.id;
        let read_version = sent.read_version;

        self.client.backend.subscription().network().spawn_cleanup(async move {
            let result = client.retry_while_offline(|| release(&client, claim, read_version)).await;
            if let Err(error) = result {
                tracing::warn!(task = client.name, %claim, %error, "cannot release an unused claim");
            }
        });
    }
}

/// Releases a claim that may still be in flight. Idempotent.
async fn release(
    client: &TaskClient,
    claim: ClaimId,
    read_version: Version,
) -> Result<(), TaskError> {
    // A release that overtakes its claim does nothing, and the claim would then block the task.
    // Resending the claim orders the two: once one copy has been applied, the version check rejects
    // all later ones.
    let response = client.send_claim(claim, read_version).await?;
    if matches!(response, Response::Tasks(TasksResponse::RetryAfter { .. })) {
        // The task waits for a retry, so this claim does not hold it.
        return Ok(());
    }
    TaskReply::from_response(response)?;

    let step = TaskStep::Release(Outcome::failed(NOT_STARTED));
    client.commit(claim, Version::ZERO, step).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;
    use crate::engine::client::Call;
    use crate::node::tests::tuned::TunedCluster;
    use crate::task::Tasks;

    #[tokio::test(start_paused = true)]
    async fn claim_is_released_although_its_retry_was_not_admitted() {
        let voters = TunedCluster::voters("abc").await;
        voters.set_delay(Duration::from_millis(20));
        let node = voters.node('a');
        let tasks = Tasks::new(node, "tests");
        let client = TaskClient::new(tasks.clone(), "retried".into(), Default::default());

        // The claim commits, but is not handed over, as if its response had been lost.
        let mut guard = ClaimGuard::new(&client);
        assert!(matches!(guard.claim().await, Ok(Claimed::Here(_))));

        node.client().set_queued_max(1);
        let burst = (0..200).map(async |number| {
            let task = tasks.task(format!("other {number}"));
            let _ = Call::waiting(task.status()).await;
        });
        let retry = async {
            sleep(Duration::from_millis(1)).await;
            Call::waiting(guard.claim()).await
        };
        let (_, retried) = tokio::join!(join_all(burst), retry);
        assert_eq!(retried.err(), Some(TaskError::Busy));

        drop(guard);
        sleep(Duration::from_secs(2)).await;
        assert_eq!(client.status().await, Ok(None));
    }
}
