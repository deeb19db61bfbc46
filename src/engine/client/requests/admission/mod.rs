//! Admission control: a node sends only as many requests as the cluster serves promptly, and the
//! others wait here, where waiting costs the voters nothing.
//!
//! ```text
//! caller -> room in its lane? -- yes ------> the node's runner sends the request
//!                 | no                          ^
//!                 v                             |
//!           bounded queue -> scheduler ---------+
//! ```
//!
//! Invariants:
//!
//! - A request counts only while it is in flight, never while user code runs, so nested calls
//!   cannot deadlock.
//! - Attempt timers start after admission, so waiting causes no retry.
//! - A canceled request still counts until its response arrives or it would be retried, because
//!   the leader still works on it.
//! - A request starts, finishes and stops counting without its caller being polled. A program may
//!   block a runtime, or leave thousands of futures in a `buffered` stream.

mod call;
mod queue;
mod runner;
mod scheduler;
mod window;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tracing::{Instrument, Span};

pub(crate) use call::Call;
pub(in crate::engine::client) use call::Demand;
pub(in crate::engine::client) use scheduler::Lane;

use queue::Position;
use runner::Runner;
use scheduler::{Priority, Scheduler};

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
    runner: Runner,
    context: Arc<Context>,
    node_state: Arc<StateCell>,
    metrics: Arc<NodeMetrics>,
}

struct State {
    scheduler: Scheduler<QueuedRequest>,
    queued_max: usize,
    /// Whether a thread is in `dispatch`, and will see any change before it returns.
    is_dispatching: bool,

    last_refusal_at: Option<Instant>,
    last_warning_at: Option<Instant>,
}

/// A request that waits for admission.
///
/// Never drop one under the lock: it may own a lease or a node, whose `Drop` makes requests.
struct QueuedRequest {
    value_bytes: usize,
    timeout: Duration,
    caller_has_left: Arc<AtomicBool>,
    start: Box<dyn FnOnce(Permit) -> BoxFuture<'static, ()> + Send>,
}

/// The right to have one request in flight. Dropping it starts the next queued requests.
pub(crate) struct Permit {
    admission: Arc<Admission>,
    lane: Lane,
    priority: Priority,
    /// How many commands the request counts as in the window.
    weight: usize,

    queued_at: Instant,
    admitted_at: Instant,
    pub(in crate::engine::client) deadline: Instant,

    caller_has_left: Arc<AtomicBool>,
    has_response: bool,
}

impl Permit {
    /// Records how the request has ended.
    pub(in crate::engine::client) fn record<T>(&mut self, result: &Result<T, RequestError>) {
        self.has_response = result.is_ok();
    }

    /// Returns whether the caller has been canceled, so that no further attempt should start.
    pub(in crate::engine::client) fn is_abandoned(&self) -> bool {
        self.caller_has_left.load(Ordering::Relaxed)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = lock(&self.admission.state);
        let now = Instant::now();

        // A timeout is a sign of overload if the queue took all of the request's time, or much of
        // it.
        let admitted_at = self.admitted_at;
        let has_waited =
            self.deadline <= admitted_at || admitted_at - self.queued_at >= OVERLOAD_WAIT;
        let has_timed_out = !self.has_response && now >= self.deadline;
        if has_waited && has_timed_out {
            self.admission
                .record_expiry(&mut state, self.lane, self.queued_at);

            // Otherwise each request could start just before its deadline, and none would expire in
            // the queue to show that.
            if self.priority == Priority::Bounded {
                state.scheduler.record_departure(now - self.queued_at, now);
            }
        }

        state.scheduler.release(
            self.lane,
            self.priority,
            self.weight,
            admitted_at,
            self.has_response,
            now,
        );
        self.admission.dispatch(state);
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
            is_dispatching: false,
            last_refusal_at: None,
            last_warning_at: None,
        };
        Arc::new(Self {
            state: Mutex::new(state),
            runner: Runner::start(&context),
            context,
            node_state,
            metrics,
        })
    }

    /// Runs `send` on the node's thread once it is admitted. It must be polled in a runtime
    /// context.
    ///
    /// An error means that `send` was not called, or that the node's runtime has stopped. If this
    /// future is dropped after `send` was called, the request continues and its output is dropped.
    pub(in crate::engine::client) async fn run<T, F>(
        self: &Arc<Self>,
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
        let priority = demand.priority;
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
            has_left: Arc::default(),
            waiting_since: Some(Call::started_at().unwrap_or(now)),
        };
        let caller_has_left = caller.has_left.clone();

        let admitted_weight = {
            let scheduler = &mut lock(&self.state).scheduler;
            if scheduler.try_admit(lane, priority, now) {
                Some(scheduler.weigh(lane, priority, demand.value_bytes, now))
            } else {
                None
            }
        };

        let output = if let Some(weight) = admitted_weight {
            let permit = self.permit(lane, priority, weight, deadline, caller_has_left);
            self.runner.run(start(permit));
            self.receive(rx, deadline).await
        } else {
            let request = QueuedRequest {
                value_bytes: demand.value_bytes,
                timeout: deadline - now,
                caller_has_left,
                start: Box::new(start),
            };
            self.run_queued(lane, priority, request, rx).boxed().await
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

        self.runner.run(task.in_current_span().boxed());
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

    /// Queues a request and waits for its output.
    ///
    /// The timer only decides when to check on the request. If it has left the queue by then, the
    /// task that sends it enforces the deadline. If it is still queued, responses in its lane may
    /// have postponed the deadline (see `State::timer_start`), so a long queue that keeps moving
    /// fails only calls of [`Priority::Bounded`].
    async fn run_queued<T>(
        self: &Arc<Self>,
        lane: Lane,
        priority: Priority,
        request: QueuedRequest,
        mut output: oneshot::Receiver<T>,
    ) -> Result<T, RequestError> {
        let timeout = request.timeout;
        let Some(entry) = self.enqueue(lane, priority, request) else {
            sleep(self.context.jittered(REFUSAL_DELAY_MS)).await;
            return Err(match priority {
                Priority::Waiting => RequestError::QueueFull,
                _ => self.timeout_error(),
            });
        };

        let queued_at = entry.position.0;
        let mut deadline = queued_at + timeout;
        loop {
            if let Ok(output) = timeout_at(deadline, &mut output).await {
                return output.map_err(|_| self.timeout_error());
            }

            let mut state = lock(&self.state);
            let is_queued = state
                .scheduler
                .queue(lane, priority)
                .contains(entry.position);
            if !is_queued {
                break;
            }

            deadline = state.timer_start(lane, priority, queued_at) + timeout;
            if deadline <= Instant::now() {
                self.record_expiry(&mut state, lane, queued_at);
                drop(state);
                return Err(self.timeout_error());
            }
        }

        // The request has started, with a deadline that is at most this far away.
        let output = timeout_at(Instant::now() + timeout + TASK_MARGIN, output).await;
        match output {
            Ok(Ok(output)) => Ok(output),
            _ => Err(self.timeout_error()),
        }
    }

    /// Queues a request until the returned entry is dropped. Returns `None` if the queue is full.
    fn enqueue(
        self: &Arc<Self>,
        lane: Lane,
        priority: Priority,
        request: QueuedRequest,
    ) -> Option<QueueEntry<'_>> {
        let mut state = lock(&self.state);
        if state.scheduler.queue(lane, priority).len() >= state.queued_max {
            self.record_refusal(&mut state);
            drop(state);
            return None;
        }

        let position = state
            .scheduler
            .push(lane, priority, request, Instant::now());
        self.dispatch(state);
        Some(QueueEntry {
            admission: self,
            lane,
            priority,
            position,
        })
    }

    /// Starts the queued requests for which there is room.
    ///
    /// Each is started with the lock released, because dropping a request or a permit takes the
    /// lock and dispatches again. That happens here to a request that has expired, and to every
    /// request once the runtime has stopped. `is_dispatching` makes such a nested call return, so
    /// that this loop does its work instead of recursing once per queued request.
    fn dispatch<'a>(self: &'a Arc<Self>, mut state: MutexGuard<'a, State>) {
        if state.is_dispatching {
            return;
        }

        loop {
            let now = Instant::now();
            let Some(next) = state.scheduler.pop(now) else {
                break;
            };

            let request = next.entry;
            let timer_start = state.timer_start(next.lane, next.priority, next.queued_at);
            let deadline = timer_start + request.timeout;
            let weight = state
                .scheduler
                .weigh(next.lane, next.priority, request.value_bytes, now);

            state.is_dispatching = true;
            drop(state);
            let caller_has_left = request.caller_has_left;
            let mut permit =
                self.permit(next.lane, next.priority, weight, deadline, caller_has_left);
            permit.queued_at = next.queued_at;
            if deadline > now {
                self.runner.run((request.start)(permit));
            } else {
                // The request has expired in the queue, so it is never sent.
                drop(request.start);
                drop(permit);
            }

            state = lock(&self.state);
            state.is_dispatching = false;
        }

        self.publish(&state);
    }

    fn permit(
        self: &Arc<Self>,
        lane: Lane,
        priority: Priority,
        weight: usize,
        deadline: Instant,
        caller_has_left: Arc<AtomicBool>,
    ) -> Permit {
        let now = Instant::now();
        Permit {
            admission: self.clone(),
            lane,
            priority,
            weight,
            queued_at: now,
            admitted_at: now,
            deadline,
            caller_has_left,
            has_response: false,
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
    fn record_expiry(&self, state: &mut State, lane: Lane, queued_at: Instant) {
        let last_response_at = state.scheduler.last_response_at(lane);
        let is_lane_progressing =
            last_response_at.is_some_and(|at| at > queued_at && at.elapsed() < OVERLOAD_WAIT);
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

impl State {
    /// Returns from when a queued request's timeout counts. It restarts with each response in its
    /// lane, so it measures an outage rather than the queue. The exception is
    /// [`Priority::Bounded`], whose timeout includes the wait for admission.
    fn timer_start(&self, lane: Lane, priority: Priority, queued_at: Instant) -> Instant {
        match self.scheduler.last_response_at(lane) {
            Some(at) if priority != Priority::Bounded => at.max(queued_at),
            _ => queued_at,
        }
    }
}

/// Removes its request from the queue when the caller leaves.
struct QueueEntry<'a> {
    admission: &'a Admission,
    lane: Lane,
    priority: Priority,
    position: Position,
}

impl Drop for QueueEntry<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.admission.state);
        let now = Instant::now();
        let request = state
            .scheduler
            .remove(self.lane, self.priority, self.position, now);
        self.admission.publish(&state);

        // The request must not be dropped under the lock: see `QueuedRequest`.
        drop(state);
        drop(request);
    }
}

/// Notifies a request and the queues when its caller leaves.
///
/// A caller that leaves early may have a timeout of its own. The queues infer it from how long the
/// caller has waited, and then prefer new work whose callers still have time (see `queue.rs`).
struct Caller<'a> {
    admission: &'a Admission,
    has_left: Arc<AtomicBool>,
    /// When the call began. `None` once the request has ended.
    waiting_since: Option<Instant>,
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        self.has_left.store(true, Ordering::Relaxed);
        if let Some(since) = self.waiting_since {
            let now = Instant::now();
            let mut state = lock(&self.admission.state);
            state.scheduler.record_departure(now - since, now);
        }
    }
}
