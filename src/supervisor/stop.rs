//! Ends a command's processes. A stop has three phases:
//!
//! 1. Until the deadline, each process that is older than the stop gets one SIGTERM, as soon as it
//!    is found. Younger ones are part of the cleanup. A nested `once` gets a stop request
//!    instead and stops its own descendants, so that they are not signaled twice.
//! 2. From the deadline on, all get SIGKILL except a nested `once`, which does none of the work,
//!    and has yet to record its outcome and release its lock.
//! 3. [`RECORD_TIMEOUT`] later, a nested `once` gets SIGKILL too.
//!
//! The stop request is a signal and needs no environment variable, so it also works behind `sudo`.
//! A process still gets a second SIGTERM from a wrapper that forwards signals, such as `timeout` or
//! `sudo`, and from a nested `once` that is an orphan in a job's process group.
//!
//! A walk or search is abandoned when the next phase begins, so it delays no SIGKILL. The first
//! SIGTERM does follow a walk, because a parent that dies takes the path to its children with it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::poll::Poll;
use super::procfs::{Process, ProcessEntry, describe, has_proc};
use super::tree::{Member, Tree};
use super::{ScanError, signal_process};
use crate::sync::lock;

/// How long a nested `once` may outlive its killed process tree.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// Bounds the list of ended processes, which a process that cannot be killed could extend forever
/// by starting children.
const KILLED_LISTED_MAX: usize = 1024;

/// The progress of a stop. Several threads may drive it, each with its own deadline.
#[derive(Default)]
pub(super) struct Stop {
    beginning: OnceLock<Beginning>,
    /// Whether the command or its process group has got SIGKILL. It is not repeated, because the ID
    /// is free for reuse afterward, which goes unnoticed while `/proc` is unreadable.
    is_target_killed: AtomicBool,
    /// The processes that have been signaled.
    ended: Mutex<BTreeMap<Process, ProcessEntry>>,
    /// Why the last round has not seen all processes.
    error: Mutex<Option<ScanError>>,
}

struct Beginning {
    /// Processes that are ordered after this one were started during the stop. If it is unknown,
    /// all processes count as older than the stop.
    boundary: Option<Process>,
    /// The command or process group that got SIGTERM first.
    target: Option<Pid>,
}

impl Stop {
    /// Drives the stop until no process is running and `has_more` returns `false`. `has_more`
    /// reports processes that a walk can miss, such as unreaped children.
    pub(super) fn run_blocking(
        &self,
        tree: &Tree,
        deadline: Instant,
        mut has_more: impl FnMut() -> bool,
    ) {
        let record_deadline = deadline + RECORD_TIMEOUT;
        let signal_known = || {
            let now = Instant::now();
            if now < deadline {
                self.request_termination(tree);
            } else {
                let spares_supervisors = now < record_deadline;
                self.kill_known(tree, spares_supervisors);
            }
        };

        let mut poll = Poll::new(tree);
        loop {
            let now = Instant::now();
            let next_phase = [deadline, record_deadline].into_iter().find(|at| now < *at);
            if now >= deadline {
                signal_known();
                // An orphan that was started during the grace period must not escape.
                poll.demand_search();
            }

            // Signal after each step, so that no signal to a known process waits for the search.
            let mut scan = tree.walk(next_phase);
            signal_known();
            if scan.is_ok() {
                scan = poll.search_if_needed(next_phase);
                signal_known();
            }

            let is_done = !has_more() && scan.is_ok() && tree.is_empty();
            *lock(&self.error) = scan.err();
            if poll.confirm_or_pause(is_done, next_phase) {
                return;
            }
        }
    }

    pub(super) fn ended(&self) -> Vec<ProcessEntry> {
        lock(&self.ended).values().cloned().collect()
    }

    pub(super) fn explain_delay(&self, tree: &Tree) -> Option<String> {
        let members = tree.members();
        let error = match lock(&self.error).clone() {
            Some(error @ ScanError::Unreadable(_)) => Some(error),
            // With no process to wait for, the stop is waiting for a search.
            _ if members.is_empty() => Some(ScanError::TimedOut),
            _ => None,
        };
        if let Some(error) = error {
            return Some(format!("cannot tell whether a command has ended: {error}"));
        }

        let unkillable: Vec<ProcessEntry> = members
            .into_iter()
            .filter(|member| !member.is_supervisor())
            .map(|member| member.entry)
            .collect();
        if unkillable.is_empty() {
            return None;
        }

        Some(format!(
            "waiting for processes of a command that cannot be killed, because they run as \
             another user or hang in the kernel: end {}",
            describe(&unkillable)
        ))
    }

    /// Sends the first signal to the known processes that have not had it. Parents come first, so
    /// that a shell cannot start its next command when the current one dies.
    fn request_termination(&self, tree: &Tree) {
        let members = tree.members();
        let beginning = self.beginning.get_or_init(|| {
            let boundary = Process::now();
            let target = target_without_supervisor(tree, &members);
            if let Some(target) = target {
                signal_and_continue(target, Signal::SIGTERM);
            }
            Beginning { boundary, target }
        });

        // This collects each nested `once` and its descendants, which it signals itself.
        let mut supervised = BTreeSet::new();
        for member in &members {
            let entry = &member.entry;
            if member.is_supervisor() {
                supervised.insert(entry.pid());
            }

            let is_cleanup = beginning
                .boundary
                .is_some_and(|boundary| entry.process > boundary);
            if is_cleanup || lock(&self.ended).contains_key(&entry.process) {
                continue;
            }

            // The first SIGTERM, to the command or its process group, has covered this process.
            if beginning
                .target
                .is_some_and(|target| reaches(target, entry))
            {
                self.note_ended(entry);
                continue;
            }

            // Since the walk, the process may have exited, or a nested `once` may have adopted it.
            // If it cannot be read, a later round tries again.
            let current = match ProcessEntry::read(entry.pid()) {
                Ok(Some(current)) if current.is_running_as(entry.process) => current,
                _ => continue,
            };
            if supervised.contains(&entry.parent) || supervised.contains(&current.parent) {
                supervised.insert(entry.pid());
                continue;
            }

            self.ask_to_end(member);
        }
    }

    /// Sends SIGKILL to the known processes. A nested `once` that is spared gets its stop request
    /// only afterward, because that comes with SIGCONT, after which it could resume its suspended
    /// work.
    pub(super) fn kill_known(&self, tree: &Tree, spares_supervisors: bool) {
        let (spared, doomed): (Vec<Member>, Vec<Member>) = tree
            .members()
            .into_iter()
            .partition(|member| spares_supervisors && member.is_supervisor());

        if let Some(target) = target_without_supervisor(tree, &spared) {
            let was_killed = self.is_target_killed.swap(true, Ordering::SeqCst);
            if !was_killed {
                let _ = kill(target, Signal::SIGKILL);
            }
        }

        for Member { entry, .. } in &doomed {
            signal_process(entry.process, Signal::SIGKILL);
            if lock(&self.ended).len() < KILLED_LISTED_MAX {
                self.note_ended(entry);
            }
        }

        for member in &spared {
            if member.entry.process.is_running().unwrap_or(false) {
                self.ask_to_end(member);
            }
        }

        // Forget the command, because without `/proc` a zombie in its group would look alive
        // forever.
        if !has_proc() {
            tree.set_command(None);
        }
    }

    /// Sends SIGTERM, or the stop request to a nested `once`, unless the process has had a signal.
    fn ask_to_end(&self, member: &Member) {
        let is_first_signal = self.note_ended(&member.entry);
        if is_first_signal {
            let signal = member.stop_signal.unwrap_or(Signal::SIGTERM);
            signal_and_continue(member.entry.pid(), signal);
        }
    }

    /// Lists the process as ended. Returns whether it was not listed before.
    fn note_ended(&self, entry: &ProcessEntry) -> bool {
        let mut ended = lock(&self.ended);
        ended.insert(entry.process, entry.clone()).is_none()
    }
}

/// Returns the [`target`](Tree::target), unless a signal to it would reach a nested `once` among
/// `members`.
fn target_without_supervisor(tree: &Tree, members: &[Member]) -> Option<Pid> {
    let target = tree.target()?;
    let is_hit = |member: &Member| member.is_supervisor() && reaches(target, &member.entry);
    if members.iter().any(is_hit) {
        return None;
    }
    Some(target)
}

/// Sends a signal that a process must handle, followed by SIGCONT, because a stopped process
/// handles signals only when it continues. A process of another user is skipped.
fn signal_and_continue(target: Pid, signal: Signal) {
    let _ = kill(target, signal);
    let _ = kill(target, Signal::SIGCONT);
}

/// Returns whether a signal to `target`, a process or a negated process group, reaches `entry`.
fn reaches(target: Pid, entry: &ProcessEntry) -> bool {
    target == entry.pid() || target.as_raw() == -entry.group.as_raw()
}
