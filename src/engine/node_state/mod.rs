//! The state of a node: whether it can serve, and why not. Read this file to learn why a call waits
//! or fails. docs/design.md has the diagram.
//!
//! The parts of a node report [`Event`]s to [`StateCell::report`], which derives the state and is
//! its only writer. Everything else only reads it, and programs see it as `Network::state()`.
//!
//! # What a call does in each state
//!
//! A call makes one or more requests. A request without a response is retried until the write
//! timeout, 5 s by default, and then fails with the cause that [`StateCell::timeout_error`] gives.
//! A command may still commit after that.
//!
//! A *single* call passes that error on: `write`, `claim`, a read, `get_or_init`, `Task::run`,
//! `try_acquire` or `try_reserve`. A *waiting* call tries again: `wait`, `acquire`, `reserve`,
//! `ensure` or `get_or_init_exclusive`. While the node is `Joining`, so does `get_or_init`.
//!
//! | State | `ready()` | A single call | A waiting call |
//! |---|---|---|---|
//! | `Serving` | `true` | runs | runs |
//! | `Joining`, `NoQuorum` | waits | fails at the timeout | waits for a quorum |
//! | `Refused` | waits | fails, at the timeout at the latest | fails, when its current request does at the latest |
//! | `Stopped` | `false` | fails immediately, also if it was waiting | fails immediately |
//!
//! A call needs no quorum if this node already has its result, such as the value of a decided cell
//! or the success of a task. Only `write` always does.
//!
//! While `Draining`, `ready()` is `false`. The node still tracks its [`Service`], and calls follow
//! the row for that service, except that new work fails with `NetworkDown` unless
//! [`State::accepts_work`] admits it. A lock is refused before its first request. A reservation, an
//! initializer or an action is refused when its call has found that there is no result yet. Reads,
//! writes and claims do not count as work, because they are over after one request.
//!
//! A [`Share`](crate::lease::Share) and a job worker have no caller to report a refusal to, so they
//! wait for it to end.
//!
//! # Why a call waits or fails although the node is serving
//!
//! - Another caller holds its lock, its slot or its task, or the namespace is full.
//! - `NoResponse`: the leader or its disk is slow, an outage has just ended, or one has begun that
//!   the node has not noticed yet.
//! - `Overloaded`: a request has waited a second for admission, or one was turned away in the last
//!   ten seconds. Waiting calls, `get_or_init` and `Task::run` stay in the queue for as long as it
//!   moves, and get `QueueFull` if 100,000 are ahead of them. See
//!   `client::requests::admission`.
//! - `Denied`: the node's ticket does not cover the call, so nothing is sent.
//! - `Refused`: a voter refuses this one request.

mod error;

use std::sync::{Arc, Mutex};

use tokio::sync::watch;

pub(crate) use error::{DISK_FULL, NETWORK_DOWN, NO_ROOM, impl_from_request_error};
pub use error::{MaybeOffline, OfflineCause, RequestError};

use crate::engine::peer::bootstrap::wait_reason::WaitReason;
use crate::engine::peer::{Diagnosis, Links, describe_wait, permanent_refusal};
use crate::sync::lock;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum State {
    Running(Service),
    /// `shutdown` was called. Work that has begun still needs the cluster, so the service is
    /// tracked as before.
    Draining(DrainStep, Service),
    /// This state is final. The node's tasks are canceled, and handles keep only the values that
    /// they already have.
    Stopped(StopCause),
}

/// What the cluster does for this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Service {
    /// No leader has responded since the node started.
    Joining,
    /// A leader with a quorum responds, so a write can commit.
    Serving(Reach),
    /// The node has served, but now reaches no leader that has a quorum. Any election passes
    /// through this state.
    NoQuorum,
    /// The voters reject this node for this reason, or it has *retired* because its disk is an old
    /// copy or has diverged.
    ///
    /// A revoked or expired ticket and a retired disk need a new node. A refusal of its secret or
    /// its release ends if the voters change, because the node keeps dialing. Three kinds of node go
    /// on to `Stopped`: a diverged voter, an old copy that is its own quorum, and an observer whose
    /// cluster was replaced or has a split brain.
    Refused(Arc<str>),
}

/// How this node knows that a leader responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// This voter is connected to the leader and to a quorum.
    Direct,
    /// The voter to which this node subscribes is connected to the leader and to a quorum.
    Subscription,
    /// Neither of the other ways works, but some voter has forwarded the last trial read to the
    /// leader: see `client::requests::trial_read`.
    TrialRead,
}

/// How far a shutdown has got. `node::drain` takes these steps in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DrainStep {
    /// Work that has begun may finish, and may make further calls. This ends after the grace
    /// period, or as soon as no initializer, action, reservation or job execution remains.
    Grace,
    /// Every lease is reported as lost, job executions are interrupted, and the results of the work
    /// are committed.
    Committing,
    /// The leases that the program still holds are freed.
    Freeing,
    /// This node's own work is over. A voter stays while other nodes need it for theirs.
    Staying,
    /// Raft stops, and the connections and files are closed.
    Closing,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StopCause {
    #[error("the node was shut down")]
    ShutDown,
    #[error("the program has dropped the node")]
    Dropped,
    #[error("the tokio runtime that ran the node has shut down")]
    RuntimeEnded,
    /// The node has stopped by itself, for example because its disk failed or a leader has
    /// notified it of its removal. This is also `NetworkStatus::failure`.
    #[error("{0}")]
    Failed(Arc<str>),
}

/// What a part of the node has observed.
#[derive(Debug)]
pub(crate) enum Event {
    /// The voter that this node subscribes to has a leader and a quorum. `None` means that it lacks
    /// one of them, or that the subscription has ended.
    Subscription(Option<Reach>),
    /// A trial read has ended, with or without a response from the leader.
    TrialRead {
        has_response: bool,
    },
    /// A link to a voter was added, lost or refused, or this voter has retired.
    LinksChanged,
    /// This is what now keeps this voter, or the voters of this observer, from starting Raft.
    Startup(WaitReason),
    Drain(DrainStep),
    Stop(StopCause),
}

impl State {
    fn service(&self) -> Option<&Service> {
        match self {
            Self::Running(service) | Self::Draining(_, service) => Some(service),
            Self::Stopped(_) => None,
        }
    }

    /// Returns how this node reaches the leader, if it does.
    pub(crate) fn reach(&self) -> Option<Reach> {
        match self.service()? {
            Service::Serving(reach) => Some(*reach),
            _ => None,
        }
    }

    /// Returns whether no leader has responded yet, although nothing rejects this node.
    pub(crate) fn is_joining(&self) -> bool {
        self.service() == Some(&Service::Joining)
    }

    /// Returns whether a request can commit. That may also hold during a shutdown.
    pub(crate) fn has_quorum(&self) -> bool {
        self.reach().is_some()
    }

    /// Returns whether the subscription has a quorum, and therefore keeps the views up to date.
    pub(crate) fn has_subscription(&self) -> bool {
        matches!(self.reach(), Some(Reach::Direct | Reach::Subscription))
    }

    /// Returns whether new work is accepted and can commit.
    pub(crate) fn is_ready(&self) -> bool {
        matches!(self, Self::Running(Service::Serving(_)))
    }

    /// Returns why the voters reject this node, if they do.
    pub(crate) fn refusal(&self) -> Option<Arc<str>> {
        match self.service()? {
            Service::Refused(reason) => Some(reason.clone()),
            _ => None,
        }
    }

    /// Returns whether a shutdown has begun or the node has stopped.
    pub(crate) fn is_stopping(&self) -> bool {
        !matches!(self, Self::Running(_))
    }

    /// Returns whether the program must stop relying on its leases.
    pub(crate) fn has_grace_ended(&self) -> bool {
        !matches!(self, Self::Running(_) | Self::Draining(DrainStep::Grace, _))
    }

    /// Returns whether the leases must be freed now. That does not hold once the node has stopped,
    /// because work that relies on them may still be running.
    pub(crate) fn is_freeing_leases(&self) -> bool {
        matches!(self, Self::Draining(DrainStep::Freeing, _))
    }

    /// Returns whether the node no longer waits for any work of its own.
    pub(crate) fn has_drained(&self) -> bool {
        match self {
            Self::Running(_) => false,
            Self::Draining(step, _) => *step >= DrainStep::Staying,
            Self::Stopped(_) => true,
        }
    }

    pub(crate) fn has_stopped(&self) -> bool {
        matches!(self, Self::Stopped(_))
    }

    /// Returns why the node has stopped by itself, if it has.
    pub(crate) fn failure(&self) -> Option<Arc<str>> {
        match self {
            Self::Stopped(StopCause::Failed(reason)) => Some(reason.clone()),
            _ => None,
        }
    }

    /// Returns why retrying is pointless: the node is refused or has failed.
    pub(crate) fn permanent_fault(&self) -> Option<Arc<str>> {
        self.refusal().or(self.failure())
    }

    /// Returns whether a lock, a reservation, an initializer or an action may start.
    ///
    /// `node::drain::Origin` decides whether it `is_part_of_begun_work`.
    pub(crate) fn accepts_work(&self, is_part_of_begun_work: bool) -> bool {
        match self {
            Self::Running(_) => true,
            Self::Draining(DrainStep::Grace, _) => is_part_of_begun_work,
            Self::Draining(..) | Self::Stopped(_) => false,
        }
    }

    /// Returns the error of a request whose time runs out in this state. Earlier failures of the
    /// request do not matter, because the caller needs to know whether a retry can help now.
    pub(crate) fn timeout_error(&self, is_overloaded: bool) -> RequestError {
        let cause = match self.service() {
            None => return RequestError::NetworkDown,
            Some(Service::Refused(reason)) => return RequestError::Refused(reason.clone()),
            // Without a quorum the queues fill up too, but then they are not the cause.
            Some(Service::Serving(_)) if is_overloaded => OfflineCause::Overloaded,
            Some(_) => OfflineCause::NoResponse,
        };
        RequestError::Offline(cause)
    }
}

/// Holds the state of a node.
pub(crate) struct StateCell {
    links: Arc<Links>,
    /// Its lock also serializes the reports.
    observations: Mutex<Observations>,
    state: watch::Sender<State>,
    /// Every state so far, with the time at which it began. A receiver of `state` may miss a brief
    /// one.
    #[cfg(test)]
    pub(crate) history: Mutex<Vec<(tokio::time::Instant, State)>>,
}

/// What the reports have said about the cluster.
#[derive(Default)]
struct Observations {
    reach: Option<Reach>,
    has_served: bool,
    startup: WaitReason,
}

impl StateCell {
    pub(crate) fn new(links: Arc<Links>) -> Arc<Self> {
        let joining = State::Running(Service::Joining);
        let cell = Self {
            links,
            observations: Mutex::default(),
            #[cfg(test)]
            history: Mutex::new(vec![(tokio::time::Instant::now(), joining.clone())]),
            state: watch::Sender::new(joining),
        };

        // An earlier process may have retired this disk.
        cell.report(Event::LinksChanged);
        Arc::new(cell)
    }

    /// Takes an event into account. Returns whether that has changed the state.
    pub(crate) fn report(&self, event: Event) -> bool {
        let mut observations = lock(&self.observations);
        observations.record(&event);

        let current = self.get();
        let service = self.derive_service(&observations);
        let next = transition(&current, event, service);
        if next == current {
            return false;
        }

        #[cfg(test)]
        lock(&self.history).push((tokio::time::Instant::now(), next.clone()));
        let has_leader = self.links.local.is_voter() && next.reach() == Some(Reach::Direct);
        self.links.config.metrics.has_leader.set(has_leader.into());

        // Log before publishing, because a program may exit as soon as it sees the state.
        if let State::Stopped(cause) = &next {
            self.log_stop(cause);
        }

        // Publish before canceling, so that a call whose task is canceled finds the cause.
        let has_stopped = next.has_stopped();
        self.state.send_replace(next);
        if has_stopped {
            self.links.context.shutdown_token().cancel();
        }
        true
    }

    /// Logs the one line that every stop produces, at a level that suits its cause.
    fn log_stop(&self, cause: &StopCause) {
        let reason = cause.to_string();
        let local = &self.links.local;
        let is_removed = local.identity().borrow().is_removed;

        if matches!(cause, StopCause::Failed(_)) && !is_removed {
            tracing::error!(reason, "this node is stopping");
        } else if local.is_voter() {
            tracing::info!(reason, "this node is stopping");
        } else {
            // Observers stop all the time, because each run of `once` is one.
            tracing::debug!(reason, "this node is stopping");
        }
    }

    fn derive_service(&self, observations: &Observations) -> Service {
        // This comes first, because a retired voter that is its own quorum leads until Raft stops.
        if let Some(reason) = self.links.local.describe_retirement() {
            return Service::Refused(reason.into());
        }
        if let Some(reach) = observations.reach {
            return Service::Serving(reach);
        }
        if let Some(reason) = permanent_refusal(&self.links, &observations.startup) {
            return Service::Refused(reason.into());
        }

        if observations.has_served {
            Service::NoQuorum
        } else {
            Service::Joining
        }
    }

    pub(crate) fn get(&self) -> State {
        self.state.borrow().clone()
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<State> {
        self.state.subscribe()
    }

    /// Waits until the state satisfies `condition`, and returns that state. Cancel safe.
    pub(crate) async fn wait_until(&self, condition: fn(&State) -> bool) -> State {
        let mut states = self.subscribe();
        let state = states.wait_for(condition).await;
        state.expect("the cell owns the sender").clone()
    }

    /// Waits until a request can commit. Fails if the node is refused or has stopped.
    pub(crate) async fn wait_for_quorum(&self) -> Result<(), RequestError> {
        let is_settled =
            |state: &State| state.has_quorum() || state.refusal().is_some() || state.has_stopped();
        let state = self.wait_until(is_settled).await;

        if state.has_quorum() {
            Ok(())
        } else {
            let is_overloaded = false;
            Err(state.timeout_error(is_overloaded))
        }
    }

    /// Waits until the voters reject this node, and returns that error.
    pub(crate) async fn wait_for_refusal(&self) -> RequestError {
        let state = self.wait_until(|state| state.refusal().is_some()).await;
        RequestError::Refused(state.refusal().unwrap_or_default())
    }

    /// Returns the error of a request whose time runs out now. If the voters wait for an operator,
    /// it names the next step, because a program may have no log.
    pub(crate) fn timeout_error(&self, is_overloaded: bool) -> RequestError {
        let state = self.get();
        let error = state.timeout_error(is_overloaded);
        if error != RequestError::NO_RESPONSE || state.has_quorum() {
            return error;
        }

        let startup = lock(&self.observations).startup.clone();
        match describe_wait(&self.links, &startup) {
            reason if reason.is_empty() => error,
            reason => RequestError::Offline(OfflineCause::Bootstrapping(reason.into())),
        }
    }

    /// Describes which voters are missing at this moment, and why.
    pub(crate) fn diagnose(&self) -> Diagnosis {
        let startup = lock(&self.observations).startup.clone();
        Diagnosis::new(&self.links, &startup)
    }
}

impl Observations {
    fn record(&mut self, event: &Event) {
        let is_subscribed = matches!(self.reach, Some(Reach::Direct | Reach::Subscription));

        // A subscription with a quorum is current, so it takes precedence over any trial read. A
        // subscription without a quorum says nothing about the other voters, which the trial reads
        // also try, so it does not undo what a trial read has found.
        match event {
            Event::Subscription(Some(reach)) => self.reach = Some(*reach),
            Event::Subscription(None) if is_subscribed => self.reach = None,
            Event::TrialRead { has_response } if !is_subscribed => {
                self.reach = has_response.then_some(Reach::TrialRead);
            }
            Event::Startup(reason) => self.startup = reason.clone(),
            _ => {}
        }

        self.has_served |= self.reach.is_some();
    }
}

/// Returns the state that follows `current`.
fn transition(current: &State, event: Event, service: Service) -> State {
    match (current, event) {
        (State::Stopped(_), _) => current.clone(),

        // The last step of a shutdown stops Raft and closes the disk, which their tasks report as
        // failures. A disk that really fails meanwhile is only logged.
        (State::Draining(DrainStep::Closing, _), Event::Stop(StopCause::Failed(_))) => {
            current.clone()
        }
        (_, Event::Stop(cause)) => State::Stopped(cause),

        // A second call of `shutdown` does not start over.
        (State::Draining(step, _), Event::Drain(next)) => State::Draining(next.max(*step), service),
        (State::Running(_), Event::Drain(step)) => State::Draining(step, service),

        (State::Draining(step, _), _) => State::Draining(*step, service),
        (State::Running(_), _) => State::Running(service),
    }
}
