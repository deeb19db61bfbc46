//! Decides whether a command that exits with 0 after a termination signal was cut short, or has
//! handled the signal and carried on. Only in the second case may its descendants stay.

use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use raft_once::internal::supervisor::{Process, ProcessEntry};

use super::descendants::Descendants;

/// A command that runs for this long after a signal has handled it, as with a reload. This does not
/// apply to SIGTERM, after which a graceful shutdown can take any time.
const CARRY_ON_INTERVAL: Duration = Duration::from_secs(1);

/// How long helpers that end with the command, such as a `tee`, get to do so by themselves. It is
/// shorter than after a failure, because the sender of the signal is waiting.
pub(super) const HELPER_TIMEOUT: Duration = Duration::from_millis(250);

/// The latest termination signal that the command received.
#[derive(Clone, Copy)]
pub(super) struct Interruption {
    pub(super) signal: Signal,
    /// Whether this or an earlier signal was SIGTERM or SIGINT, which never request a reload.
    pub(super) is_stop: bool,
    at: Instant,
    /// Separates the processes that were started before the signal from those started after it. If
    /// it is unknown, all count as started before.
    boundary: Option<Process>,
}

impl Interruption {
    /// Records a signal that is about to be forwarded. After a SIGTERM, the recorded signal stays
    /// SIGTERM, whichever signals follow.
    pub(super) fn now(signal: Signal, earlier: Option<Self>) -> Self {
        let had_sigterm = earlier.is_some_and(|it| it.signal == Signal::SIGTERM);
        let is_stop = matches!(signal, Signal::SIGTERM | Signal::SIGINT);
        Self {
            signal: if had_sigterm { Signal::SIGTERM } else { signal },
            is_stop: is_stop || earlier.is_some_and(|it| it.is_stop),
            at: Instant::now(),
            boundary: Process::now(),
        }
    }

    /// Returns whether the command, which has just exited with 0, has left work unfinished.
    pub(super) async fn has_cut_short(self, descendants: &Descendants) -> bool {
        if self.signal != Signal::SIGTERM && self.at.elapsed() >= CARRY_ON_INTERVAL {
            return false;
        }

        // A process that was started after the signal may stay, because the command started it in
        // spite of the signal. An older one that keeps running is unfinished work.
        let is_later =
            move |entry: &ProcessEntry| self.boundary.is_some_and(|it| entry.process > it);
        !descendants.settle(HELPER_TIMEOUT, is_later).await
    }
}
