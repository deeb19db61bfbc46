//! Who is called silent, and who is not yet.

use super::*;
use crate::id::NodeId;

const GROUP: GroupId = GroupId::from_bytes([3; 32]);
const OTHER: GroupId = GroupId::from_bytes([4; 32]);
const TTL_MS: u64 = 1_000;
const NONE: [u64; 0] = [];

fn holding(name: &str, changed: u64) -> Holding {
    Holding {
        group: GROUP,
        name: name.into(),
        changed: Version::new(changed),
        is_open: true,
    }
}

fn silent_ms(heard: &Heard, term: u64, holding: Holding) -> u64 {
    heard.silent_for(term, holding).0.as_millis() as u64
}

fn session(n: u64) -> SessionId {
    SessionId {
        node: NodeId::from_u64(n),
        boot: [0; 16],
        random: [0; 16],
    }
}

fn silent(heard: &Heard, term: u64) -> Vec<u64> {
    let all = [1, 2].map(|n| (GROUP, session(n), TTL_MS)).to_vec();
    let silent = heard.silent_sessions(term, all).into_iter();
    silent.map(|(_, session)| session.node.as_u64()).collect()
}

async fn pass(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

#[tokio::test(start_paused = true)]
async fn silence_begins_with_the_first_look_and_anew_with_each_change_and_term() {
    let heard = Heard::default();
    let silent_ms = |term, changed| silent_ms(&heard, term, holding("t", changed));
    assert_eq!(silent_ms(1, 1), 0);
    pass(700).await;
    assert_eq!(silent_ms(1, 1), 700);
    heard.renew(1, holding("t", 1), None);
    pass(300).await;
    assert_eq!(silent_ms(1, 1), 300);
    assert_eq!(silent_ms(2, 1), 0, "another term");
    pass(100).await;
    assert_eq!(silent_ms(2, 2), 0, "the task has changed");
    pass(50).await;
    assert_eq!(silent_ms(2, 2), 50);
    assert_eq!(silent_ms(1, 2), 0, "its term is over");
    let mut ended = holding("t", 3);
    ended.is_open = false;
    heard.renew(2, ended, None);
    assert!(lock(&heard.0).executors.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_new_leader_counts_from_its_beginning() {
    let heard = Heard::default();
    let silent_ms = |name, changed| silent_ms(&heard, 2, holding(name, changed));
    heard.lead(2, Version::new(7));
    pass(700).await;
    heard.lead(2, Version::new(9));
    assert_eq!(silent_ms("old", 7), 700);
    assert_eq!(silent_ms("new", 8), 0, "it may have just begun");
    heard.renew(2, holding("alive", 7), None);
    assert_eq!(silent_ms("alive", 7), 0);
}

#[tokio::test(start_paused = true)]
async fn stale_executors_make_room_and_live_ones_stay() {
    let heard = Heard::default();
    let renew = |n: usize| heard.renew(1, holding(&n.to_string(), 1), None);
    let silent_ms = |n: usize| silent_ms(&heard, 1, holding(&n.to_string(), 1));
    let count = || lock(&heard.0).executors.len();
    (0..EXECUTORS_MAX).for_each(renew);
    pass(5_000).await;
    renew(EXECUTORS_MAX);
    assert_eq!(count(), EXECUTORS_MAX, "no room for one more");
    pass(STALE.as_millis() as u64 - 1_000).await;
    renew(7);
    pass(1_000).await;
    assert_eq!(silent_ms(EXECUTORS_MAX), 0);
    pass(100).await;
    assert_eq!(silent_ms(EXECUTORS_MAX), 100, "there is room now");
    assert_eq!(silent_ms(7), 1_100, "a live executor stays");
    assert_eq!(count(), 2);
}

#[tokio::test(start_paused = true)]
async fn time_counts_from_the_end_of_the_last_gap() {
    let heard = Heard::default();
    let since_gap = || lock(&heard.0).since_gap();
    assert_eq!(since_gap(), Duration::ZERO);
    for _ in 0..10 {
        heard.note_majority(Instant::now());
        pass(4_000).await;
    }
    assert_eq!(since_gap(), Duration::from_secs(40));
    pass(1_000).await;
    assert_eq!(since_gap(), Duration::ZERO, "a gap");
    heard.note_majority(Instant::now());
    pass(3_000).await;
    assert_eq!(since_gap(), Duration::from_secs(3));
}

/// Lets time pass while a majority answers.
async fn pass_reached(heard: &Heard, ms: u64) {
    for _ in 0..ms / 1_000 {
        heard.note_majority(Instant::now());
        pass(1_000).await;
    }
}

#[tokio::test(start_paused = true)]
async fn time_without_a_majority_is_no_silence_of_an_executor() {
    let heard = Heard::default();
    let silence = || heard.silence(1, holding("t", 1)).0.as_secs();
    heard.renew(1, holding("t", 1), None);
    pass_reached(&heard, 3_000).await;
    assert_eq!(silence(), 3);
    pass(30_000).await;
    assert_eq!(silence(), 0, "nobody could reach this leader");
    pass_reached(&heard, 2_000).await;
    assert_eq!(silence(), 2);
}

#[tokio::test(start_paused = true)]
async fn absence_of_workers_is_known_once_all_had_time_to_tell() {
    let heard = Heard::default();
    let workers = |term, group| heard.workers(term, group, 0);
    assert!(workers(1, GROUP).can_run(None), "nobody knows yet");
    pass_reached(&heard, ALL_TOLD.as_millis() as u64).await;
    assert!(!workers(1, GROUP).can_run(None));
    heard.attend(1, GROUP, "a".into(), vec!["/bin/true".into()]);
    heard.attend(1, GROUP, "b".into(), vec![]);
    let here = workers(1, GROUP);
    assert_eq!(here.count, 2);
    assert!(here.can_run(None) && here.can_run(Some("/bin/true")));
    assert!(!here.can_run(Some("/bin/false")));
    assert!(!workers(1, OTHER).can_run(None));
    pass_reached(&heard, SILENT_MS).await;
    assert!(!workers(1, GROUP).can_run(None), "both are silent");
    pass(GAP_MIN.as_millis() as u64).await;
    assert!(workers(1, GROUP).can_run(None), "nobody could tell");
    assert!(workers(2, GROUP).can_run(None), "another leader");
}

#[tokio::test(start_paused = true)]
async fn number_of_workers_is_bounded_and_silent_ones_make_room() {
    let heard = Heard::default();
    for n in 0..WORKERS_MAX + 9 {
        heard.attend(1, GROUP, n.to_string(), vec![]);
    }
    assert_eq!(heard.workers(1, GROUP, 0).count as usize, WORKERS_MAX);
    pass(SILENT_MS).await;
    heard.attend(1, GROUP, "late".into(), vec![]);
    assert_eq!(lock(&heard.0).workers.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn silent_session_stays_silent_until_the_next_term() {
    let heard = Heard::default();
    let renew = |term, n| heard.renew_session(term, GROUP, session(n));
    assert_eq!(silent(&heard, 1), NONE);
    pass(TTL_MS - 1).await;
    assert!(renew(1, 2));
    assert_eq!(silent(&heard, 1), NONE);
    pass(1).await;
    assert_eq!(silent(&heard, 1), [1]);
    assert!(!renew(1, 1), "it may be too late");
    assert_eq!(silent(&heard, 1), [1]);
    assert!(heard.silent_sessions(1, Vec::new()).is_empty(), "ended");
    assert!(!renew(1, 1), "and stays so");
    assert!(renew(2, 1));
    assert_eq!(silent(&heard, 2), NONE, "a new leader gives all their time");
    assert_eq!(silent(&heard, 1), NONE, "its term is over");
    pass(TTL_MS).await;
    assert_eq!(silent(&heard, 2), [1, 2]);
}

#[tokio::test(start_paused = true)]
async fn session_without_room_is_never_called_silent_too_early() {
    let heard = Heard::default();
    for n in 0..SESSIONS_MAX as u64 {
        heard.renew_session(1, GROUP, session(n + 10));
    }
    assert!(heard.renew_session(1, GROUP, session(1)));
    let count = || lock(&heard.0).sessions.len();
    assert_eq!(count(), SESSIONS_MAX);
    pass(2 * TTL_MS).await;
    assert_eq!(silent(&heard, 1), NONE);
    assert_eq!(count(), 2, "those that are gone make room");
}

#[tokio::test(start_paused = true)]
async fn leader_that_learns_of_a_later_term_calls_nobody_silent() {
    let heard = Heard::default();
    assert_eq!(silent(&heard, 1), NONE);
    pass(TTL_MS).await;
    heard.begin(2);
    assert_eq!(silent(&heard, 1), NONE);
}

#[tokio::test(start_paused = true)]
async fn ended_session_is_forgotten_when_no_lease_can_have_lasted_so_long() {
    let heard = Heard::default();
    silent(&heard, 1);
    pass(TTL_MS).await;
    assert_eq!(silent(&heard, 1), [1, 2]);
    for (ms, known) in [(TTL_MS_MAX - 1, 2), (1, 0)] {
        pass(ms).await;
        heard.silent_sessions(1, Vec::new());
        assert_eq!(lock(&heard.0).sessions.len(), known);
    }
}

#[tokio::test(start_paused = true)]
async fn number_of_sessions_is_bounded_with_those_that_have_ended() {
    let heard = Heard::default();
    silent(&heard, 1);
    pass(TTL_MS).await;
    assert_eq!(silent(&heard, 1), [1, 2]);
    let others = (0..=SESSIONS_MAX as u64).map(|n| (GROUP, session(n + 10), TTL_MS));
    heard.silent_sessions(1, others.collect());
    assert_eq!(lock(&heard.0).sessions.len(), SESSIONS_MAX);
}
