//! Decides which waiting request starts next. It has no clock, task or lock of its own.
//!
//! Requests are admitted by priority. While begun work waits in one lane, new work also waits in
//! the others, because its next request would only join that backlog. To prevent starvation, new
//! work that has been passed over [`PASSED_OVER_MAX`] times gets one turn.

use std::time::Duration;

use tokio::time::Instant;

use super::queue::{Position, Queue};
use super::window::Window;
use crate::engine::peer::{HEARTBEAT_STREAMS, client_requests_max};

/// How often new work is passed over before it gets a turn. It must exceed the number of requests
/// in any one call, or the turns alone would overload the node.
const PASSED_OVER_MAX: u32 = 16;

/// A lane that has had no response for this long holds back no other lane, so that reads continue
/// without a quorum.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

/// The priority of a request, highest first. A higher priority therefore compares as less.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Priority {
    /// Keeps a lease or an attempt alive, or is otherwise [urgent](super::Call::urgent).
    Heartbeat,
    /// Continues or cleans up work that was admitted earlier.
    Begun,
    /// A call whose write timeout includes its wait for admission.
    Bounded,
    /// The first request of a call that waits as long as necessary, such as `acquire`.
    Waiting,
}

impl Priority {
    const ALL: [Self; 4] = [Self::Heartbeat, Self::Begun, Self::Bounded, Self::Waiting];

    fn is_new_work(self) -> bool {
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
    queues: [Queue<T>; Priority::ALL.len()],
    /// For each priority, how often its queue has been passed over since it was last served.
    passed_over: [u32; Priority::ALL.len()],
}

/// A request that has left its queue and counts as in flight.
pub(super) struct Admitted<T> {
    pub(super) lane: Lane,
    pub(super) priority: Priority,
    pub(super) queued_at: Instant,
    pub(super) entry: T,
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

    pub(super) fn queue(&self, lane: Lane, priority: Priority) -> &Queue<T> {
        &self.lanes[lane as usize].queues[priority as usize]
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

    /// Admits a request without queueing it, if no other waits and its lane has room.
    pub(super) fn try_admit(&mut self, lane: Lane, priority: Priority, now: Instant) -> bool {
        let is_admitted = self.queued == 0 && self.has_room(lane, priority);
        if is_admitted {
            self.occupy(lane, priority, now);
        }
        is_admitted
    }

    pub(super) fn push(
        &mut self,
        lane: Lane,
        priority: Priority,
        entry: T,
        now: Instant,
    ) -> Position {
        self.queued += 1;
        self.lanes[lane as usize].queues[priority as usize].push(entry, now)
    }

    /// Removes a request whose caller has given up, unless it has been admitted.
    pub(super) fn remove(
        &mut self,
        lane: Lane,
        priority: Priority,
        position: Position,
        now: Instant,
    ) -> Option<T> {
        let entry = self.lanes[lane as usize].queues[priority as usize].remove(position, now)?;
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
    pub(super) fn pop(&mut self, now: Instant) -> Option<Admitted<T>> {
        if self.queued == 0 {
            return None;
        }

        let mut lanes = LANES.into_iter();
        let (lane, priority) = lanes.find_map(|lane| Some((lane, self.next_in(lane, now)?)))?;

        // Only new work is skipped when its caller has little time left: see `Queue::pop`.
        let queue = &mut self.lanes[lane as usize].queues[priority as usize];
        let ((queued_at, _), entry) = if priority.is_new_work() {
            queue.pop(now)?
        } else {
            queue.pop_oldest()?
        };

        self.queued -= 1;
        self.occupy(lane, priority, now);
        self.count_turn(lane, priority);
        Some(Admitted {
            lane,
            priority,
            queued_at,
            entry,
        })
    }

    /// Charges a request that has just been admitted for the `bytes` of its value. Returns its
    /// weight.
    pub(super) fn weigh(
        &mut self,
        lane: Lane,
        priority: Priority,
        bytes: usize,
        now: Instant,
    ) -> usize {
        // Admission has already counted the request as one.
        let weight = self.window.weight(bytes);
        if weight > 1 {
            self.add_in_flight(lane, weight - 1, now);

            // A call with a timeout could not outwait as many large values as small ones.
            let state = &mut self.lanes[lane as usize];
            if priority == Priority::Begun && state.has_queued(Priority::Bounded) {
                let count = &mut state.passed_over[Priority::Bounded as usize];
                *count = count.saturating_add(weight as u32 - 1);
            }
        }
        weight
    }

    /// Stops counting a request that was admitted at `admitted_at`.
    pub(super) fn release(
        &mut self,
        lane: Lane,
        priority: Priority,
        weight: usize,
        admitted_at: Instant,
        has_response: bool,
        now: Instant,
    ) {
        let state = &mut self.lanes[lane as usize];

        // The window should grow only if it is what holds calls back. A full lane would be too
        // strict a test, because a call that reads before it commits waits in the lane of its
        // query. A quarter of the window in flight therefore suffices.
        let is_limiting = self.queued > 0 && 4 * state.in_flight >= self.window.size();

        state.in_flight -= weight;
        if priority == Priority::Heartbeat {
            state.heartbeats -= 1;
        }
        if has_response {
            state.last_response_at = Some(now);
        }

        match lane {
            Lane::Commit if has_response => {
                self.window
                    .on_response(weight, admitted_at, now, is_limiting);
            }
            Lane::Commit => self.window.on_failure(weight, now - admitted_at),
            Lane::Remote | Lane::Local | Lane::Stale => {}
        }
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

    /// Counts an admitted request as in flight, with a weight of one.
    fn occupy(&mut self, lane: Lane, priority: Priority, now: Instant) {
        if priority == Priority::Heartbeat {
            self.lanes[lane as usize].heartbeats += 1;
        }
        self.add_in_flight(lane, 1, now);
    }

    fn add_in_flight(&mut self, lane: Lane, weight: usize, now: Instant) {
        self.lanes[lane as usize].in_flight += weight;

        // An unused window shrinks to twice the peak use of all lanes together.
        let in_flight = self.lanes.iter().map(|each| each.in_flight).sum();
        self.window.on_admitted(in_flight, now);
    }

    /// Returns the queue of `lane` whose request may start now.
    ///
    /// If the lane has room, heartbeats go first, then new work that is owed a turn, then the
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
            let has_begun_work =
                other.has_queued(Priority::Heartbeat) || other.has_queued(Priority::Begun);
            has_begun_work && other.is_progressing(now)
        };
        let may_start = !highest.is_new_work() || !self.lanes.iter().any(holds_back);
        may_start.then_some(highest)
    }

    /// Records that `priority` has had a turn in `lane`, and that the new work below it was passed
    /// over.
    fn count_turn(&mut self, lane: Lane, priority: Priority) {
        self.lanes[lane as usize].passed_over[priority as usize] = 0;

        for (other, state) in LANES.into_iter().zip(&mut self.lanes) {
            // New work competes only within its lane.
            if other != lane && priority.is_new_work() {
                continue;
            }

            for lower in Priority::ALL {
                if lower > priority && lower.is_new_work() && state.has_queued(lower) {
                    let count = &mut state.passed_over[lower as usize];
                    *count = count.saturating_add(1);
                }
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

    /// Returns a scheduler whose `lane` is full of requests from its queue.
    fn with_full(lane: Lane, now: Instant) -> Scheduler<()> {
        let mut scheduler = Scheduler::new(false);
        for _ in 0..scheduler.limit(lane) {
            scheduler.push(lane, Priority::Bounded, (), now);
            scheduler.pop(now).unwrap();
        }
        scheduler
    }

    /// Finishes one request of `lane`, and returns the priority of the next that starts.
    fn step(scheduler: &mut Scheduler<()>, lane: Lane, now: Instant) -> Priority {
        scheduler.release(lane, Priority::Bounded, 1, now, true, now);
        scheduler.pop(now).unwrap().priority
    }

    #[test]
    fn begun_work_goes_first_but_starves_nothing() {
        let now = Instant::now();
        let mut scheduler = with_full(Lane::Remote, now);
        for priority in [Priority::Waiting, Priority::Bounded, Priority::Begun] {
            (0..100).for_each(|_| _ = scheduler.push(Lane::Remote, priority, (), now));
        }
        let order: Vec<_> = (0..19)
            .map(|_| step(&mut scheduler, Lane::Remote, now))
            .collect();
        assert_eq!(order[..16], [Priority::Begun; 16]);
        let expected = [Priority::Bounded, Priority::Waiting, Priority::Begun];
        assert_eq!(order[16..], expected);
    }

    #[test]
    fn only_heartbeats_start_in_a_full_lane() {
        let now = Instant::now();
        let mut scheduler = with_full(Lane::Remote, now);
        scheduler.push(Lane::Remote, Priority::Begun, (), now);
        assert!(scheduler.pop(now).is_none());
        scheduler.push(Lane::Remote, Priority::Heartbeat, (), now);
        assert_eq!(scheduler.pop(now).unwrap().priority, Priority::Heartbeat);
    }

    #[test]
    fn heartbeats_keep_their_reserve_when_the_window_shrinks_under_a_stalled_lane() {
        let now = Instant::now();
        let mut scheduler = Scheduler::<()>::new(true);
        while scheduler.try_admit(Lane::Local, Priority::Bounded, now) {}
        (0..200).for_each(|_| scheduler.window.on_failure(1, Duration::from_secs(5)));
        (0..20).for_each(|_| _ = scheduler.push(Lane::Local, Priority::Begun, (), now));
        (0..20).for_each(|_| _ = scheduler.push(Lane::Local, Priority::Heartbeat, (), now));
        let started = std::iter::from_fn(|| scheduler.pop(now)).map(|next| next.priority);
        assert_eq!(
            Vec::from_iter(started),
            [Priority::Heartbeat; HEARTBEAT_STREAMS]
        );
    }

    #[test]
    fn backlog_of_begun_work_holds_back_other_lanes_until_it_stalls() {
        let now = Instant::now();
        let mut scheduler = with_full(Lane::Remote, now);
        (0..2).for_each(|_| _ = scheduler.push(Lane::Remote, Priority::Begun, (), now));
        step(&mut scheduler, Lane::Remote, now);
        scheduler.push(Lane::Commit, Priority::Waiting, (), now);
        assert!(scheduler.pop(now).is_none());
        let next = scheduler.pop(now + STALL_TIMEOUT).unwrap();
        assert_eq!(next.lane, Lane::Commit);
    }
}
