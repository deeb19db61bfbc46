//! Adopts, stops and reaps the descendants of the user's command.
//!
//! A process group cannot identify them, because the command shares the group of `once` for the
//! sake of the terminal, and because `setsid` and `timeout` leave it. Instead, `once` becomes a
//! subreaper, which makes it the parent of every orphan below it.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_once::internal::supervisor::{ProcessEntry, ProcessTree, has_proc};
use rustix::io::Errno;
use rustix::process::{WaitId, WaitIdOptions, WaitOptions, wait, waitid};

use super::watcher::Watcher;

/// How long the descendants of an interrupted command get between SIGTERM and SIGKILL. It leaves
/// time to record the outcome within the 10 s that `docker stop` allows.
pub(super) const GRACE_TIMEOUT: Duration = Duration::from_secs(8);

/// How long killed processes may take to exit before the wait for them is reported.
const KILL_NOTICE_DELAY: Duration = Duration::from_secs(2);

/// The processes that the command has started, directly or indirectly.
#[derive(Clone)]
pub(super) struct Descendants {
    pub(super) processes: Arc<ProcessTree>,
    /// Whether every child of this process belongs to the process tree and can be found.
    owns_all_children: bool,
}

impl Descendants {
    /// Starts tracking. Call this before the command is spawned. With `watcher_grace`, also starts
    /// a watcher, which must be dropped as soon as the command has been reaped.
    pub(super) fn track(watcher_grace: Option<Duration>) -> io::Result<(Self, Option<Watcher>)> {
        // If this fails, orphans are out of reach, as on other systems.
        #[cfg(target_os = "linux")]
        let _ = nix::sys::prctl::set_child_subreaper(true);

        let has_children = has_children();
        let mut processes = ProcessTree::adopted(has_children).map_err(io::Error::other)?;

        let watcher = watcher_grace.map(Watcher::spawn).transpose();
        let watcher = watcher.map_err(|error| {
            io::Error::other(format!("cannot start `once` again as its watcher: {error}"))
        })?;
        if let Some(watcher) = &watcher {
            processes.exclude(watcher.pid());
        }

        let descendants = Self {
            processes: Arc::new(processes),
            owns_all_children: !has_children,
        };
        Ok((descendants, watcher))
    }

    /// Returns the time between SIGTERM and SIGKILL for a tree whose lock is lost. A suspended tree
    /// gets no time, because the next holder may already be running.
    pub(super) fn grace_without_lock(&self, grace: Duration) -> Duration {
        if self.processes.is_suspended() {
            Duration::ZERO
        } else {
            grace
        }
    }

    /// Sends SIGTERM, and SIGKILL after `grace`, without waiting. Uses a thread, because the
    /// deadline must hold even if the runtime is delayed.
    pub(super) fn begin_termination(&self, grace: Duration) {
        let processes = self.processes.clone();
        let deadline = Instant::now() + grace;
        let terminate = move || processes.terminate_blocking(deadline, || false);
        if std::thread::Builder::new().spawn(terminate).is_err() {
            self.processes.kill_promptly();
        }
    }

    /// Waits for up to `timeout` until `may_stay` accepts every process that is still running, and
    /// returns whether that has happened. The command must have been reaped, because this reaps all
    /// children and would discard its exit status.
    pub(super) async fn settle(
        &self,
        timeout: Duration,
        may_stay: impl Fn(&ProcessEntry) -> bool + Send + 'static,
    ) -> bool {
        let processes = self.processes.clone();
        let settling = tokio::task::spawn_blocking(move || {
            processes.settle_blocking(timeout, |running| {
                reap();
                running.iter().all(&may_stay)
            })
        });
        settling.await.unwrap_or(false)
    }

    /// Sends SIGTERM, and SIGKILL after `grace`, and waits until all processes have ended. The
    /// command must have been reaped.
    pub(super) async fn terminate(&self, grace: Duration, note: impl Fn(&str)) {
        let this = self.clone();
        let deadline = Instant::now() + grace;
        let mut terminating = tokio::task::spawn_blocking(move || {
            this.processes.terminate_blocking(deadline, || {
                reap();
                // Keep waiting while a child is left. A walk of `/proc` can miss a process, but
                // `waitid` cannot. This applies only if every child is part of the process tree, is
                // not exempt, and can be found in `/proc`. Otherwise the wait might never end.
                this.owns_all_children
                    && !this.processes.has_exempt()
                    && has_proc()
                    && has_children()
            });
        });

        let notice_delay = grace + KILL_NOTICE_DELAY;
        if (tokio::time::timeout(notice_delay, &mut terminating).await).is_err() {
            if let Some(delay) = self.processes.explain_delay() {
                note(&delay);
            }
            let _ = terminating.await;
        }
    }
}

/// Reaps the children that have exited.
fn reap() {
    while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
}

/// Returns whether this process has a running or unreaped child, without reaping it.
fn has_children() -> bool {
    let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
    !matches!(waitid(WaitId::All, options), Err(Errno::CHILD))
}
