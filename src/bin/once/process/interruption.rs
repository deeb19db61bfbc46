//! Decides whether a command that exits with 0 after a termination signal was cut short, or has
//! handled the signal and carried on. Only in the second case may its descendants stay.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use raft_once::internal::supervisor::{Process, Work};

use super::descendants::reap;

/// A command that runs for this long after a signal has handled it, as with a reload. This does not
/// apply to SIGTERM, after which a graceful shutdown can take any time.
const CARRY_ON_INTERVAL: Duration = Duration::from_secs(1);

/// How long helpers that end with the command, such as a `tee`, get to do so by themselves.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(250);
const SETTLE_INTERVAL: Duration = Duration::from_millis(25);

/// The latest termination signal that the command received.
#[derive(Clone, Copy)]
pub(super) struct Interruption {
    pub(super) signal: Signal,
    at: Instant,
    /// Later processes were started in spite of the signal. If it is unknown, none was.
    boundary: Option<Process>,
}

impl Interruption {
    /// Records a signal that is about to be forwarded. No later signal takes back a SIGTERM.
    pub(super) fn now(signal: Signal, earlier: Option<Self>) -> Self {
        let sigterm = earlier.filter(|it| it.signal == Signal::SIGTERM);
        Self {
            signal: sigterm.map_or(signal, |_| Signal::SIGTERM),
            at: Instant::now(),
            boundary: Process::now(),
        }
    }

    /// Returns whether the command, which has just exited with 0, has left work unfinished.
    pub(super) async fn has_cut_short(self, work: &Work) -> bool {
        if self.signal != Signal::SIGTERM && self.at.elapsed() >= CARRY_ON_INTERVAL {
            return false;
        }
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let is_later = |process| self.boundary.is_some_and(|boundary| process > boundary);
        loop {
            reap();
            if work.running().iter().all(|entry| is_later(entry.process)) {
                return false;
            }
            if Instant::now() >= deadline {
                return true;
            }
            tokio::time::sleep(SETTLE_INTERVAL).await;
        }
    }
}
