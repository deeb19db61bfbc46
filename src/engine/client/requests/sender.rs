//! Sends an admitted request until a voter serves it. It tries the voters in rounds with
//! exponential backoff, and hedges an attempt that is late. Retries are safe because commands are
//! idempotent.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, Stream, StreamExt};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::admission::{Admission, Permit};
use super::hedge::{self, Hedging};
use crate::backoff::Backoff;
use crate::engine::node_state::{NO_ROOM, RequestError, State, StateCell};
use crate::engine::peer::{Links, knows_other_cluster, wait_for_voter_link};
use crate::engine::protocol::{
    AsOf, HOPS_MAX, LEVEL_TOO_LOW, MembersRequest, Request, RequestBody, Response,
};
use crate::engine::server::{RequestQueue, Server, authorize_request};
use crate::engine::state_machine::Command;
use crate::id::NodeId;
use crate::sync::lock;

/// The backoff between rounds over all voters. A new connection cuts it short.
const ROUND_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(160));

/// The factor by which `ROUND_BACKOFF` grows while this node has no quorum and requests wait for
/// admission.
const OUTAGE_BACKOFF_FACTOR: u32 = 8;

/// The timeout of a request's first attempt. It doubles after each attempt that runs into it, so
/// that a slow cluster completes the request eventually.
pub(crate) const FIRST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a command is retried while the cluster's feature level is too low for it. A new cluster
/// raises its level shortly after its first election, and a leader of 0.2.0 refuses until then.
const LEVEL_RAISE_TIMEOUT: Duration = Duration::from_secs(3);

/// Explains a [`LEVEL_TOO_LOW`] that outlasts `LEVEL_RAISE_TIMEOUT`.
const NEVER_FINALIZED: &str = "the Raft leader runs 0.2.0, and the upgrade to that release was never \
    finalized: bring every node to 0.2.0 or later, and run `once upgrade --finalize`";

/// An attempt that the retry loop continues.
pub(crate) struct FirstAttempt<'a> {
    /// The voters of the first round. The request went to the first of them.
    pub(super) round: Vec<NodeId>,
    pub(super) sent_at: Instant,
    pub(super) response: BoxFuture<'a, Response>,
}

pub(crate) struct Sender {
    links: Arc<Links>,
    state: Arc<StateCell>,
    /// The local server, if this node is a voter.
    server: Option<Arc<Server>>,

    admission: Arc<Admission>,
    queue: Arc<RequestQueue>,
    hedging: Hedging,

    /// The last known leader.
    pub(crate) leader: Mutex<Option<NodeId>>,
    /// The voter that last served a decided value. Without a leader, it is the likeliest to have
    /// the next one too.
    last_provider: Mutex<Option<NodeId>>,
    /// Why a voter last refused a request of this node.
    pub(crate) last_refusal: Mutex<Option<String>>,
}

impl Sender {
    pub(in crate::engine::client) fn new(
        links: Arc<Links>,
        state: Arc<StateCell>,
        server: Option<Arc<Server>>,
        admission: Arc<Admission>,
    ) -> Self {
        let queue = server.as_ref().map(|server| server.requests.clone());
        Self {
            queue: queue.unwrap_or_else(|| RequestQueue::new(links.clone())),
            hedging: Hedging::new(links.clone()),
            links,
            state,
            server,
            admission,
            leader: Mutex::default(),
            last_provider: Mutex::default(),
            last_refusal: Mutex::default(),
        }
    }

    pub(crate) fn set_leader(&self, leader: Option<NodeId>) {
        *lock(&self.leader) = leader;
    }

    /// Returns whether `voter` misses a ping that another voter responds to.
    pub(crate) async fn is_unresponsive(&self, voter: NodeId) -> bool {
        self.hedging.is_unresponsive(voter).await
    }

    /// Checks a request against this node's ticket. `command` is the decoded command of a commit.
    pub(crate) fn authorize(
        &self,
        body: &RequestBody,
        command: Option<&Command>,
    ) -> Result<(), RequestError> {
        match self.links.access().scope() {
            Some(scope) => authorize_request(body, command, scope).map_err(RequestError::Denied),
            None => Ok(()),
        }
    }

    /// Sends an authorized and admitted request, whose `first` attempt may have begun.
    pub(crate) fn send<'a>(
        &'a self,
        body: &'a RequestBody,
        first: Option<FirstAttempt<'a>>,
        permit: &'a Permit,
    ) -> impl Future<Output = Result<Response, RequestError>> {
        self.send_until(body, first, permit.deadline, || permit.is_abandoned())
    }

    /// Sends a request with retries, and fails it at `deadline`.
    pub(crate) async fn send_until(
        &self,
        body: &RequestBody,
        first: Option<FirstAttempt<'_>>,
        deadline: Instant,
        is_abandoned: impl Fn() -> bool + Send,
    ) -> Result<Response, RequestError> {
        let confirmed = async {
            let response = self
                .request_with_retry(body, first, deadline, is_abandoned)
                .await?;
            if self.needs_barrier(body, &response) {
                let barrier = &RequestBody::ReadIndex;
                (self
                    .request_with_retry(barrier, None, deadline, || false)
                    .boxed())
                .await?;
            }
            Ok(response)
        };

        let response = timeout_at(deadline, confirmed.boxed()).await;
        response.unwrap_or_else(|_| Err(self.admission.timeout_error()))
    }

    /// Returns whether `response` counts only once a read barrier has passed. Its voter may have
    /// served it without a quorum, and without knowing of the other cluster that this node has met.
    fn needs_barrier(&self, body: &RequestBody, response: &Response) -> bool {
        let is_linearizable =
            matches!(body, RequestBody::Read { as_of, .. } if *as_of == AsOf::Now);
        is_linearizable && response.has_record() && knows_other_cluster(&self.links)
    }

    /// Waits for `backoff`, or until a change in the connections makes a retry worthwhile.
    async fn wait_for_next_round(&self, body: &RequestBody, backoff: Duration) {
        // A membership change makes the leader dial voters. If those connections cut the backoff
        // short, two concurrent changes would keep each other retrying in a busy loop.
        if matches!(body, RequestBody::Members(MembersRequest::Set(_))) {
            sleep(backoff).await;
        } else if !self.state.get().has_quorum() && self.admission.has_backlog() {
            // A whole window of requests is retrying through an outage, so each retries less
            // often until the quorum is back.
            let recovered = self.state.wait_until(State::has_quorum);
            let _ = timeout(OUTAGE_BACKOFF_FACTOR * backoff, recovered).await;
        } else {
            let _ = timeout(backoff, self.links.changes().changed()).await;
        }
    }

    /// Tries the voters in rounds. If one is unresponsive, the request is hedged to the next while
    /// the first stays in flight. Every attempt carries the same command, which takes effect at
    /// most once. No attempt starts once the caller has abandoned the request.
    async fn request_with_retry(
        &self,
        body: &RequestBody,
        first: Option<FirstAttempt<'_>>,
        deadline: Instant,
        is_abandoned: impl Fn() -> bool,
    ) -> Result<Response, RequestError> {
        let mut in_flight = FuturesUnordered::new();
        let mut pending_voters = BTreeSet::new();
        let mut backoff = ROUND_BACKOFF;
        let mut attempt_timeout = first_attempt_timeout(body);
        let mut level_too_low_since = None;

        // An attempt that `write` has already sent becomes the first of the first round.
        let (round, mut already_sent) = match first {
            Some(attempt) => (attempt.round, Some((attempt.sent_at, attempt.response))),
            None => (self.candidate_voters(body).await, None),
        };
        let mut round = round.into_iter();

        loop {
            if already_sent.is_none() && is_abandoned() {
                return Err(RequestError::NO_RESPONSE);
            }

            // Skip voters that still have an attempt in flight. `None` ends the round.
            let next = round.find(|voter| pending_voters.insert(*voter));
            let (sent_at, sent_response) = already_sent.take().unzip();
            let sent_at = sent_at.unwrap_or_else(Instant::now);
            if let Some(voter) = next {
                in_flight.push(async move {
                    let deadline = deadline.min(sent_at + attempt_timeout);
                    let response = match sent_response {
                        Some(pending) => response_by(deadline, pending).await,
                        None => {
                            response_by(deadline, self.send_to_voter(voter, body, None, deadline))
                                .await
                        }
                    };
                    let exceeded_timeout = (Instant::now() >= deadline).then_some(attempt_timeout);
                    (voter, response, exceeded_timeout)
                });
            }

            // Wait until any attempt ends or another is due. Within a round, that is when this
            // voter is late. After its last voter, it is when the backoff has passed.
            let next_attempt_due = async {
                match next {
                    Some(voter) => self.hedging.wait(voter, body, sent_at, deadline).await,
                    None => {
                        let delay = self.links.context.next_jittered(&mut backoff);
                        self.wait_for_next_round(body, delay).await;
                    }
                }
            };
            let (voter, response) = tokio::select! {
                Some((voter, response, exceeded_timeout)) = in_flight.next() => {
                    pending_voters.remove(&voter);
                    if let Some(exceeded) = exceeded_timeout {
                        attempt_timeout = attempt_timeout.max(2 * exceeded);
                    }
                    (voter, response)
                }
                () = next_attempt_due => {
                    if next.is_none() {
                        round = self.candidate_voters(body).await.into_iter();
                    }
                    continue;
                }
            };

            match response {
                Response::Redirect { leader } => self.set_leader(leader),
                Response::Indeterminate => {
                    backoff = ROUND_BACKOFF;
                    // The leader may have changed. End this round, whose next voter may be the dead
                    // leader.
                    if self.forwards_to_leader(body) {
                        round = Vec::new().into_iter();
                    }
                }
                Response::Refused { reason } if awaits_raise(&reason, &mut level_too_low_since) => {
                }
                Response::Refused { reason } if reason == NO_ROOM => {
                    return first_admitted(in_flight.map(|(_, other, _)| other)).await;
                }
                Response::Refused { reason } => return Err(self.report_refusal(reason)),
                response => {
                    self.record_response(voter, body, &response);
                    return Ok(response);
                }
            }
        }
    }

    /// Records that `voter` has served a request.
    pub(super) fn record_response(&self, voter: NodeId, body: &RequestBody, response: &Response) {
        if let Response::Committed { leader, .. } = response {
            self.set_leader(Some(*leader));
        }
        if response.has_record() {
            *lock(&self.last_provider) = Some(voter);
        }
        if let RequestBody::Commit(_) = body {
            self.hedging.record_commit(voter);
        }
    }

    /// Records a refusal for the status, and logs it unless it repeats the last one. Returns the
    /// request's error.
    fn report_refusal(&self, mut reason: String) -> RequestError {
        if reason == LEVEL_TOO_LOW {
            reason = NEVER_FINALIZED.into();
        }

        let previous = lock(&self.last_refusal).replace(reason.clone());
        if previous.as_ref() != Some(&reason) {
            tracing::warn!(reason, "a voter refused a request; retrying will not help");
        }
        RequestError::Refused(reason.into())
    }

    /// Returns whether this node is a voter that can take `body` to the leader itself. That
    /// excludes reads: they use its own state, which may lag, for example while its disk is
    /// stalled.
    fn forwards_to_leader(&self, body: &RequestBody) -> bool {
        let has_leader = |server: &Arc<Server>| server.leader_contact().borrow().leader.is_some();
        !matches!(body, RequestBody::Read { .. }) && self.server.as_ref().is_some_and(has_leader)
    }

    /// Returns the voters to try in one round: the local one, then the leader, then the others.
    pub(super) async fn candidate_voters(&self, body: &RequestBody) -> Vec<NodeId> {
        let local_id = self.links.local.id();
        if self.forwards_to_leader(body) {
            return vec![local_id];
        }

        if self.server.is_none() {
            wait_for_voter_link(&self.links).await;
        }

        let mut voters = self.links.linked_voters();
        let leader = *lock(&self.leader);
        let provider = *lock(&self.last_provider);
        voters.sort_by_key(|voter| (Some(*voter) != leader, Some(*voter) != provider));
        if self.server.is_some() {
            voters.insert(0, local_id);
        }

        voters
    }

    /// Makes one attempt, whose `deadline` the caller enforces. `command` is the decoded `body`.
    pub(super) async fn send_to_voter(
        &self,
        voter: NodeId,
        body: &RequestBody,
        command: Option<Command>,
        deadline: Instant,
    ) -> Response {
        let is_local = self.server.is_some() && voter == self.links.local.id();
        match (&self.server, command) {
            (Some(server), Some(decoded)) if is_local => {
                server
                    .handle_command(body.clone(), decoded, deadline)
                    .boxed()
                    .await
            }
            (Some(server), None) if is_local => server.handle(body.clone(), deadline).boxed().await,
            (_, decoded) => {
                let request = Request::new(body.clone(), HOPS_MAX, deadline);
                let proposal = decoded.as_ref().and_then(|it| it.op.proposal());
                self.queue.send(voter, &request, proposal).await
            }
        }
    }
}

pub(super) fn first_attempt_timeout(body: &RequestBody) -> Duration {
    FIRST_ATTEMPT_TIMEOUT + hedge::slow_link_time(body)
}

/// Waits for the other attempts of a command that a full cluster has refused, because a hedged one
/// may have been admitted.
async fn first_admitted(
    mut responses: impl Stream<Item = Response> + Unpin,
) -> Result<Response, RequestError> {
    while let Some(response) = responses.next().await {
        if let Response::Committed { .. } | Response::Leases(_) = response {
            return Ok(response);
        }
    }
    Err(RequestError::DiskFull)
}

/// Returns whether a refusal is for a feature level that may be about to rise. `since` keeps the
/// time of the request's first such refusal.
fn awaits_raise(reason: &str, since: &mut Option<Instant>) -> bool {
    reason == LEVEL_TOO_LOW
        && since.get_or_insert_with(Instant::now).elapsed() < LEVEL_RAISE_TIMEOUT
}

/// Waits for an attempt's response. If `deadline` passes first, the outcome is unknown.
async fn response_by(deadline: Instant, response: impl Future<Output = Response>) -> Response {
    let response = timeout_at(deadline, response).await;
    response.unwrap_or(Response::Indeterminate)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::AtMost;
    use crate::node::tests::machines::SimCluster;

    #[tokio::test(start_paused = true)]
    async fn new_connection_ends_the_backoff_except_for_a_membership_change() {
        const BACKOFF: Duration = Duration::from_secs(60);
        let mut cluster = SimCluster::voters(1, "abc").await;
        let node = cluster.nodes[&'a'].clone();
        let wait = async |request| {
            let start = Instant::now();
            let body = RequestBody::Members(request);
            node.client()
                .sender
                .wait_for_next_round(&body, BACKOFF)
                .await;
            start.elapsed()
        };
        let (list, change, _) = tokio::join!(
            wait(MembersRequest::List),
            wait(MembersRequest::Set(AtMost::new(Vec::new()))),
            cluster.start('d', "abd")
        );
        assert!(list < BACKOFF, "{list:?}");
        assert_eq!(change, BACKOFF);
    }
}
