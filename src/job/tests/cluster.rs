//! Tests jobs under power failures, partitions and lost responses. Once a worker's claim on a tick
//! is confirmed, no other worker may get that tick.

use std::time::Duration;

use tokio::time::Instant;

use super::super::{Applied, ClaimResult, JobId, Jobs, JobsError, Slot, State, Tick};
use crate::engine::peer::TicketScope;
use crate::engine::server::LIVENESS_TIMEOUT_MS;
use crate::engine::state_machine::job::{SkipReason, SkippedTicks};
use crate::engine::state_machine::task::{ClaimId, Failure, Outcome};
use crate::node::Network;
use crate::node::tests::machines::{SimCluster, addr_of, settings};
use crate::node::tests::tuned::{START_MS, clock_from};

pub(super) const VOTERS: [char; 3] = ['a', 'b', 'c'];

/// Bootstraps three voters whose wall clock starts at `START_MS` and follows the simulated time.
pub(super) async fn start_cluster(seed: u64) -> SimCluster {
    let mut cluster = SimCluster::new(seed);
    cluster.clock = clock_from(START_MS);
    for name in VOTERS {
        cluster.start(name, "abc").await;
    }
    all_ready(&cluster).await;
    cluster
}

/// Waits until all three voters accept writes and are connected to each other.
pub(super) async fn all_ready(cluster: &SimCluster) {
    let wait = async {
        for node in cluster.nodes.values() {
            assert!(node.ready().await);
            while node.status().voters.iter().filter(|v| v.linked).count() < VOTERS.len() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    };
    let result = tokio::time::timeout(Duration::from_secs(60), wait).await;
    assert!(result.is_ok(), "no quorum within a simulated minute");
}

/// Starts an observer whose wall clock lags by `behind_ms`.
pub(super) async fn lagging_observer(cluster: &SimCluster, behind_ms: u64) -> Network {
    let clock = clock_from(cluster.clock.now_ms() - behind_ms);
    let builder = settings("abc").name('d').clock(clock);
    builder.simulated(&cluster.net).start().await.unwrap()
}

/// Returns the leader, followed by the other two voters.
async fn leader_first(cluster: &SimCluster) -> [char; 3] {
    let (leader, mut voters) = (cluster.leader().await, VOTERS);
    while voters[0] != leader {
        voters.rotate_left(1);
    }
    voters
}

pub(super) fn jobs(node: &Network) -> Jobs {
    Jobs::new(node, "tests")
}

/// Returns the tick `60 + n` seconds after the cluster's start.
pub(super) fn tick(n: u64) -> Slot {
    Slot::Tick(Tick::from_unix_ms(START_MS + (60 + n) * 1_000).expect("the time is a valid tick"))
}

pub(super) async fn create(node: &Network, namespace: &str, kind: &str) -> JobId {
    let json = format!(
        r#"{{"schedule": "* * * * * *", "api": "https://example.com/", "type": "{kind}", "isRecurring": true}}"#
    );
    let created = Jobs::new(node, namespace).create(&json).await;
    created.expect("the job is created").id()
}

async fn state(node: &Network, id: JobId, slot: Slot) -> State {
    let status = jobs(node).get(id).await.expect("a leader responds");
    let history = status.expect("the job exists").history();
    let execution = history.iter().find(|execution| execution.slot == slot);
    execution.expect("the execution is in the history").state
}

pub(super) fn failed() -> Outcome {
    Outcome::Failed(Failure::Error("HTTP 503".into()))
}

#[tokio::test(start_paused = true)]
async fn tick_claim_survives_leader_failure() {
    for seed in 0..4 {
        let mut cluster = start_cluster(seed).await;
        let id = create(cluster.node('a'), "tests", "AT_MOST_ONCE").await;
        let claimant = VOTERS[seed as usize % 3];
        let claimant_job = jobs(cluster.node(claimant)).job(id);
        let claim = claimant_job.claim(ClaimId([1; 16]), tick(1), 1).await;
        assert!(matches!(claim, Ok(ClaimResult::Won(..))), "{claim:?}");
        let [old_leader, survivor, other] = leader_first(&cluster).await;
        match seed % 2 {
            0 => cluster.cut_power(old_leader),
            _ => cluster.kill(old_leader),
        }
        let rival_job = jobs(cluster.node(other)).job(id);
        let retry = rival_job.claim(ClaimId([2; 16]), tick(1), 1).await;
        assert!(matches!(retry, Ok(ClaimResult::Lost(_))), "{retry:?}");
        let later = rival_job.claim(ClaimId([2; 16]), tick(2), 1).await;
        assert!(
            matches!(later, Ok(ClaimResult::Won(..))),
            "the next tick is free: {later:?}"
        );
        let claimant_job = jobs(cluster.node(survivor)).job(id);
        assert!(
            claimant_job
                .finish(ClaimId([1; 16]), tick(1), failed().into())
                .await
                .unwrap()
        );
        cluster.start(old_leader, "abc").await;
        all_ready(&cluster).await;
        assert_eq!(
            state(cluster.node(old_leader), id, tick(1)).await,
            State::Failed
        );
        let late = jobs(cluster.node(old_leader)).job(id);
        let late = late.claim(ClaimId([3; 16]), tick(1), 2).await;
        assert!(
            matches!(late, Ok(ClaimResult::Lost(_))),
            "no retry: {late:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn losing_claim_is_refused_without_log_entry() {
    let cluster = start_cluster(9).await;
    for kind in ["AT_MOST_ONCE", "AT_LEAST_ONCE"] {
        let id = create(cluster.node('a'), "tests", kind).await;
        let claim = |node: char, n: u8| {
            let (job, slot) = (jobs(cluster.node(node)).job(id), tick(1));
            async move { job.claim(ClaimId([n; 16]), slot, 1).await }
        };
        assert!(matches!(claim('a', 1).await, Ok(ClaimResult::Won(..))));
        let leader = cluster.node(cluster.leader().await);
        let version = || jobs(leader).version();
        let before = version();
        for node in VOTERS {
            let late = claim(node, 2).await;
            assert!(matches!(late, Ok(ClaimResult::Lost(Some(_)))), "{late:?}");
        }
        assert_eq!(version(), before);
        // The winner's claim is idempotent.
        assert!(matches!(claim('c', 1).await, Ok(ClaimResult::Won(..))));
    }
}

/// A job's row holds few executions, and must not evict those that are still running.
#[tokio::test(start_paused = true)]
async fn every_concurrent_execution_records_its_outcome() {
    let cluster = start_cluster(11).await;
    let id = create(cluster.node('a'), "tests", "AT_MOST_ONCE").await;
    let worker = jobs(cluster.node('b')).job(id);
    tokio::time::sleep(Duration::from_secs(90)).await;
    let mut running = Vec::new();
    for n in 1..=20 {
        let claim = ClaimId([n; 16]);
        let claimed = worker.claim(claim, tick(n.into()), 1).await;
        if let Ok(ClaimResult::Won(..)) = claimed {
            running.push((claim, tick(n.into())));
        }
    }
    assert!((4..20).contains(&running.len()), "{}", running.len());
    for (claim, tick) in running {
        let finish = worker.finish(claim, tick, failed().into());
        assert!(finish.await.unwrap(), "{tick}");
    }
}

#[tokio::test(start_paused = true)]
async fn history_pages_are_complete_while_old_execution_runs() {
    let cluster = start_cluster(14).await;
    let id = create(cluster.node('a'), "tests", "AT_MOST_ONCE").await;
    let handle = jobs(cluster.node('a'));
    let worker = handle.job(id);
    for n in 1..=40 {
        let claim = ClaimId([n; 16]);
        let claimed = worker.claim(claim, tick(n.into()), 1).await;
        assert!(matches!(claimed, Ok(ClaimResult::Won(..))), "{claimed:?}");
        if n > 1 {
            let finish = worker.finish(claim, tick(n.into()), Outcome::SUCCESS.into());
            assert!(finish.await.unwrap(), "{n}");
        }
    }
    for limit in 1..=16 {
        let (mut slots, mut before) = (Vec::new(), None);
        loop {
            let page = handle.executions(id, before, limit).await.unwrap();
            let Some(last) = page.last() else { break };
            before = Some(last.version);
            slots.extend(page.iter().map(|execution| execution.slot));
        }
        let expected: Vec<Slot> = (1..=40).rev().map(tick).collect();
        assert_eq!(slots, expected, "pages of {limit}");
    }
}

#[tokio::test(start_paused = true)]
async fn operator_with_lagging_clock_reruns_no_tick() {
    let cluster = start_cluster(9).await;
    let operator = jobs(&lagging_observer(&cluster, 30_000).await);
    let json = |schedule: &str| {
        let action = r#""api": "https://example.com/", "type": "AT_MOST_ONCE""#;
        format!(r#"{{"schedule": "{schedule}", {action}, "isRecurring": true}}"#)
    };
    let (job, _) = operator.apply("job", &json("* * * * * *")).await.unwrap();
    tokio::time::sleep(Duration::from_secs(70)).await;
    let worker = jobs(cluster.node('a')).job(job.id());
    let claim = |n: u8| worker.claim(ClaimId([n; 16]), tick(1), 1);
    assert!(matches!(claim(1).await, Ok(ClaimResult::Won(..))));
    let finish = worker.finish(ClaimId([1; 16]), tick(1), failed().into());
    assert!(finish.await.unwrap());
    operator.pause(job.id()).await.unwrap();
    let resumed = operator.resume(job.id()).await.unwrap();
    assert_eq!(resumed.note().filter(|note| note.contains("clock")), None);
    assert!(matches!(claim(2).await, Ok(ClaimResult::Lost(_))));
    let changed = operator.apply("job", &json("* * * * * MON")).await;
    assert_eq!(changed.unwrap().1, Applied::Changed);
    assert!(matches!(claim(3).await, Ok(ClaimResult::Lost(_))));
}

#[tokio::test(start_paused = true)]
async fn claim_with_lost_response_is_resolved_by_retry() {
    let cluster = start_cluster(3).await;
    let net = &cluster.net;
    let ticket = cluster.node('a').ticket_for(TicketScope::admin()).unwrap();
    let observer = Network::join_simulated(ticket, net);
    let observer = observer.await.unwrap();
    let handle = jobs(&observer);
    handle.when().online().await;
    net.set_delay(Duration::from_millis(1), Duration::from_millis(1));
    let id = create(cluster.node('a'), "tests", "AT_MOST_ONCE").await;
    let (mut in_doubt, mut won) = (0, 0);
    for ms in 0..16 {
        let (job, slot) = (handle.job(id), tick(ms));
        let claim_id = ClaimId([ms as u8; 16]);
        let claiming = {
            let job = job.clone();
            tokio::spawn(async move { job.claim(claim_id, slot, 1).await })
        };
        tokio::time::sleep(Duration::from_millis(ms)).await;
        for voter in VOTERS {
            net.drop_replies(addr_of(voter), observer.local_addr());
        }
        let claim = claiming.await.unwrap();
        net.heal_all();
        handle.when().online().await;
        match claim {
            Ok(ClaimResult::Won(..)) => won += 1,
            Err(JobsError::Offline(_)) => in_doubt += 1,
            other => panic!("after {ms} ms: {other:?}"),
        }
        // The earlier of the two claims wins, which is the unconfirmed one if it committed.
        let other = jobs(cluster.node('b')).job(id);
        let other = other.claim(ClaimId([99; 16]), slot, 1).await.unwrap();
        let other = matches!(other, ClaimResult::Won(..));
        let retry = matches!(
            job.claim(claim_id, slot, 1).await.unwrap(),
            ClaimResult::Won(..)
        );
        assert!(other != retry, "after {ms} ms: {other} {retry}");
    }
    assert!(in_doubt > 0 && won > 0, "{in_doubt} {won}");
}

#[tokio::test(start_paused = true)]
async fn dead_worker_is_abandoned_or_replaced_by_policy() {
    let cluster = start_cluster(2).await;
    let at_most_once = create(cluster.node('a'), "tests", "AT_MOST_ONCE").await;
    let at_least_once = create(cluster.node('a'), "tests", "AT_LEAST_ONCE").await;
    for id in [at_most_once, at_least_once] {
        let dead = jobs(cluster.node('a')).job(id);
        let claim = dead.claim(ClaimId([1; 16]), tick(1), 1).await;
        assert!(matches!(claim, Ok(ClaimResult::Won(..))), "{claim:?}");
    }
    let other = jobs(cluster.node('b'));
    for _ in 0..2 {
        let takeover = other
            .job(at_least_once)
            .claim(ClaimId([2; 16]), tick(1), 2)
            .await;
        assert!(
            matches!(takeover, Ok(ClaimResult::Lost(_))),
            "not yet: {takeover:?}"
        );
        assert_eq!(
            state(cluster.node('c'), at_most_once, tick(1)).await,
            State::Running
        );
        tokio::time::sleep(Duration::from_millis(LIVENESS_TIMEOUT_MS / 2)).await;
    }
    assert_eq!(
        state(cluster.node('c'), at_most_once, tick(1)).await,
        State::Abandoned
    );
    let takeover = other
        .job(at_least_once)
        .claim(ClaimId([2; 16]), tick(1), 2)
        .await;
    let Ok(ClaimResult::Won(execution, _)) = takeover else {
        panic!("not taken over: {takeover:?}");
    };
    assert_eq!((execution.attempt, execution.slot), (2, tick(1)));
    let late = jobs(cluster.node('a')).job(at_least_once);
    assert!(
        !late
            .finish(ClaimId([1; 16]), tick(1), Outcome::SUCCESS.into())
            .await
            .unwrap()
    );
    assert!(!late.renew(ClaimId([1; 16]), tick(1)).await.unwrap());
    assert!(
        other
            .job(at_least_once)
            .renew(ClaimId([2; 16]), tick(1))
            .await
            .unwrap()
    );
    let abandoned = other
        .job(at_most_once)
        .claim(ClaimId([2; 16]), tick(1), 2)
        .await;
    assert!(
        matches!(abandoned, Ok(ClaimResult::Lost(_))),
        "{abandoned:?}"
    );
    let late = jobs(cluster.node('a')).job(at_most_once);
    assert!(
        late.finish(ClaimId([1; 16]), tick(1), Outcome::SUCCESS.into())
            .await
            .unwrap()
    );
    assert_eq!(
        state(cluster.node('c'), at_most_once, tick(1)).await,
        State::Succeeded
    );
}

#[tokio::test(start_paused = true)]
async fn retry_backoff_applies_on_every_node() {
    let cluster = start_cluster(8).await;
    let id = create(cluster.node('a'), "tests", "AT_LEAST_ONCE").await;
    let mut last: Option<Instant> = None;
    for (n, backoff_ms) in [0, 10_000, 20_000, 40_000].into_iter().enumerate() {
        let handle = jobs(cluster.node(VOTERS[n % 3])).job(id);
        let claim = ClaimId([n as u8 + 1; 16]);
        loop {
            match handle.claim(claim, tick(1), n as u32 + 1).await.unwrap() {
                ClaimResult::Won(..) => break,
                ClaimResult::RetryAfter(wait) => tokio::time::sleep(wait).await,
                ClaimResult::Lost(_) => panic!("there is no competing worker"),
            }
        }
        let since = last.map_or(Duration::ZERO, |last| last.elapsed());
        assert!(
            since >= Duration::from_millis(backoff_ms),
            "attempt {n}: {since:?}"
        );
        assert!(
            handle
                .finish(claim, tick(1), failed().into())
                .await
                .unwrap()
        );
        last = Some(Instant::now());
    }
    assert_eq!(state(cluster.node('c'), id, tick(1)).await, State::Failed);
}

/// Otherwise a long backoff would never end in a cluster with frequent leader changes.
#[tokio::test(start_paused = true)]
async fn retry_backoff_continues_under_new_leader() {
    let mut cluster = start_cluster(9).await;
    let json = r#"{"schedule": "* * * * * *", "api": "https://example.com/",
        "type": "AT_LEAST_ONCE", "isRecurring": true, "retryDelay": "10m"}"#;
    let id = jobs(cluster.node('a')).create(json).await.unwrap().id();
    let [old_leader, survivor, _] = leader_first(&cluster).await;
    let handle = jobs(cluster.node(survivor)).job(id);
    let claim = ClaimId([1; 16]);
    let claimed = handle.claim(claim, tick(1), 1).await;
    assert!(matches!(claimed, Ok(ClaimResult::Won(..))), "{claimed:?}");
    assert!(
        handle
            .finish(claim, tick(1), failed().into())
            .await
            .unwrap()
    );
    tokio::time::sleep(Duration::from_secs(8 * 60)).await;
    cluster.kill(old_leader);
    match handle.claim(ClaimId([2; 16]), tick(1), 2).await {
        Ok(ClaimResult::RetryAfter(wait)) => {
            assert!(wait <= Duration::from_secs(4 * 60), "{wait:?}");
        }
        other => panic!("the ten-minute backoff has not elapsed: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_and_history_survive_total_power_loss() {
    let mut cluster = start_cluster(4).await;
    let id = create(cluster.node('a'), "tests", "AT_MOST_ONCE").await;
    let deleted = create(cluster.node('b'), "tests", "AT_MOST_ONCE").await;
    let handle = jobs(cluster.node('b'));
    let claim = handle.job(id).claim(ClaimId([1; 16]), tick(1), 1).await;
    assert!(matches!(claim, Ok(ClaimResult::Won(..))), "{claim:?}");
    let Slot::Tick(missed) = tick(5) else {
        unreachable!("it is a tick")
    };
    let skipped = SkippedTicks {
        first: missed,
        last: missed,
        ticks: 1,
        reason: SkipReason::Late,
    };
    let recorded = handle.job(id).skip(ClaimId([2; 16]), skipped).await;
    let (row, is_recorded) = recorded.unwrap();
    assert!(is_recorded && row.unwrap().last_tick == missed);
    // A second worker reports the same ticks, which must be counted only once.
    let retry = handle.job(id).skip(ClaimId([3; 16]), skipped).await;
    assert!(!retry.unwrap().1);
    handle.pause(id).await.unwrap();
    handle.delete(deleted).await.unwrap();
    drop(handle);
    for name in VOTERS {
        cluster.cut_power(name);
    }
    for name in VOTERS {
        cluster.start(name, "abc").await;
    }
    all_ready(&cluster).await;
    let handle = jobs(cluster.node('c'));
    let statuses = handle.list().await.unwrap();
    assert_eq!(
        (statuses.len(), statuses[0].id(), statuses[0].is_paused()),
        (1, id, true)
    );
    let states: Vec<_> = statuses[0]
        .history()
        .iter()
        .map(|execution| execution.state)
        .collect();
    assert_eq!(states, [State::Running, State::Missed]);
    assert_eq!(handle.pause(deleted).await.unwrap_err(), JobsError::Missing);
    let retry = handle.job(id).claim(ClaimId([3; 16]), tick(1), 1).await;
    assert!(matches!(retry, Ok(ClaimResult::Lost(_))), "{retry:?}");
    handle.resume(id).await.unwrap();
    let next = handle.job(id).claim(ClaimId([3; 16]), tick(6), 1).await;
    assert!(matches!(next, Ok(ClaimResult::Won(..))), "{next:?}");
    let new = create(cluster.node('a'), "tests", "AT_MOST_ONCE").await;
    assert!(new > deleted, "IDs are never reused");
}

/// The response to the claim was lost, and the worker retries after 20 seconds.
#[tokio::test(start_paused = true)]
async fn late_claim_retry_does_not_expire_its_own_execution() {
    let cluster = start_cluster(40).await;
    let id = create(cluster.node('a'), "tests", "AT_MOST_ONCE").await;
    let claimant_job = jobs(cluster.node('a')).job(id);
    for _ in 0..2 {
        let claim = claimant_job.claim(ClaimId([1; 16]), tick(1), 1).await;
        assert!(matches!(claim, Ok(ClaimResult::Won(..))), "{claim:?}");
        tokio::time::sleep(Duration::from_millis(LIVENESS_TIMEOUT_MS + 5_000)).await;
    }
}
