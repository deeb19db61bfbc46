//! Routes a request to the leader: a function call if this voter is the leader, otherwise one
//! message to the leader, or to other voters if this one cannot reach it.
//!
//! Every write takes these steps, whether it comes from this node's client or from another node:
//!
//! ```text
//! Route::new -> Route::check -> Route::handle -> forward
//!                                             -> commit -> Raft
//! ```
//!
//! Requests that arrive in one frame share a [`Route`], and with it the checks and the wait in
//! [`Route::expired`]. No voter is tried twice, because retries are the client's job.
//!
//! A future is as large as its largest branch, and each request allocates and moves its own. Every
//! branch but the leader's slot write is therefore boxed, as a trait object, so that its drop code
//! is compiled only once.

use std::sync::Arc;

use futures::FutureExt;
use tokio::time::{Instant, sleep_until};

use super::leader::jobs::JobLeader;
use super::leader::leases::LeaseLeader;
use super::leader::new_data::{self, Verdict};
use super::leader::tasks::TaskLeader;
use super::leader::{Leader, LeaderError, expiry, members};
use super::{RunningVoter, STEP_TIMEOUT, Server, backpressure, tickets};
use crate::engine::node_state::NO_ROOM;
use crate::engine::protocol::{HOPS_MAX, Request, RequestBody, Response};
use crate::engine::raft::Payload;
use crate::engine::state_machine::{Command, Op, level};
use crate::id::NodeId;

/// From this size on, a write is worth a lookup that may keep its value out of the log.
const LARGE_COMMAND_BYTES_MIN: usize = 16 * 1024;

/// A request that has passed validation.
pub(super) struct ValidatedRequest {
    pub(super) body: RequestBody,
    /// The decoded command of a commit, so that each node decodes it only once.
    pub(super) command: Option<Command>,
    pub(super) hops_left: u8,
    pub(super) deadline: Instant,
    /// The sending peer, if any. The request is not forwarded back to it when the leader is
    /// unknown.
    pub(super) from: Option<NodeId>,
    /// The ticket name of the observer that sent the original request.
    pub(super) ticket: Option<String>,
}

impl ValidatedRequest {
    /// Returns a request of this node's own client.
    pub(super) fn local(body: RequestBody, command: Option<Command>, deadline: Instant) -> Self {
        Self {
            body,
            command,
            hops_left: HOPS_MAX,
            deadline,
            from: None,
            ticket: None,
        }
    }
}

/// Where this voter sends the requests that arrive now.
#[derive(Clone, Copy)]
pub(super) struct Route<'a> {
    server: &'a Server,
    voter: &'a RunningVoter,
    /// The leader, if this voter is connected to it.
    leader: Option<NodeId>,
}

impl<'a> Route<'a> {
    pub(super) fn new(server: &'a Server, voter: &'a RunningVoter) -> Self {
        let leader = server.leader_contact.borrow().leader;
        Self {
            server,
            voter,
            leader,
        }
    }

    /// Checks and handles a request that shares its route with no other, until `timeout` resolves.
    pub(super) async fn serve(self, request: ValidatedRequest, timeout: impl Future) -> Response {
        if let Err(refusal) = self.check(request.command.is_some(), request.ticket.as_deref()) {
            return refusal;
        }

        tokio::select! {
            biased;
            response = self.handle(request) => response,
            () = self.expired(timeout) => Response::Indeterminate,
        }
    }

    /// Checks a command or a query that was sent with `ticket` against the leader's backpressure
    /// and revocations. Returns the response if it must not be handled.
    pub(super) fn check(self, is_command: bool, ticket: Option<&str>) -> Result<(), Response> {
        let server = self.server;
        if is_command && backpressure::is_overloaded(&self.voter.raft, &server.limits) {
            server.metrics.refused_disk_queue.increment();
            // The backlog may clear, so let the client retry until its deadline.
            return Err(Response::Redirect { leader: None });
        }

        // The leader checks the ticket again, because the voter that admitted its holder may not
        // have applied the revocation yet.
        match ticket {
            Some(name) if self.is_local() => match tickets::is_revoked(&server.state, name) {
                Ok(false) => Ok(()),
                Ok(true) => Err(Response::refused("the ticket was revoked")),
                Err(_) => Err(Response::Redirect { leader: None }),
            },
            _ => Ok(()),
        }
    }

    /// Handles a request that has passed `check`. Without a quorum it waits indefinitely, so the
    /// caller must also wait for `expired`.
    pub(super) async fn handle(self, request: ValidatedRequest) -> Response {
        #[cfg(test)]
        self.server.rate.serve().await;

        if !self.is_local() {
            return self.forward(request).boxed().await;
        }

        let leader = &self.voter.leader;
        let room = &self.server.room;
        let cost = match (&request.body, &request.command) {
            (RequestBody::Commit(bytes), Some(command)) => new_data::cost(command, bytes.len()),
            _ => None,
        };
        let unpaid = cost.filter(|bytes| !room.try_charge(*bytes));

        let result = match (&request.body, &request.command) {
            _ if let Some(bytes) = unpaid => {
                self.commit_without_credit(request, bytes).boxed().await
            }
            (RequestBody::Commit(bytes), Some(command)) if is_ready_slot_write(leader, command) => {
                write(leader, command, bytes).await
            }
            _ => {
                let prefetched = async {
                    self.server.disk_reads.prefetch_listing(&request.body).await;
                    dispatch_in_term(leader, request).await
                };
                prefetched.boxed().await
            }
        };

        result.unwrap_or_else(|error| match error {
            LeaderError::Indeterminate => Response::Indeterminate,
            // A voter whose storage failed is about to stop, and another one can serve the request.
            LeaderError::NotLeader | LeaderError::Storage(_) => Response::Redirect { leader: None },
        })
    }

    /// Commits a command that may add `bytes` of data once there is room, or if a full cluster
    /// allows it.
    async fn commit_without_credit(
        self,
        mut request: ValidatedRequest,
        bytes: u64,
    ) -> Result<Response, LeaderError> {
        let leader = &self.voter.leader;
        if !self.server.room.charge(bytes).await
            && let Some(command) = &mut request.command
        {
            // An earlier attempt of this command may be in the log, and must not be called refused.
            leader.apply_whole_log().await?;

            match new_data::judge(&leader.rows()?, command)? {
                Verdict::Commit => {}
                Verdict::CommitInstead(op) => {
                    command.op = op;
                    request.body = RequestBody::Commit(command.encode());
                }
                Verdict::Refuse => {
                    self.server.metrics.refused_disk_full.increment();
                    return Ok(Response::refused(NO_ROOM));
                }
            }
        }

        dispatch(leader, request).await
    }

    /// Waits for `timeout`, or until the leader changes, because an election finishes before QUIC
    /// detects a killed leader. The outcome of an unfinished request is then unknown.
    pub(super) async fn expired(self, timeout: impl Future) {
        let mut contact = self.server.leader_contact();
        tokio::select! {
            biased;
            _ = contact.wait_for(|current| current.leader != self.leader) => {}
            _ = timeout => {}
        }
    }

    /// Returns whether this voter is the leader.
    fn is_local(self) -> bool {
        self.leader == Some(self.server.local_id)
    }

    /// Sends the request to the leader. If this voter is not connected to one, it tries the other
    /// connected voters, except the sender, until one does not redirect.
    async fn forward(self, request: ValidatedRequest) -> Response {
        let server = self.server;
        let raft_leader = self.voter.raft.status().borrow().leader;
        let mut response = Response::Redirect {
            leader: raft_leader.filter(|id| *id != server.local_id),
        };
        let Some(hops_left) = request.hops_left.checked_sub(1) else {
            return response;
        };

        let candidates = match self.leader {
            Some(leader) => vec![leader],
            None => {
                let mut voters = server.links.linked_voters();
                voters.retain(|id| Some(*id) != request.from);
                voters
            }
        };
        let proposal = request.command.as_ref().and_then(|it| it.op.proposal());
        for next in candidates {
            let mut forwarded = Request::new(request.body.clone(), hops_left, request.deadline);
            forwarded.ticket.clone_from(&request.ticket);
            response = server.requests.send(next, &forwarded, proposal).await;
            if !matches!(response, Response::Redirect { .. }) {
                return response;
            }
        }

        if self.leader.is_none() {
            // Wait for an election, or the client would retry in a tight loop until it finishes.
            sleep_until(request.deadline.min(Instant::now() + STEP_TIMEOUT)).await;
        }
        response
    }
}

/// Dispatches a request, and withholds the response to a heartbeat if the term has changed
/// meanwhile. A confirmation of leadership is valid only for its own term. In the next term, the
/// leader does not know which sessions had expired, although it may still commit their end.
async fn dispatch_in_term(
    leader: &Leader,
    validated: ValidatedRequest,
) -> Result<Response, LeaderError> {
    let term = validated.body.is_heartbeat().then(|| leader.term());
    let response = dispatch(leader, validated).await?;

    if term.is_some_and(|term| term != leader.term()) {
        return Err(LeaderError::NotLeader);
    }
    Ok(response)
}

/// Passes a request to the leader's handler for its kind.
async fn dispatch(leader: &Leader, validated: ValidatedRequest) -> Result<Response, LeaderError> {
    Ok(match validated.body {
        RequestBody::Commit(bytes) => {
            let command = validated.command.ok_or(LeaderError::NotLeader)?;
            return commit(leader, bytes, command).await;
        }
        RequestBody::ReadIndex => Response::ReadIndex(leader.confirm_leadership().await?),
        RequestBody::Tasks { group, query } => Response::Tasks(
            TaskLeader(leader)
                .handle_query(group, query)
                .boxed()
                .await?,
        ),
        RequestBody::Jobs { group, query } => {
            Response::Jobs(JobLeader(leader).handle_query(group, query).boxed().await?)
        }
        RequestBody::Leases { group, query } => {
            Response::Leases(LeaseLeader(leader).handle_query(group, query).await?)
        }
        RequestBody::ExpireIfDue(key) => {
            Response::ReadIndex(expiry::expire_if_due(leader, key).await?)
        }
        RequestBody::Members(request) => {
            return members::handle_request(leader, request, validated.deadline)
                .boxed()
                .await;
        }
        // `Server::dispatch` serves these on any voter, so they are never routed.
        RequestBody::Read { .. } | RequestBody::Clock => return Err(LeaderError::NotLeader),
    })
}

/// Commits a command on the leader. `bytes` is its encoding.
async fn commit(
    leader: &Leader,
    bytes: Arc<[u8]>,
    command: Command,
) -> Result<Response, LeaderError> {
    let group = command.group;
    if command.is_operator_action() {
        // Log before committing, because this future may be canceled while the command still
        // commits.
        tracing::info!(target: super::AUDIT_TARGET, ?group, "{command}");
    }

    match command.op {
        Op::Task(step) => TaskLeader(leader).commit(group, step).boxed().await,
        Op::JobStep(step) => JobLeader(leader).commit(group, step).boxed().await,
        Op::Lease(step) => LeaseLeader(leader).commit(group, step).await,
        Op::Expiring(_) | Op::SetChecked { .. } => {
            leader.raise_to_floor().await?;
            write(leader, &command, &bytes).await
        }
        Op::Set { .. } | Op::Touch { .. } | Op::Level(_) => write(leader, &command, &bytes).await,
        Op::Unused3(never) | Op::Unused4(never) => match never {},
    }
}

/// Returns whether this is a slot write that the feature level is already known to permit.
fn is_ready_slot_write(leader: &Leader, command: &Command) -> bool {
    match command.op {
        Op::Expiring(_) | Op::SetChecked { .. } => leader.links.required_level() >= level::FLOOR,
        _ => command.op.is_slot_write(),
    }
}

/// Commits a command that needs no barrier. `bytes` is its encoding, which is logged unchanged
/// unless the command needs a timestamp for an expiring map, or carries a large value that has
/// lost.
async fn write(
    leader: &Leader,
    command: &Command,
    bytes: &Arc<[u8]>,
) -> Result<Response, LeaderError> {
    let payload = match &command.op {
        Op::Expiring(claim) => expiry::stamp(leader, command.group, claim.step.clone())?,
        // Keep a large value out of the log if it has already lost.
        Op::Set { .. } | Op::SetChecked { .. }
            if bytes.len() >= LARGE_COMMAND_BYTES_MIN
                && let Verdict::CommitInstead(op) = new_data::judge(&leader.rows()?, command)? =>
        {
            let group = command.group;
            Payload(Command { group, op }.encode())
        }
        _ => Payload(bytes.clone()),
    };
    Ok(leader.committed(leader.raft.write(payload).await?))
}
