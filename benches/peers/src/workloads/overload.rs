//! Calls that arrive at a fixed rate above the servers' capacity, from callers that give up.
//!
//! The load is open: a call starts when it is due, however many are pending. The servers share
//! one core with busy loops, because the other cores could not generate ten times the capacity of
//! an idle one.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::FutureExt;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::busy::{self, BusyLoops, Confinement};
use crate::format;
use crate::load::{self, Call};
use crate::ours::Store;
use crate::plan::{UNLIMITED, VALUE_BYTES, value};
use crate::proc;
use crate::report::section::{Section, Table};
use crate::run::Run;
use crate::systems::etcd::Etcd;
use crate::systems::raft_once::RaftOnce;
use crate::systems::{ETCD, OURS};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
const FACTORS: [u32; 2] = [2, 10];

/// The capacity is the best rate of these numbers of clients that each wait for their response.
const CLIENTS: [u64; 3] = [64, 256, 1_024];

/// After the load, latency counts as normal once a call takes at most this many times the median
/// before it.
const NORMAL_LATENCY_FACTOR: u32 = 3;
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);

const ARRIVAL_INTERVAL: Duration = Duration::from_millis(2);
const MEMORY_POLL_INTERVAL: Duration = Duration::from_millis(500);

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let mut table = Table::new(&[
        "System",
        "Capacity",
        "Offered",
        "Succeeded",
        "Of the capacity",
        "Normal latency, from the last arrival",
        "Client's memory",
        "Largest server's",
    ]);
    for (store, call) in [
        (Store::Cells, "claim"),
        (Store::Exclusive, "get_or_init_exclusive"),
    ] {
        let cluster = RaftOnce::start(run.directory("overload")).await?;
        let writer = store.open(cluster.observer());
        let claim: Call = Arc::new(move |number| {
            let writer = writer.clone();
            async move { writer.claim(number, value(VALUE_BYTES)).await }.boxed()
        });
        let name = format!("{OURS}, `{call}`");
        let rows = overload(run, &name, &cluster.ids(), claim).await?;
        table.rows.extend(rows);
        cluster.stop().await;
    }
    if let Some(program) = run.available.etcd.clone() {
        let etcd = Etcd::start(&program, run.directory("etcd")).await?;
        let rows = overload(run, ETCD, &etcd.ids(), etcd.claimer().await?).await?;
        table.rows.extend(rows);
    }
    Ok(vec![Section {
        title: "Overload".into(),
        text: format!(
            "Calls on new keys arrive at a fixed rate for {}, and each caller gives up after {}. \
             The three servers share one core with {} busy loops, so that the client process can \
             offer ten times their capacity from the remaining cores. The capacity is the best \
             rate of 64, 256 or 1,024 clients that wait for each response. raft-once's calls share \
             one observer, and etcd's 64 gRPC connections to the leader. Latency counts as normal \
             once a call takes at most {NORMAL_LATENCY_FACTOR} times its median without load. \
             Memory is the peak resident size; the client's includes what earlier rows left to \
             its allocator.",
            format::duration(run.plan.overload),
            format::duration(CALL_TIMEOUT),
            busy::LOOPS,
        ),
        tables: vec![table],
        ..Section::default()
    }])
}

/// Returns one row for each factor of overload.
async fn overload(
    run: &mut Run,
    name: &str,
    servers: &[u32],
    call: Call,
) -> Result<Vec<Vec<String>>> {
    let busy = BusyLoops::start(&run.directory("busy"))?;
    let _confinement = Confinement::new(&[servers, &busy.ids()].concat())?;
    let mut closed_loop = async |clients| {
        let (call, within) = (call.clone(), 3 * run.plan.within);
        let load = run.load(run.plan.turn_operations, within, clients);
        load::run(load, move |_, number| call(number)).await
    };
    let latency = closed_loop(1).await?.median().context("no latency")?;
    let mut capacity = 0_f64;
    for clients in CLIENTS {
        capacity = capacity.max(closed_loop(clients).await?.rate().unwrap_or_default());
    }
    let mut rows = Vec::new();
    for factor in FACTORS {
        let (duration, first) = (run.plan.overload, run.numbers(UNLIMITED));
        let mut memory = [0; 2];
        let (offered, successes, unfinished) = tokio::select! {
            counts = offer(&call, first, f64::from(factor) * capacity, duration) => counts,
            error = track_memory(servers, &mut memory) => return Err(error),
        };
        let successes = successes as f64 / duration.as_secs_f64();
        let recovery = time_to_recover(run, &call, NORMAL_LATENCY_FACTOR * latency).await;
        unfinished.join_all().await;
        rows.push(vec![
            name.into(),
            format::rate(capacity),
            format::rate(offered as f64 / duration.as_secs_f64()),
            format::rate(successes),
            format::percent(successes / capacity),
            recovery.map_or("never".into(), format::duration),
            format::bytes(memory[0] as f64),
            format::bytes(memory[1] as f64),
        ]);
    }
    Ok(rows)
}

/// Starts `per_second` calls a second. Returns how many were started and how many have succeeded
/// after `duration`, and those that are still waiting.
async fn offer(
    call: &Call,
    first: u64,
    per_second: f64,
    duration: Duration,
) -> (u64, u64, JoinSet<()>) {
    let successes = Arc::new(AtomicU64::new(0));
    let (started_at, mut offered, mut calls) = (Instant::now(), 0, JoinSet::new());
    while started_at.elapsed() < duration {
        let due = (started_at.elapsed().as_secs_f64() * per_second) as u64;
        for number in first + offered..first + due {
            let (call, successes) = (timeout(CALL_TIMEOUT, call(number)), successes.clone());
            calls.spawn(async move {
                successes.fetch_add(matches!(call.await, Ok(Ok(()))).into(), Relaxed);
            });
        }
        offered = due;
        while calls.try_join_next().is_some() {}
        sleep(ARRIVAL_INTERVAL).await;
    }
    (offered, successes.load(Relaxed), calls)
}

/// Records the peak resident size of this process and of the largest server, until that fails.
async fn track_memory(servers: &[u32], peaks: &mut [u64; 2]) -> anyhow::Error {
    loop {
        let servers = servers.iter().map(|id| (1, *id));
        for (column, id) in servers.chain([(0, std::process::id())]) {
            match proc::resident(id) {
                Ok(bytes) => peaks[column] = peaks[column].max(bytes),
                Err(error) => return error.context("a server has exited"),
            }
        }
        sleep(MEMORY_POLL_INTERVAL).await;
    }
}

/// Returns how long it takes until a call begins that finishes within `normal`.
async fn time_to_recover(run: &mut Run, call: &Call, normal: Duration) -> Option<Duration> {
    let started_at = Instant::now();
    while started_at.elapsed() < RECOVERY_TIMEOUT {
        let began = started_at.elapsed();
        if let Ok(Ok(())) = timeout(normal, call(run.numbers(1))).await {
            return Some(began);
        }
        sleep(normal).await;
    }
    None
}
