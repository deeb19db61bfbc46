//! Keeps heartbeats flowing at a fixed rate on slow links, by retransmission.
//!
//! openraft sends a follower's next heartbeat only after the response to the last one, which takes
//! a round trip. Because such gaps look like a dead leader to a follower, a heartbeat without a
//! response is repeated on a new stream once per interval.
//!
//! Every copy is sent after the original, so a response to any of them proves what openraft
//! concludes from it: that the follower accepted this leader after the original was sent.

use std::time::Duration;

use tokio::time::{sleep, timeout};

/// Calls `send`, and again after each `interval` without a result. Returns the first result.
///
/// Only the original and the latest copy stay open. The earlier copies still reach the follower.
pub(crate) async fn retransmit<F: Future>(interval: Duration, send: impl Fn() -> F) -> F::Output {
    let copies = async {
        sleep(interval).await;
        loop {
            if let Ok(response) = timeout(interval, send()).await {
                return response;
            }
        }
    };

    tokio::select! {
        biased;
        response = send() => response,
        response = copies => response,
    }
}
