//! Who the leader has heard of, and when: executors of tasks and jobs, workers for jobs, and
//! sessions that hold leases. It is in the leader's memory, by its monotonic clock, and in no log.
//!
//! It counts for one term. In another term they may have told another leader. So a new leader gives
//! everybody the full time before it calls anybody silent.
//!
//! Silence has several meanings. A lease is free, for good. An attempt at least once may be followed
//! by another. An attempt at most once is abandoned, and its late outcome counts.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::engine::protocol::{JobWorkers, Process};
use crate::engine::state_machine::lease::{SessionId, TTL_MS_MAX};
use crate::id::{GroupId, Version};
use crate::sync::lock;

/// How often executors and workers tell the leader that they are there, in milliseconds.
pub const RENEW_MS: u64 = 3_000;

/// An executor or a worker that was not heard of for so long is taken for dead, in milliseconds.
pub const SILENT_MS: u64 = 15_000;

pub(super) const SILENT: Duration = Duration::from_millis(SILENT_MS);

/// All have reported to a leader this long after it began to lead, or after they can reach it again.
const ALL_TOLD: Duration = Duration::from_millis(RENEW_MS + 2_000);

/// A shorter time without a majority counts for nothing: those who have something to tell try again
/// every few seconds.
const GAP_MIN: Duration = Duration::from_secs(5);

/// The most executors that are known. When there are so many, those that were not heard of for
/// [`STALE`] are dropped. A new one that still finds no room counts as heard of at each look: nobody
/// is called silent too early, but a dead executor may be noticed late.
const EXECUTORS_MAX: usize = 65_536;

const STALE: Duration = Duration::from_secs(60);

/// The most workers that are known. Others are not counted.
const WORKERS_MAX: usize = 4_096;

/// The most sessions that are known. Others count as heard of at each look, as executors do.
const SESSIONS_MAX: usize = 65_536;

/// What an executor runs: a task, or an execution of a job, in the state in which it was seen.
pub(crate) struct Holding {
    pub(crate) group: GroupId,
    pub(crate) name: String,
    /// When it last changed. The silence begins anew with each change.
    pub(crate) changed: Version,
    /// It runs, or waits for its next attempt.
    pub(super) is_open: bool,
}

#[derive(Default)]
pub(crate) struct Heard(Mutex<HeardInTerm>);

#[derive(Default)]
struct HeardInTerm {
    term: u64,
    since: Option<Instant>,
    /// When this voter began to lead, and how far the log was applied then.
    began: Option<(Instant, Version)>,
    /// When a majority has answered this leader, in whatever term.
    reached: Option<Reached>,
    executors: BTreeMap<(GroupId, String), HeardExecutor>,
    workers: BTreeMap<(GroupId, String), HeardWorker>,
    sessions: BTreeMap<(GroupId, SessionId), HeardSession>,
}

/// A time without a gap.
#[derive(Clone, Copy)]
struct Reached {
    began: Instant,
    last: Instant,
}

struct HeardExecutor {
    changed: Version,
    heard: Instant,
    /// What runs there, if that was told.
    process: Option<Process>,
}

struct HeardWorker {
    heard: Instant,
    programs: Vec<String>,
}

#[derive(Clone, Copy)]
enum HeardSession {
    Heard(Instant),
    /// At this moment, the leader noticed that the session was silent for its time to live. It stays
    /// silent: its leases may have been given away by then.
    Silent(Instant),
}

impl Heard {
    /// What was heard in this term. `None`: the term is over.
    fn in_term(&self, term: u64) -> Option<MutexGuard<'_, HeardInTerm>> {
        let mut heard = lock(&self.0);
        if heard.term < term {
            *heard = HeardInTerm {
                term,
                since: Some(Instant::now()),
                reached: heard.reached,
                ..HeardInTerm::default()
            };
        }
        (heard.term == term).then_some(heard)
    }

    pub(super) fn begin(&self, term: u64) {
        drop(self.in_term(term));
    }

    /// This voter leads in this term, and has applied so much of the log.
    pub(super) fn lead(&self, term: u64, applied: Version) {
        if let Some(mut heard) = self.in_term(term)
            && heard.began.is_none()
        {
            let now = Instant::now();
            heard.began = Some((now, applied));
            // The voters that elected this leader have just answered it.
            heard.note_majority(now);
        }
    }

    /// A majority has answered this leader at this moment.
    pub(super) fn note_majority(&self, at: Instant) {
        lock(&self.0).note_majority(at);
    }

    /// For how long the leader of this term has heard nothing of an executor, and what runs there.
    pub(super) fn silent_for(&self, term: u64, holding: Holding) -> (Duration, Option<Process>) {
        let now = Instant::now();
        let mut heard = self.in_term(term);
        let executor = heard
            .as_mut()
            .and_then(|heard| heard.executor(holding, now));
        executor.map_or((Duration::ZERO, None), |executor| {
            let silent = now.saturating_duration_since(executor.heard);
            (silent, executor.process.clone())
        })
    }

    /// The same, but only the time in which it could have told something.
    pub(super) fn silence(&self, term: u64, holding: Holding) -> (Duration, Option<Process>) {
        let (silent, process) = self.silent_for(term, holding);
        (silent.min(lock(&self.0).since_gap()), process)
    }

    /// An executor is alive, and may have told what runs there.
    pub(crate) fn renew(&self, term: u64, holding: Holding, process: Option<Process>) {
        let now = Instant::now();
        if let Some(mut heard) = self.in_term(term)
            && let Some(executor) = heard.executor(holding, now)
        {
            executor.heard = now;
            executor.process = process.or(executor.process.take());
        }
    }

    /// A worker is there, and runs these programs.
    pub(crate) fn attend(&self, term: u64, group: GroupId, worker: String, programs: Vec<String>) {
        let Some(mut known) = self.in_term(term) else {
            return;
        };
        let workers = &mut known.workers;
        if workers.len() >= WORKERS_MAX {
            workers.retain(|_, last| last.heard.elapsed() < SILENT);
        }
        let (key, heard) = ((group, worker), Instant::now());
        if workers.len() < WORKERS_MAX || workers.contains_key(&key) {
            workers.insert(key, HeardWorker { heard, programs });
        }
    }

    /// The workers for the jobs of a namespace.
    pub(crate) fn workers(&self, term: u64, group: GroupId, now_ms: u64) -> JobWorkers {
        let mut all = JobWorkers {
            are_known: false,
            count: 0,
            programs: Vec::new(),
            now_ms,
        };
        let Some(known) = self.in_term(term) else {
            return all;
        };
        let of_group = known.workers.range((group, String::new())..);
        let of_group = of_group.take_while(|((other, _), _)| *other == group);
        for (_, worker) in of_group.filter(|(_, worker)| worker.heard.elapsed() < SILENT) {
            all.count += 1;
            all.programs.extend(worker.programs.iter().cloned());
        }
        all.programs.sort_unstable();
        all.programs.dedup();
        all.programs.truncate(JobWorkers::PROGRAMS_MAX);
        let is_long = |since: Instant| since.elapsed() >= ALL_TOLD;
        all.are_known = known.since.is_some_and(is_long) && known.since_gap() >= ALL_TOLD;
        all
    }

    /// The leader of this term hears from a session. Returns whether the session goes on.
    pub(super) fn renew_session(&self, term: u64, group: GroupId, session: SessionId) -> bool {
        let Some(mut known) = self.in_term(term) else {
            // The present term gives the session its full time.
            return true;
        };
        let has_room = known.sessions.len() < SESSIONS_MAX;
        let now = HeardSession::Heard(Instant::now());
        match known.sessions.get_mut(&(group, session)) {
            Some(HeardSession::Silent(_)) => return false,
            Some(heard) => *heard = now,
            None if has_room => drop(known.sessions.insert((group, session), now)),
            None => {}
        }
        true
    }

    /// Which of all sessions the leader of this term has not heard of for their time to live, in
    /// milliseconds.
    pub(super) fn silent_sessions(
        &self,
        term: u64,
        all: Vec<(GroupId, SessionId, u64)>,
    ) -> Vec<(GroupId, SessionId)> {
        let Some(mut known) = self.in_term(term) else {
            return Vec::new();
        };
        let (now, mut silent) = (Instant::now(), Vec::new());
        let mut last = std::mem::take(&mut known.sessions);
        for (group, session, ttl_ms) in all {
            let key = (group, session);
            let heard = match last.remove(&key) {
                Some(HeardSession::Heard(at)) if now - at >= Duration::from_millis(ttl_ms) => {
                    HeardSession::Silent(now)
                }
                Some(before) => before,
                None => HeardSession::Heard(now),
            };
            if matches!(heard, HeardSession::Silent(_)) {
                silent.push(key);
            }
            if known.sessions.len() < SESSIONS_MAX {
                known.sessions.insert(key, heard);
            }
        }
        // Their leases are gone, and their programs may not know it for as long as a lease can
        // last.
        let may_return = |heard: &HeardSession| match heard {
            HeardSession::Silent(since) => now - *since < Duration::from_millis(TTL_MS_MAX),
            HeardSession::Heard(_) => false,
        };
        let ended = last.into_iter().filter(|(_, heard)| may_return(heard));
        let room = SESSIONS_MAX - known.sessions.len();
        known.sessions.extend(ended.take(room));
        silent
    }
}

impl HeardInTerm {
    fn note_majority(&mut self, at: Instant) {
        let reached = self.reached.filter(|reached| at - reached.last < GAP_MIN);
        let Reached { began, last } = reached.unwrap_or(Reached {
            began: at,
            last: at,
        });
        let last = last.max(at);
        self.reached = Some(Reached { began, last });
    }

    /// How long ago this leader was without a majority, or stood still. Nobody could tell it anything
    /// then, so it must not call anybody silent for that time.
    fn since_gap(&self) -> Duration {
        let now = Instant::now();
        let reached = self.reached.filter(|reached| now - reached.last < GAP_MIN);
        reached.map_or(Duration::ZERO, |reached| now - reached.began)
    }

    /// An executor. If the leader hears of it for the first time, it counts as heard of when the
    /// leader began, or now if what it runs has changed since. `None`: it runs nothing, or there is
    /// no room for it.
    fn executor(&mut self, holding: Holding, now: Instant) -> Option<&mut HeardExecutor> {
        let Holding { group, changed, .. } = holding;
        let key = (group, holding.name);
        if !holding.is_open {
            self.executors.remove(&key);
            return None;
        }
        if self.executors.len() >= EXECUTORS_MAX && !self.executors.contains_key(&key) {
            let is_fresh = |last: Instant| now.saturating_duration_since(last) < STALE;
            self.executors
                .retain(|_, executor| is_fresh(executor.heard));
            if self.executors.len() >= EXECUTORS_MAX {
                return None;
            }
        }
        let new = |heard| HeardExecutor {
            changed,
            heard,
            process: None,
        };
        let began = self.began.filter(|(_, applied)| changed <= *applied);
        let first = began.map_or(now, |(at, _)| at);
        let executor = self.executors.entry(key).or_insert_with(|| new(first));
        if executor.changed != changed {
            *executor = new(now);
        }
        Some(executor)
    }
}

#[cfg(test)]
mod tests;
