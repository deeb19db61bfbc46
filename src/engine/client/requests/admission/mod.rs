//! Admission control: a node sends only as many requests as the cluster serves promptly, and the
//! others wait here, where waiting costs the voters nothing.
//!
//! ```text
//! caller -> room in its lane? -- yes ------> the node's runner sends the request
//!                 | no                          ^                   |
//!                 v                             |                   v
//!           bounded queue ----------------> `dispatch` <-------- `finish`
//! ```
//!
//! The rules have no I/O, clock or lock: `call` gives a request its priority, `scheduler` and
//! `queue` choose the next one, and `window` sets the limit. This file connects them to the callers
//! and to the `runner`, which owns each request from its admission to its end.
//!
//! Invariants:
//!
//! - A request counts only while it is in flight, never while user code runs, so nested calls
//!   cannot deadlock.
//! - Attempt timers start after admission, so waiting causes no retry.
//! - A canceled request still counts until its response arrives or it would be retried, because
//!   the leader still works on it.
//! - Only the runner ends a request. Dropping one starts no other, so `dispatch` never recurses.
//! - A request starts, finishes and stops counting without its caller being polled. A program may
//!   block a runtime, or leave thousands of futures in a `buffered` stream.

mod call;
mod queue;
mod runner;
mod scheduler;
mod window;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::FutureExt;
use futures::channel::mpsc::{UnboundedSender, unbounded};
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::{Instrument, Span};

pub(in crate::engine::client) use call::Demand;
pub(crate) use call::{Call, Continuation};
pub(in crate::engine::client) use scheduler::Lane;

use queue::Position;
use runner::Arrival;
use scheduler::{Admitted, Priority, Request, Scheduler};

use crate::engine::context::Context;
use crate::engine::node_state::{RequestError, StateCell};
use crate::metrics::NodeMetrics;
use crate::sync::lock;

/// The capacity of each queue: a few seconds of work for a cluster on ordinary hardware.
const QUEUED_MAX: usize = 100_000;

/// The shortest delay before a call fails because its queue is full. Programs retry `Offline`
/// without a backoff of their own, and would otherwise never yield.
const REFUSAL_DELAY_MS: u64 = 10;

/// How long past its deadline a caller waits for the node's task, which normally enforces that
/// deadline but cannot if the node's runtime is stuck.
const TASK_MARGIN: Duration = Duration::from_secs(1);

/// A wait for admission of at least this long shows in the status as overload.
const OVERLOAD_WAIT: Duration = Duration::from_secs(1);

/// How long a refusal shows in the status, and how often one is logged.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);

pub(in crate::engine::client) struct Admission {
    state: Mutex<State>,
    /// The runner's queue, which drops a request if the node has stopped. It needs no bound of its
    /// own, because admission limits the requests. Exempt requests are not counted as in flight.
    runner: UnboundedSender<Arrival<Option<InFlight>>>,
    context: Arc<Context>,
    node_state: Arc<StateCell>,
    metrics: Arc<NodeMetrics>,
}

struct State {
    scheduler: Scheduler<QueuedRequest>,
    queued_max: usize,

    last_refusal_at: Option<Instant>,
    last_warning_at: Option<Instant>,
}

/// A request that waits for admission.
///
/// Never drop one under the lock: it may own a lease or a node, whose `Drop` makes requests.
struct QueuedRequest {
    signals: Arc<Signals>,
    start: Box<dyn FnOnce(Permit) -> BoxFuture<'static, ()> + Send>,
}

/// What the runner keeps of an admitted request until that has ended.
struct InFlight {
    admitted: Admitted,
    signals: Arc<Signals>,
}

/// What a request shares with its caller and with the runner.
#[derive(Default)]
struct Signals {
    has_caller_left: AtomicBool,
    has_response: AtomicBool,
}

/// The right to send one request.
pub(crate) struct Permit {
    pub(in crate::engine::client) deadline: Instant,
    signals: Arc<Signals>,
}

impl Permit {
    /// Records how the request has ended.
    pub(in crate::engine::client) fn record<T>(&self, result: &Result<T, RequestError>) {
        self.signals.has_response.store(result.is_ok(), Relaxed);
    }

    /// Returns whether the caller has been canceled, so that no further attempt should start.
    pub(in crate::engine::client) fn is_abandoned(&self) -> bool {
        self.signals.has_caller_left.load(Relaxed)
    }
}

impl Admission {
    pub(in crate::engine::client) fn new(
        context: Arc<Context>,
        node_state: Arc<StateCell>,
        is_voter: bool,
        metrics: Arc<NodeMetrics>,
    ) -> Arc<Self> {
        let scheduler = Scheduler::new(is_voter);
        metrics.admission_window.set(scheduler.window() as u64);

        let state = State {
            scheduler,
            queued_max: QUEUED_MAX,
            last_refusal_at: None,
            last_warning_at: None,
        };
        let (runner, arrivals) = unbounded();
        let admission = Arc::new(Self {
            state: Mutex::new(state),
            runner,
            context,
            node_state,
            metrics,
        });

        let owner = admission.clone();
        admission.context.spawn(runner::run(arrivals, move |ended| {
            if let Some(in_flight) = ended {
                owner.finish(in_flight);
            }
        }));
        admission
    }

    /// Runs `send` on the node's thread once it is admitted. It must be polled in a runtime
    /// context.
    ///
    /// An error means that `send` was not called, or that the node's runtime has stopped. If this
    /// future is dropped after `send` was called, the request continues and its output is dropped.
    pub(in crate::engine::client) async fn run<T, F>(
        &self,
        lane: Lane,
        demand: Demand,
        deadline: Instant,
        send: impl FnOnce(Permit) -> F + Send + 'static,
    ) -> Result<T, RequestError>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let now = Instant::now();
        let request = Request {
            lane,
            priority: demand.priority,
            value_bytes: demand.value_bytes,
            arrived_at: now,
            timeout: deadline - now,
        };

        let span = Span::current();
        let (tx, rx) = oneshot::channel();
        let start = move |permit| {
            let sending = send(permit).map(|output| {
                // The caller may have left.
                let _ = tx.send(output);
            });
            sending.instrument(span).boxed()
        };

        let mut caller = Caller {
            admission: self,
            signals: Arc::default(),
            queued: None,
            waiting_since: Some(Call::started_at().unwrap_or(now)),
        };
        let signals = caller.signals.clone();

        let admitted = lock(&self.state).scheduler.try_admit(request, now);
        let output = if let Some(admitted) = admitted {
            self.start(admitted, signals, start);
            self.receive(rx, deadline).await
        } else {
            let start = Box::new(start);
            let position = self.enqueue(request, QueuedRequest { signals, start });
            caller.queued = position.map(|position| (request, position));
            self.receive_queued(rx, request, position).boxed().await
        };

        // The caller has stayed to the end, so its wait is no evidence of a timeout of its own.
        caller.waiting_since = None;
        output
    }

    /// Runs a request that needs no admission on the node's thread, until this future is dropped.
    /// The request does not outlive its caller, because it may hold one of a link's streams or one
    /// of the disk threads, which other callers need.
    pub(in crate::engine::client) async fn run_exempt<T: Send + 'static>(
        &self,
        deadline: Instant,
        request: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, RequestError> {
        let (mut tx, rx) = oneshot::channel();
        let task = async move {
            let output = tokio::select! {
                biased;
                () = tx.closed() => return,
                output = request => output,
            };
            let _ = tx.send(output);
        };

        let _ = self
            .runner
            .unbounded_send((task.in_current_span().boxed(), None));
        self.receive(rx, deadline).await
    }

    /// Waits for the output of a request that has started.
    async fn receive<T>(
        &self,
        output: oneshot::Receiver<T>,
        deadline: Instant,
    ) -> Result<T, RequestError> {
        if let Ok(Ok(output)) = timeout_at(deadline + TASK_MARGIN, output).await {
            return Ok(output);
        }

        // Fail no sooner than the deadline, unless the node shuts down. A runtime that is gone
        // drops each task immediately, and callers retry without a backoff.
        let shutdown = self.context.shutdown_token();
        Box::pin(shutdown.run_until_cancelled(sleep_until(deadline))).await;
        Err(self.timeout_error())
    }

    /// Waits for the output of a request that has been queued at `position`, or refused.
    ///
    /// The timer only decides when to check on the request. If it has left the queue by then, the
    /// task that sends it enforces the deadline. If it is still queued, responses in its lane may
    /// have postponed the deadline, so a long queue that keeps moving fails only calls of
    /// [`Priority::Bounded`].
    async fn receive_queued<T>(
        &self,
        mut output: oneshot::Receiver<T>,
        request: Request,
        position: Option<Position>,
    ) -> Result<T, RequestError> {
        let Some(position) = position else {
            sleep(self.context.jittered(REFUSAL_DELAY_MS)).await;
            return Err(match request.priority {
                Priority::Waiting => RequestError::QueueFull,
                _ => self.timeout_error(),
            });
        };

        let waiting = async {
            let mut deadline = request.arrived_at + request.timeout;
            loop {
                if let Ok(output) = timeout_at(deadline, &mut output).await {
                    return output.ok();
                }

                let mut state = lock(&self.state);
                if !state.scheduler.queue_of(&request).contains(position) {
                    break;
                }

                deadline = state.scheduler.deadline_of(&request);
                if deadline <= Instant::now() {
                    self.record_expiry(&mut state, &request);
                    return None;
                }
            }

            // The request has started, with a deadline that is at most this far away.
            let last_deadline = Instant::now() + request.timeout + TASK_MARGIN;
            timeout_at(last_deadline, output).await.ok()?.ok()
        };

        // The runner ends with the node, and no queue moves after that.
        let shutdown = self.context.shutdown_token();
        let received = shutdown.run_until_cancelled(waiting).await;
        received.flatten().ok_or_else(|| self.timeout_error())
    }

    /// Queues a request and returns its position, or `None` if the queue is full.
    fn enqueue(&self, request: Request, queued: QueuedRequest) -> Option<Position> {
        let mut state = lock(&self.state);
        if state.scheduler.queue_of(&request).len() >= state.queued_max {
            self.record_refusal(&mut state);
            drop(state);
            return None;
        }

        let position = state.scheduler.push(request, queued);
        self.dispatch(state, Instant::now());
        Some(position)
    }

    /// Hands an admitted request to the runner, which calls [`finish`](Self::finish) at its end.
    fn start(
        &self,
        admitted: Admitted,
        signals: Arc<Signals>,
        start: impl FnOnce(Permit) -> BoxFuture<'static, ()>,
    ) {
        let sending = start(Permit {
            deadline: admitted.deadline,
            signals: signals.clone(),
        });
        let in_flight = InFlight { admitted, signals };
        let _ = self.runner.unbounded_send((sending, Some(in_flight)));
    }

    /// Stops counting a request that has ended, and starts the next ones.
    fn finish(&self, InFlight { admitted, signals }: InFlight) {
        let has_response = signals.has_response.load(Relaxed);
        let request = admitted.request;
        let mut state = lock(&self.state);
        let now = Instant::now();

        // A timeout is a sign of overload if the queue took all of the request's time, or much of
        // it.
        let has_timed_out = !has_response && now >= admitted.deadline;
        let waited = admitted.admitted_at - request.arrived_at;
        if has_timed_out && (admitted.has_expired_in_queue() || waited >= OVERLOAD_WAIT) {
            self.record_expiry(&mut state, &request);

            // Otherwise each request could start just before its deadline, and none would expire in
            // the queue to show that.
            if request.priority == Priority::Bounded {
                let elapsed = now - request.arrived_at;
                state.scheduler.record_departure(elapsed, now);
            }
        }

        state.scheduler.release(admitted, has_response, now);
        self.dispatch(state, now);
    }

    /// Starts the queued requests for which there is room.
    fn dispatch(&self, mut state: MutexGuard<'_, State>, now: Instant) {
        let next: Vec<_> = std::iter::from_fn(|| state.scheduler.pop(now)).collect();
        self.publish(&state);
        drop(state);

        for (admitted, QueuedRequest { signals, start }) in next {
            if admitted.has_expired_in_queue() {
                // The request ends without being sent.
                self.start(admitted, signals, |_| async {}.boxed());
            } else {
                self.start(admitted, signals, start);
            }
        }
    }

    /// Updates the metrics of the queue and the window.
    fn publish(&self, state: &State) {
        let metrics = &self.metrics;
        let scheduler = &state.scheduler;
        for (gauge, value) in [
            (&metrics.admission_queued, scheduler.queued()),
            (&metrics.admission_window, scheduler.window()),
        ] {
            if gauge.get() != value as u64 {
                gauge.set(value as u64);
            }
        }
    }

    /// Counts a request that has timed out in its queue as refused, unless an outage is to blame.
    fn record_expiry(&self, state: &mut State, request: &Request) {
        let last_response_at = state.scheduler.last_response_at(request.lane);
        let is_lane_progressing = last_response_at
            .is_some_and(|at| at > request.arrived_at && at.elapsed() < OVERLOAD_WAIT);
        if is_lane_progressing {
            self.record_refusal(state);
        }
    }

    fn record_refusal(&self, state: &mut State) {
        self.metrics.refused_overload.increment();
        state.last_refusal_at = Some(Instant::now());

        if !is_recent(state.last_warning_at) {
            state.last_warning_at = state.last_refusal_at;
            tracing::warn!(
                waiting = state.scheduler.queued(),
                "this node is overloaded and refuses calls: make fewer concurrent calls"
            );
        }
    }

    /// Returns whether any request waits for admission.
    pub(in crate::engine::client) fn has_backlog(&self) -> bool {
        lock(&self.state).scheduler.queued() > 0
    }

    /// Returns whether requests wait for admission because of load, rather than behind requests
    /// that an outage has stalled.
    pub(in crate::engine::client) fn is_under_load(&self) -> bool {
        let has_quorum = self.node_state.get().has_quorum();
        let scheduler = &lock(&self.state).scheduler;
        let is_moving = || !scheduler.longest_wait(Instant::now()).is_zero();
        scheduler.queued() > 0 && (has_quorum || is_moving())
    }

    /// Returns whether the commands in flight would fill the smallest window.
    pub(in crate::engine::client) fn has_many_commands_in_flight(&self) -> bool {
        lock(&self.state).scheduler.in_flight(Lane::Commit) >= window::MIN as usize
    }

    /// Returns when a command last got a response.
    pub(in crate::engine::client) fn last_commit_at(&self) -> Option<Instant> {
        lock(&self.state).scheduler.last_response_at(Lane::Commit)
    }

    /// Returns the error of a request that runs out of time at this moment.
    pub(in crate::engine::client) fn timeout_error(&self) -> RequestError {
        let is_overloaded = self.overload().is_some();
        self.node_state.timeout_error(is_overloaded)
    }

    /// Describes the overload, if there is one.
    pub(in crate::engine::client) fn overload(&self) -> Option<String> {
        let state = lock(&self.state);
        let longest_wait = state.scheduler.longest_wait(Instant::now());
        let has_refused = is_recent(state.last_refusal_at);
        if !has_refused && longest_wait < OVERLOAD_WAIT {
            return None;
        }

        Some(format!(
            "this node makes calls faster than the cluster serves them: {} wait for admission{}",
            state.scheduler.queued(),
            if has_refused {
                ", and others were refused"
            } else {
                ""
            },
        ))
    }

    #[cfg(test)]
    pub(in crate::engine::client) fn set_queued_max(&self, queued_max: usize) {
        lock(&self.state).queued_max = queued_max;
    }
}

fn is_recent(at: Option<Instant>) -> bool {
    at.is_some_and(|at| at.elapsed() < REPORT_INTERVAL)
}

/// Notifies a request and the queues when its caller leaves.
///
/// A caller that leaves early may have a timeout of its own. The queues infer it from how long the
/// caller has waited, and then prefer new work whose callers still have time (see `queue.rs`).
struct Caller<'a> {
    admission: &'a Admission,
    signals: Arc<Signals>,
    /// Where the request was queued, if it was. It may have left the queue since.
    queued: Option<(Request, Position)>,
    /// When the call began. `None` once the request has ended.
    waiting_since: Option<Instant>,
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        self.signals.has_caller_left.store(true, Relaxed);
        if self.queued.is_none() && self.waiting_since.is_none() {
            return;
        }

        let mut state = lock(&self.admission.state);
        let now = Instant::now();
        let scheduler = &mut state.scheduler;
        let unsent = self
            .queued
            .and_then(|(request, position)| scheduler.remove(&request, position, now));
        if let Some(since) = self.waiting_since {
            scheduler.record_departure(now - since, now);
        }
        self.admission.publish(&state);

        // The request must not be dropped under the lock: see `QueuedRequest`.
        drop(state);
        drop(unsent);
    }
}
