//! The leader's failure detector: tracks heartbeats of task and job executors, job workers and
//! lease sessions. The state is in memory, uses the monotonic clock and is never logged.
//!
//! Invariant: heartbeats count for one term only. Clients may have reported to another leader in
//! between, so a new leader grants every client a full timeout.
//!
//! A timeout has three meanings. A lease is released permanently. An at-least-once attempt may be
//! retried. An at-most-once attempt is abandoned, but its late outcome still counts.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::engine::protocol::{JobWorkers, Process};
use crate::engine::state_machine::lease::{SessionId, TTL_MS_MAX};
use crate::id::{GroupId, Version};
use crate::sync::lock;

/// The interval between heartbeats of executors and workers, in milliseconds.
pub const HEARTBEAT_INTERVAL_MS: u64 = 3_000;

/// The time without a heartbeat after which an executor or worker is presumed dead, in
/// milliseconds.
pub const LIVENESS_TIMEOUT_MS: u64 = 15_000;

pub(super) const LIVENESS_TIMEOUT: Duration = Duration::from_millis(LIVENESS_TIMEOUT_MS);

/// The time after an election or an outage within which every live worker has sent a heartbeat.
const WORKER_DISCOVERY_TIMEOUT: Duration = Duration::from_millis(HEARTBEAT_INTERVAL_MS + 2_000);

/// The shortest loss of quorum that counts as an outage. Shorter ones are harmless, because clients
/// retry their heartbeats every few seconds.
const OUTAGE_MIN: Duration = Duration::from_secs(5);

/// Every running attempt is tracked, so the stored tasks and jobs bound their number. Once there
/// are this many executors, those without a heartbeat for `EXECUTOR_TTL` are evicted whenever the
/// table has doubled.
const EXECUTORS_BEFORE_EVICTION: usize = 65_536;

const EXECUTOR_TTL: Duration = Duration::from_secs(60);

/// The maximum number of tracked workers. Further workers are not counted.
const WORKERS_MAX: usize = 4_096;

/// The maximum number of tracked sessions that are not stored, because they are about to acquire
/// their first lease or have ended. Stored sessions are always tracked and do not count.
const UNSTORED_SESSIONS_MAX: usize = 65_536;

/// Identifies the attempt that an executor runs, of either a task or a job execution.
pub(crate) struct AttemptRef {
    pub(crate) group: GroupId,
    pub(crate) name: String,
    /// The version of the attempt's last change. Each change restarts the timeout.
    pub(crate) changed: Version,
    /// Whether the attempt is running or waiting for a retry.
    pub(super) is_open: bool,
}

#[derive(Default)]
pub(crate) struct LivenessTracker(Mutex<TermLiveness>);

/// Everything that the leader has learned about its clients in one term.
#[derive(Default)]
struct TermLiveness {
    term: u64,
    term_started_at: Option<Instant>,
    /// When this voter became the leader, and its applied index at that time.
    elected: Option<(Instant, Version)>,
    /// The latest period with a quorum. It carries over between terms.
    quorum_period: Option<QuorumPeriod>,

    executors: BTreeMap<(GroupId, String), ExecutorLiveness>,
    /// The number of executors that remained after the last eviction.
    executors_after_eviction: usize,

    workers: BTreeMap<(GroupId, String), WorkerLiveness>,
    has_warned_of_workers: bool,

    sessions: BTreeMap<(GroupId, SessionId), TrackedSession>,
    /// The number of stored sessions at the last check.
    stored_sessions: usize,
}

/// A period in which a quorum acknowledged this leader without an outage.
#[derive(Clone, Copy)]
struct QuorumPeriod {
    started_at: Instant,
    last_ack: Instant,
}

struct ExecutorLiveness {
    /// The version of the attempt to which this entry belongs.
    changed: Version,
    last_heartbeat: Instant,
    /// The executor's process, if it has reported one.
    process: Option<Process>,
}

struct WorkerLiveness {
    last_heartbeat: Instant,
    programs: Vec<String>,
}

struct TrackedSession {
    liveness: SessionLiveness,
    /// Whether the check in progress has found this session among the stored ones.
    is_checked: bool,
}

impl TrackedSession {
    fn alive() -> Self {
        Self {
            liveness: SessionLiveness::Alive(Instant::now()),
            is_checked: false,
        }
    }
}

#[derive(Clone, Copy)]
enum SessionLiveness {
    /// The time of the session's last heartbeat.
    Alive(Instant),
    /// When the leader found the session's TTL exceeded. Expiry is final, because its leases may
    /// already have been granted to others.
    Expired(Instant),
}

impl LivenessTracker {
    /// Locks the state of `term`, resetting it if the term is new. Returns `None` if a later term
    /// has begun.
    fn in_term(&self, term: u64) -> Option<MutexGuard<'_, TermLiveness>> {
        let mut state = lock(&self.0);
        if state.term < term {
            *state = TermLiveness {
                term,
                term_started_at: Some(Instant::now()),
                quorum_period: state.quorum_period,
                ..TermLiveness::default()
            };
        }
        (state.term == term).then_some(state)
    }

    /// Discards the heartbeats of earlier terms if `term` is new.
    pub(super) fn observe_term(&self, term: u64) {
        drop(self.in_term(term));
    }

    /// Records that this voter is the leader in `term` and has applied the log up to `applied`.
    pub(super) fn on_elected(&self, term: u64, applied: Version) {
        if let Some(mut state) = self.in_term(term)
            && state.elected.is_none()
        {
            let now = Instant::now();
            state.elected = Some((now, applied));
            // Winning the election counts as an acknowledgment by a quorum.
            state.record_quorum_ack(now);
        }
    }

    /// Records that a quorum acknowledged this leader at `at`.
    pub(super) fn record_quorum_ack(&self, at: Instant) {
        lock(&self.0).record_quorum_ack(at);
    }

    /// Returns the time since the executor's last heartbeat in `term`, including outages, and its
    /// reported process.
    pub(super) fn raw_heartbeat_age(
        &self,
        term: u64,
        attempt: AttemptRef,
    ) -> (Duration, Option<Process>) {
        let now = Instant::now();
        if let Some(mut state) = self.in_term(term)
            && let Some(executor) = state.executor(attempt, now)
        {
            (now - executor.last_heartbeat, executor.process.clone())
        } else {
            (Duration::ZERO, None)
        }
    }

    /// Returns the time since the executor's last heartbeat, capped at how long this leader has had
    /// a quorum, and its reported process. Heartbeats cannot arrive during an outage, so an outage
    /// must not expire an attempt.
    pub(super) fn heartbeat_age(
        &self,
        term: u64,
        attempt: AttemptRef,
    ) -> (Duration, Option<Process>) {
        let (age, process) = self.raw_heartbeat_age(term, attempt);
        (age.min(lock(&self.0).time_with_quorum()), process)
    }

    /// Records an executor's heartbeat, and its process if it reported one.
    pub(crate) fn record_heartbeat(
        &self,
        term: u64,
        attempt: AttemptRef,
        process: Option<Process>,
    ) {
        let now = Instant::now();
        if let Some(mut state) = self.in_term(term)
            && let Some(executor) = state.executor(attempt, now)
        {
            executor.last_heartbeat = now;
            if process.is_some() {
                executor.process = process;
            }
        }
    }

    /// Records a worker's heartbeat and the programs that it can run.
    pub(crate) fn record_worker(
        &self,
        term: u64,
        group: GroupId,
        worker: String,
        programs: Vec<String>,
    ) {
        let Some(mut state) = self.in_term(term) else {
            return;
        };

        let workers = &mut state.workers;
        if workers.len() >= WORKERS_MAX {
            workers.retain(|_, entry| entry.last_heartbeat.elapsed() < LIVENESS_TIMEOUT);
        }

        let key = (group, worker);
        let last_heartbeat = Instant::now();
        if workers.len() < WORKERS_MAX || workers.contains_key(&key) {
            workers.insert(
                key,
                WorkerLiveness {
                    last_heartbeat,
                    programs,
                },
            );
        } else if !state.has_warned_of_workers {
            state.has_warned_of_workers = true;
            tracing::warn!(
                "more than {WORKERS_MAX} job workers are running; the others run jobs, but the \
                 status of a job does not count them"
            );
        }
    }

    /// Summarizes the live workers of a job namespace.
    pub(crate) fn workers(&self, term: u64, group: GroupId, now_ms: u64) -> JobWorkers {
        let mut summary = JobWorkers {
            now_ms,
            ..JobWorkers::default()
        };
        let Some(state) = self.in_term(term) else {
            return summary;
        };

        let in_group = state.workers.range((group, String::new())..);
        let in_group = in_group.take_while(|((other, _), _)| *other == group);
        let live =
            in_group.filter(|(_, worker)| worker.last_heartbeat.elapsed() < LIVENESS_TIMEOUT);
        for (_, worker) in live {
            summary.count += 1;
            summary.programs.extend(worker.programs.iter().cloned());
        }

        summary.programs.sort_unstable();
        summary.programs.dedup();
        summary.programs.truncate(JobWorkers::PROGRAMS_MAX);

        // After an election or an outage, a live worker may not have sent a heartbeat yet.
        let is_past_discovery = |since: Instant| since.elapsed() >= WORKER_DISCOVERY_TIMEOUT;
        summary.is_complete = state.term_started_at.is_some_and(is_past_discovery)
            && state.time_with_quorum() >= WORKER_DISCOVERY_TIMEOUT;
        summary
    }

    /// Records a session's heartbeat. Returns `false` if the session has expired.
    pub(super) fn renew_session(&self, term: u64, group: GroupId, session: SessionId) -> bool {
        let Some(mut state) = self.in_term(term) else {
            // A later term has begun, which grants the session a full TTL.
            return true;
        };

        // A session that does not fit gets a full TTL from the first check that finds it stored.
        let has_capacity = state.sessions.len() < state.stored_sessions + UNSTORED_SESSIONS_MAX;
        let key = (group, session);
        match state.sessions.get_mut(&key).map(|it| &mut it.liveness) {
            Some(SessionLiveness::Expired(_)) => return false,
            Some(SessionLiveness::Alive(at)) => *at = Instant::now(),
            None if has_capacity => {
                state.sessions.insert(key, TrackedSession::alive());
            }
            None => {}
        }
        true
    }

    /// Returns those of `sessions` that have sent no heartbeat within their TTL, which is in
    /// milliseconds.
    ///
    /// A check is a mark-and-sweep pass. It marks every stored session in any number of calls to
    /// this method, and ends with `forget_unchecked_sessions`.
    pub(super) fn check_sessions(
        &self,
        term: u64,
        sessions: Vec<(GroupId, SessionId, u64)>,
    ) -> Vec<(GroupId, SessionId)> {
        let Some(mut state) = self.in_term(term) else {
            return Vec::new();
        };

        let now = Instant::now();
        let mut expired = Vec::new();
        for (group, session, ttl_ms) in sessions {
            let key = (group, session);
            let tracked = state.sessions.entry(key);
            let tracked = tracked.or_insert_with(TrackedSession::alive);
            tracked.is_checked = true;

            if let SessionLiveness::Alive(at) = tracked.liveness
                && now - at >= Duration::from_millis(ttl_ms)
            {
                tracked.liveness = SessionLiveness::Expired(now);
            }

            if matches!(tracked.liveness, SessionLiveness::Expired(_)) {
                expired.push(key);
            }
        }
        expired
    }

    /// Ends a check, and stops tracking the sessions that it has not found.
    pub(super) fn forget_unchecked_sessions(&self, term: u64) {
        let Some(mut state) = self.in_term(term) else {
            return;
        };

        let now = Instant::now();
        // Remember expired sessions after their rows are gone, for the longest possible TTL: their
        // owners may not have noticed yet and must not be able to renew.
        let needs_tombstone = |liveness| match liveness {
            SessionLiveness::Expired(since) => now - since < Duration::from_millis(TTL_MS_MAX),
            SessionLiveness::Alive(_) => false,
        };

        let mut tombstones = 0;
        state.sessions.retain(|_, tracked| {
            let is_stored = std::mem::take(&mut tracked.is_checked);
            if is_stored {
                return true;
            }

            let is_kept = tombstones < UNSTORED_SESSIONS_MAX && needs_tombstone(tracked.liveness);
            if is_kept {
                tombstones += 1;
            }
            is_kept
        });

        state.stored_sessions = state.sessions.len() - tombstones;
    }
}

impl TermLiveness {
    /// Extends the current period with a quorum to `at`, or starts a new one after an outage.
    fn record_quorum_ack(&mut self, at: Instant) {
        match &mut self.quorum_period {
            Some(period) if at - period.last_ack < OUTAGE_MIN => {
                period.last_ack = period.last_ack.max(at);
            }
            period => {
                *period = Some(QuorumPeriod {
                    started_at: at,
                    last_ack: at,
                });
            }
        }
    }

    /// Returns how long this leader has had a quorum without an outage or a stall. No heartbeat
    /// could arrive before that, so earlier time must not count against any client.
    fn time_with_quorum(&self) -> Duration {
        let now = Instant::now();
        match self.quorum_period {
            Some(period) if now - period.last_ack < OUTAGE_MIN => now - period.started_at,
            _ => Duration::ZERO,
        }
    }

    /// Returns the entry for an attempt's executor, creating it if necessary. A new entry's timeout
    /// starts at the election, or now if the attempt has changed since. Returns `None` if the
    /// attempt has ended.
    fn executor(&mut self, attempt: AttemptRef, now: Instant) -> Option<&mut ExecutorLiveness> {
        let AttemptRef { group, changed, .. } = attempt;
        let key = (group, attempt.name);
        if !attempt.is_open {
            self.executors.remove(&key);
            return None;
        }

        let eviction_len = EXECUTORS_BEFORE_EVICTION.max(2 * self.executors_after_eviction);
        if self.executors.len() >= eviction_len && !self.executors.contains_key(&key) {
            self.executors
                .retain(|_, executor| now - executor.last_heartbeat < EXECUTOR_TTL);
            self.executors_after_eviction = self.executors.len();
        }

        let new_entry = |last_heartbeat| ExecutorLiveness {
            changed,
            last_heartbeat,
            process: None,
        };
        let initial_heartbeat = match self.elected {
            Some((elected_at, applied)) if changed <= applied => elected_at,
            _ => now,
        };
        let executor = self
            .executors
            .entry(key)
            .or_insert_with(|| new_entry(initial_heartbeat));

        // Each change of the attempt restarts its timeout.
        if executor.changed != changed {
            *executor = new_entry(now);
        }
        Some(executor)
    }
}

#[cfg(test)]
mod tests;
