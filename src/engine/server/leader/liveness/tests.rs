//! Tests when executors, workers and sessions time out.

use super::*;
use crate::id::NodeId;

const GROUP: GroupId = GroupId::from_bytes([3; 32]);
const OTHER: GroupId = GroupId::from_bytes([4; 32]);
const TTL_MS: u64 = 1_000;
const NONE: [u64; 0] = [];

fn attempt(name: &str, changed: u64) -> AttemptRef {
    AttemptRef {
        group: GROUP,
        name: name.into(),
        changed: Version::new(changed),
        is_open: true,
    }
}

fn age_ms(tracker: &LivenessTracker, term: u64, attempt: AttemptRef) -> u64 {
    tracker.raw_heartbeat_age(term, attempt).0.as_millis() as u64
}

fn session(n: u64) -> SessionId {
    SessionId {
        node: NodeId::from_u64(n),
        boot: [0; 16],
        random: [0; 16],
    }
}

impl LivenessTracker {
    /// Runs a whole check of the stored `sessions`.
    fn expired_sessions(
        &self,
        term: u64,
        sessions: Vec<(GroupId, SessionId, u64)>,
    ) -> Vec<(GroupId, SessionId)> {
        let expired = self.check_sessions(term, sessions);
        self.forget_unchecked_sessions(term);
        expired
    }
}

fn expired(tracker: &LivenessTracker, term: u64) -> Vec<u64> {
    let sessions = [1, 2].map(|n| (GROUP, session(n), TTL_MS)).to_vec();
    let expired = tracker.expired_sessions(term, sessions).into_iter();
    expired.map(|(_, session)| session.node.as_u64()).collect()
}

async fn advance(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

#[tokio::test(start_paused = true)]
async fn timeout_starts_at_first_check_and_restarts_with_each_change_and_term() {
    let tracker = LivenessTracker::default();
    let age_ms = |term, changed| age_ms(&tracker, term, attempt("t", changed));
    assert_eq!(age_ms(1, 1), 0);
    advance(700).await;
    assert_eq!(age_ms(1, 1), 700);
    tracker.record_heartbeat(1, attempt("t", 1), None);
    advance(300).await;
    assert_eq!(age_ms(1, 1), 300);
    assert_eq!(age_ms(2, 1), 0, "another term");
    advance(100).await;
    assert_eq!(age_ms(2, 2), 0, "the task has changed");
    advance(50).await;
    assert_eq!(age_ms(2, 2), 50);
    assert_eq!(age_ms(1, 2), 0, "its term is over");
    let mut ended = attempt("t", 3);
    ended.is_open = false;
    tracker.record_heartbeat(2, ended, None);
    assert!(lock(&tracker.0).executors.is_empty());
}

#[tokio::test(start_paused = true)]
async fn new_leader_counts_from_its_election() {
    let tracker = LivenessTracker::default();
    let age_ms = |name, changed| age_ms(&tracker, 2, attempt(name, changed));
    tracker.on_elected(2, Version::new(7));
    advance(700).await;
    tracker.on_elected(2, Version::new(9));
    assert_eq!(age_ms("old", 7), 700);
    assert_eq!(age_ms("new", 8), 0, "it may have just begun");
    tracker.record_heartbeat(2, attempt("alive", 7), None);
    assert_eq!(age_ms("alive", 7), 0);
}

#[tokio::test(start_paused = true)]
async fn dead_executor_is_noticed_beside_any_number_of_live_ones() {
    let tracker = LivenessTracker::default();
    let last = EXECUTORS_BEFORE_EVICTION;
    (0..=last).for_each(|n| tracker.record_heartbeat(1, attempt(&n.to_string(), 1), None));
    advance(5_000).await;
    assert_eq!(age_ms(&tracker, 1, attempt(&last.to_string(), 1)), 5_000);
}

#[tokio::test(start_paused = true)]
async fn stale_executors_are_evicted_and_live_ones_stay() {
    let tracker = LivenessTracker::default();
    let renew = |n: usize| tracker.record_heartbeat(1, attempt(&n.to_string(), 1), None);
    let age_ms = |n: usize| age_ms(&tracker, 1, attempt(&n.to_string(), 1));
    let count = || lock(&tracker.0).executors.len();
    (0..EXECUTORS_BEFORE_EVICTION).for_each(renew);
    advance(EXECUTOR_TTL.as_millis() as u64 - 1_000).await;
    renew(7);
    advance(1_000).await;
    assert_eq!(age_ms(EXECUTORS_BEFORE_EVICTION), 0);
    advance(100).await;
    assert_eq!(age_ms(EXECUTORS_BEFORE_EVICTION), 100, "it is tracked");
    assert_eq!(age_ms(7), 1_100, "a live executor stays");
    assert_eq!(count(), 2);
}

#[tokio::test(start_paused = true)]
async fn time_with_quorum_restarts_after_outage() {
    let tracker = LivenessTracker::default();
    let time_with_quorum = || lock(&tracker.0).time_with_quorum();
    assert_eq!(time_with_quorum(), Duration::ZERO);
    for _ in 0..10 {
        tracker.record_quorum_ack(Instant::now());
        advance(4_000).await;
    }
    assert_eq!(time_with_quorum(), Duration::from_secs(40));
    advance(1_000).await;
    assert_eq!(time_with_quorum(), Duration::ZERO, "an outage");
    tracker.record_quorum_ack(Instant::now());
    advance(3_000).await;
    assert_eq!(time_with_quorum(), Duration::from_secs(3));
}

/// Advances time while a quorum keeps acknowledging the leader.
async fn advance_with_quorum(tracker: &LivenessTracker, ms: u64) {
    for _ in 0..ms / 1_000 {
        tracker.record_quorum_ack(Instant::now());
        advance(1_000).await;
    }
}

#[tokio::test(start_paused = true)]
async fn outage_does_not_count_toward_heartbeat_age() {
    let tracker = LivenessTracker::default();
    let age_secs = || tracker.heartbeat_age(1, attempt("t", 1)).0.as_secs();
    tracker.record_heartbeat(1, attempt("t", 1), None);
    advance_with_quorum(&tracker, 3_000).await;
    assert_eq!(age_secs(), 3);
    advance(30_000).await;
    assert_eq!(age_secs(), 0, "the leader was unreachable");
    advance_with_quorum(&tracker, 2_000).await;
    assert_eq!(age_secs(), 2);
}

#[tokio::test(start_paused = true)]
async fn absence_of_workers_is_known_after_discovery_timeout() {
    let tracker = LivenessTracker::default();
    let workers = |term, group| tracker.workers(term, group, 0);
    assert!(
        workers(1, GROUP).can_run(None),
        "the workers are not known yet"
    );
    advance_with_quorum(&tracker, WORKER_DISCOVERY_TIMEOUT.as_millis() as u64).await;
    assert!(!workers(1, GROUP).can_run(None));
    tracker.record_worker(1, GROUP, "a".into(), vec!["/bin/true".into()]);
    tracker.record_worker(1, GROUP, "b".into(), vec![]);
    let summary = workers(1, GROUP);
    assert_eq!(summary.count, 2);
    assert!(summary.can_run(None) && summary.can_run(Some("/bin/true")));
    assert!(!summary.can_run(Some("/bin/false")));
    assert!(!workers(1, OTHER).can_run(None));
    advance_with_quorum(&tracker, LIVENESS_TIMEOUT_MS).await;
    assert!(!workers(1, GROUP).can_run(None), "both timed out");
    advance(OUTAGE_MIN.as_millis() as u64).await;
    assert!(workers(1, GROUP).can_run(None), "no heartbeat could arrive");
    assert!(workers(2, GROUP).can_run(None), "another leader");
}

#[tokio::test(start_paused = true)]
async fn workers_are_bounded_and_unresponsive_ones_are_evicted() {
    let tracker = LivenessTracker::default();
    for n in 0..WORKERS_MAX + 9 {
        tracker.record_worker(1, GROUP, n.to_string(), vec![]);
    }
    assert_eq!(tracker.workers(1, GROUP, 0).count as usize, WORKERS_MAX);
    advance(LIVENESS_TIMEOUT_MS).await;
    tracker.record_worker(1, GROUP, "late".into(), vec![]);
    assert_eq!(lock(&tracker.0).workers.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn expired_session_stays_expired_until_next_term() {
    let tracker = LivenessTracker::default();
    let renew = |term, n| tracker.renew_session(term, GROUP, session(n));
    assert_eq!(expired(&tracker, 1), NONE);
    advance(TTL_MS - 1).await;
    assert!(renew(1, 2));
    assert_eq!(expired(&tracker, 1), NONE);
    advance(1).await;
    assert_eq!(expired(&tracker, 1), [1]);
    assert!(!renew(1, 1), "it may be too late");
    assert_eq!(expired(&tracker, 1), [1]);
    assert!(tracker.expired_sessions(1, Vec::new()).is_empty(), "ended");
    assert!(!renew(1, 1), "and stays so");
    assert!(renew(2, 1));
    assert_eq!(expired(&tracker, 2), NONE, "a new leader grants a full TTL");
    assert_eq!(expired(&tracker, 1), NONE, "its term is over");
    advance(TTL_MS).await;
    assert_eq!(expired(&tracker, 2), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn untracked_session_never_expires_early() {
    let tracker = LivenessTracker::default();
    for n in 0..UNSTORED_SESSIONS_MAX as u64 {
        tracker.renew_session(1, GROUP, session(n + 10));
    }
    assert!(tracker.renew_session(1, GROUP, session(1)));
    let count = || lock(&tracker.0).sessions.len();
    assert_eq!(count(), UNSTORED_SESSIONS_MAX);
    advance(2 * TTL_MS).await;
    assert_eq!(expired(&tracker, 1), NONE);
    assert_eq!(count(), 2, "ended sessions are evicted");
}

#[tokio::test(start_paused = true)]
async fn deposed_leader_expires_no_session() {
    let tracker = LivenessTracker::default();
    assert_eq!(expired(&tracker, 1), NONE);
    advance(TTL_MS).await;
    tracker.observe_term(2);
    assert_eq!(expired(&tracker, 1), NONE);
}

#[tokio::test(start_paused = true)]
async fn ended_session_is_forgotten_after_maximum_ttl() {
    let tracker = LivenessTracker::default();
    expired(&tracker, 1);
    advance(TTL_MS).await;
    assert_eq!(expired(&tracker, 1), [1, 2]);
    for (ms, tracked) in [(TTL_MS_MAX - 1, 2), (1, 0)] {
        advance(ms).await;
        tracker.expired_sessions(1, Vec::new());
        assert_eq!(lock(&tracker.0).sessions.len(), tracked);
    }
}

#[tokio::test(start_paused = true)]
async fn any_number_of_stored_sessions_expires_and_stays_expired() {
    let tracker = LivenessTracker::default();
    let count = UNSTORED_SESSIONS_MAX as u64 + 10;
    let stored = || (0..count).map(|n| (GROUP, session(n), TTL_MS)).collect();
    assert!(tracker.expired_sessions(1, stored()).is_empty());
    advance(TTL_MS).await;
    assert_eq!(tracker.expired_sessions(1, stored()).len() as u64, count);
    assert!((0..count).all(|n| !tracker.renew_session(1, GROUP, session(n))));
    tracker.expired_sessions(1, Vec::new());
    assert_eq!(lock(&tracker.0).sessions.len(), UNSTORED_SESSIONS_MAX);
}

#[tokio::test(start_paused = true)]
async fn ended_sessions_count_toward_the_limit_of_unstored_ones() {
    let tracker = LivenessTracker::default();
    expired(&tracker, 1);
    advance(TTL_MS).await;
    assert_eq!(expired(&tracker, 1), [1, 2]);
    tracker.expired_sessions(1, Vec::new());
    for n in 0..UNSTORED_SESSIONS_MAX as u64 {
        tracker.renew_session(1, GROUP, session(n + 10));
    }
    assert_eq!(lock(&tracker.0).sessions.len(), UNSTORED_SESSIONS_MAX);
}

/// An eviction scans the whole table, so frequent ones would stall the leader.
#[tokio::test(start_paused = true)]
async fn eviction_is_not_repeated_for_a_few_new_executors() {
    let tracker = LivenessTracker::default();
    let renew = |n: usize| tracker.record_heartbeat(1, attempt(&n.to_string(), 1), None);
    (0..=EXECUTORS_BEFORE_EVICTION).for_each(renew);
    advance(EXECUTOR_TTL.as_millis() as u64).await;
    let count = EXECUTORS_BEFORE_EVICTION + 100;
    (EXECUTORS_BEFORE_EVICTION..count).for_each(renew);
    assert_eq!(lock(&tracker.0).executors.len(), count);
}
