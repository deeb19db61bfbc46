//! The CLI's connection to a cluster: an observer that lives for one invocation, with retries and
//! outage reporting.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use raft_once::internal::{MaybeOffline, TaskClaim, TaskClient, join_briefly};
use raft_once::task::{ClaimId, TaskError, Tasks};
use raft_once::{Network, Ticket};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::dial_permit::DialPermit;
use crate::args::CommonArgs;
use crate::error::CliError;
use crate::output::console;
use crate::task_steps::new_claim_id;

/// The delay before a failed request is retried.
pub(crate) const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// How long a request may take before the command reports which voters are unresponsive.
const SLOW_NOTICE_DELAY: Duration = Duration::from_millis(900);

/// The number of consecutive checks without a quorum after which a long wait reports an outage.
const OUTAGE_THRESHOLD: u32 = 5;

/// How long an in-doubt claim is retried to learn its result. A signal that arrives before the
/// command starts waits for that too, so that the claim can be released.
const IN_DOUBT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a command waits for the connection error of an unreachable voter.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long an exiting process may take to release what it holds.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the voters get to acknowledge the closed connections after the node has stopped. A live
/// voter needs one round trip, and a dead one is not worth waiting for.
const CLOSE_ACK_TIMEOUT: Duration = Duration::from_millis(50);

/// Joins the ticket's cluster. Fails immediately if the voters reject the ticket.
pub(crate) async fn join(ticket: Ticket, common: &CommonArgs) -> Result<Network, CliError> {
    let permit = DialPermit::acquire().await;
    let network = join_briefly(&ticket, common.answer_within, common.relay.clone()).await?;
    let dialing = network.clone();
    let accepted = async move { dialing.wait_until_accepted().await };
    tokio::spawn(permit.hold_until(accepted, common.answer_within));

    // If the voters are slow to accept or reject the ticket, continue: the first request waits for
    // them.
    let response = timeout(SLOW_NOTICE_DELAY, network.wait_until_accepted()).await;
    let Ok(Some(reason)) = response else {
        return Ok(network);
    };

    leave(&network).await;
    Err(CliError::unavailable(reason))
}

/// Waits briefly until every unreachable voter has a connection error to display.
pub(crate) async fn wait_for_connection_errors(cluster: &Cluster) {
    let deadline = Instant::now() + DIAGNOSIS_TIMEOUT;
    loop {
        let status = cluster.network.status();
        let is_pending = status
            .voters
            .iter()
            .any(|voter| !voter.linked && voter.error.is_none());
        if !is_pending || Instant::now() >= deadline {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Leaves the cluster gracefully before this process exits.
pub(crate) async fn leave(network: &Network) {
    let closed = async {
        network.stopped().await;
        sleep(CLOSE_ACK_TIMEOUT).await;
    };
    let shutdown = async {
        tokio::select! {
            () = network.shutdown() => {}
            () = closed => {}
        }
    };

    // Whatever is not released in time expires on its own.
    let _ = timeout(LEAVE_TIMEOUT, shutdown).await;
}

/// Retries `request` for up to `retry_timeout` while the cluster is offline. The request must be
/// idempotent.
pub(crate) async fn retry_while_offline<T, E: MaybeOffline, F>(
    retry_timeout: Duration,
    mut request: impl FnMut() -> F,
) -> Result<T, E>
where
    F: Future<Output = Result<T, E>>,
{
    let deadline = Instant::now() + retry_timeout;
    loop {
        match request().await {
            Err(error) if error.is_offline() && Instant::now() < deadline => {
                sleep(RETRY_BACKOFF).await;
            }
            result => return result,
        }
    }
}

pub(crate) struct Cluster {
    pub(crate) network: Network,
    pub(crate) tasks: Tasks,
    pub(crate) namespace: String,
    /// The cluster's ID, derived from its secret. Cluster names are not unique.
    pub(crate) id: String,
    /// The name and the address of each voter in the ticket, which may be outdated.
    pub(crate) ticket_voters: BTreeSet<(String, String)>,
    /// How long requests are retried (`--answer-within`).
    pub(crate) retry_timeout: Duration,
    /// Whether the notice about a slow cluster has been printed or is suppressed.
    pub(crate) has_reported_slow: AtomicBool,
}

impl Cluster {
    /// Runs `work`, and prints which voters are unresponsive if it is slow. The notice appears at
    /// most once per process.
    pub(crate) async fn with_slow_notice<T>(&self, work: impl Future<Output = T>) -> T {
        let notice = async {
            sleep(SLOW_NOTICE_DELAY).await;
            let was_reported = self.has_reported_slow.swap(true, Ordering::Relaxed);
            if !was_reported {
                let reason = self.network.diagnose().reason();
                console::note(format!("no answer yet, retrying: {reason}"));
            }
            std::future::pending().await
        };

        tokio::select! {
            result = work => result,
            never = notice => never,
        }
    }

    /// Prints the cause of each outage once. Returns only when the voters reject the ticket.
    pub(crate) async fn report_outages(&self) -> CliError {
        tokio::select! {
            never = self.run_outage_reporter() => never,
            reason = self.wait_for_refusal() => CliError::unavailable(reason),
        }
    }

    async fn run_outage_reporter(&self) -> ! {
        let mut failed_checks = 0;
        let mut has_reported = false;

        loop {
            sleep(SLOW_NOTICE_DELAY).await;
            if self.network.has_quorum() {
                failed_checks = 0;
                has_reported = false;
                continue;
            }

            failed_checks += 1;
            if failed_checks >= OUTAGE_THRESHOLD && !has_reported {
                has_reported = true;
                let reason = self.network.diagnose().reason();
                console::note(format!("no quorum responds, still waiting: {reason}"));
            }
        }
    }

    /// Retries an idempotent request while the cluster is unreachable, and reports a slow cluster.
    /// The outer error means that the ticket is rejected.
    pub(crate) async fn request<T, E: MaybeOffline, F>(
        &self,
        request: impl FnMut() -> F,
    ) -> Result<Result<T, E>, CliError>
    where
        F: Future<Output = Result<T, E>>,
    {
        let retrying = retry_while_offline(self.retry_timeout, request);
        self.unless_refused(self.with_slow_notice(retrying)).await
    }

    /// Runs `work`, but aborts if the voters reject the ticket, which can be revoked at any time.
    pub(crate) async fn unless_refused<T>(
        &self,
        work: impl Future<Output = T>,
    ) -> Result<T, CliError> {
        tokio::select! {
            biased;
            result = work => Ok(result),
            reason = self.wait_for_refusal() => Err(CliError::unavailable(reason)),
        }
    }

    /// Returns why requests get no response, as a clause of a longer message.
    pub(crate) fn outage_cause(&self) -> String {
        let fault = self.network.permanent_fault();
        fault.unwrap_or_else(|| "no quorum (a majority of the voters) responds".into())
    }

    /// Waits until the voters reject the ticket or the node fails, and returns the reason.
    async fn wait_for_refusal(&self) -> String {
        let mut states = self.network.watch_state();
        while states.next().await.is_some() {
            if let Some(reason) = self.network.permanent_fault() {
                return reason;
            }
        }

        // The node was shut down, which the caller's request reports.
        std::future::pending().await
    }

    /// Suppresses the notice about a slow cluster.
    pub(crate) fn suppress_slow_notice(&self) {
        self.has_reported_slow.store(true, Ordering::Relaxed);
    }

    /// Claims a task, retrying with the same claim ID until the result is known.
    pub(crate) async fn claim(
        &self,
        task: &TaskClient,
        id: ClaimId,
        stop: &CancellationToken,
    ) -> Result<TaskClaim, CliError> {
        self.with_slow_notice(self.claim_with_retry(task, id, stop))
            .await
    }

    async fn claim_with_retry(
        &self,
        task: &TaskClient,
        mut id: ClaimId,
        stop: &CancellationToken,
    ) -> Result<TaskClaim, CliError> {
        let deadline = Instant::now() + self.retry_timeout;
        let mut in_doubt_since = None;

        loop {
            match task.claim(id).await {
                Ok(claim) => return Ok(claim),
                Err(TaskError::InDoubt(_)) => {
                    in_doubt_since.get_or_insert_with(Instant::now);
                }
                // The claim committed, but its response was lost and it has since expired.
                Err(TaskError::Superseded) => {
                    id = new_claim_id();
                    continue;
                }
                // An in-doubt claim may block other claimants, so keep retrying despite the
                // deadline and `stop`.
                Err(TaskError::Offline(_) | TaskError::Refused(_)) if in_doubt_since.is_some() => {}
                Err(TaskError::Offline(_)) if Instant::now() < deadline && !stop.is_cancelled() => {
                }
                Err(error) => return Err(error.into()),
            }

            if in_doubt_since.is_some_and(|since| since.elapsed() >= IN_DOUBT_TIMEOUT) {
                return Err(TaskError::InDoubt(id).into());
            }
            sleep(RETRY_BACKOFF).await;
        }
    }
}
