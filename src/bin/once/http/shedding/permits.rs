//! The middleware that sheds authenticated requests.
//!
//! A request needs a permit of its class to start. Each class has its own gate, so that requests
//! that are cheap or urgent never queue behind writes. The body is received first, so that a slow
//! client holds no permit. If the client disconnects, hyper drops the request, and with it its
//! position in the queue.

use std::future::{pending, poll_fn};
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use axum::body::HttpBody;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use hyper::{Method, StatusCode};
use raft_once::Network;
use raft_once::internal::lock;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, sleep_until, timeout};

use super::body::{BodyError, MemoryBudget, UNCHARGED_BYTES};
use super::classes::{Class, Classes};
use super::gate::{Gate, GateError, Pass};
use crate::http::metrics::{HttpMetrics, Refusal};
use crate::http::response::ApiError;

/// Maximum concurrent long polls.
const LONG_POLLS_MAX: usize = 512;

/// Local reads wait for no other voter, so more of them at a time would only take more memory.
const LOCAL_READS_MAX: usize = 64;

/// The gates for reads and renewals admit at least this many, if the connections suffice. These
/// requests do not grow the admission window, although they need as many round trips as writes.
const QUERIES_MIN: usize = 512;

/// The maximum total size of the large values that are being written. A write copies its value
/// several times, so further values wait here, where they exist once and can still be refused.
const WRITING_BYTES_MAX: usize = 4 * 1024 * 1024;

pub(crate) struct Shedder {
    network: Network,
    classes: Classes,
    /// One gate per class, indexed by `Class`.
    gates: [Arc<Gate>; 4],

    long_polls: Semaphore,
    long_polls_max: usize,

    memory: MemoryBudget,
    writing_bytes: Semaphore,

    metrics: Arc<HttpMetrics>,
}

impl Shedder {
    /// Creates the shedder. Requests that wait for the cluster cannot be evicted, so each kind of
    /// them may occupy only a fraction of `connections_max`.
    pub(crate) fn new(
        network: &Network,
        classes: Classes,
        connections_max: usize,
        metrics: Arc<HttpMetrics>,
    ) -> Arc<Self> {
        let share = connections_max / 4;

        // The most requests that may wait at one gate during a stall.
        let stalled_max = share;

        // The node's admission window follows what the cluster serves. It grows only while calls
        // are waiting for it, so a gate's limit must exceed it.
        let following_window = |min: usize, max: usize| {
            let client = network.client().clone();
            Gate::new(
                move || (client.window() * 3 / 2).max(min).min(max),
                stalled_max,
            )
        };
        let long_polls_max = LONG_POLLS_MAX.min(share);

        Arc::new(Self {
            network: network.clone(),
            classes,
            // For local reads, linearizable reads, renewals and writes.
            gates: [
                Gate::new(|| LOCAL_READS_MAX, stalled_max),
                following_window(QUERIES_MIN, share / 2),
                following_window(QUERIES_MIN, share / 2),
                following_window(1, share),
            ],
            long_polls: Semaphore::new(long_polls_max),
            long_polls_max,
            memory: MemoryBudget::new(),
            writing_bytes: Semaphore::new(WRITING_BYTES_MAX),
            metrics,
        })
    }

    /// Receives the body, waits for a permit, runs the handler, and charges for its response.
    pub(crate) async fn handle(
        self: &Arc<Self>,
        request: Request,
        next: Next,
    ) -> Result<Response, ApiError> {
        let (mut head, mut body) = request.into_parts();
        let mut charge = self.memory.open_charge();

        if !body.is_end_stream() {
            let received = charge.receive(body).await;
            body = received.map_err(|error| self.refuse_body(error, false))?;
            yield_to_connection().await;
        }

        let deadline = Instant::now() + self.network.write_timeout();
        let length = body.size_hint().lower() as usize;
        let is_large_write = head.method == Method::PUT && length > UNCHARGED_BYTES;
        let _writing_permit = if is_large_write {
            Some(self.wait_to_write(length).await?)
        } else {
            None
        };

        let permit = RequestPermit(Arc::new(PermitState {
            shedder: self.clone(),
            deadline,
            is_large_write,
            pass: Mutex::default(),
        }));
        permit.requeue(self.classes.of(&head)).await?;
        head.extensions.insert(permit.clone());

        let is_write = !head.method.is_safe();
        let response = tokio::select! {
            biased;
            response = next.run(Request::from_parts(head, body)) => response,
            () = permit.expired_in_outage() => return Err(self.refuse(GateError::Stalled)),
        };

        // A 503 does not count as progress, or a stalled gate would look overloaded.
        if response.status() != StatusCode::SERVICE_UNAVAILABLE {
            permit.finish();
        } else if let Some(error) = ApiError::of_state(&self.network) {
            // The `Offline` of tasks, jobs and leases carries no cause, so its message blames the
            // quorum. The voter's state has the real cause.
            return Err(error);
        }

        let (response_head, response_body) = response.into_parts();
        let charged = charge.attach(response_body).await;
        let charged = charged.map_err(|error| self.refuse_body(error, is_write))?;
        Ok(Response::from_parts(response_head, charged))
    }

    /// Waits until a large value may be written. The wait ends after three quarters of the write
    /// timeout, which leaves the rest for the gate.
    async fn wait_to_write(&self, bytes: usize) -> Result<SemaphorePermit<'_>, ApiError> {
        let permits = bytes.min(WRITING_BYTES_MAX) as u32;
        let acquiring = self.writing_bytes.acquire_many(permits);
        match timeout(self.network.write_timeout() * 3 / 4, acquiring).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(self.refuse(GateError::Overloaded)),
        }
    }

    /// Records a refusal and returns its error: 429 for an overload, and 503 for an outage.
    fn refuse(&self, error: GateError) -> ApiError {
        // The gate alone cannot tell the two apart, because requests that this voter serves from
        // its own state look like progress even without a quorum.
        if error == GateError::Overloaded && self.network.has_quorum() {
            self.metrics.record_refusal(Refusal::Overload);
            let message = "this voter receives more requests than the cluster serves, and has not \
                           started this one: retry later";
            return ApiError::new(StatusCode::TOO_MANY_REQUESTS, message);
        }

        if let Some(own_fault) = ApiError::of_state(&self.network) {
            return own_fault;
        }

        self.metrics.record_refusal(Refusal::NoQuorum);
        ApiError::offline(
            "no quorum responded: retry, or try another voter; a change that you \
             sent may still take effect",
        )
    }

    /// Returns the error for a body that could not be buffered. A request that `may_have_written`
    /// does not get 429, because that status promises that nothing was done.
    fn refuse_body(&self, error: BodyError, may_have_written: bool) -> ApiError {
        if let BodyError::Incomplete = error {
            return ApiError::bad_request("", "the body is incomplete");
        }

        self.metrics.record_refusal(Refusal::Memory);
        let message = "too many large bodies are in transit at this voter: retry later";
        if may_have_written {
            return ApiError::offline(message);
        }
        ApiError::new(StatusCode::TOO_MANY_REQUESTS, message)
    }
}

/// Lets hyper read from the socket again. If the client has sent its request and left while the
/// connection waited in the backlog, hyper finds the end of the stream and drops the request.
async fn yield_to_connection() {
    let mut has_yielded = false;
    // Unlike `yield_now`, this does not wait for the runtime to poll for I/O.
    poll_fn(|cx| {
        if has_yielded {
            return Poll::Ready(());
        }
        has_yielded = true;
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Request extension that holds the request's permit. Clones share it.
#[derive(Clone)]
pub(crate) struct RequestPermit(Arc<PermitState>);

struct PermitState {
    shedder: Arc<Shedder>,
    /// The end of the write timeout, which includes the waits at gates.
    deadline: Instant,
    /// Whether the request may have waited for other large writes.
    is_large_write: bool,
    pass: Mutex<Option<Pass>>,
}

impl RequestPermit {
    /// Exchanges this request's permit for one of `class`. Call it before the request has any
    /// effect, because it can fail with 429.
    pub(crate) async fn requeue(&self, class: Class) -> Result<(), ApiError> {
        self.finish();

        let shedder = &self.0.shedder;
        let pass = shedder.gates[class as usize].enter(self.0.deadline).await;
        *lock(&self.0.pass) = Some(pass.map_err(|error| shedder.refuse(error))?);
        Ok(())
    }

    /// Awaits `future` under a long-poll permit, releasing the regular permit so that other
    /// requests can proceed. Returns `None` on timeout.
    pub(crate) async fn long_poll<T>(
        &self,
        duration: Duration,
        future: impl Future<Output = T>,
    ) -> Result<Option<T>, ApiError> {
        let shedder = &self.0.shedder;
        let _permit = shedder.long_polls.try_acquire().map_err(|_| {
            shedder.metrics.record_refusal(Refusal::Waiters);
            let count = shedder.long_polls_max;
            let message =
                format!("{count} requests are already waiting at this voter: try another voter");
            ApiError::new(StatusCode::TOO_MANY_REQUESTS, message)
        })?;

        self.finish();
        Ok(timeout(duration, future).await.ok())
    }

    /// Releases the regular permit, and records the request as progress of its gate.
    fn finish(&self) {
        if let Some(pass) = lock(&self.0.pass).take() {
            pass.finish();
        }
    }

    /// Resolves at the deadline if the request has queued and the voter has no quorum. The
    /// handler's own timeout started only after the queue, and would end too late.
    async fn expired_in_outage(&self) {
        let may_have_waited = || {
            let pass = lock(&self.0.pass);
            self.0.is_large_write || pass.as_ref().is_some_and(|pass| pass.was_queued)
        };

        // Most requests never wait, and need no timer. This needs no waker either, because only the
        // handler requeues, and it is polled first in the same task.
        poll_fn(|_| {
            if may_have_waited() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;

        sleep_until(self.0.deadline).await;
        if !may_have_waited() || self.0.shedder.network.has_quorum() {
            pending::<()>().await;
        }
    }
}
