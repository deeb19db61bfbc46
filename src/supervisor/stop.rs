//! Ends a command's processes. A stop has three phases:
//!
//! 1. Until the deadline, each process that is older than the stop gets one SIGTERM, as soon as it
//!    is found. Younger ones are part of the cleanup. A nested `once` is asked to stop its own
//!    descendants instead, so that they are not signaled twice.
//! 2. From the deadline on, all get SIGKILL except a nested `once`, which does none of the work,
//!    and has yet to record its outcome and release its lock.
//! 3. [`RECORD_TIMEOUT`] later, that gets SIGKILL too.
//!
//! A walk or search is abandoned when the next phase begins, so it delays no SIGKILL. The first
//! SIGTERM does follow a walk, because a parent that dies takes the path to its children with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::marks::STOP_WORK_SIGNAL;
use super::poll::Poll;
use super::procfs::{Entry, Process, describe, has_proc};
use super::tree::{Member, Tree};
use super::{LookError, signal_process};
use crate::sync::lock;

/// How long a nested `once` may outlive its killed work.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// Bounds the list of ended processes, which one that cannot be killed could extend forever.
const KILLED_LISTED_MAX: usize = 1024;

/// The progress of a stop. Several threads may drive it, each with its own deadline.
#[derive(Default)]
pub(super) struct Stop {
    beginning: OnceLock<Beginning>,
    /// Whether the command or its process group has got SIGKILL. It is not repeated, because the ID
    /// is free for reuse afterward, which goes unnoticed while `/proc` is unreadable.
    is_target_killed: AtomicBool,
    /// The processes that have been signaled.
    ended: Mutex<BTreeMap<Process, Entry>>,
    /// Why the last round has not seen all processes.
    error: Mutex<Option<LookError>>,
}

struct Beginning {
    /// Later processes were started during the stop. If it is unknown, none was.
    boundary: Option<Process>,
    /// The command or process group that got SIGTERM first.
    target: Option<Pid>,
}

impl Stop {
    /// Drives the stop until no process is running and `has_more` returns `false`.
    pub(super) fn run_blocking(
        &self,
        tree: &Tree,
        deadline: Instant,
        mut has_more: impl FnMut() -> bool,
    ) {
        let record_deadline = deadline + RECORD_TIMEOUT;
        let signal = || match Instant::now() {
            now if now < deadline => self.ask_to_end(tree),
            now => self.kill_known(tree, now < record_deadline),
        };

        let mut poll = Poll::new(tree);
        loop {
            let now = Instant::now();
            let next_phase = [deadline, record_deadline].into_iter().find(|at| now < *at);
            if now >= deadline {
                signal();
                // An orphan that was started during the grace period must not escape.
                poll.demand_search();
            }

            let mut look = tree.walk(next_phase);
            signal();
            if look.is_ok() {
                look = poll.search_if_needed(next_phase);
                signal();
            }

            let is_done = !has_more() && look.is_ok() && tree.is_empty();
            *lock(&self.error) = look.err();
            if poll.confirm_or_pause(is_done, next_phase) {
                return;
            }
        }
    }

    pub(super) fn ended(&self) -> Vec<Entry> {
        lock(&self.ended).values().cloned().collect()
    }

    pub(super) fn explain_delay(&self, tree: &Tree) -> Option<String> {
        let members = tree.members();
        let error = match lock(&self.error).clone() {
            Some(error @ LookError::Unreadable(_)) => Some(error),
            // With no process to wait for, the stop is waiting for a search.
            _ => members.is_empty().then_some(LookError::TimedOut),
        };
        if let Some(error) = error {
            return Some(format!("cannot tell whether a command has ended: {error}"));
        }

        let unkillable = members.into_iter().filter(|it| !it.is_supervisor);
        let unkillable: Vec<Entry> = unkillable.map(|it| it.entry).collect();
        (!unkillable.is_empty()).then(|| {
            format!(
                "waiting for processes of a command that cannot be killed, because they run as \
                 another user or hang in the kernel: end {}",
                describe(&unkillable)
            )
        })
    }

    /// Sends the first signal to the known processes that have not had it. Parents come first, so
    /// that a shell cannot start its next command when the current one dies.
    fn ask_to_end(&self, tree: &Tree) {
        let members = tree.members();
        let beginning = self.beginning.get_or_init(|| {
            let boundary = Process::now();
            let target = target_without_supervisor(tree, &members);
            if let Some(target) = target {
                ask(target, Signal::SIGTERM);
            }
            Beginning { boundary, target }
        });

        let mut supervised = BTreeSet::new();
        for Member {
            entry,
            is_supervisor,
        } in &members
        {
            if *is_supervisor {
                supervised.insert(entry.pid());
            }

            let is_cleanup = beginning.boundary.is_some_and(|it| entry.process > it);
            if is_cleanup || lock(&self.ended).contains_key(&entry.process) {
                continue;
            }
            if beginning.target.is_some_and(|it| reaches(it, entry)) {
                self.note_ended(entry);
                continue;
            }

            // Since the walk, the process may have exited, or a nested `once` may have adopted it.
            // If it cannot be read, a later round tries again.
            let current = match Entry::read(entry.pid()) {
                Ok(Some(current)) if current.is_running_as(entry.process) => current,
                _ => continue,
            };
            if supervised.contains(&entry.parent) || supervised.contains(&current.parent) {
                supervised.insert(entry.pid());
                continue;
            }

            let signal = if *is_supervisor {
                STOP_WORK_SIGNAL
            } else {
                Signal::SIGTERM
            };
            if self.note_ended(entry) {
                ask(entry.pid(), signal);
            }
        }
    }

    /// Sends SIGKILL to the known processes. A nested `once` that is spared is asked to stop
    /// afterward, because it could otherwise resume suspended work.
    pub(super) fn kill_known(&self, tree: &Tree, spares_supervisors: bool) {
        let (spared, doomed): (Vec<Member>, Vec<Member>) = tree
            .members()
            .into_iter()
            .partition(|member| spares_supervisors && member.is_supervisor);

        if let Some(target) = target_without_supervisor(tree, &spared)
            && !self.is_target_killed.swap(true, Ordering::SeqCst)
        {
            let _ = kill(target, Signal::SIGKILL);
        }
        for Member { entry, .. } in &doomed {
            signal_process(entry.process, Signal::SIGKILL);
            if lock(&self.ended).len() < KILLED_LISTED_MAX {
                self.note_ended(entry);
            }
        }
        for Member { entry, .. } in &spared {
            if entry.process.is_running().unwrap_or(false) && self.note_ended(entry) {
                ask(entry.pid(), STOP_WORK_SIGNAL);
            }
        }

        // Without `/proc`, a zombie in the group would look alive forever.
        if !has_proc() {
            tree.set_command(None);
        }
    }

    /// Returns whether the process was not yet listed as ended.
    fn note_ended(&self, entry: &Entry) -> bool {
        let mut ended = lock(&self.ended);
        ended.insert(entry.process, entry.clone()).is_none()
    }
}

/// Returns the [`target`](Tree::target), unless a signal to it would reach a nested `once` among
/// `members`.
fn target_without_supervisor(tree: &Tree, members: &[Member]) -> Option<Pid> {
    let target = tree.target()?;
    let is_hit = |member: &Member| member.is_supervisor && reaches(target, &member.entry);
    (!members.iter().any(is_hit)).then_some(target)
}

/// Sends a signal that a process must handle, which a stopped one does only when it continues. A
/// process of another user is skipped.
fn ask(target: Pid, signal: Signal) {
    let _ = kill(target, signal);
    let _ = kill(target, Signal::SIGCONT);
}

/// Returns whether a signal to `target`, a process or a negated process group, reaches `entry`.
fn reaches(target: Pid, entry: &Entry) -> bool {
    target == entry.pid() || target.as_raw() == -entry.group.as_raw()
}
