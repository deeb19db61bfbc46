//! Randomized fault injection with crashes, power failures, slow disks, lost responses and
//! partitions. No tick of an at-most-once job may start twice. Every tick of an at-least-once job
//! must finish, and its attempts must have distinct numbers.
//!
//! Set `RAFT_ONCE_CRASH_SEEDS=500` to run more seeds than the default.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::super::{ClaimResult, JobId, Jobs, Slot, State};
use super::cluster::{VOTERS, all_ready, create, start_cluster, tick};
use crate::engine::state_machine::task::{ClaimId, Failure, Outcome};
use crate::node::Network;
use crate::node::tests::machines::{SimCluster, addr_of};

const SEEDS: u64 = 1;
const STEPS: usize = 80;

#[derive(Default)]
struct ClaimLog {
    /// The number and version of each started attempt, by job and slot.
    started: BTreeMap<(JobId, Slot), Vec<(u32, u64)>>,
    in_doubt: usize,
    lost: usize,
}

type Claims = Arc<Mutex<ClaimLog>>;

/// Claims a slot and runs it, like a worker that gives up on an unconfirmed claim.
async fn work(
    jobs: Jobs,
    (id, slot, attempt): (JobId, Slot, u32),
    claim: ClaimId,
    (duration, fails): (Duration, bool),
    log: Claims,
) {
    let job = jobs.job(id);
    match job.claim(claim, slot, attempt).await {
        Ok(ClaimResult::Won(execution, _)) => {
            let mut log = log.lock().unwrap();
            let started = log.started.entry((id, slot)).or_default();
            started.push((execution.attempt, execution.version.as_u64()));
        }
        Ok(_) => return log.lock().unwrap().lost += 1,
        Err(_) => return log.lock().unwrap().in_doubt += 1,
    }
    tokio::time::sleep(duration).await;
    let outcome = if fails {
        Outcome::Failed(Failure::Error("HTTP 503".into()))
    } else {
        Outcome::SUCCESS
    };
    // Ignore the result: the job's final state shows whether the outcome was recorded.
    let _ = job.finish(claim, slot, outcome.into()).await;
}

async fn inject_fault(cluster: &mut SimCluster, rng: &mut StdRng) {
    let name = VOTERS[rng.random_range(0..3)];
    let is_up = cluster.nodes.contains_key(&name);
    match rng.random_range(0..7) {
        0 if is_up => cluster.cut_power(name),
        1 if is_up => cluster.kill(name),
        0..3 if !is_up => drop(cluster.start(name, "abc").await),
        2 if is_up => cluster.disks[&name].hold_syncs(),
        3 => {
            let other = VOTERS[rng.random_range(0..3)];
            match rng.random_range(0..4) {
                0 => cluster.net.isolate(addr_of(name)),
                1 => cluster.net.cut_one_way(addr_of(name), addr_of(other)),
                2 => cluster.net.drop_replies(addr_of(name), addr_of(other)),
                _ => cluster.net.cut(addr_of(name), addr_of(other)),
            }
        }
        4 | 5 => {
            cluster.net.heal_all();
            cluster.disks[&name].release_syncs();
        }
        _ => {}
    }
}

/// Drives every open execution of an at-least-once job to completion.
async fn finish_open_executions(node: &Network, id: JobId, log: &Claims) {
    let jobs = Jobs::new(node, "crashes");
    for _ in 0..200 {
        let status = jobs
            .get(id)
            .await
            .expect("the cluster has healed")
            .expect("the job exists");
        let open = status
            .history()
            .into_iter()
            .find(|execution| matches!(execution.state, State::Running | State::Retrying));
        let Some(open) = open else { return };
        let claim = ClaimId(jobs.group_id().as_bytes()[..16].try_into().unwrap());
        let claim = ClaimId(
            (u128::from_be_bytes(claim.0) ^ u128::from(open.version.as_u64())).to_be_bytes(),
        );
        let next = (id, open.slot, open.retries + 2);
        work(
            jobs.clone(),
            next,
            claim,
            (Duration::ZERO, false),
            log.clone(),
        )
        .await;
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    panic!("job {id} did not finish");
}

async fn run_seed(seed: u64) -> (usize, usize) {
    let mut cluster = start_cluster(seed).await;
    let mut rng = StdRng::seed_from_u64(seed);
    let max_delay_ms = rng.random_range(3..30);
    cluster.net.set_delay(
        Duration::from_millis(1),
        Duration::from_millis(max_delay_ms),
    );
    let claims = Claims::default();
    let at_most_once = create(cluster.node('a'), "crashes", "AT_MOST_ONCE").await;
    let at_least_once = create(cluster.node('a'), "crashes", "AT_LEAST_ONCE").await;
    let mut running = Vec::new();
    for step in 0..STEPS {
        for _ in 0..rng.random_range(0..6) {
            let name = VOTERS[rng.random_range(0..3)];
            if !cluster.nodes.contains_key(&name) {
                continue;
            }
            let at = (step as u64 / 4).saturating_sub(rng.random_range(0..3));
            let attempt = match rng.random_range(0..3) {
                0 => (at_least_once, tick(at), rng.random_range(1..4)),
                _ => (at_most_once, tick(at), 1),
            };
            let duration_ms = [0, 10, 500, 8_000][rng.random_range(0..4)];
            let behavior = (Duration::from_millis(duration_ms), rng.random_bool(0.5));
            let claim = ClaimId(rng.random());
            let jobs = Jobs::new(cluster.node(name), "crashes");
            running.push(tokio::spawn(work(
                jobs,
                attempt,
                claim,
                behavior,
                claims.clone(),
            )));
        }
        inject_fault(&mut cluster, &mut rng).await;
        let delay_ms = [0, 1, 5, 40, 400, 2_000, 12_000][rng.random_range(0..7)];
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
    }
    cluster.net.heal_all();
    for name in VOTERS {
        cluster.disks[&name].release_syncs();
        if !cluster.nodes.contains_key(&name) {
            cluster.start(name, "abc").await;
        }
    }
    all_ready(&cluster).await;
    finish_open_executions(
        cluster.node(VOTERS[seed as usize % 3]),
        at_least_once,
        &claims,
    )
    .await;
    for running in running {
        running.abort();
    }
    let log = claims.lock().unwrap();
    for ((id, slot), started) in &log.started {
        let numbers: BTreeSet<_> = started.iter().map(|(number, _)| *number).collect();
        assert_eq!(
            numbers.len(),
            started.len(),
            "seed {seed}: {id} {slot}: {started:?}"
        );
        assert!(
            *id == at_least_once || started.len() == 1,
            "seed {seed}: {slot}: {started:?}"
        );
    }
    // First attempts must have started in tick order.
    for id in [at_most_once, at_least_once] {
        let first = |((job, _), started): (&(JobId, Slot), &Vec<(u32, u64)>)| {
            let first = started.iter().find(|(number, _)| *number == 1)?;
            (*job == id).then_some(first.1)
        };
        let versions: Vec<_> = log.started.iter().filter_map(first).collect();
        assert!(versions.is_sorted(), "seed {seed}: {id}: {versions:?}");
    }
    (log.started.len(), log.in_doubt)
}

#[tokio::test(start_paused = true)]
async fn crashes_preserve_at_most_once_and_at_least_once() {
    let seeds = std::env::var("RAFT_ONCE_CRASH_SEEDS").ok();
    let seeds = seeds.map_or(SEEDS, |seeds| seeds.parse().expect("a number of seeds"));
    let (mut started, mut in_doubt) = (0, 0);
    for seed in 0..seeds {
        let totals = run_seed(seed).await;
        started += totals.0;
        in_doubt += totals.1;
    }
    eprintln!("{seeds} seeds: {started} slots were started, {in_doubt} claims in doubt");
    assert!(started as u64 >= 5 * seeds && in_doubt > 0);
}
