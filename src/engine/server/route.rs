//! Routes a request to the leader: a function call if this voter is the leader, otherwise one
//! message to the leader, or to other voters if this one cannot reach it.
//!
//! No voter is tried twice. Retries are the client's job.
//!
//! A future is as large as its largest branch, and each request allocates and moves its own. Every
//! branch but the leader's slot write is therefore boxed.

use std::sync::Arc;

use tokio::time::{Instant, sleep_until, timeout_at};

use super::leader::jobs::JobLeader;
use super::leader::leases::LeaseLeader;
use super::leader::tasks::TaskLeader;
use super::leader::{Leader, LeaderError, expiry, members};
use super::{ATTEMPT_TIMEOUT, RunningVoter, Server, tickets};
use crate::engine::protocol::{Request, RequestBody, Response};
use crate::engine::raft::Payload;
use crate::engine::state_machine::{Command, Op, expiring};
use crate::id::NodeId;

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

/// Handles a request here if this voter is the leader, and otherwise forwards it.
pub(super) async fn to_leader(
    server: &Server,
    voter: &RunningVoter,
    validated: ValidatedRequest,
) -> Response {
    let mut contact = server.leader_contact();
    let leader = contact.borrow_and_update().leader;
    let raft_leader = voter.raft.status().borrow().leader;
    let redirect = Response::Redirect {
        leader: raft_leader.filter(|id| *id != server.local_id),
    };
    if leader != Some(server.local_id) && validated.hops_left == 0 {
        return redirect;
    }
    let routing = async {
        if leader == Some(server.local_id) {
            let prefetch = server.disk_reads.prefetch_listing(&validated.body);
            if timeout_at(validated.deadline, prefetch).await.is_err() {
                return Response::Indeterminate;
            }
            return handle_as_leader(&voter.leader, validated).await;
        }
        let others = || {
            let mut voters = server.links.linked_voters();
            voters.retain(|id| Some(*id) != validated.from);
            voters
        };
        let mut last_response = redirect;
        for next in leader.map_or_else(others, |id| vec![id]) {
            last_response = Box::pin(forward(server, next, &validated)).await;
            if !matches!(last_response, Response::Redirect { .. }) {
                return last_response;
            }
        }
        if leader.is_none() {
            // Wait for an election, or the client would retry in a tight loop until it finishes.
            sleep_until(validated.deadline.min(Instant::now() + ATTEMPT_TIMEOUT)).await;
        }
        last_response
    };
    // Give up when the leader changes: an election finishes before QUIC detects a killed leader.
    tokio::select! {
        biased;
        response = routing => response,
        _ = contact.wait_for(|current| current.leader != leader) => Response::Indeterminate,
    }
}

async fn forward(server: &Server, voter: NodeId, validated: &ValidatedRequest) -> Response {
    // The client gives each attempt its own deadline.
    let deadline = validated.deadline;
    let mut request = Request::new(validated.body.clone(), validated.hops_left - 1, deadline);
    request.ticket.clone_from(&validated.ticket);
    let response = timeout_at(deadline, server.requests.send(voter, &request)).await;
    response.unwrap_or(Response::Indeterminate)
}

async fn handle_as_leader(leader: &Leader, validated: ValidatedRequest) -> Response {
    // Check revocation again, because the forwarding voter may not have applied it yet.
    if let Some(ticket) = &validated.ticket {
        match tickets::is_revoked(&leader.state, ticket) {
            Ok(false) => {}
            Ok(true) => return Response::refused("the ticket was revoked"),
            Err(_) => return Response::Redirect { leader: None },
        }
    }
    let deadline = validated.deadline;
    let handling = async {
        match (&validated.body, &validated.command) {
            (RequestBody::Commit(bytes), Some(command)) if is_ready_slot_write(leader, command) => {
                write(leader, command, bytes).await
            }
            _ => Box::pin(dispatch(leader, validated)).await,
        }
    };
    // Without a quorum, the handler would wait indefinitely.
    match timeout_at(deadline, handling).await {
        Ok(Ok(response)) => response,
        Ok(Err(LeaderError::Indeterminate)) | Err(_) => Response::Indeterminate,
        // A voter whose storage failed is about to stop, and another one can serve the request.
        Ok(Err(LeaderError::NotLeader | LeaderError::Storage(_))) => {
            Response::Redirect { leader: None }
        }
    }
}

async fn dispatch(leader: &Leader, validated: ValidatedRequest) -> Result<Response, LeaderError> {
    Ok(match validated.body {
        RequestBody::Commit(bytes) => {
            let command = validated.command.ok_or(LeaderError::NotLeader)?;
            return commit(leader, bytes, command).await;
        }
        RequestBody::ReadIndex => Response::ReadIndex(leader.confirm_leadership().await?),
        RequestBody::Tasks { group, query } => {
            Response::Tasks(TaskLeader(leader).handle_query(group, query).await?)
        }
        RequestBody::Jobs { group, query } => {
            Response::Jobs(JobLeader(leader).handle_query(group, query).await?)
        }
        RequestBody::Leases { group, query } => {
            Response::Leases(LeaseLeader(leader).handle_query(group, query).await?)
        }
        RequestBody::ExpireIfDue(key) => {
            Response::ReadIndex(expiry::expire_if_due(leader, key).await?)
        }
        RequestBody::Members(request) => {
            return members::handle_request(leader, request, validated.deadline).await;
        }
        RequestBody::Read { .. } | RequestBody::Clock => return Err(LeaderError::NotLeader),
    })
}

async fn commit(
    leader: &Leader,
    bytes: Arc<[u8]>,
    command: Command,
) -> Result<Response, LeaderError> {
    let group = command.group;
    // Jobs check the feature level themselves and return their own refusal.
    if matches!(command.op, Op::Task(_) | Op::Expiring(_)) && !leader.can_log(&command).await? {
        let reason = "this needs a higher feature level: run `once upgrade --finalize`";
        return Ok(Response::refused(reason));
    }
    if command.is_operator_action() {
        // Log before committing, because this future may be canceled while the command still
        // commits.
        tracing::info!(target: super::AUDIT_TARGET, ?group, "{command}");
    }
    match command.op {
        Op::Task(step) => TaskLeader(leader).commit(group, step).await,
        Op::JobStep(step) => JobLeader(leader).commit(group, step).await,
        Op::Lease(step) => LeaseLeader(leader).commit(group, step).await,
        Op::Set { .. } | Op::Touch { .. } | Op::Expiring(_) | Op::Level(_) => {
            write(leader, &command, &bytes).await
        }
        Op::Unused3(never) | Op::Unused4(never) => match never {},
    }
}

/// Returns whether this is a slot write that the feature level is already known to permit.
fn is_ready_slot_write(leader: &Leader, command: &Command) -> bool {
    match command.op {
        Op::Expiring(_) => leader.links.required_level() >= expiring::LEVEL,
        _ => command.op.is_slot_write(),
    }
}

/// Commits a command that needs nothing from the leader's state. `bytes` is its encoding.
pub(super) async fn write(
    leader: &Leader,
    command: &Command,
    bytes: &Arc<[u8]>,
) -> Result<Response, LeaderError> {
    let payload = match &command.op {
        Op::Expiring(claim) => expiry::stamp(leader, command.group, claim.step.clone())?,
        _ => Payload(bytes.clone()),
    };
    Ok(leader.committed(leader.raft.write(payload).await?))
}
