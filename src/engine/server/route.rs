//! The way of a question to the leader: a function call if this voter leads. Else one message to the
//! leader, or to a voter that may see the leader when this one does not. Nothing is tried twice here:
//! the client does that.

use tokio::time::{Instant, sleep_until, timeout_at};

use super::leader::jobs::JobLeader;
use super::leader::leases::LeaseLeader;
use super::leader::tasks::TaskLeader;
use super::leader::{Failed, Leader, members};
use super::{ATTEMPT, RunningVoter, Server, tickets};
use crate::engine::protocol::{Ask, Request, Response};
use crate::engine::raft::Payload;
use crate::engine::state_machine::{Command, Op};
use crate::id::NodeId;

/// A question that was checked.
pub(super) struct CheckedAsk {
    pub(super) ask: Ask,
    /// The command in it. Each node decodes it once.
    pub(super) command: Option<Command>,
    pub(super) hops_left: u8,
    pub(super) deadline: Instant,
    /// The node that sent it, if it is another one: it is not asked in turn.
    pub(super) from: Option<NodeId>,
    /// The ticket of the observer that asked first.
    pub(super) ticket: Option<String>,
}

pub(super) async fn to_leader(
    server: &Server,
    voter: &RunningVoter,
    asked: CheckedAsk,
) -> Response {
    let mut contact = server.touch();
    let leader = contact.borrow_and_update().leader;
    let told = voter.raft.status().borrow().leader;
    let elsewhere = Response::Elsewhere {
        leader: told.filter(|id| *id != server.me),
    };
    if leader != Some(server.me) && asked.hops_left == 0 {
        return elsewhere;
    }
    let answer = async {
        if leader == Some(server.me) {
            let prefetch = server.disk_reads.prefetch_listing(&asked.ask);
            if timeout_at(asked.deadline, prefetch).await.is_err() {
                return Response::Unclear;
            }
            return answer_as_leader(&voter.leader, asked).await;
        }
        let others = || {
            let mut voters = server.links.linked_voters();
            voters.retain(|id| Some(*id) != asked.from);
            voters
        };
        let mut last = elsewhere;
        for next in leader.map_or_else(others, |id| vec![id]) {
            last = forward(server, next, &asked).await;
            if !matches!(last, Response::Elsewhere { .. }) {
                return last;
            }
        }
        if leader.is_none() {
            // There will be one soon, and the asker would come again and again until then.
            sleep_until(asked.deadline.min(Instant::now() + ATTEMPT)).await;
        }
        last
    };
    // QUIC notices a killed leader late; an election is over sooner.
    tokio::select! {
        biased;
        answered = answer => answered,
        _ = contact.wait_for(|now| now.leader != leader) => Response::Unclear,
    }
}

async fn forward(server: &Server, voter: NodeId, asked: &CheckedAsk) -> Response {
    // The client gives each attempt its own deadline.
    let deadline = asked.deadline;
    let mut request = Request::new(asked.ask.clone(), asked.hops_left - 1, deadline);
    request.ticket.clone_from(&asked.ticket);
    let answer = timeout_at(deadline, server.requests.ask(voter, &request)).await;
    answer.unwrap_or(Response::Unclear)
}

async fn answer_as_leader(leader: &Leader, asked: CheckedAsk) -> Response {
    // The voter that the observer is linked to may not know it yet.
    let is_revoked = |ticket: &String| tickets::is_revoked(&leader.state, ticket);
    if asked.ticket.as_ref().is_some_and(is_revoked) {
        return Response::refused("the ticket was revoked");
    }
    let deadline = asked.deadline;
    // Without a majority this waits for ever.
    match timeout_at(deadline, answer(leader, asked)).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(Failed::Unclear)) | Err(_) => Response::Unclear,
        // A voter whose storage failed is about to stop; another one can answer.
        Ok(Err(Failed::NotLeader | Failed::Storage(_))) => Response::Elsewhere { leader: None },
    }
}

async fn answer(leader: &Leader, asked: CheckedAsk) -> Result<Response, Failed> {
    Ok(match asked.ask {
        Ask::Commit(bytes) => {
            let command = asked.command.ok_or(Failed::NotLeader)?;
            return commit(leader, Payload(bytes), command).await;
        }
        Ask::ReadIndex => Response::ReadIndex(leader.confirm().await?),
        Ask::Tasks { group, query } => {
            Response::Tasks(TaskLeader(leader).answer(group, query).await?)
        }
        Ask::Jobs { group, query } => Response::Jobs(JobLeader(leader).answer(group, query).await?),
        Ask::Leases { group, query } => {
            Response::Leases(LeaseLeader(leader).answer(group, query).await?)
        }
        Ask::Members(ask) => return members::answer(leader, ask, asked.deadline).await,
        Ask::Read { .. } | Ask::Clock => return Err(Failed::NotLeader),
    })
}

async fn commit(leader: &Leader, bytes: Payload, command: Command) -> Result<Response, Failed> {
    let group = command.group;
    // Jobs have a refusal of their own for this.
    if matches!(command.op, Op::Task(_)) && !leader.can_log(&command).await? {
        let reason = "this needs a higher feature level: run `once upgrade --finalize`";
        return Ok(Response::refused(reason));
    }
    if command.is_of_operator() {
        // Before it happens: nobody may wait for the answer.
        tracing::info!(target: super::HISTORY, ?group, "{command}");
    }
    match command.op {
        Op::Task(step) => TaskLeader(leader).commit(group, step).await,
        Op::JobStep(step) => JobLeader(leader).commit(group, step).await,
        Op::Lease(step) => LeaseLeader(leader).commit(group, step).await,
        Op::Set { .. } | Op::Touch { .. } | Op::Level(_) => {
            Ok(leader.committed(leader.raft.write(bytes).await?))
        }
        Op::Unused3(never) | Op::Unused4(never) => match never {},
    }
}
