//! Sends a command, on any node: first one attempt, with one timer and no retry state.
//!
//! Nearly every write commits at the first voter before a hedge is due. Any other write is handed
//! to the retry loop with its attempt still in flight, so a slow cluster receives no duplicate,
//! and a dead voter is detected no later.
//!
//! Without this first attempt, 64 or 256 remote clients commit 11% fewer claims
//! (`peers --baseline`).

use std::future::ready;
use std::pin::pin;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};

use super::hedge::PING_DELAY;
use super::{Client, Permit, first_attempt_timeout};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{RequestBody, Response};
use crate::engine::state_machine::Command;
use crate::id::NodeId;

/// An attempt that the retry loop continues.
pub(super) struct FirstAttempt<'a> {
    /// The voters of the first round. The request went to the first of them.
    pub(super) round: Vec<NodeId>,
    pub(super) sent_at: Instant,
    pub(super) response: BoxFuture<'a, Response>,
}

/// Commits an admitted command. It must be polled in a runtime context.
pub(super) async fn write(
    client: &Client,
    command: Command,
    permit: &Permit,
) -> Result<Response, RequestError> {
    let body = &RequestBody::Commit(command.encode());
    let deadline = permit.deadline;
    client.authorize(body, Some(&command))?;

    // `candidate_voters` is pending until a voter is connected. Leave that wait to the retry loop.
    let round = client.candidate_voters(body).now_or_never();
    let round = round.unwrap_or_default();
    let Some(&voter) = round.first() else {
        return client.send(body, None, permit).await;
    };

    let sent_at = Instant::now();
    let attempt_deadline = deadline.min(sent_at + first_attempt_timeout(body));
    let mut in_flight = pin!(client.send_to_voter(voter, body, Some(command), attempt_deadline));

    // Wait only until the retry loop would ping the voter. That loop takes over an attempt that
    // has failed or is still in flight.
    let response = match timeout_at(deadline.min(sent_at + PING_DELAY), &mut in_flight).await {
        Ok(
            failed @ (Response::Redirect { .. }
            | Response::Indeterminate
            | Response::Refused { .. }),
        ) => ready(failed).boxed(),
        Ok(served) => {
            client.record_commit(voter, &served);
            return Ok(served);
        }
        Err(_) => in_flight.boxed(),
    };

    let attempt = FirstAttempt {
        round,
        sent_at,
        response,
    };
    client.send(body, Some(attempt), permit).await
}
