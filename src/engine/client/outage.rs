//! Decides when this node stops relying on a quorum for decided values, and reads them from single
//! voters instead (`lookup` and `reload`). Such an *outage* has two signs:
//!
//! - The subscription has had no quorum for `OUTAGE_DELAY`.
//! - The quorum has *stalled*: a handle or a call has waited for `STALL_DELAY` for a slot that is
//!   not online, and nothing that needs a quorum has succeeded on this node meanwhile. A
//!   subscription has a quorum as soon as enough voters are connected, so one that keeps crashing
//!   or pausing hides the first sign although no read barrier ever passes. It can also let a
//!   request through about once a second, while a slot needs several. After a `LONG_WAIT`, such
//!   *sporadic* successes therefore no longer count.
//!
//! The delays outlast an ordinary election and a read with the longest supported round trips. An
//! overloaded node still gets responses, and nothing stalls while a slow download is awaited
//! (`awaited_download`). A slot that waits for several of these in a row can still cause a short
//! outage, whose lookups were not needed. While nothing waits, no timer runs.

use std::convert::Infallible;
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::Client;
use super::awaited_download::AwaitedDownload;
use crate::engine::node_state::State;
use crate::executor::sleep;
use crate::sync::lock;

/// How long the subscription must lack a quorum. That outlasts an election at the default timing.
pub(super) const OUTAGE_DELAY: Duration = Duration::from_secs(1);

/// How long a slot must wait without any success. That is the idle timeout of a link, after which
/// the subscription leaves a dead voter anyway. It also outlasts a read on the slowest supported
/// links, which takes three round trips of 400 ms: to a follower, to the leader and to its quorum.
const STALL_DELAY: Duration = Duration::from_millis(1_500);

/// How long a view counts as having waited when it goes offline. It may have missed a decision for
/// the 1.5 s in which its link timed out, so the whole `STALL_DELAY` and a check would exceed the
/// 3 s of P13.
pub(super) const OFFLINE_HEAD_START: Duration = CHECK_INTERVAL;

/// How long a slot must wait beside sporadic successes. That outlasts two of the slowest reads,
/// because a new handle first waits for the read in flight. It leaves time for a check within the
/// 3 s of P13.
const LONG_WAIT: Duration = Duration::from_millis(2_500);

/// Successes are sporadic until they have continued for this long without a gap of this length. A
/// busy node in a healthy cluster has such gaps only on slow links, which it cannot tell from a
/// voter that keeps pausing.
const SPORADIC_GAP: Duration = Duration::from_millis(500);

/// How often a node checks for a stall while something may be waiting. A check can visit every view,
/// so it does not follow each event.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Collects the signs of a stall, and publishes whether there is an outage.
#[derive(Default)]
pub(super) struct Outage {
    is_ongoing: watch::Sender<bool>,
    /// The latest successes of requests that need a quorum.
    streak: Mutex<Option<Streak>>,
    /// The number of calls that have waited for `STALL_DELAY`.
    overdue_calls: AtomicUsize,
    /// The number of calls that have waited for `LONG_WAIT`.
    long_overdue_calls: AtomicUsize,
    /// Notified when something begins to wait, which resumes the checks.
    has_waiter: Notify,
}

impl Outage {
    pub(super) async fn wait_for_start(&self) {
        self.wait_until_ongoing_is(true).await;
    }

    pub(super) async fn wait_for_end(&self) {
        self.wait_until_ongoing_is(false).await;
    }

    async fn wait_until_ongoing_is(&self, expected: bool) {
        let mut is_ongoing = self.is_ongoing.subscribe();
        // This cannot fail, because `self` owns the sender.
        let _ = is_ongoing.wait_for(|current| *current == expected).await;
    }

    /// Records a response that only a quorum can give, or the progress of a slow download.
    pub(super) fn record_success(&self) {
        let mut streak = lock(&self.streak);
        *streak = Some(Streak::after_success(*streak, Instant::now()));
    }

    /// Resumes the checks, because a view may have begun to wait for its subscription.
    pub(super) fn resume_checks(&self) {
        self.has_waiter.notify_one();
    }

    /// Counts a call as waiting for a slot, until this future is dropped. A call that subscribes to
    /// its slot does not need this, because its view counts.
    pub(super) async fn count_call(&self) -> Infallible {
        sleep(STALL_DELAY).await;
        let _overdue = CountedCall::new(&self.overdue_calls);
        self.resume_checks();

        sleep(LONG_WAIT - STALL_DELAY).await;
        let _long_overdue = CountedCall::new(&self.long_overdue_calls);
        pending().await
    }
}

/// Adds one to a counter until it is dropped.
struct CountedCall<'a>(&'a AtomicUsize);

impl<'a> CountedCall<'a> {
    fn new(counter: &'a AtomicUsize) -> Self {
        counter.fetch_add(1, Ordering::Relaxed);
        Self(counter)
    }
}

impl Drop for CountedCall<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Successes that followed each other within `SPORADIC_GAP`.
#[derive(Clone, Copy)]
struct Streak {
    first_at: Instant,
    last_at: Instant,
}

impl Streak {
    fn after_success(previous: Option<Self>, now: Instant) -> Self {
        let continued = previous.filter(|streak| now < streak.last_at + SPORADIC_GAP);
        Self {
            first_at: continued.map_or(now, |streak| streak.first_at),
            last_at: now,
        }
    }

    fn is_sporadic(self, now: Instant) -> bool {
        self.last_at < self.first_at + SPORADIC_GAP || now >= self.last_at + SPORADIC_GAP
    }
}

/// Publishes the start and the end of each outage, for the lifetime of the node.
pub(super) async fn run_outage_detection(client: Arc<Client>) {
    let is_ongoing = &client.views.outage().is_ongoing;
    let mut download = AwaitedDownload::default();

    loop {
        tokio::select! {
            biased;
            () = wait_until_subscription_is_lost(&client) => {}
            () = wait_for_stall(&client, &mut download) => {}
        }
        is_ongoing.send_replace(true);

        wait_for_recovery(&client, &mut download).await;
        is_ongoing.send_replace(false);
    }
}

/// Waits until the subscription has had no quorum for `OUTAGE_DELAY` without interruption.
async fn wait_until_subscription_is_lost(client: &Client) {
    let state = &client.state;
    loop {
        state.wait_until(|state| !state.has_subscription()).await;

        let has_returned = state.wait_until(State::has_subscription);
        if timeout(OUTAGE_DELAY, has_returned).await.is_err() {
            return;
        }
    }
}

async fn wait_for_stall(client: &Client, download: &mut AwaitedDownload) {
    loop {
        count_download(client, download);
        match check(client, download) {
            Verdict::Stalled => return,
            Verdict::TooEarly => {}
            Verdict::NothingWaits => client.views.outage().has_waiter.notified().await,
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Waits until the subscription has a quorum that is not stalled.
async fn wait_for_recovery(client: &Client, download: &mut AwaitedDownload) {
    let counts_downloads = download.record_outage();
    loop {
        client.state.wait_until(State::has_subscription).await;

        if counts_downloads {
            count_download(client, download);
        }
        if check(client, download) != Verdict::Stalled {
            return;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Records the progress of a slow download. That is also a success, which bridges the time until
/// the next download counts as slow. The response to a lookup is no download.
fn count_download(client: &Client, awaited: &mut AwaitedDownload) {
    if let Some(download) = client.links.slow_download() {
        awaited.record_progress(download);
        client.views.outage().record_success();
    }
}

fn check(client: &Client, download: &AwaitedDownload) -> Verdict {
    if download.is_pending() {
        return Verdict::TooEarly;
    }

    let outage = client.views.outage();
    let observation = Observation {
        streak: *lock(&outage.streak),
        is_overloaded: client.admission.has_moving_backlog(),
        has_overdue_call: outage.overdue_calls.load(Ordering::Relaxed) > 0,
        has_long_overdue_call: outage.long_overdue_calls.load(Ordering::Relaxed) > 0,
    };
    observation.judge(|| client.views.oldest_wait(), Instant::now())
}

/// What shows whether the quorum has stalled, apart from the views.
#[derive(Clone, Copy)]
struct Observation {
    streak: Option<Streak>,
    /// Whether requests wait for admission although they are being served. Stale reads can do that
    /// without any response from a quorum.
    is_overloaded: bool,
    has_overdue_call: bool,
    has_long_overdue_call: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Stalled,
    /// Something may be waiting, but not for long enough.
    TooEarly,
    NothingWaits,
}

impl Observation {
    /// Judges whether the quorum has stalled. `oldest_wait` visits every view, so a node that is
    /// being served steadily never calls it.
    fn judge(self, oldest_wait: impl FnOnce() -> Option<Instant>, now: Instant) -> Verdict {
        let recent = (self.streak).filter(|streak| now < streak.last_at + STALL_DELAY);
        if self.is_overloaded || recent.is_some_and(|streak| !streak.is_sporadic(now)) {
            return Verdict::TooEarly;
        }

        let (wait_max, has_call_waited_longer) = match recent {
            Some(_) => (LONG_WAIT, self.has_long_overdue_call),
            None => (STALL_DELAY, self.has_overdue_call),
        };
        if has_call_waited_longer {
            return Verdict::Stalled;
        }

        match oldest_wait() {
            Some(since) if now >= since + wait_max => Verdict::Stalled,
            None if !self.has_overdue_call => Verdict::NothingWaits,
            _ => Verdict::TooEarly,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUIET: Observation = Observation {
        streak: None,
        is_overloaded: false,
        has_overdue_call: false,
        has_long_overdue_call: false,
    };

    /// Returns the streak after a success every `interval`, from `start` up to `end`.
    fn successes(start: Instant, end: Instant, interval: Duration) -> Option<Streak> {
        let times = (0..).map(|n| start + n * interval);
        times
            .take_while(|at| *at <= end)
            .fold(None, |streak, at| Some(Streak::after_success(streak, at)))
    }

    #[test]
    fn view_must_wait_for_the_whole_delay() {
        let since = Instant::now();
        let after = |elapsed| QUIET.judge(|| Some(since), since + elapsed);

        assert_eq!(after(Duration::from_millis(3 * 400)), Verdict::TooEarly);
        assert_eq!(after(STALL_DELAY), Verdict::Stalled);
        assert_eq!(QUIET.judge(|| None, since), Verdict::NothingWaits);
    }

    #[test]
    fn sporadic_successes_hide_only_a_short_wait() {
        let since = Instant::now();

        for interval in [500, 800, 1_200].map(Duration::from_millis) {
            let after = |waited| {
                let streak = successes(since, since + waited, interval);
                Observation { streak, ..QUIET }.judge(|| Some(since), since + waited)
            };
            assert_eq!(after(Duration::from_millis(6 * 400)), Verdict::TooEarly);
            assert_eq!(after(LONG_WAIT), Verdict::Stalled);
        }
    }

    #[test]
    fn sporadic_successes_hide_only_a_short_call() {
        let now = Instant::now();
        let judge = |has_overdue_call, has_long_overdue_call| {
            let observation = Observation {
                streak: Some(Streak::after_success(None, now)),
                has_overdue_call,
                has_long_overdue_call,
                ..QUIET
            };
            observation.judge(|| None, now)
        };

        assert_eq!(judge(false, false), Verdict::NothingWaits);
        assert_eq!(judge(true, false), Verdict::TooEarly);
        assert_eq!(judge(true, true), Verdict::Stalled);
    }

    #[test]
    fn node_that_is_being_served_has_no_stall_and_visits_no_view() {
        let start = Instant::now();
        let now = start + LONG_WAIT;
        let judge = |observation: Observation, now| observation.judge(|| unreachable!(), now);
        let overdue = Observation {
            has_overdue_call: true,
            has_long_overdue_call: true,
            ..QUIET
        };
        let overloaded = Observation {
            is_overloaded: true,
            ..overdue
        };
        let served = Observation {
            streak: successes(start, now, SPORADIC_GAP / 2),
            ..overdue
        };

        assert_eq!(judge(overloaded, now), Verdict::TooEarly);
        assert_eq!(judge(served, now + SPORADIC_GAP / 2), Verdict::TooEarly);
        assert_eq!(judge(served, now + SPORADIC_GAP), Verdict::Stalled);
    }
}
