//! Decides when this node stops relying on a quorum for decided values, and reads them from single
//! voters instead (`lookup` and `reload`). Such an *outage* has two signs:
//!
//! - The subscription has had no quorum for `OUTAGE_DELAY`.
//! - The quorum has *stalled*: a handle or a call has waited that long for a slot that is not
//!   online, and nothing that needs a quorum has succeeded on this node meanwhile. A subscription
//!   has a quorum as soon as enough voters are connected, so one that keeps crashing or pausing hides
//!   the first sign although no read barrier ever passes. If one passes about once a second, a
//!   handle can need several of them, so after a `LONG_WAIT` a shorter silence is enough.
//!
//! An ordinary election is shorter than the delay, and an overloaded node still gets responses, so
//! neither is an outage. While nothing waits, no timer runs.

use std::convert::Infallible;
use std::future::pending;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};

use super::Client;
use crate::engine::node_state::State;
use crate::executor::sleep;
use crate::sync::lock;

/// How long a sign must last. That outlasts an election at the default timing.
pub(super) const OUTAGE_DELAY: Duration = Duration::from_secs(1);

/// A handle that has waited this long needs only `SHORT_SILENCE` since the last success. Together,
/// they leave time for a check and a lookup within the 3 s of P13.
const LONG_WAIT: Duration = Duration::from_secs(2);

/// A busy node in a healthy cluster gets responses more often, even while its handles wait.
const SHORT_SILENCE: Duration = Duration::from_millis(500);

/// How often a node checks for a stall while something may be waiting. A check can visit every view,
/// so it does not follow each event.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Collects the signs of a stall, and publishes whether there is an outage.
#[derive(Default)]
pub(super) struct Outage {
    is_ongoing: watch::Sender<bool>,
    /// When something that needs a quorum last succeeded.
    last_success_at: Mutex<Option<Instant>>,
    /// The number of calls that have waited for `OUTAGE_DELAY`.
    overdue_calls: AtomicUsize,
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

    /// Records a response that only a quorum can give.
    pub(super) fn record_success(&self) {
        *lock(&self.last_success_at) = Some(Instant::now());
    }

    /// Resumes the checks, because a view may have begun to wait for its subscription.
    pub(super) fn resume_checks(&self) {
        self.has_waiter.notify_one();
    }

    /// Counts a call as waiting for a slot, until this future is dropped. A call that subscribes to
    /// its slot does not need this, because its view counts.
    pub(super) async fn count_call(&self) -> Infallible {
        sleep(OUTAGE_DELAY).await;

        self.overdue_calls.fetch_add(1, Ordering::Relaxed);
        let _overdue = OverdueCall(self);
        self.resume_checks();
        pending().await
    }
}

struct OverdueCall<'a>(&'a Outage);

impl Drop for OverdueCall<'_> {
    fn drop(&mut self) {
        self.0.overdue_calls.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Publishes the start and the end of each outage, for the lifetime of the node.
pub(super) async fn run_outage_detection(client: Arc<Client>) {
    let is_ongoing = &client.views.outage().is_ongoing;
    loop {
        tokio::select! {
            biased;
            () = wait_until_subscription_is_lost(&client) => {}
            () = wait_for_stall(&client) => {}
        }
        is_ongoing.send_replace(true);

        wait_for_recovery(&client).await;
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

async fn wait_for_stall(client: &Client) {
    loop {
        match check(client) {
            Verdict::Stalled => return,
            Verdict::TooEarly => {}
            Verdict::NothingWaits => client.views.outage().has_waiter.notified().await,
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// Waits until the subscription has a quorum that is not stalled.
async fn wait_for_recovery(client: &Client) {
    loop {
        client.state.wait_until(State::has_subscription).await;
        if check(client) != Verdict::Stalled {
            return;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

fn check(client: &Client) -> Verdict {
    let outage = client.views.outage();
    let observation = Observation {
        last_success_at: *lock(&outage.last_success_at),
        is_overloaded: client.admission.has_moving_backlog(),
        has_overdue_call: outage.overdue_calls.load(Ordering::Relaxed) > 0,
    };
    observation.judge(|| client.views.oldest_wait(), Instant::now())
}

/// What shows whether the quorum has stalled, apart from the views.
#[derive(Clone, Copy)]
struct Observation {
    last_success_at: Option<Instant>,
    /// Whether requests wait for admission although they are being served. Stale reads can do that
    /// without any response from a quorum.
    is_overloaded: bool,
    has_overdue_call: bool,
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
    /// being served never calls it.
    fn judge(self, oldest_wait: impl FnOnce() -> Option<Instant>, now: Instant) -> Verdict {
        let is_recent = |at: Instant| now < at + OUTAGE_DELAY;
        let has_succeeded_within = |time| self.last_success_at.is_some_and(|at| now < at + time);
        if self.is_overloaded || has_succeeded_within(SHORT_SILENCE) {
            return Verdict::TooEarly;
        }

        if has_succeeded_within(OUTAGE_DELAY) {
            return match oldest_wait() {
                Some(since) if now >= since + LONG_WAIT => Verdict::Stalled,
                _ => Verdict::TooEarly,
            };
        }

        if self.has_overdue_call {
            return Verdict::Stalled;
        }

        match oldest_wait() {
            None => Verdict::NothingWaits,
            Some(since) if is_recent(since) => Verdict::TooEarly,
            Some(_) => Verdict::Stalled,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUIET: Observation = Observation {
        last_success_at: None,
        is_overloaded: false,
        has_overdue_call: false,
    };

    #[test]
    fn view_must_wait_for_the_whole_delay() {
        let since = Instant::now();
        let after = |elapsed| QUIET.judge(|| Some(since), since + elapsed);

        assert_eq!(after(OUTAGE_DELAY / 2), Verdict::TooEarly);
        assert_eq!(after(OUTAGE_DELAY), Verdict::Stalled);
        assert_eq!(QUIET.judge(|| None, since), Verdict::NothingWaits);
    }

    #[test]
    fn occasional_success_does_not_hide_a_long_wait() {
        let since = Instant::now();
        let after = |waited, silence| {
            let observation = Observation {
                last_success_at: Some(since + waited - silence),
                has_overdue_call: true,
                ..QUIET
            };
            observation.judge(|| Some(since), since + waited)
        };

        assert_eq!(after(LONG_WAIT, SHORT_SILENCE), Verdict::Stalled);
        assert_eq!(after(OUTAGE_DELAY, SHORT_SILENCE), Verdict::TooEarly);
        assert_eq!(after(LONG_WAIT, SHORT_SILENCE / 2), Verdict::TooEarly);
    }

    #[test]
    fn node_that_is_being_served_has_no_stall_and_visits_no_view() {
        let now = Instant::now();
        let judge = |observation: Observation, now| observation.judge(|| unreachable!(), now);
        let overdue = Observation {
            has_overdue_call: true,
            ..QUIET
        };
        let overloaded = Observation {
            is_overloaded: true,
            ..overdue
        };
        let served = Observation {
            last_success_at: Some(now),
            ..overdue
        };

        assert_eq!(judge(overloaded, now), Verdict::TooEarly);
        assert_eq!(judge(served, now + SHORT_SILENCE / 2), Verdict::TooEarly);
        assert_eq!(judge(served, now + OUTAGE_DELAY), Verdict::Stalled);
    }
}
