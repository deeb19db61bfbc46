//! Serves the batch messages that nodes at feature level 1 send in place of a request stream.
//!
//! The commits of a batch run concurrently and share one response message. A byte budget bounds
//! that message: a response that does not fit becomes `Indeterminate`, and the client retries.

use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::join_all;

use super::Server;
use crate::codec::{self, AtMost};
use crate::engine::peer::Peer;
use crate::engine::protocol::{RequestBody, Response};

/// The first byte of a legacy batch message and of its response. Only nodes at feature level 1 send
/// one.
pub(super) const FRAME: u8 = 3;

/// The maximum number of requests in a legacy batch.
const BATCH_REQUESTS_MAX: usize = 64;

/// The maximum total size of the responses to a legacy batch. The first response is always
/// included.
const BATCH_RESPONSE_BYTES_MAX: usize = 1024 * 1024;

type LegacyBatch = AtMost<Vec<u8>, BATCH_REQUESTS_MAX>;

/// Handles a legacy batch message.
pub(super) async fn handle_batch(server: &Server, from: &Peer, message: &[u8]) -> Vec<u8> {
    let Ok(requests) = codec::decode::<LegacyBatch>(FRAME, message) else {
        server.metrics.refused_malformed.increment();
        return Vec::new();
    };

    // Allow only commits. Other requests can wait for a long time, while the finished responses
    // occupy memory.
    let is_allowed = |body: &RequestBody| matches!(body, RequestBody::Commit(_));
    let budget = ResponseBudget::default();
    let responses = requests.iter().map(|frame| async {
        let response = server.handle_frame(from, frame, is_allowed).await;
        budget.fit(response.encode())
    });
    codec::encode(FRAME, &LegacyBatch::new(join_all(responses).await))
}

/// The byte budget for the responses to one batch, spent in order of completion.
#[derive(Default)]
struct ResponseBudget {
    bytes: AtomicUsize,
}

impl ResponseBudget {
    /// Returns `response` and charges it to the budget, or `Indeterminate` if it does not fit.
    fn fit(&self, response: Vec<u8>) -> Vec<u8> {
        let used = self.bytes.fetch_add(response.len(), Ordering::Relaxed);
        if used == 0 || used + response.len() <= BATCH_RESPONSE_BYTES_MAX {
            return response;
        }

        self.bytes.fetch_sub(response.len(), Ordering::Relaxed);
        // The command has committed, so the client's retry gets the same response.
        Response::Indeterminate.encode()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn responses_over_batch_budget_become_indeterminate() {
        let is_kept = |budget: &ResponseBudget, bytes: usize| {
            let reason = "x".repeat(bytes);
            let frame = budget.fit(Response::Refused { reason }.encode());
            !matches!(Response::decode(&frame), Ok(Response::Indeterminate))
        };
        let (half, budget) = (
            BATCH_RESPONSE_BYTES_MAX / 2 - 100,
            ResponseBudget::default(),
        );
        let kept = [half, half, half, 9].map(|bytes| is_kept(&budget, bytes));
        assert_eq!(kept, [true, true, false, true]);
        // The largest value plus its envelope.
        assert!(is_kept(
            &ResponseBudget::default(),
            BATCH_RESPONSE_BYTES_MAX + 100
        ));
    }
}
