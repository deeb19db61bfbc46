//! Gives each request its priority, from the call that it is part of.
//!
//! A call of several requests waits for admission as new work only once. After that it has begun,
//! and its other requests go first, until it fails or waits for another caller. The call is a
//! task-local, which works on any executor and also reaches into a user's initializer or action.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use tokio::time::Instant;

use super::scheduler::Priority;
use crate::engine::protocol::RequestBody;
use crate::engine::state_machine::Op;
use crate::engine::state_machine::lease::LeaseStep;

/// This many concurrent calls of one initializer or action count as work that has begun. Any more
/// are a burst, which waits as it would at the top level.
const NESTED_CALLS_MAX: usize = 8;

tokio::task_local! {
    static CURRENT: Call;
}

/// The state of a library call that may make several requests.
pub(crate) struct Call {
    /// The priority of the first request, or `None` in a user's closure, between its calls.
    first: Option<Priority>,
    started_at: Instant,
    /// Whether the call's next request continues work that was admitted earlier.
    has_begun: AtomicBool,
    /// The innermost initializer or action around this call.
    closure: Option<Arc<Closure>>,
}

/// A running initializer or action of the user.
struct Closure {
    /// The number of initializers and actions that are nested here, including this one.
    depth: u8,
    /// The calls inside it whose first request has not ended.
    starting: AtomicUsize,
}

impl Call {
    /// Runs a call that waits as long as the cluster responds, such as `acquire`.
    pub(crate) fn waiting<F: Future>(future: F) -> impl Future<Output = F::Output> {
        Self::scope(Some(Priority::Waiting), Self::closure(), future)
    }

    /// Runs a call of several requests that ends within the write timeout.
    pub(crate) fn bounded<F: Future>(future: F) -> impl Future<Output = F::Output> {
        Self::scope(Some(Priority::Bounded), Self::closure(), future)
    }

    /// Runs requests that continue earlier work, even after one of them has failed.
    pub(crate) fn begun<F: Future>(future: F) -> impl Future<Output = F::Output> {
        Self::scope(Some(Priority::Begun), Self::closure(), future)
    }

    /// Runs a few small requests for which many calls wait, ahead of the work that has begun.
    pub(crate) fn urgent<F: Future>(future: F) -> impl Future<Output = F::Output> {
        Self::scope(Some(Priority::Heartbeat), None, future)
    }

    /// Runs a user's initializer or action, whose calls are then nested.
    pub(crate) fn user_code<F: Future>(future: F) -> impl Future<Output = F::Output> {
        let closure = Closure {
            depth: Self::depth().saturating_add(1),
            starting: AtomicUsize::new(0),
        };
        Self::scope(None, Some(Arc::new(closure)), future)
    }

    /// Returns the number of initializers and actions that enclose the caller.
    pub(crate) fn depth() -> u8 {
        Self::closure().map_or(0, |closure| closure.depth)
    }

    /// Makes the current call new work again, because it has waited for another caller.
    pub(crate) fn restart() {
        Self::set_begun(false);
    }

    /// Records whether the current call's next request counts as begun work. It has no effect
    /// outside a call of several requests.
    pub(in crate::engine::client) fn set_begun(has_begun: bool) {
        let _ = CURRENT.try_with(|call| {
            let has_begun = has_begun && call.first.is_some();
            call.has_begun.store(has_begun, Relaxed);
        });
    }

    /// Returns whether the caller is in a call of several requests.
    pub(in crate::engine::client) fn is_active() -> bool {
        CURRENT.try_with(|call| call.first.is_some()) == Ok(true)
    }

    /// Returns when the current call of several requests began.
    pub(super) fn started_at() -> Option<Instant> {
        CURRENT
            .try_with(|call| call.first.map(|_| call.started_at))
            .ok()?
    }

    fn closure() -> Option<Arc<Closure>> {
        CURRENT.try_with(|call| call.closure.clone()).ok()?
    }

    fn scope<F: Future>(
        first: Option<Priority>,
        closure: Option<Arc<Closure>>,
        future: F,
    ) -> impl Future<Output = F::Output> {
        let call = Self {
            first,
            started_at: Instant::now(),
            has_begun: AtomicBool::new(false),
            closure,
        };
        CURRENT.scope(call, future)
    }
}

/// The priority and size of one request. Keep it until the request has ended.
pub(in crate::engine::client) struct Demand {
    pub(super) priority: Priority,
    /// The size of the value that it proposes.
    pub(super) value_bytes: usize,
    /// The closure whose count of starting calls includes this request.
    counted_in: Option<Arc<Closure>>,
}

impl Demand {
    /// Returns the demand of a command.
    pub(in crate::engine::client) fn of_op(op: &Op) -> Self {
        let mut demand = match op {
            // Every lease step but an acquisition ends work that was admitted earlier.
            Op::Lease(command) if !matches!(command.step, LeaseStep::Acquire(_)) => {
                Self::fixed(Priority::Begun)
            }
            // Every step of a task or a job follows a read or an action.
            Op::Task(_) | Op::JobStep(_) => Self::fixed(Priority::Begun),
            _ => Self::of_call(),
        };
        demand.value_bytes = op.proposal().map_or(0, |proposal| proposal.value.len());
        demand
    }

    /// Returns the demand of a request that is not a command.
    pub(in crate::engine::client) fn of_query(body: &RequestBody) -> Self {
        if body.is_heartbeat() {
            return Self::fixed(Priority::Heartbeat);
        }
        Self::of_call()
    }

    /// Returns the demand of a request whose kind implies no priority.
    pub(in crate::engine::client) fn of_call() -> Self {
        let demand = CURRENT.try_with(|call| {
            if let Some(priority @ (Priority::Heartbeat | Priority::Begun)) = call.first {
                return Self::fixed(priority);
            }
            if call.has_begun.load(Relaxed) {
                return Self::fixed(Priority::Begun);
            }
            let Some(closure) = &call.closure else {
                return Self::fixed(call.first.unwrap_or(Priority::Bounded));
            };

            // A nested call is part of its closure's work, which has begun, unless the closure
            // starts too many calls concurrently. `Drop` reverses this increment.
            let is_burst = closure.starting.fetch_add(1, Relaxed) >= NESTED_CALLS_MAX;
            Self {
                priority: if is_burst {
                    Priority::Waiting
                } else {
                    Priority::Begun
                },
                value_bytes: 0,
                counted_in: Some(closure.clone()),
            }
        });
        demand.unwrap_or(Self::fixed(Priority::Bounded))
    }

    fn fixed(priority: Priority) -> Self {
        Self {
            priority,
            value_bytes: 0,
            counted_in: None,
        }
    }
}

impl Drop for Demand {
    fn drop(&mut self) {
        if let Some(closure) = &self.counted_in {
            closure.starting.fetch_sub(1, Relaxed);
        }
    }
}
