//! Jobs on nodes that lose power, links and answers: a worker that was told that it has a tick
//! keeps it, and no other worker ever gets it.

use std::time::Duration;

use tokio::time::Instant;

use super::super::cluster::{JobCluster, START_MS, addr};
use super::super::{Applied, ClaimedTick, JobId, Jobs, JobsError, Slot, State, Tick};
use crate::engine::peer::TicketScope;
use crate::engine::server::SILENT_MS;
use crate::engine::state_machine::job::{SkippedTicks, Why};
use crate::engine::state_machine::task::{ClaimId, Failure, Outcome};
use crate::node::Network;

pub(super) fn jobs(node: &Network) -> Jobs {
    Jobs::new(node, "tests")
}

/// A time of day so many seconds after the one at which a cluster is made.
pub(super) fn tick(n: u64) -> Slot {
    Slot::Tick(Tick::of_utc(START_MS + (60 + n) * 1_000).expect("it is one"))
}

pub(super) async fn create(node: &Network, namespace: &str, kind: &str) -> JobId {
    let json = format!(
        r#"{{"schedule": "* * * * * *", "api": "https://example.com/", "type": "{kind}", "isRecurring": true}}"#
    );
    let created = Jobs::new(node, namespace).create(&json).await;
    created.expect("it is created").id()
}

async fn state(node: &Network, id: JobId, slot: Slot) -> State {
    let status = jobs(node).get(id).await.expect("a leader answers");
    let history = status.expect("it is there").history();
    let execution = history.iter().find(|execution| execution.slot == slot);
    execution.expect("it is remembered").state
}

pub(super) fn failed() -> Outcome {
    Outcome::Failed(Failure::Error("HTTP 503".into()))
}

#[tokio::test(start_paused = true)]
async fn a_claim_of_a_tick_outlives_the_leader_that_committed_it() {
    for seed in 0..4 {
        let mut cluster = JobCluster::start(seed).await;
        let id = create(cluster.node(0), "tests", "AT_MOST_ONCE").await;
        let claimant = seed as usize % 3;
        let mine = jobs(cluster.node(claimant)).job(id);
        let claim = mine.claim(ClaimId([1; 16]), tick(1), 1).await;
        assert!(matches!(claim, Ok(ClaimedTick::Here(..))), "{claim:?}");
        let gone = cluster.leader();
        match seed % 2 {
            0 => cluster.cut_power(gone),
            _ => cluster.kill(gone),
        }
        let (one, other) = ((gone + 1) % 3, (gone + 2) % 3);
        let theirs = jobs(cluster.node(other)).job(id);
        let again = theirs.claim(ClaimId([2; 16]), tick(1), 1).await;
        assert!(matches!(again, Ok(ClaimedTick::Elsewhere(_))), "{again:?}");
        let later = theirs.claim(ClaimId([2; 16]), tick(2), 1).await;
        assert!(
            matches!(later, Ok(ClaimedTick::Here(..))),
            "the next is free: {later:?}"
        );
        let mine = jobs(cluster.node(one)).job(id);
        assert!(
            mine.finish(ClaimId([1; 16]), tick(1), failed().into())
                .await
                .unwrap()
        );
        cluster.power_up(gone).await;
        cluster.ready().await;
        assert_eq!(state(cluster.node(gone), id, tick(1)).await, State::Failed);
        let late = jobs(cluster.node(gone)).job(id);
        let late = late.claim(ClaimId([3; 16]), tick(1), 2).await;
        assert!(
            matches!(late, Ok(ClaimedTick::Elsewhere(_))),
            "no retry: {late:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn who_comes_too_late_for_a_tick_is_told_so_without_an_entry_in_the_log() {
    let cluster = JobCluster::start(9).await;
    for kind in ["AT_MOST_ONCE", "AT_LEAST_ONCE"] {
        let id = create(cluster.node(0), "tests", kind).await;
        let claim = |node: usize, n: u8| {
            let (job, slot) = (jobs(cluster.node(node)).job(id), tick(1));
            async move { job.claim(ClaimId([n; 16]), slot, 1).await }
        };
        assert!(matches!(claim(0, 1).await, Ok(ClaimedTick::Here(..))));
        let version = || jobs(cluster.node(cluster.leader())).version();
        let before = version();
        for node in 0..3 {
            let late = claim(node, 2).await;
            assert!(
                matches!(late, Ok(ClaimedTick::Elsewhere(Some(_)))),
                "{late:?}"
            );
        }
        assert_eq!(version(), before);
        // The worker that has it is told so, again and again.
        assert!(matches!(claim(2, 1).await, Ok(ClaimedTick::Here(..))));
    }
}

/// A job keeps a few executions. Before, it forgot those that ran for long.
#[tokio::test(start_paused = true)]
async fn outcome_of_each_execution_is_recorded_however_many_run() {
    let cluster = JobCluster::start(11).await;
    let id = create(cluster.node(0), "tests", "AT_MOST_ONCE").await;
    let worker = jobs(cluster.node(1)).job(id);
    tokio::time::sleep(Duration::from_secs(90)).await;
    let mut running = Vec::new();
    for n in 1..=20 {
        let claim = ClaimId([n; 16]);
        let claimed = worker.claim(claim, tick(n.into()), 1).await;
        if let Ok(ClaimedTick::Here(..)) = claimed {
            running.push((claim, tick(n.into())));
        }
    }
    assert!((4..20).contains(&running.len()), "{}", running.len());
    for (claim, tick) in running {
        let ended = worker.finish(claim, tick, failed().into());
        assert!(ended.await.unwrap(), "{tick}");
    }
}

#[tokio::test(start_paused = true)]
async fn pages_of_a_history_have_all_executions_while_an_old_one_runs() {
    let cluster = JobCluster::start(14).await;
    let id = create(cluster.node(0), "tests", "AT_MOST_ONCE").await;
    let there = jobs(cluster.node(0));
    let worker = there.job(id);
    for n in 1..=40 {
        let claim = ClaimId([n; 16]);
        let claimed = worker.claim(claim, tick(n.into()), 1).await;
        assert!(matches!(claimed, Ok(ClaimedTick::Here(..))), "{claimed:?}");
        if n > 1 {
            let ended = worker.finish(claim, tick(n.into()), Outcome::SUCCESS.into());
            assert!(ended.await.unwrap(), "{n}");
        }
    }
    for limit in 1..=16 {
        let (mut slots, mut before) = (Vec::new(), None);
        loop {
            let page = there.executions(id, before, limit).await.unwrap();
            let Some(last) = page.last() else { break };
            before = Some(last.version);
            slots.extend(page.iter().map(|one| one.slot));
        }
        let all: Vec<Slot> = (1..=40).rev().map(tick).collect();
        assert_eq!(slots, all, "pages of {limit}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_operator_with_a_slow_clock_runs_no_tick_again() {
    let cluster = JobCluster::start(9).await;
    let operator = jobs(&cluster.observer(30_000).await);
    let json = |schedule: &str| {
        let action = r#""api": "https://example.com/", "type": "AT_MOST_ONCE""#;
        format!(r#"{{"schedule": "{schedule}", {action}, "isRecurring": true}}"#)
    };
    let (job, _) = operator.apply("job", &json("* * * * * *")).await.unwrap();
    tokio::time::sleep(Duration::from_secs(70)).await;
    let worker = jobs(cluster.node(0)).job(job.id());
    let claim = |n: u8| worker.claim(ClaimId([n; 16]), tick(1), 1);
    assert!(matches!(claim(1).await, Ok(ClaimedTick::Here(..))));
    let ended = worker.finish(ClaimId([1; 16]), tick(1), failed().into());
    assert!(ended.await.unwrap());
    operator.pause(job.id()).await.unwrap();
    let resumed = operator.resume(job.id()).await.unwrap();
    assert_eq!(resumed.note().filter(|note| note.contains("clock")), None);
    assert!(matches!(claim(2).await, Ok(ClaimedTick::Elsewhere(_))));
    let changed = operator.apply("job", &json("* * * * * MON")).await;
    assert_eq!(changed.unwrap().1, Applied::Changed);
    assert!(matches!(claim(3).await, Ok(ClaimedTick::Elsewhere(_))));
}

#[tokio::test(start_paused = true)]
async fn claim_whose_answer_is_lost_is_answered_again_by_its_id() {
    let cluster = JobCluster::start(3).await;
    let net = &cluster.net;
    let ticket = cluster.node(0).ticket_for(TicketScope::admin()).unwrap();
    let observer = Network::join_simulated(ticket, net);
    let observer = observer.await.unwrap();
    let there = jobs(&observer);
    there.when().online().await;
    net.set_delay(Duration::from_millis(1), Duration::from_millis(1));
    let id = create(cluster.node(0), "tests", "AT_MOST_ONCE").await;
    let (mut doubted, mut held) = (0, 0);
    for ms in 0..16 {
        let (job, slot) = (there.job(id), tick(ms));
        let mine = ClaimId([ms as u8; 16]);
        let claiming = {
            let job = job.clone();
            tokio::spawn(async move { job.claim(mine, slot, 1).await })
        };
        tokio::time::sleep(Duration::from_millis(ms)).await;
        for voter in 0..3 {
            net.drop_replies(addr(voter), observer.local_addr());
        }
        let claim = claiming.await.unwrap();
        net.heal_all();
        there.when().online().await;
        match claim {
            Ok(ClaimedTick::Here(..)) => held += 1,
            Err(JobsError::Offline) => doubted += 1,
            other => panic!("after {ms} ms: {other:?}"),
        }
        // The first of the two claims wins: the claim in doubt, if it was committed.
        let other = jobs(cluster.node(1)).job(id);
        let other = other.claim(ClaimId([99; 16]), slot, 1).await.unwrap();
        let other = matches!(other, ClaimedTick::Here(..));
        let again = matches!(
            job.claim(mine, slot, 1).await.unwrap(),
            ClaimedTick::Here(..)
        );
        assert!(other != again, "after {ms} ms: {other} {again}");
    }
    assert!(doubted > 0 && held > 0, "{doubted} {held}");
}

#[tokio::test(start_paused = true)]
async fn a_dead_worker_is_abandoned_or_replaced_as_the_job_says() {
    let cluster = JobCluster::start(2).await;
    let once = create(cluster.node(0), "tests", "AT_MOST_ONCE").await;
    let often = create(cluster.node(0), "tests", "AT_LEAST_ONCE").await;
    for id in [once, often] {
        let dead = jobs(cluster.node(0)).job(id);
        let claim = dead.claim(ClaimId([1; 16]), tick(1), 1).await;
        assert!(matches!(claim, Ok(ClaimedTick::Here(..))), "{claim:?}");
    }
    let other = jobs(cluster.node(1));
    for _ in 0..2 {
        let taken = other.job(often).claim(ClaimId([2; 16]), tick(1), 2).await;
        assert!(
            matches!(taken, Ok(ClaimedTick::Elsewhere(_))),
            "not yet: {taken:?}"
        );
        assert_eq!(state(cluster.node(2), once, tick(1)).await, State::Running);
        tokio::time::sleep(Duration::from_millis(SILENT_MS / 2)).await;
    }
    assert_eq!(
        state(cluster.node(2), once, tick(1)).await,
        State::Abandoned
    );
    let taken = other.job(often).claim(ClaimId([2; 16]), tick(1), 2).await;
    let Ok(ClaimedTick::Here(execution, _)) = taken else {
        panic!("not taken over: {taken:?}");
    };
    assert_eq!((execution.attempt, execution.slot), (2, tick(1)));
    let late = jobs(cluster.node(0)).job(often);
    assert!(
        !late
            .finish(ClaimId([1; 16]), tick(1), Outcome::SUCCESS.into())
            .await
            .unwrap()
    );
    assert!(!late.renew(ClaimId([1; 16]), tick(1)).await.unwrap());
    assert!(
        other
            .job(often)
            .renew(ClaimId([2; 16]), tick(1))
            .await
            .unwrap()
    );
    let abandoned = other.job(once).claim(ClaimId([2; 16]), tick(1), 2).await;
    assert!(
        matches!(abandoned, Ok(ClaimedTick::Elsewhere(_))),
        "{abandoned:?}"
    );
    let late = jobs(cluster.node(0)).job(once);
    assert!(
        late.finish(ClaimId([1; 16]), tick(1), Outcome::SUCCESS.into())
            .await
            .unwrap()
    );
    assert_eq!(
        state(cluster.node(2), once, tick(1)).await,
        State::Succeeded
    );
}

#[tokio::test(start_paused = true)]
async fn a_retry_waits_for_its_pause_wherever_it_is_claimed() {
    let cluster = JobCluster::start(8).await;
    let id = create(cluster.node(0), "tests", "AT_LEAST_ONCE").await;
    let mut last: Option<Instant> = None;
    for (n, pause_ms) in [0, 10_000, 20_000, 40_000].into_iter().enumerate() {
        let there = jobs(cluster.node(n % 3)).job(id);
        let claim = ClaimId([n as u8 + 1; 16]);
        loop {
            match there.claim(claim, tick(1), n as u32 + 1).await.unwrap() {
                ClaimedTick::Here(..) => break,
                ClaimedTick::RetryAfter(wait) => tokio::time::sleep(wait).await,
                ClaimedTick::Elsewhere(_) => panic!("nobody else is here"),
            }
        }
        let since = last.map_or(Duration::ZERO, |last| last.elapsed());
        assert!(
            since >= Duration::from_millis(pause_ms),
            "attempt {n}: {since:?}"
        );
        assert!(there.finish(claim, tick(1), failed().into()).await.unwrap());
        last = Some(Instant::now());
    }
    assert_eq!(state(cluster.node(2), id, tick(1)).await, State::Failed);
}

/// Otherwise a long pause would never end where leaders change often.
#[tokio::test(start_paused = true)]
async fn the_pause_before_a_retry_goes_on_under_a_new_leader() {
    let mut cluster = JobCluster::start(9).await;
    let json = r#"{"schedule": "* * * * * *", "api": "https://example.com/",
        "type": "AT_LEAST_ONCE", "isRecurring": true, "retryDelay": "10m"}"#;
    let id = jobs(cluster.node(0)).create(json).await.unwrap().id();
    let gone = cluster.leader();
    let there = jobs(cluster.node((gone + 1) % 3)).job(id);
    let claim = ClaimId([1; 16]);
    let claimed = there.claim(claim, tick(1), 1).await;
    assert!(matches!(claimed, Ok(ClaimedTick::Here(..))), "{claimed:?}");
    assert!(there.finish(claim, tick(1), failed().into()).await.unwrap());
    tokio::time::sleep(Duration::from_secs(8 * 60)).await;
    cluster.kill(gone);
    match there.claim(ClaimId([2; 16]), tick(1), 2).await {
        Ok(ClaimedTick::RetryAfter(wait)) => {
            assert!(wait <= Duration::from_secs(4 * 60), "{wait:?}");
        }
        other => panic!("ten minutes are not over: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn jobs_and_their_history_are_there_after_all_voters_have_lost_power() {
    let mut cluster = JobCluster::start(4).await;
    let id = create(cluster.node(0), "tests", "AT_MOST_ONCE").await;
    let deleted = create(cluster.node(1), "tests", "AT_MOST_ONCE").await;
    let there = jobs(cluster.node(1));
    let claim = there.job(id).claim(ClaimId([1; 16]), tick(1), 1).await;
    assert!(matches!(claim, Ok(ClaimedTick::Here(..))), "{claim:?}");
    let Slot::Tick(missed) = tick(5) else {
        unreachable!("it is a tick")
    };
    let skipped = SkippedTicks {
        first: missed,
        last: missed,
        ticks: 1,
        why: Why::Late,
    };
    let recorded = there.job(id).skip(ClaimId([2; 16]), skipped).await;
    let (now, is_recorded) = recorded.unwrap();
    assert!(is_recorded && now.unwrap().last == missed);
    // Another worker comes later with the same: one of them counts it.
    let again = there.job(id).skip(ClaimId([3; 16]), skipped).await;
    assert!(!again.unwrap().1);
    there.pause(id).await.unwrap();
    there.delete(deleted).await.unwrap();
    drop(there);
    for n in 0..3 {
        cluster.cut_power(n);
    }
    for n in 0..3 {
        cluster.power_up(n).await;
    }
    cluster.ready().await;
    let there = jobs(cluster.node(2));
    let all = there.list().await.unwrap();
    assert_eq!((all.len(), all[0].id(), all[0].is_paused()), (1, id, true));
    let states: Vec<_> = all[0]
        .history()
        .iter()
        .map(|execution| execution.state)
        .collect();
    assert_eq!(states, [State::Running, State::Missed]);
    assert_eq!(there.pause(deleted).await.unwrap_err(), JobsError::Missing);
    let again = there.job(id).claim(ClaimId([3; 16]), tick(1), 1).await;
    assert!(matches!(again, Ok(ClaimedTick::Elsewhere(_))), "{again:?}");
    there.resume(id).await.unwrap();
    let next = there.job(id).claim(ClaimId([3; 16]), tick(6), 1).await;
    assert!(matches!(next, Ok(ClaimedTick::Here(..))), "{next:?}");
    let new = create(cluster.node(0), "tests", "AT_MOST_ONCE").await;
    assert!(new > deleted, "no id comes back");
}

/// The answer to the claim was lost, and the worker asks again after 20 seconds.
#[tokio::test(start_paused = true)]
async fn claim_that_is_repeated_late_does_not_end_its_own_execution() {
    let cluster = JobCluster::start(40).await;
    let id = create(cluster.node(0), "tests", "AT_MOST_ONCE").await;
    let mine = jobs(cluster.node(0)).job(id);
    for _ in 0..2 {
        let claim = mine.claim(ClaimId([1; 16]), tick(1), 1).await;
        assert!(matches!(claim, Ok(ClaimedTick::Here(..))), "{claim:?}");
        tokio::time::sleep(Duration::from_millis(SILENT_MS + 5_000)).await;
    }
}
