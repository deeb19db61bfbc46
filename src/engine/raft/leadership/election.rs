//! Decides when this voter campaigns, and whether it lets others campaign.
//!
//! openraft has one fixed duration for three jobs: how long a follower trusts its leader, how long
//! a vote may take, and how old a leader's last quorum may be before it refuses writes. Fast
//! failover needs the first to be short; slow links and disks need the others to be long. So
//! openraft gets a long one, and this module keeps the follower's lease and election timer:
//!
//! - The lease is short, because heartbeats arrive at a fixed rate whatever their latency (see
//!   `heartbeat.rs`). It grows when an unresponsive leader turns out to be alive.
//! - Once a term has a candidate, every voter waits long enough for a slow election to finish, with
//!   exponential backoff over successive terms.
//! - Long waits make split votes expensive, so rival candidates are ranked during the pre-vote, and
//!   the lower-ranked one yields.
//!
//! With the default timing, a failover goes as follows. For 250 ms after the last heartbeat, a
//! follower refuses all candidates. After 375 to 500 ms it requests pre-votes itself, and repeats
//! that every 125 to 250 ms. Once it yields to a rival or saves a vote, its own included, it stops
//! and gives that election 1 to 2 s, or up to 8 s after several failed terms. A heartbeat from the
//! winner starts the cycle again.
//!
//! None of this affects safety: it only delays, repeats or drops messages.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use openraft::raft::TransferLeaderRequest;
use openraft_rt::AsyncRuntime;
use rand::RngExt;
use tokio::time::{Instant, sleep_until};

use crate::engine::peer::is_responsive;
use crate::engine::raft::Raft;
use crate::engine::raft::config::Timing;
use crate::engine::raft::runtime::Runtime;
use crate::engine::raft::types::to_raft_vote;
use crate::engine::storage::{LogPosition, Vote};
use crate::id::NodeId;
use crate::sync::lock;

/// The time after which a lease that was extended for pauses has shrunk by half.
const LEASE_HALF_LIFE: Duration = Duration::from_secs(600);

/// The maximum number of times that the wait for a running election doubles.
const BACKOFF_STEPS_MAX: u32 = 2;

/// For how long a leader that was stalled lets the other voters campaign first.
const DEFERENCE_TTL: Duration = Duration::from_secs(60);

/// Orders rival candidates: by last log entry, then by node ID.
pub(crate) type Rank = (Option<LogPosition>, NodeId);

/// The election timer and the lease that this voter grants to its leader.
pub(crate) struct ElectionTimer {
    timing: Timing,
    state: Mutex<TimerState>,
}

struct TimerState {
    /// When the next round of pre-votes begins.
    deadline: Instant,
    /// The random part of the election timeout. Drawn per round, not per heartbeat.
    jitter: Duration,

    /// The highest term seen.
    term: u64,
    /// The last message from the leader of `term`.
    contact: Option<Heartbeat>,
    /// How many terms have begun since this voter last knew a leader.
    leaderless_terms: u32,

    /// Whether this voter may send pre-votes and count their responses.
    is_campaigning: bool,
    /// A voter yields once per term. Otherwise a rival that cannot reach a quorum could hold back
    /// the only voter that can.
    has_yielded: bool,

    /// The lease as extended after the leader's pauses, and when it was extended. It decays from
    /// then on: see `LEASE_HALF_LIFE`.
    extended_lease: Option<(Duration, Instant)>,

    /// When this voter last stepped aside because it was stalled.
    stalled_at: Option<Instant>,
}

#[derive(Clone, Copy)]
struct Heartbeat {
    leader: NodeId,
    at: Instant,
    /// Whether the leader has been pinged since this heartbeat.
    is_pinged: bool,
}

impl ElectionTimer {
    pub(crate) fn new(timing: Timing, term: u64) -> Self {
        let jitter = random_up_to_twice(timing.lease() / 2);
        let state = TimerState {
            deadline: Instant::now() + jitter,
            jitter,
            term,
            contact: None,
            leaderless_terms: 0,
            is_campaigning: false,
            has_yielded: false,
            extended_lease: None,
            stalled_at: None,
        };
        Self {
            timing,
            state: Mutex::new(state),
        }
    }

    /// Records a heartbeat or log entries sent under `vote`.
    pub(crate) fn on_append(&self, vote: Vote) {
        let mut state = lock(&self.state);
        if vote.term < state.term {
            return;
        }

        let at = Instant::now();
        if vote.term == state.term
            && let Some(previous) = state.contact
        {
            self.learn_pause(&mut state, at - previous.at);
        }

        state.term = vote.term;
        state.contact = Some(Heartbeat {
            leader: vote.node,
            at,
            is_pinged: false,
        });
        self.reset_as_follower(&mut state);
    }

    /// Records a change of this voter's vote. Called before and after the fsync, so that neither
    /// the disk's time nor the wait for it counts against the candidate.
    pub(crate) fn on_vote(&self, vote: Vote) {
        let mut state = lock(&self.state);
        if vote.term > state.term {
            state.term = vote.term;
            state.contact = None;
            state.leaderless_terms = state.leaderless_terms.saturating_add(1);
            state.has_yielded = false;
        }

        // The winner's first heartbeat can arrive before the fsync has finished. It has already
        // reset the timer, which the second call for this vote must not change again.
        if vote.term < state.term || state.contact.is_some() {
            return;
        }

        if vote.committed {
            self.reset_as_follower(&mut state);
        } else {
            self.back_off_for_election(&mut state);
        }
    }

    /// Records that this voter, ranked `own`, has granted a pre-vote to `rival`.
    ///
    /// A pre-vote is not exclusive. If two voters with equal logs campaign within one round trip,
    /// each grants the other's, and both would start the next term and vote for themselves. Here
    /// both compare the same two ranks, so only the lower one stops campaigning, and
    /// `RaftPeer::pre_vote` then discards the grant that is on its way to it. A voter that is not
    /// campaigning yields too, so that its own timer does not interrupt the rival's election.
    pub(crate) fn on_pre_vote_granted(&self, own: Rank, rival: Rank) {
        let mut state = lock(&self.state);
        let outranks_rival = state.is_campaigning && own > rival;
        if !outranks_rival && !state.has_yielded {
            state.has_yielded = true;
            self.back_off_for_election(&mut state);
        }
    }

    /// Gives an election that another voter has begun its usual time.
    pub(crate) fn wait_for_election(&self) {
        self.back_off_for_election(&mut lock(&self.state));
    }

    /// Records that this leader steps aside because it is stalled. If its successor is stalled too,
    /// the two could otherwise elect each other in turns.
    pub(crate) fn on_stalled(&self) {
        lock(&self.state).stalled_at = Some(Instant::now());
    }

    /// Returns whether the leader's lease is still running, in which case candidates are refused.
    pub(crate) fn has_leader(&self) -> bool {
        let state = lock(&self.state);
        let is_recent = |contact: Heartbeat| contact.at.elapsed() < self.lease(&state);
        state.contact.is_some_and(is_recent)
    }

    /// Returns whether this voter may send pre-votes and count their responses.
    pub(crate) fn is_campaigning(&self) -> bool {
        lock(&self.state).is_campaigning
    }

    /// Returns whether the election of `term` is still open, as far as this voter knows.
    pub(crate) fn is_undecided(&self, term: u64) -> bool {
        let state = lock(&self.state);
        state.term == term && state.leaderless_terms > 0
    }

    /// Returns the current lease: the decayed extension, but at least the configured one.
    fn lease(&self, state: &TimerState) -> Duration {
        let extended = state.extended_lease.map(|(lease, since)| {
            let half_lives = since.elapsed().div_duration_f64(LEASE_HALF_LIFE);
            lease.mul_f64((-half_lives).exp2())
        });
        extended.unwrap_or_default().max(self.timing.lease())
    }

    /// Extends the lease after a live leader was unresponsive for `pause`, so that the next such
    /// pause causes no election.
    ///
    /// A gap below one and a half leases is ignored, because no follower campaigns that early. So
    /// is one above the longest lease: an extension would not cover it, and would only delay the
    /// detection of a real crash.
    fn learn_pause(&self, state: &mut TimerState, pause: Duration) {
        let longest = self.timing.lease_max();
        if (self.timing.lease() * 3 / 2..=longest).contains(&pause) {
            let lease = self.lease(state).max(pause * 3 / 2).min(longest);
            tracing::debug!(?pause, ?lease, "the leader paused; extending its lease");
            state.extended_lease = Some((lease, Instant::now()));
        }
    }

    fn reset_as_follower(&self, state: &mut TimerState) {
        let was_stalled = state
            .stalled_at
            .is_some_and(|at| at.elapsed() < DEFERENCE_TTL);
        let deference = if was_stalled {
            self.timing.lease_max()
        } else {
            Duration::ZERO
        };

        state.deadline = Instant::now() + self.lease(state) + state.jitter + deference;
        state.leaderless_terms = 0;
        state.is_campaigning = false;
        state.has_yielded = false;
    }

    /// Stops campaigning, and postpones the next round so that a running election can finish. The
    /// wait doubles with each term that has ended without a leader, up to `BACKOFF_STEPS_MAX`
    /// times.
    fn back_off_for_election(&self, state: &mut TimerState) {
        let failed_terms = state.leaderless_terms.saturating_sub(1);
        let doublings = failed_terms.min(BACKOFF_STEPS_MAX);
        let wait = self.timing.election_duration() * (1 << doublings);
        state.deadline = Instant::now() + random_up_to_twice(wait);
        state.is_campaigning = false;
    }

    /// Returns when to check the deadline next. A heartbeat that ends a long wait for an election
    /// moves the deadline earlier, but never to less than one lease ahead. A task that sleeps for
    /// at most one lease therefore misses no deadline, and heartbeats need not wake it.
    fn next_check(&self) -> Instant {
        let deadline = lock(&self.state).deadline;
        deadline.min(Instant::now() + self.timing.lease())
    }

    fn is_due(&self) -> bool {
        lock(&self.state).deadline <= Instant::now()
    }

    /// Returns the leader's last heartbeat and marks it as pinged. Returns `None` if there is none,
    /// or if it is already marked.
    fn take_unpinged(&self) -> Option<Heartbeat> {
        let mut state = lock(&self.state);
        let last = state.contact.as_mut().filter(|last| !last.is_pinged)?;
        last.is_pinged = true;
        Some(*last)
    }

    /// Begins a round of pre-votes.
    ///
    /// Rounds need no backoff: a pre-vote writes nothing, and its late response counts for the
    /// round that is running by then.
    fn begin_round(&self) {
        let mut state = lock(&self.state);
        state.jitter = random_up_to_twice(self.timing.lease() / 2);
        state.deadline = Instant::now() + state.jitter;
        state.is_campaigning = true;
    }
}

/// Returns a random duration between `min` and twice `min`.
fn random_up_to_twice(min: Duration) -> Duration {
    Runtime::thread_rng().random_range(min..2 * min)
}

/// Starts a round of pre-votes whenever the timer expires, until the voter is gone.
pub(crate) async fn run_election_timer(raft: Weak<Raft>, timer: Arc<ElectionTimer>) {
    loop {
        sleep_until(timer.next_check()).await;
        let Some(raft) = raft.upgrade() else { return };

        if raft.is_leader() {
            timer.reset_as_follower(&mut lock(&timer.state));
        }
        if !timer.is_due() {
            continue;
        }

        // Wait for the core, which handles nothing while it fsyncs a vote. Rounds that queued up
        // behind the fsync would disrupt the very election that the vote belongs to.
        let wait_for_core = raft.core.with_raft_state(|_| ());
        let Some(Ok(())) = raft.call(wait_for_core).await else {
            return;
        };
        // A heartbeat or a vote may have moved the deadline during that wait.
        if !timer.is_due() {
            continue;
        }

        timer.begin_round();
        suspect_leader(&raft).await;
        let is_pre_vote = true;
        raft.call(raft.core.trigger().elect(is_pre_vote)).await;
    }
}

/// Prepares this voter for an election, its own or another's, after the leader's lease has expired.
pub(crate) async fn suspect_leader(raft: &Raft) {
    ping_leader(raft);
    end_core_lease(raft).await;
}

/// Pings the suspected leader. A restarted process cannot respond on the old connection, so a
/// response proves that the leader was merely paused, even if it has been replaced by then.
fn ping_leader(raft: &Raft) {
    let Some(last) = raft.election.take_unpinged() else {
        return;
    };

    let links = raft.links.clone();
    let timer = raft.election.clone();
    raft.links.context.spawn(async move {
        if is_responsive(&links, last.leader).await {
            timer.learn_pause(&mut lock(&timer.state), last.at.elapsed());
        }
    });
}

/// Ends the long lease that openraft grants to the leader, which would block pre-votes and votes
/// in both directions.
///
/// A transfer of leadership is openraft's only way to end it. One that names the leader as its own
/// successor has no other effect here, and none at all if the vote has changed meanwhile.
async fn end_core_lease(raft: &Raft) {
    let is_for_other_leader = |vote: &Vote| vote.committed && vote.node != raft.local_id;
    if let Some(vote) = raft.log.vote().filter(is_for_other_leader) {
        let request = TransferLeaderRequest::new(to_raft_vote(vote), vote.node.as_u64(), None);
        raft.call(raft.core.handle_transfer_leader(request)).await;
    }
}

#[cfg(test)]
mod tests;
