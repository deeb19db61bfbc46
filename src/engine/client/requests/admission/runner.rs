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

use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender, unbounded};
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tokio::task::coop::unconstrained;

/// A request, and what the task reports when that has ended.
type Arrival<T> = (BoxFuture<'static, ()>, T);

/// The sending end of the task's queue. The channel needs no bound of its own, because admission
/// limits the requests.
pub(super) struct Runner<T>(UnboundedSender<Arrival<T>>);

/// The receiving end of the task's queue.
pub(super) struct Arrivals<T>(UnboundedReceiver<Arrival<T>>);

impl<T> Runner<T> {
    pub(super) fn new() -> (Self, Arrivals<T>) {
        let (sender, receiver) = unbounded();
        (Self(sender), Arrivals(receiver))
    }

    /// Runs `request` until it ends or the node stops. It is dropped if the node has stopped.
    pub(super) fn run(&self, request: BoxFuture<'static, ()>, tag: T) {
        let _ = self.0.unbounded_send((request, tag));
    }
}

impl<T> Arrivals<T> {
    /// Runs all requests that arrive, and calls `on_end` with the tag of each one that has ended.
    pub(super) async fn run(mut self, on_end: impl Fn(T)) {
        let mut running = FuturesUnordered::new();

        // Each poll makes one pass and then yields, so that many requests cannot starve Raft.
        let passes = poll_fn(move |cx| {
            while let Poll::Ready(Some((request, tag))) = self.0.poll_next_unpin(cx) {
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
}
