//! Gives each request its priority, from the call that it is part of.
//!
//! A call of several requests waits for admission as new work only once. After that it has begun,
//! and its other requests go first, until it fails or waits for another caller. Among those, the
//! requests of a call with a timeout go first. The call is a task-local, which works on any
//! executor and also reaches into a user's initializer or action.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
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
    closure: Option<Closure>,
}

/// The priority that a call has once it has begun, for work that continues it in another task.
#[derive(Clone, Copy)]
pub(crate) struct Continuation(Priority);

/// A running initializer or action of the user.
#[derive(Clone)]
struct Closure {
    /// The number of initializers and actions that are nested here, including this one.
    depth: u8,
    /// One permit for each call inside it that may start as begun work.
    nested_calls: Arc<Semaphore>,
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
        Self::continuation().run(future)
    }

    /// Returns the continuation of the current call.
    pub(crate) fn continuation() -> Continuation {
        let priority = CURRENT.try_with(Self::priority_once_begun);
        Continuation(priority.unwrap_or(Priority::Begun))
    }

    /// Runs a few small requests for which many calls wait, ahead of the work that has begun.
    pub(crate) fn urgent<F: Future>(future: F) -> impl Future<Output = F::Output> {
        Self::scope(Some(Priority::Heartbeat), None, future)
    }

    /// Runs a user's initializer or action, whose calls are then nested.
    pub(crate) fn user_code<F: Future>(future: F) -> impl Future<Output = F::Output> {
        let closure = Closure {
            depth: Self::depth().saturating_add(1),
            nested_calls: Arc::new(Semaphore::new(NESTED_CALLS_MAX)),
        };
        Self::scope(None, Some(closure), future)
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

    fn priority_once_begun(&self) -> Priority {
        match self.first {
            Some(Priority::Bounded | Priority::BegunBounded) => Priority::BegunBounded,
            _ => Priority::Begun,
        }
    }

    fn closure() -> Option<Closure> {
        CURRENT.try_with(|call| call.closure.clone()).ok()?
    }

    fn scope<F: Future>(
        first: Option<Priority>,
        closure: Option<Closure>,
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

impl Continuation {
    /// Runs requests that continue the call, even after one of them has failed.
    pub(crate) fn run<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        Call::scope(Some(self.0), Call::closure(), future)
    }
}

/// The priority and size of one request. Keep it until the request has ended.
pub(in crate::engine::client) struct Demand {
    pub(super) priority: Priority,
    /// The size of the value that it proposes.
    pub(super) value_bytes: usize,
    /// Held by the first request of a nested call that starts as begun work.
    _nested_call: Option<OwnedSemaphorePermit>,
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
            let first = call.first.unwrap_or(Priority::Bounded);
            if !first.is_new_work() {
                return Self::fixed(first);
            }
            if call.has_begun.load(Relaxed) {
                return Self::fixed(call.priority_once_begun());
            }
            let Some(closure) = &call.closure else {
                return Self::fixed(first);
            };

            // A nested call is part of its closure's work, which has begun, unless the closure
            // starts too many calls concurrently.
            match closure.nested_calls.clone().try_acquire_owned() {
                Ok(permit) => Self {
                    _nested_call: Some(permit),
                    ..Self::fixed(call.priority_once_begun())
                },
                Err(_) => Self::fixed(Priority::Waiting),
            }
        });
        demand.unwrap_or(Self::fixed(Priority::Bounded))
    }

    fn fixed(priority: Priority) -> Self {
        Self {
            priority,
            value_bytes: 0,
            _nested_call: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn closure_starts_only_a_few_concurrent_calls_as_begun_work() {
        let first_request = || Call::waiting(async { Demand::of_call() });

        Call::user_code(async {
            let mut in_flight = Vec::new();
            for _ in 0..NESTED_CALLS_MAX {
                in_flight.push(first_request().await);
            }
            assert!(in_flight.iter().all(|it| it.priority == Priority::Begun));
            assert_eq!(first_request().await.priority, Priority::Waiting);

            in_flight.pop();
            assert_eq!(first_request().await.priority, Priority::Begun);
        })
        .await;
    }

    #[tokio::test]
    async fn only_new_work_changes_its_priority_once_it_has_begun() {
        let second_request = async || {
            Call::set_begun(true);
            Demand::of_call().priority
        };

        assert_eq!(Call::waiting(second_request()).await, Priority::Begun);
        assert_eq!(
            Call::bounded(second_request()).await,
            Priority::BegunBounded
        );
        assert_eq!(Call::urgent(second_request()).await, Priority::Heartbeat);
    }
}
