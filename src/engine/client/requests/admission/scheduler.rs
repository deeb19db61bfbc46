//! Decides which waiting request starts next. It has no clock, task or lock of its own.
//!
//! Requests are admitted by priority. While begun work waits in one lane, new work also waits in
//! the others, because its next request would only join that backlog. To prevent starvation, a
//! queue that has been passed over [`PASSED_OVER_MAX`] times gets one turn.
//!
//! Begun work has no bound, because an initializer may wait for a call that it makes itself. Its
//! backlog can therefore outlast any timeout, so the calls that have one continue ahead of it.

use std::time::Duration;

use tokio::time::Instant;

use super::queue::{Position, Queue};
use super::window::Window;
use crate::engine::peer::{HEARTBEAT_STREAMS, client_requests_max};

/// How often a queue is passed over before it gets a turn. It must exceed the number of requests
/// in any one call, or the turns alone would overload the node.
const PASSED_OVER_MAX: usize = 16;

/// A lane that has had no response for this long holds back no other lane, so that reads continue
/// without a quorum.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The priority of a request, highest first. A higher priority therefore compares as less.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// Keeps a lease or an attempt alive, or is otherwise [urgent](super::Call::urgent).
    Heartbeat,
    /// Continues a call that ends within the write timeout, or commits the reservation it has made.
    BegunBounded,
    /// Continues or cleans up any other work that was admitted earlier.
    Begun,
    /// A call whose write timeout includes its wait for admission.
    Bounded,
    /// The first request of a call that waits as long as necessary, such as `acquire`.
    Waiting,
}

impl Priority {
    const ALL: [Self; 5] = [
        Self::Heartbeat,
        Self::BegunBounded,
        Self::Begun,
        Self::Bounded,
        Self::Waiting,
    ];

    pub(super) fn is_new_work(self) -> bool {
        self > Self::Begun
    }
}

/// Requests that share a limit on how many may be in flight. The window limits each lane, because
/// queries lead to commands and need the same CPU.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::engine::client) enum Lane {
    /// Commands, whose latency sets the window.
    Commit,
    /// Queries that go to another node. Each takes one of a link's few streams.
    Remote,
    /// Queries that this voter serves itself.
    Local,
    /// Reads that need no quorum, so their responses must not count as progress of the others.
    Stale,
}

const LANES: [Lane; 4] = [Lane::Commit, Lane::Remote, Lane::Local, Lane::Stale];

/// The queues of all lanes, with entries of type `T`, and the counts of requests in flight.
pub(super) struct Scheduler<T> {
    lanes: [LaneState<T>; LANES.len()],
    window: Window,
    is_voter: bool,
    /// The total number of entries in all queues.
    queued: usize,
}

struct LaneState<T> {
    /// The total weight of the requests in flight.
    in_flight: usize,
    /// How many of those are heartbeats.
    heartbeats: usize,
    last_response_at: Option<Instant>,

    /// One queue for each priority.
    queues: [Queue<(Request, T)>; Priority::ALL.len()],
    /// For each priority, how often its queue has been passed over since it was last served.
    passed_over: [usize; Priority::ALL.len()],
}

/// What the rules need to know about a request.
#[derive(Clone, Copy)]
pub(super) struct Request {
    pub(super) lane: Lane,
    pub(super) priority: Priority,
    /// The size of the value that it proposes.
    pub(super) value_bytes: usize,
    pub(super) arrived_at: Instant,
    pub(super) timeout: Duration,
}

/// A request that counts as in flight until it is [released](Scheduler::release).
pub(super) struct Admitted {
    pub(super) request: Request,
    pub(super) admitted_at: Instant,
    pub(super) deadline: Instant,
    /// How many commands the request counts as in the window.
    weight: usize,
}

impl Admitted {
    pub(super) fn has_expired_in_queue(&self) -> bool {
        self.deadline <= self.admitted_at
    }
}

impl<T> Scheduler<T> {
    pub(super) fn new(is_voter: bool) -> Self {
        Self {
            lanes: LANES.map(|_| LaneState {
                in_flight: 0,
                heartbeats: 0,
                last_response_at: None,
                queues: Default::default(),
                passed_over: Default::default(),
            }),
            window: Window::new(),
            is_voter,
            queued: 0,
        }
    }

    pub(super) fn queued(&self) -> usize {
        self.queued
    }

    pub(super) fn in_flight(&self, lane: Lane) -> usize {
        self.lanes[lane as usize].in_flight
    }

    pub(super) fn window(&self) -> usize {
        self.window.size()
    }

    /// Returns the queue in which `request` waits if there is no room for it.
    pub(super) fn queue_of(&self, request: &Request) -> &Queue<(Request, T)> {
        &self.lanes[request.lane as usize].queues[request.priority as usize]
    }

    pub(super) fn last_response_at(&self, lane: Lane) -> Option<Instant> {
        self.lanes[lane as usize].last_response_at
    }

    /// Returns the longest wait in the lanes that are not stalled.
    pub(super) fn longest_wait(&self, now: Instant) -> Duration {
        let lanes = self.lanes.iter().filter(|lane| lane.is_progressing(now));
        let queues = lanes.flat_map(|lane| &lane.queues);
        let waits = queues.map(|queue| queue.longest_wait(now));
        waits.max().unwrap_or_default()
    }

    /// Returns when a queued request fails unless its lane gets another response.
    ///
    /// The timeout restarts with each response, so it measures an outage rather than the queue. The
    /// exception is [`Priority::Bounded`], whose timeout includes the wait for admission.
    pub(super) fn deadline_of(&self, request: &Request) -> Instant {
        let timer_start = match self.last_response_at(request.lane) {
            Some(at) if request.priority != Priority::Bounded => at.max(request.arrived_at),
            _ => request.arrived_at,
        };
        timer_start + request.timeout
    }

    /// Admits a request without queueing it, if no other waits and its lane has room.
    pub(super) fn try_admit(&mut self, request: Request, now: Instant) -> Option<Admitted> {
        let may_start = self.queued == 0 && self.has_room(request.lane, request.priority);
        may_start.then(|| self.admit(request, now))
    }

    pub(super) fn push(&mut self, request: Request, entry: T) -> Position {
        self.queued += 1;
        let queue = self.queue_mut(request.lane, request.priority);
        queue.push((request, entry), request.arrived_at)
    }

    /// Removes a request whose caller has given up, unless it has been admitted.
    pub(super) fn remove(
        &mut self,
        request: &Request,
        position: Position,
        now: Instant,
    ) -> Option<T> {
        let queue = self.queue_mut(request.lane, request.priority);
        let (_, entry) = queue.remove(position, now)?;
        self.queued -= 1;
        Some(entry)
    }

    /// Records that a caller has given up `waited` after its call began. It may be in a later
    /// request than the one whose queue used up its time.
    pub(super) fn record_departure(&mut self, waited: Duration, now: Instant) {
        let queues = self.lanes.iter_mut().flat_map(|lane| &mut lane.queues);
        queues.for_each(|queue| queue.record_departure(waited, now));
    }

    /// Admits the next waiting request, if one may start.
    pub(super) fn pop(&mut self, now: Instant) -> Option<(Admitted, T)> {
        if self.queued == 0 {
            return None;
        }

        let mut lanes = LANES.into_iter();
        let (lane, priority) = lanes.find_map(|lane| Some((lane, self.next_in(lane, now)?)))?;

        // Only new work is skipped when its caller has little time left: see `Queue::pop`.
        let queue = self.queue_mut(lane, priority);
        let (request, entry) = if priority.is_new_work() {
            queue.pop(now)?
        } else {
            queue.pop_oldest()?
        };
        self.queued -= 1;

        let admitted = self.admit(request, now);
        self.count_turn(&admitted);
        Some((admitted, entry))
    }

    /// Stops counting a request that has ended.
    pub(super) fn release(&mut self, admitted: Admitted, has_response: bool, now: Instant) {
        let Admitted {
            request,
            admitted_at,
            weight,
            ..
        } = admitted;
        let state = &mut self.lanes[request.lane as usize];

        // The window should grow only if it is what holds calls back. A full lane would be too
        // strict a test, because a call that reads before it commits waits in the lane of its
        // query. A quarter of the window in flight therefore suffices.
        let is_limiting = self.queued > 0 && 4 * state.in_flight >= self.window.size();

        state.in_flight -= weight;
        if request.priority == Priority::Heartbeat {
            state.heartbeats -= 1;
        }
        if has_response {
            state.last_response_at = Some(now);
        }

        match request.lane {
            Lane::Commit if has_response => {
                self.window
                    .on_response(weight, admitted_at, now, is_limiting);
            }
            Lane::Commit => self.window.on_failure(weight, now - admitted_at),
            Lane::Remote | Lane::Local | Lane::Stale => {}
        }
    }

    fn queue_mut(&mut self, lane: Lane, priority: Priority) -> &mut Queue<(Request, T)> {
        &mut self.lanes[lane as usize].queues[priority as usize]
    }

    /// Returns the total weight that `lane` may have in flight.
    fn limit(&self, lane: Lane) -> usize {
        let needs_stream = lane == Lane::Remote || (lane == Lane::Stale && !self.is_voter);
        if needs_stream {
            return self.window.size().min(client_requests_max(self.is_voter));
        }
        self.window.size()
    }

    /// Returns whether `lane` can take another request of this priority.
    ///
    /// Heartbeats have a reserve of their own, because a lane stays far above its limit while the
    /// window shrinks under requests that have stalled.
    fn has_room(&self, lane: Lane, priority: Priority) -> bool {
        let state = &self.lanes[lane as usize];
        let has_reserve = priority == Priority::Heartbeat && state.heartbeats < HEARTBEAT_STREAMS;
        has_reserve || state.in_flight < self.limit(lane)
    }

    /// Counts a request as in flight.
    fn admit(&mut self, request: Request, now: Instant) -> Admitted {
        let weight = self.window.weight(request.value_bytes);
        let state = &mut self.lanes[request.lane as usize];
        state.in_flight += weight;
        if request.priority == Priority::Heartbeat {
            state.heartbeats += 1;
        }

        // An unused window shrinks to twice the peak use of all lanes together.
        let in_flight = self.lanes.iter().map(|each| each.in_flight).sum();
        self.window.on_admitted(in_flight, now);

        Admitted {
            request,
            admitted_at: now,
            deadline: self.deadline_of(&request),
            weight,
        }
    }

    /// Returns the queue of `lane` whose request may start now.
    ///
    /// If the lane has room, heartbeats go first, then a queue that is owed a turn, then the
    /// highest priority. New work without a turn also waits for the begun work of other lanes. A
    /// lease holder, for example, may read and then commit. If reads were admitted faster than the
    /// commits that follow them, ever more calls would be half done, each holding a lease while it
    /// waits.
    fn next_in(&self, lane: Lane, now: Instant) -> Option<Priority> {
        let state = &self.lanes[lane as usize];
        let mut waiting = Priority::ALL.into_iter().filter(|it| state.has_queued(*it));
        let highest = waiting.clone().next()?;
        if !self.has_room(lane, highest) {
            return None;
        }
        if highest == Priority::Heartbeat {
            return Some(highest);
        }

        let is_owed_turn = |it: &Priority| state.passed_over[*it as usize] >= PASSED_OVER_MAX;
        if let Some(owed) = waiting.find(is_owed_turn) {
            return Some(owed);
        }

        let holds_back = |other: &LaneState<T>| {
            let is_begun_backlog = |it: Priority| !it.is_new_work() && other.has_queued(it);
            Priority::ALL.into_iter().any(is_begun_backlog) && other.is_progressing(now)
        };
        let may_start = !highest.is_new_work() || !self.lanes.iter().any(holds_back);
        may_start.then_some(highest)
    }

    /// Records that a request has had a turn, and that those of lower priority were passed over.
    fn count_turn(&mut self, admitted: &Admitted) {
        let Request { lane, priority, .. } = admitted.request;
        self.lanes[lane as usize].passed_over[priority as usize] = 0;

        for (other, state) in LANES.into_iter().zip(&mut self.lanes) {
            // New work competes only within its lane.
            if other != lane && priority.is_new_work() {
                continue;
            }

            for lower in Priority::ALL {
                if lower <= priority || !state.has_queued(lower) {
                    continue;
                }

                // A call with a timeout could not outwait as many large values as small ones. A
                // call that waits anyway can, and may well add another large value to the backlog.
                let passes = match lower {
                    Priority::Waiting => 1,
                    _ => admitted.weight,
                };
                let count = &mut state.passed_over[lower as usize];
                *count = count.saturating_add(passes);
            }
        }
    }
}

impl<T> LaneState<T> {
    fn has_queued(&self, priority: Priority) -> bool {
        !self.queues[priority as usize].is_empty()
    }

    fn is_progressing(&self, now: Instant) -> bool {
        self.last_response_at
            .is_some_and(|at| now - at < STALL_TIMEOUT)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(lane: Lane, priority: Priority, now: Instant) -> Request {
        Request {
            lane,
            priority,
            value_bytes: 0,
            arrived_at: now,
            timeout: Duration::from_secs(5),
        }
    }

    /// A scheduler and its requests in flight, at one moment.
    struct Node {
        scheduler: Scheduler<()>,
        in_flight: Vec<Admitted>,
        now: Instant,
    }

    impl Node {
        /// Returns an observer whose `lane` is full.
        fn with_full(lane: Lane) -> Self {
            let (mut scheduler, now) = (Scheduler::new(false), Instant::now());
            let admit = || scheduler.try_admit(request(lane, Priority::Bounded, now), now);
            let in_flight = std::iter::from_fn(admit).collect();
            Self {
                scheduler,
                in_flight,
                now,
            }
        }

        fn push(&mut self, count: usize, lane: Lane, priority: Priority) {
            for _ in 0..count {
                self.scheduler.push(request(lane, priority, self.now), ());
            }
        }

        /// Returns the next request that starts, if there is room.
        fn pop(&mut self) -> Option<Request> {
            let (admitted, ()) = self.scheduler.pop(self.now)?;
            let request = admitted.request;
            self.in_flight.push(admitted);
            Some(request)
        }

        /// Finishes requests until another starts, and returns its priority.
        fn step(&mut self) -> Priority {
            loop {
                if let Some(request) = self.pop() {
                    return request.priority;
                }
                let oldest = self.in_flight.remove(0);
                self.scheduler.release(oldest, true, self.now);
            }
        }

        fn steps(&mut self, count: usize) -> Vec<Priority> {
            (0..count).map(|_| self.step()).collect()
        }
    }

    #[test]
    fn request_leaves_the_queue_when_it_is_removed_or_starts() {
        let mut node = Node::with_full(Lane::Remote);
        let canceled = request(Lane::Remote, Priority::Bounded, node.now);
        let position = node.scheduler.push(canceled, ());
        node.push(1, Lane::Remote, Priority::Waiting);

        let removed = node.scheduler.remove(&canceled, position, node.now);
        assert_eq!((removed, node.scheduler.queued()), (Some(()), 1));
        assert_eq!(
            (node.step(), node.scheduler.queued()),
            (Priority::Waiting, 0)
        );
    }

    #[test]
    fn response_restarts_the_timeout_of_all_but_a_new_bounded_call() {
        for (priority, has_expired) in [(Priority::Bounded, true), (Priority::Waiting, false)] {
            let mut node = Node::with_full(Lane::Remote);
            node.push(1, Lane::Remote, priority);

            node.now += Duration::from_secs(6);
            node.step();
            let admitted = node.in_flight.last().unwrap();
            assert_eq!(admitted.has_expired_in_queue(), has_expired, "{priority:?}");
        }
    }

    #[test]
    fn begun_work_goes_first_but_starves_nothing() {
        let mut node = Node::with_full(Lane::Remote);
        for priority in [Priority::Waiting, Priority::Bounded, Priority::Begun] {
            node.push(100, Lane::Remote, priority);
        }

        assert_eq!(node.steps(16), [Priority::Begun; 16]);
        let expected = [Priority::Bounded, Priority::Waiting, Priority::Begun];
        assert_eq!(node.steps(3), expected);
    }

    #[test]
    fn bounded_calls_continue_ahead_of_other_begun_work_but_do_not_starve_it() {
        let mut node = Node::with_full(Lane::Remote);
        node.push(100, Lane::Remote, Priority::Begun);
        node.push(100, Lane::Remote, Priority::BegunBounded);

        assert_eq!(node.steps(16), [Priority::BegunBounded; 16]);
        assert_eq!(node.steps(2), [Priority::Begun, Priority::BegunBounded]);
    }

    #[test]
    fn large_values_hasten_the_turn_of_bounded_calls_in_every_lane() {
        let mut node = Node::with_full(Lane::Commit);
        let large = Request {
            value_bytes: 10_000,
            ..request(Lane::Commit, Priority::Begun, node.now)
        };
        for _ in 0..100 {
            node.scheduler.push(large, ());
        }
        assert_eq!(node.step(), Priority::Begun);

        node.push(1, Lane::Stale, Priority::Bounded);
        node.push(1, Lane::Stale, Priority::Waiting);
        let expected = [Priority::Begun, Priority::Begun, Priority::Bounded];
        assert_eq!(node.steps(3), expected);
        assert_eq!(node.steps(10), [Priority::Begun; 10]);
    }

    #[test]
    fn only_heartbeats_start_in_a_full_lane() {
        let mut node = Node::with_full(Lane::Remote);
        node.push(1, Lane::Remote, Priority::BegunBounded);
        node.push(1, Lane::Remote, Priority::Begun);
        assert!(node.pop().is_none());

        node.push(1, Lane::Remote, Priority::Heartbeat);
        assert_eq!(node.pop().unwrap().priority, Priority::Heartbeat);
    }

    #[test]
    fn heartbeats_keep_their_reserve_when_the_window_shrinks_under_a_stalled_lane() {
        let mut node = Node::with_full(Lane::Local);
        for _ in 0..200 {
            node.scheduler.window.on_failure(1, Duration::from_secs(5));
        }
        node.push(20, Lane::Local, Priority::Begun);
        node.push(20, Lane::Local, Priority::Heartbeat);

        let started = std::iter::from_fn(|| node.pop()).map(|request| request.priority);
        assert_eq!(
            Vec::from_iter(started),
            [Priority::Heartbeat; HEARTBEAT_STREAMS]
        );
    }

    #[test]
    fn backlog_of_begun_work_holds_back_other_lanes_until_it_stalls() {
        let mut node = Node::with_full(Lane::Remote);
        node.push(2, Lane::Remote, Priority::Begun);
        node.step();

        node.push(1, Lane::Commit, Priority::Waiting);
        assert!(node.pop().is_none());

        node.now += STALL_TIMEOUT;
        assert_eq!(node.pop().unwrap().lane, Lane::Commit);
    }
}
