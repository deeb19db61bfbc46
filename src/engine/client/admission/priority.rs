//! The order in which a node's requests are admitted.
//!
//! A request's kind gives it a default. A call that consists of several requests overrides that
//! with [`Priority::scope`], because only the call knows whether it has begun. The scope is a
//! task-local, which works on any executor and also reaches the calls inside a user's initializer.

use crate::engine::protocol::RequestBody;
use crate::engine::state_machine::Op;
use crate::engine::state_machine::lease::LeaseStep;

tokio::task_local! {
    static SCOPED: Priority;
}

/// Highest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// Keeps a lease or an attempt alive.
    Heartbeat,
    /// Continues or cleans up work that was admitted earlier.
    Begun,
    /// A call of a single request. The write timeout includes its wait for admission.
    Single,
    /// The first request of a call that waits as long as necessary, such as `acquire`.
    Waiting,
}

impl Priority {
    pub(super) const ALL: [Self; 4] = [Self::Heartbeat, Self::Begun, Self::Single, Self::Waiting];

    /// Runs `future` with this priority for all its requests, except heartbeats.
    pub(crate) fn scope<F: Future>(self, future: F) -> impl Future<Output = F::Output> {
        SCOPED.scope(self, future)
    }

    /// Returns the priority with which a waiting call starts. Inside an initializer or an action,
    /// it is part of work that has begun.
    pub(crate) fn of_waiting_call() -> Self {
        Self::scoped().unwrap_or(Self::Waiting)
    }

    /// Returns the priority of a request whose kind implies none.
    pub(crate) fn of_request() -> Self {
        Self::scoped().unwrap_or(Self::Single)
    }

    pub(in crate::engine::client) fn scoped() -> Option<Self> {
        SCOPED.try_get().ok()
    }

    pub(in crate::engine::client) fn of_op(op: &Op) -> Self {
        match op {
            Op::Lease(command) if !matches!(command.step, LeaseStep::Acquire(_)) => Self::Begun,
            // Every step of a task or a job follows a read or an action.
            Op::Task(_) | Op::JobStep(_) => Self::Begun,
            _ => Self::of_request(),
        }
    }

    pub(in crate::engine::client) fn of_query(body: &RequestBody) -> Self {
        if body.is_heartbeat() {
            return Self::Heartbeat;
        }
        Self::of_request()
    }

    pub(super) fn is_new_work(self) -> bool {
        self > Self::Begun
    }
}
