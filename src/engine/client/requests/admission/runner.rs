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

use crate::engine::context::Context;

type Request = BoxFuture<'static, ()>;

/// The sending end of the task's queue. The channel needs no bound of its own, because admission
/// limits the requests.
pub(super) struct Runner(UnboundedSender<Request>);

impl Runner {
    pub(super) fn start(context: &Context) -> Self {
        let (sender, arrivals) = unbounded();
        // tokio's cooperative budget is meant for one task's work. It would stop a batch after 128
        // requests, and the others would be polled in vain.
        context.spawn(unconstrained(run_requests(arrivals)));
        Self(sender)
    }

    /// Runs `request` until it ends or the node stops. It is dropped if the node has stopped.
    pub(super) fn run(&self, request: Request) {
        let _ = self.0.unbounded_send(request);
    }
}

async fn run_requests(mut arrivals: UnboundedReceiver<Request>) {
    let mut running = FuturesUnordered::new();

    // Each poll makes one pass and then yields, so that a stream of requests cannot starve Raft.
    poll_fn(|cx| {
        while let Poll::Ready(Some(request)) = arrivals.poll_next_unpin(cx) {
            // A panic fails its own request and no other.
            running.push(AssertUnwindSafe(request).catch_unwind());
        }
        while let Poll::Ready(Some(_)) = running.poll_next_unpin(cx) {}

        Poll::<()>::Pending
    })
    .await;
}
