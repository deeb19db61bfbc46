//! Runs a node's requests on its own thread, all in one long-lived task.
//!
//! The node must own a request, because its caller may be canceled or no longer polled. A task for
//! each would cost more than the request does. tokio would also take those tasks from other threads
//! one at a time, and send each request in its own packet. Here, all requests that have arrived run
//! before the connection's driver does.
//!
//! With a task for each request, 256 remote clients commit 18% fewer claims (`peers --baseline`).

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::task::Poll;

use futures::channel::mpsc::UnboundedReceiver;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::task::coop::unconstrained;

/// A request, and what the task reports when that has ended.
pub(super) type Arrival<T> = (BoxFuture<'static, ()>, T);

/// Runs all requests that arrive, and calls `on_end` with the tag of each one that has ended.
pub(super) async fn run<T>(mut arrivals: UnboundedReceiver<Arrival<T>>, on_end: impl Fn(T)) {
    let mut running = FuturesUnordered::new();

    // Each poll makes one pass and then yields, so that many requests cannot starve Raft.
    let passes = poll_fn(move |cx| {
        while let Poll::Ready(Some((request, tag))) = arrivals.poll_next_unpin(cx) {
            // A panic fails its own request and no other.
            running.push(AssertUnwindSafe(request).catch_unwind().map(|_| tag));
        }
        while let Poll::Ready(Some(tag)) = running.poll_next_unpin(cx) {
            on_end(tag);
        }

        Poll::<()>::Pending
    });

    // tokio's cooperative budget is meant for one task's work. It would stop a batch after 128
    // requests, and the others would be polled in vain.
    unconstrained(passes).await;
}
