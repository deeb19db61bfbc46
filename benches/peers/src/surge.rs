//! Thousands of concurrent calls from one node of raft-once, each on a key of its own.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use raft_once::Network;
use raft_once::lease::Leases;
use raft_once::task::Tasks;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::format;
use crate::ours;
use crate::plan::{VALUE_BYTES, value};

pub const KINDS: [&str; 3] = ["get_or_init_exclusive", "acquire", "ensure"];

/// How long an initializer, an action or the work under a lock takes.
pub const WORK: Duration = Duration::from_millis(100);

pub const TIME_LIMIT: Duration = Duration::from_secs(90);

/// Starts `count` calls. Returns them with the number of times that their work has started.
pub fn start(
    network: &Network,
    kind: &str,
    first: u64,
    count: u64,
) -> (JoinSet<Result<()>>, Arc<AtomicU64>) {
    // A namespace holds at most 10,000 tasks.
    let namespace = format!("surge-{first}");
    let leases = Leases::new(network, &namespace);
    let tasks = Tasks::new(network, &namespace);
    let starts = Arc::new(AtomicU64::new(0));
    let mut calls = JoinSet::new();
    for number in first..first + count {
        let (network, leases, tasks) = (network.clone(), leases.clone(), tasks.clone());
        let (kind, starts) = (kind.to_owned(), starts.clone());
        calls.spawn(async move {
            let work = || async {
                starts.fetch_add(1, Relaxed);
                sleep(WORK).await;
                value(VALUE_BYTES)
            };
            match &*kind {
                "get_or_init_exclusive" => {
                    let cell = ours::cell(&network, number);
                    cell.get_or_init_exclusive(work).await?;
                }
                "acquire" => {
                    let lease = leases.acquire(number.to_string()).await?;
                    work().await;
                    ensure!(lease.is_held(), "a lock was lost");
                    lease.release().await?;
                }
                "ensure" => {
                    let action = |_| async { Ok::<_, Infallible>(work().await) };
                    tasks.task(number.to_string()).ensure(action).await?;
                }
                _ => bail!("no such kind of call"),
            }
            Ok(())
        });
    }
    (calls, starts)
}

/// Makes `count` calls while the node holds a lease, and claims the cell `first + count` just
/// after their start. Returns the cells of a table row, separated by tabs.
pub async fn run(network: &Network, kind: &str, first: u64, count: u64) -> Result<String> {
    let earlier = Leases::new(network, "earlier");
    let lease = earlier.acquire(first.to_string()).await?;
    let started_at = Instant::now();
    let (mut calls, starts) = start(network, kind, first, count);
    let mut successes = 0;
    let finish = async {
        let all = async {
            while let Some(result) = calls.join_next().await {
                successes += usize::from(matches!(result, Ok(Ok(()))));
            }
        };
        let _ = timeout(TIME_LIMIT, all).await;
        started_at.elapsed()
    };
    let claim = async {
        sleep(WORK).await;
        let began = Instant::now();
        let claim = ours::claim(network, first + count, value(VALUE_BYTES)).await;
        claim.map_or("failed".into(), |()| format::duration(began.elapsed()))
    };
    let (elapsed, claim) = tokio::join!(finish, claim);
    let cells = [
        format::count(successes),
        format::count(starts.load(Relaxed) as usize),
        format::duration(elapsed),
        if lease.is_held() { "kept" } else { "lost" }.into(),
        claim,
    ];
    Ok(cells.join("\t"))
}
