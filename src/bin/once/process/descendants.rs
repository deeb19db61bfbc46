//! Adopts, stops and reaps the descendants of the user's command.
//!
//! A process group cannot identify them, because the command shares the group of `once` for the
//! sake of the terminal, and because `setsid` and `timeout` leave it. Instead, `once` becomes a
//! subreaper, which makes it the parent of every orphan below it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use raft_once::internal::supervisor::{Work, describe, has_proc};
use rustix::io::Errno;
use rustix::process::{WaitId, WaitIdOptions, WaitOptions, wait, waitid};

/// How long the descendants of an interrupted command get between SIGTERM and SIGKILL. It leaves
/// time to record the outcome within the 10 s that `docker stop` allows.
const GRACE_TIMEOUT: Duration = Duration::from_secs(8);

/// How long killed processes may take to exit before the wait for them is reported.
const KILL_NOTICE_DELAY: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub(super) struct Descendants {
    pub(super) work: Arc<Work>,
    /// Whether every child of this process belongs to the work and can be found.
    owns_all_children: bool,
}

impl Descendants {
    /// Starts tracking. Call this before the command is spawned.
    pub(super) fn track() -> Self {
        // If this fails, orphans are out of reach, as on other systems.
        #[cfg(target_os = "linux")]
        let _ = nix::sys::prctl::set_child_subreaper(true);
        let has_children = has_children();
        Self {
            work: Arc::new(Work::adopted(has_children)),
            owns_all_children: !has_children,
        }
    }

    /// Begins the stop. Work that was suspended when its lock was lost gets no time to clean up,
    /// because the next holder may be running already.
    pub(super) fn stop(&self, is_guarded: bool) {
        if !is_guarded && self.work.is_suspended() {
            self.work.stop(Signal::SIGKILL);
        } else {
            self.work.stop(Signal::SIGTERM);
        }
    }

    /// Kills what is left at `deadline`. Uses a thread, because the deadline must hold even if the
    /// runtime is delayed.
    pub(super) fn kill_at(&self, deadline: Instant) {
        let work = self.work.clone();
        let kill = move || work.wait_blocking(deadline, || false);
        if std::thread::Builder::new().spawn(kill).is_err() {
            self.work.kill_promptly();
        }
    }

    /// Waits until a stop has ended all processes. The command must have been reaped, or its exit
    /// status would be lost.
    pub(super) async fn wait(&self, note: impl Fn(&str)) {
        let (this, deadline) = (self.clone(), Instant::now() + GRACE_TIMEOUT);
        let mut reaping = tokio::task::spawn_blocking(move || {
            this.work.wait_blocking(deadline, || {
                reap();
                // Unlike a scan, the kernel knows for certain whether any child is left.
                this.owns_all_children && has_proc() && has_children()
            });
        });
        let notice_delay = GRACE_TIMEOUT + KILL_NOTICE_DELAY;
        if (tokio::time::timeout(notice_delay, &mut reaping).await).is_err() {
            note(&format!(
                "waiting for processes of the command that cannot be killed, because they run as \
                 another user or hang in the kernel: end {}",
                describe(&self.work.running())
            ));
            let _ = reaping.await;
        }
    }
}

/// Reaps the children that have exited.
pub(super) fn reap() {
    while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
}

fn has_children() -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    !matches!(waitid(WaitId::All, options), Err(Errno::CHILD))
}
