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
use tokio::time::{Instant, timeout_at};

use super::admission::Permit;
use super::hedge::PING_DELAY;
use super::sender::{FirstAttempt, Sender, first_attempt_timeout};
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{RequestBody, Response};
use crate::engine::state_machine::Command;

/// Commits an admitted command. It must be polled in a runtime context.
pub(crate) async fn write(
    sender: &Sender,
    command: Command,
    permit: &Permit,
) -> Result<Response, RequestError> {
    let body = &RequestBody::Commit(command.encode());
    let deadline = permit.deadline;
    sender.authorize(body, Some(&command))?;

    // `candidate_voters` is pending until a voter is connected. Leave that wait to the retry loop.
    let round = sender.candidate_voters(body).now_or_never();
    let round = round.unwrap_or_default();
    let Some(&voter) = round.first() else {
        return sender.send(body, None, permit).await;
    };

    let sent_at = Instant::now();
    let attempt_deadline = deadline.min(sent_at + first_attempt_timeout(body));
    let mut in_flight = pin!(sender.send_to_voter(voter, body, Some(command), attempt_deadline));

    // Wait only until the retry loop would ping the voter. That loop takes over an attempt that
    // has failed or is still in flight.
    let response = match timeout_at(deadline.min(sent_at + PING_DELAY), &mut in_flight).await {
        Ok(
            failed @ (Response::Redirect { .. }
            | Response::Indeterminate
            | Response::Refused { .. }),
        ) => ready(failed).boxed(),
        Ok(served) => {
            sender.record_response(voter, body, &served);
            return Ok(served);
        }
        Err(_) => in_flight.boxed(),
    };

    let attempt = FirstAttempt {
        round,
        sent_at,
        response,
    };
    sender.send(body, Some(attempt), permit).await
}
