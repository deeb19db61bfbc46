//! The time by which the leader judges. One clock that is wrong decides nothing: voters compare
//! theirs, and use the time of the majority if their own is far from it.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures::future::join_all;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use crate::clock::Clock;
use crate::engine::protocol::{Ask, Request, Response};
use crate::engine::server::request_queue::RequestQueue;
use crate::engine::server::{ATTEMPT, Server};
use crate::id::NodeId;
use crate::sync::lock;

/// How often voters compare their clocks.
const COMPARE_EVERY: Duration = Duration::from_secs(10);

/// The pause after a comparison that failed. A leader that knows no time answers no question about
/// tasks and jobs.
const COMPARE_AGAIN_AFTER: Duration = Duration::from_millis(200);

/// A clock that differs by more from the others' is reported, in milliseconds.
const REPORTED_MS: i64 = 1_000;

/// A clock that differs by more from the others' is not used, in milliseconds.
pub(crate) const WRONG_MS: u64 = 60_000;

pub(crate) struct AgreedTime {
    clock: Clock,
    agreed: Mutex<Option<Agreed>>,
    /// Told when the own clock has jumped since the last comparison.
    jumped: Arc<Notify>,
}

#[derive(Clone, Copy)]
struct Agreed {
    /// When the clocks were compared last.
    at: Instant,
    /// What the own clock said then, in milliseconds since 1970.
    own_ms: u64,
    /// What the majority had then.
    ms: u64,
    /// How much later it may be in truth: of two clocks nobody knows which one is right.
    doubt_ms: u64,
}

impl AgreedTime {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            agreed: Mutex::default(),
            jumped: Arc::default(),
        }
    }

    fn agreed(&self) -> Option<Agreed> {
        *lock(&self.agreed)
    }

    /// Milliseconds since 1970. `None` until the clocks were compared, and compared again after a
    /// jump: somebody has set the clock, or the machine has slept. [`Instant`] stands still then.
    pub(crate) fn now_ms(&self) -> Option<u64> {
        let (own, agreed) = (self.clock.now_ms(), self.agreed()?);
        if own.abs_diff(agreed.own_ms + agreed.since_ms()) > WRONG_MS {
            self.jumped.notify_one();
            return None;
        }
        let expected = agreed.now_ms();
        Some(if own.abs_diff(expected) > WRONG_MS {
            expected
        } else {
            own
        })
    }

    /// The same, but the latest that it can be. What ends now expires by it: an action that
    /// runs again too early would be worse than one that stays too long.
    pub(super) fn latest_ms(&self) -> Option<u64> {
        Some(self.now_ms()?.saturating_add(self.agreed()?.doubt_ms))
    }

    /// Takes in how far the clocks of a majority are ahead of the own one, which is among them.
    /// Returns how far the majority is.
    fn compare(&self, ahead_ms: Vec<i64>) -> i64 {
        let own = self.clock.now_ms();
        let sure = self.agreed().filter(|agreed| agreed.doubt_ms == 0);
        let last = sure.map(|agreed| offset(agreed.now_ms(), own));
        let (ahead, doubt_ms) = majority(ahead_ms, last);
        let agreed = Agreed {
            at: Instant::now(),
            own_ms: own,
            ms: own.saturating_add_signed(ahead),
            doubt_ms,
        };
        *lock(&self.agreed) = Some(agreed);
        ahead
    }
}

impl Agreed {
    fn since_ms(self) -> u64 {
        self.at.elapsed().as_millis() as u64
    }

    fn now_ms(self) -> u64 {
        self.ms + self.since_ms()
    }
}

fn offset(theirs: u64, own: u64) -> i64 {
    i64::try_from(i128::from(theirs) - i128::from(own)).unwrap_or(i64::MAX)
}

/// The middle offset. If there are two in the middle, this takes the one that is closer to `last`.
/// Without `last`, it takes the earlier one. The second number says how much later the time may
/// be, if the two differ so much that one clock must be wrong.
fn majority(mut ahead_ms: Vec<i64>, last: Option<i64>) -> (i64, u64) {
    ahead_ms.sort_unstable();
    let middle = ahead_ms.len() / 2;
    let Some(&late) = ahead_ms.get(middle) else {
        return (0, 0);
    };
    let early = match ahead_ms.len() % 2 {
        0 => ahead_ms[middle - 1],
        _ => late,
    };
    match last {
        Some(last) if last.abs_diff(late) < last.abs_diff(early) => (late, 0),
        None if early.abs_diff(late) > WRONG_MS => (early, early.abs_diff(late)),
        _ => (early, 0),
    }
}

/// Compares the clocks again and again, and at once when the own clock has jumped, or when the
/// connection to the voters changes.
pub(crate) async fn keep(server: Weak<Server>) {
    let mut reported = 0;
    loop {
        let Some(this) = server.upgrade() else { return };
        let mut touch = this.touch();
        touch.mark_unchanged();
        let compared = compare(&this).await;
        let time = this.voter.get().map(|voter| &voter.leader.time);
        let jumped = time.map_or_else(Arc::default, |time| time.jumped.clone());
        drop(this);
        if let Some(ahead_ms) = compared
            && ahead_ms.abs_diff(reported) > REPORTED_MS.unsigned_abs()
        {
            reported = ahead_ms;
            say(ahead_ms);
        }
        let pause = compared.map_or(COMPARE_AGAIN_AFTER, |_| COMPARE_EVERY);
        tokio::select! {
            () = sleep(pause) => {}
            () = jumped.notified(), if compared.is_some() => {}
            changed = touch.changed() => if changed.is_err() { return },
        }
    }
}

fn say(ahead_ms: i64) {
    let seconds = ahead_ms.unsigned_abs() / 1_000;
    if ahead_ms.abs() <= REPORTED_MS {
        tracing::warn!("the clock of this voter agrees with the others again");
    } else if ahead_ms > 0 {
        tracing::warn!(
            seconds,
            "the clock of this voter is behind the others: set it"
        );
    } else {
        tracing::warn!(
            seconds,
            "the clock of this voter is ahead of the others: set it"
        );
    }
}

/// Returns how far the majority is ahead of the own clock; `None` if no majority answers.
async fn compare(server: &Server) -> Option<i64> {
    let voter = server.voter.get()?;
    let members = voter.raft.status().borrow().members.clone();
    let voters: Vec<NodeId> = members.next_voters().map(|member| member.id).collect();
    let others = voters.iter().filter(|id| **id != server.me);
    let asked = others.map(|id| ask(server, *id));
    let mut ahead_ms: Vec<i64> = join_all(asked).await.into_iter().flatten().collect();
    ahead_ms.push(0);
    let time = &voter.leader.time;
    let is_majority = !voters.is_empty() && ahead_ms.len() > voters.len() / 2;
    is_majority.then(|| time.compare(ahead_ms))
}

/// How far the clock of another voter is ahead.
async fn ask(server: &Server, voter: NodeId) -> Option<i64> {
    let requests: &Arc<RequestQueue> = &server.requests;
    let request = Request::new(Ask::Clock, 0, Instant::now() + ATTEMPT);
    let (sent, since) = (server.clock.now_ms(), Instant::now());
    let answer = timeout(ATTEMPT, requests.ask(voter, &request)).await;
    let half = since.elapsed().as_millis() as u64 / 2;
    match answer {
        Ok(Response::Clock(theirs)) => Some(offset(theirs, sent + half)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::node::tests::tuned::{START_MS, Tuned, clock_from};

    const DAY: i64 = 24 * 3_600_000;

    #[test]
    fn one_wrong_clock_is_outvoted() {
        assert_eq!(majority(vec![0, 3, 33 * DAY], None), (3, 0));
        assert_eq!(
            majority(vec![-33 * DAY, 0, -33 * DAY - 5], None),
            (-33 * DAY, 0)
        );
        // With one of three down: what was known before, or the earlier time.
        assert_eq!(majority(vec![0, -DAY], None), (-DAY, DAY as u64));
        assert_eq!(majority(vec![0, -DAY], Some(-2)), (0, 0));
        assert_eq!(majority(vec![0, DAY], Some(DAY)), (DAY, 0));
        assert_eq!(majority(vec![0, 3], None), (0, 0));
        assert_eq!(majority(vec![0], None), (0, 0));
    }

    #[test]
    fn of_two_clocks_the_later_one_says_when_something_ended_until_a_third_decides() {
        let time = AgreedTime::new(Clock::new(|| 5_000_000_000));
        let latest = || time.latest_ms().map(|ms| ms / 1_000);
        for _ in 0..2 {
            time.compare(vec![0, -DAY]);
            assert_eq!(latest(), Some(5_000_000), "the own clock may be right");
            assert!(time.now_ms() < Some(5_000_000_000 - DAY as u64 + 1_000));
        }
        time.compare(vec![0, -DAY, -DAY]);
        assert_eq!(latest(), Some(5_000_000 - DAY as u64 / 1_000));
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_jump_of_the_clock_the_time_is_unknown_until_clocks_are_compared() {
        let own = Arc::new(AtomicU64::new(5_000_000));
        let clock = own.clone();
        let time = AgreedTime::new(Clock::new(move || clock.load(Ordering::Relaxed)));
        assert_eq!(time.now_ms(), None);
        assert_eq!(time.compare(vec![0, 10, 20]), 10);
        assert_eq!(time.now_ms(), Some(5_000_000));
        own.store(5_000_000 + 33 * DAY as u64, Ordering::Relaxed);
        sleep(Duration::from_secs(7)).await;
        assert_eq!(time.now_ms(), None);
        time.jumped.notified().await;
        // The others do not say so.
        assert_eq!(time.compare(vec![0, -33 * DAY, -33 * DAY]), -33 * DAY);
        assert_eq!(time.now_ms(), Some(5_000_000));
        // Both others say so, too: all were wrong before.
        assert_eq!(time.compare(vec![0, 1, 2]), 1);
        assert_eq!(time.now_ms(), Some(5_000_000 + 33 * DAY as u64));
    }

    #[tokio::test(start_paused = true)]
    async fn time_of_the_majority_goes_on_between_comparisons() {
        let time = AgreedTime::new(clock_from(START_MS));
        time.compare(vec![0, DAY, DAY]);
        sleep(Duration::from_secs(100)).await;
        assert_eq!(time.now_ms(), Some(START_MS + DAY as u64 + 100_000));
    }

    #[tokio::test(start_paused = true)]
    async fn of_two_clocks_the_one_counts_that_is_closer_to_the_last_majority() {
        for (last, chosen) in [(DAY, DAY), (2, 0), (DAY / 2, 0)] {
            let time = AgreedTime::new(clock_from(START_MS));
            time.compare(vec![0, last, last]);
            assert_eq!(time.compare(vec![0, DAY]), chosen, "after {last}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn clock_that_is_off_by_just_what_is_allowed_is_used() {
        let own = Arc::new(AtomicU64::new(START_MS));
        let clock = own.clone();
        let time = AgreedTime::new(Clock::new(move || clock.load(Ordering::Relaxed)));
        time.compare(vec![0, WRONG_MS as i64]);
        own.store(START_MS + WRONG_MS, Ordering::Relaxed);
        assert_eq!(time.now_ms(), Some(START_MS + WRONG_MS));
        assert_eq!(time.latest_ms(), time.now_ms());
    }

    #[tokio::test(start_paused = true)]
    async fn voter_learns_how_far_the_others_are_ahead_and_nothing_without_them() {
        let behind = clock_from(START_MS - DAY as u64);
        let right = clock_from(START_MS);
        let clock = |name| if name == 'a' { &behind } else { &right };
        let voters = Tuned::with("abc", |name, node| node.clock(clock(name).clone())).await;
        // The way of the question is no difference of the clocks.
        voters.set_delay(Duration::from_millis(20));
        let ahead_ms = compare(voters.server('a')).await.unwrap();
        assert!(ahead_ms.abs_diff(DAY) < 5, "{ahead_ms}");
        voters.isolate('a');
        assert_eq!(compare(voters.server('a')).await, None);
    }
}
