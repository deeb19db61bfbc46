//! The set of a command's known processes. It is kept up to date by walking down from them, and
//! from the orphans that a search has found.
//!
//! No lock is held during a read of `/proc`, so a thread that hangs in one delays no other.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::procfs::{self, Process, ProcessEntry, has_proc};
use super::search::{Candidate, Candidates, Query, search_blocking};
use super::{ScanError, marks, time_until};
use crate::sync::lock;

pub(super) struct Tree {
    orphans: Orphans,
    /// The command's ID. It is cleared before it can be reused, which for a command with its own
    /// session is when that session is empty.
    command: Mutex<Option<Pid>>,
    /// The processes that were running when last seen. They stay part of the process tree even if
    /// their parents exit.
    known: Mutex<BTreeMap<Pid, Member>>,
    /// Whether an exempt process has been seen.
    has_exempt: AtomicBool,
    /// The exemption of the dead worker that started the command, if it had one.
    pub(super) inherited_exemption: Option<u64>,
}

#[derive(Clone)]
pub(super) struct Member {
    pub(super) entry: ProcessEntry,
    /// If the process is a nested `once`, the signal that makes it stop its own descendants.
    pub(super) stop_signal: Option<Signal>,
}

impl Member {
    /// Returns whether the process is a nested `once`.
    pub(super) fn is_supervisor(&self) -> bool {
        self.stop_signal.is_some()
    }
}

/// How the orphans of a command are recognized.
pub(super) enum Orphans {
    /// Orphans become children of this process. The `unrelated` processes existed before the
    /// command.
    Adopted { unrelated: BTreeSet<Process> },
    /// Orphans are in the command's session or have its marker, and `query` finds them.
    Marked { marker: String, query: Query },
}

impl Tree {
    pub(super) fn new(orphans: Orphans, command: Option<Pid>) -> Self {
        Self {
            orphans,
            command: Mutex::new(command),
            known: Mutex::default(),
            has_exempt: AtomicBool::new(false),
            inherited_exemption: None,
        }
    }

    pub(super) fn exclude(&mut self, child: Pid) {
        if let Orphans::Adopted { unrelated } = &mut self.orphans {
            unrelated.extend(Process::of(child));
        }
    }

    pub(super) fn set_command(&self, pid: Option<Pid>) {
        *lock(&self.command) = pid;
    }

    /// Returns the command's session, if it has its own.
    pub(super) fn session(&self) -> Option<Pid> {
        match self.orphans {
            Orphans::Adopted { .. } => None,
            Orphans::Marked { .. } => *lock(&self.command),
        }
    }

    /// Returns the ID by which `kill` reaches the command, with its process group if it has one.
    pub(super) fn target(&self) -> Option<Pid> {
        let command = (*lock(&self.command))?;
        Some(match self.orphans {
            Orphans::Adopted { .. } => command,
            Orphans::Marked { .. } => Pid::from_raw(-command.as_raw()),
        })
    }

    /// Returns the known processes, parents first.
    pub(super) fn members(&self) -> Vec<Member> {
        let mut members: Vec<Member> = lock(&self.known).values().cloned().collect();
        members.sort_unstable_by_key(|member| member.entry.process);
        members
    }

    pub(super) fn known(&self) -> Vec<ProcessEntry> {
        self.members()
            .into_iter()
            .map(|member| member.entry)
            .collect()
    }

    pub(super) fn has_member_in(&self, session: Pid) -> bool {
        let known = lock(&self.known);
        known.values().any(|member| member.entry.session == session)
    }

    pub(super) fn is_empty(&self) -> bool {
        lock(&self.known).is_empty()
    }

    /// Walks and then searches, without a deadline.
    pub(super) fn scan(&self) -> Result<(), ScanError> {
        self.walk(None)?;
        self.search(None)
    }

    /// Forgets the processes that have exited, and adds the descendants of the others. Gives up at
    /// `deadline`, but keeps what it has found.
    pub(super) fn walk(&self, deadline: Option<Instant>) -> Result<(), ScanError> {
        let command = *lock(&self.command);
        if !has_proc() {
            self.check_without_proc(command);
            return Ok(());
        }

        // The walk starts from the known processes that are still running. For one that has become
        // hidden, the old entry says more than the new one.
        let mut roots = Vec::new();
        for old in self.known() {
            check_deadline(deadline)?;
            match ProcessEntry::read(old.pid())? {
                Some(entry) if entry.is_hidden => roots.push(old),
                Some(entry) if entry.is_running_as(old.process) => roots.push(entry),
                _ => {
                    lock(&self.known).remove(&old.pid());
                }
            }
        }

        // It also starts from the command, and from the orphans that this process has adopted.
        if let Some(command) = command {
            roots.extend(ProcessEntry::read(command)?.filter(|entry| self.is_root(entry, None)));
        }
        if let Orphans::Adopted { .. } = self.orphans {
            let this = Pid::this();
            let children = read_children(this, &procfs::threads(this)?, deadline)?;
            roots.extend(
                children
                    .into_iter()
                    .filter(|child| self.is_root(child, None)),
            );
        }

        self.add_trees(roots, deadline)
    }

    /// Replaces a walk if there is no `/proc`. One entry then stands for the command or its process
    /// group.
    fn check_without_proc(&self, command: Option<Pid>) {
        let exists = self.target().is_some_and(|id| kill(id, None).is_ok());

        let mut known = lock(&self.known);
        known.clear();
        if let Some(command) = command
            && exists
        {
            let member = Member {
                entry: ProcessEntry::hidden(command),
                stop_signal: None,
            };
            known.insert(command, member);
        }
    }

    /// Adds the processes that a walk cannot reach. For a subreaper there are none, so it returns
    /// immediately, unless the kernel does not list children.
    pub(super) fn search(&self, deadline: Option<Instant>) -> Result<(), ScanError> {
        let query = match self.orphans {
            _ if !has_proc() => return Ok(()),
            Orphans::Adopted { .. } if procfs::lists_children() => return Ok(()),
            Orphans::Adopted { .. } => Query {
                started_at: 0,
                needs_markers: false,
                needs_whole_host: true,
            },
            Orphans::Marked { query, .. } => query,
        };

        let candidates = search_blocking(query, deadline)?;
        self.add_candidates(&candidates, deadline)
    }

    /// Adds those of `candidates` that belong to this process tree, with their descendants.
    pub(super) fn add_candidates(
        &self,
        candidates: &Candidates,
        deadline: Option<Instant>,
    ) -> Result<(), ScanError> {
        // Parents come first, so one pass also finds the children of what it has found.
        let mut pids: BTreeSet<Pid> = lock(&self.known).keys().copied().collect();
        let mut roots = Vec::new();
        for Candidate { entry, marker } in &candidates.0 {
            let belongs = self.is_root(entry, marker.as_deref()) || pids.contains(&entry.parent);

            // The candidate may have exited since the search, and its ID may have been reused.
            if !belongs || !entry.process.is_running()? {
                continue;
            }

            let is_new = pids.insert(entry.pid());
            if is_new {
                roots.push(entry.clone());
            }
        }

        self.add_trees(roots, deadline)
    }

    /// Returns whether a process belongs to the process tree although its parent may not.
    fn is_root(&self, entry: &ProcessEntry, its_marker: Option<&[u8]>) -> bool {
        let command = *lock(&self.command);
        match &self.orphans {
            Orphans::Adopted { unrelated } => {
                let is_adopted = entry.parent == Pid::this() && !unrelated.contains(&entry.process);
                is_adopted || Some(entry.pid()) == command
            }
            Orphans::Marked { marker, .. } => {
                Some(entry.session) == command || its_marker == Some(marker.as_bytes())
            }
        }
    }

    /// Adds `roots` and their descendants to the known processes, except the exempt ones.
    fn add_trees(
        &self,
        roots: Vec<ProcessEntry>,
        deadline: Option<Instant>,
    ) -> Result<(), ScanError> {
        let command = *lock(&self.command);
        let mut pending = VecDeque::from(roots);
        let mut visited = BTreeSet::new();

        while let Some(entry) = pending.pop_front() {
            check_deadline(deadline)?;
            let pid = entry.pid();
            if entry.has_exited || !visited.insert(pid) {
                continue;
            }

            // A known process may have become exempt since the last walk.
            if Some(pid) != command && marks::is_exempt(pid, self.inherited_exemption)? {
                self.has_exempt.store(true, Ordering::SeqCst);
                lock(&self.known).remove(&pid);
                continue;
            }

            let threads = procfs::threads(pid)?;
            let member = Member {
                entry,
                stop_signal: marks::read_stop_signal(pid, &threads)?,
            };
            lock(&self.known).insert(pid, member);
            pending.extend(read_children(pid, &threads, deadline)?);
        }
        Ok(())
    }

    pub(super) fn has_exempt(&self) -> bool {
        self.has_exempt.load(Ordering::SeqCst)
    }
}

/// Reads the entries of the children of `parent`, which has these threads.
fn read_children(
    parent: Pid,
    threads: &[Pid],
    deadline: Option<Instant>,
) -> Result<Vec<ProcessEntry>, ScanError> {
    let mut children = Vec::new();
    for pid in procfs::children(parent, threads)? {
        check_deadline(deadline)?;

        // A process that has another parent by now has been orphaned, or its ID has been reused. A
        // hidden process shows no parent, so the kernel's list is trusted.
        match ProcessEntry::read(pid)? {
            Some(child) if child.is_hidden => children.push(ProcessEntry { parent, ..child }),
            Some(child) if child.parent == parent => children.push(child),
            _ => {}
        }
    }
    Ok(children)
}

fn check_deadline(deadline: Option<Instant>) -> Result<(), ScanError> {
    if time_until(deadline).is_zero() {
        return Err(ScanError::TimedOut);
    }
    Ok(())
}
