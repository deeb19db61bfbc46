//! What happens to a cluster while the writes arrive.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use tokio::time::{sleep, sleep_until};

use super::arrivals::{self, Endpoint};
use super::report;
use crate::format;
use crate::plan::Tails;
use crate::proc;
use crate::report::section::Table;
use crate::workloads::shown;

/// The names that `--events` takes, in the order in which they run.
pub const NAMES: [&str; 9] = [
    "none",
    "follower-restart",
    "leader-restart",
    "leader-kill",
    "expiry",
    "backup",
    "voter-down",
    "voter-return",
    "empty-voter",
];

/// Three servers, numbered from 0.
pub trait Cluster {
    async fn leader(&mut self) -> Result<usize>;
    fn endpoint(&self, server: usize) -> Endpoint;
    fn process_id(&self, server: usize) -> Result<u32>;
    /// Sends SIGTERM, and waits for the exit.
    async fn stop(&mut self, server: usize) -> Result<()>;
    fn kill(&mut self, server: usize) -> Result<()>;
    /// Starts a stopped server, and waits until it has caught up.
    async fn resume(&mut self, server: usize) -> Result<()>;
    /// Replaces a stopped server with an empty one, and waits like `resume`.
    async fn replace(&mut self, server: usize) -> Result<()>;
    async fn backup(&mut self) -> Result<()>;
    /// Writes keys that all expire at one moment, and returns it.
    async fn write_expiring(&mut self, count: u64) -> Result<Instant>;
    /// Waits until those keys are removed.
    async fn wait_for_removal(&mut self) -> Result<()>;
}

/// Runs the events of the plan, and returns a row for each. The servers' data is in `directory`.
pub async fn run(
    system: &str,
    cluster: &mut impl Cluster,
    directory: &Path,
    plan: &Tails,
) -> Result<Table> {
    let header = [
        system,
        "Takes",
        "Median",
        "p99.9",
        "Highest",
        "Failed",
        "Memory",
        "Written per write and server",
    ];
    let mut table = Table::new(&header);
    for name in NAMES.into_iter().filter(|name| plan.has_event(name)) {
        let leader = cluster.leader().await?;
        let (mut client, mut other) = ((leader + 1) % 3, (leader + 2) % 3);
        if cluster.process_id(client).is_err() {
            (client, other) = (other, client);
        }
        if name == "expiry" {
            let deadline = cluster.write_expiring(plan.expiring).await?;
            sleep_until((deadline - plan.margin).into()).await;
        }
        // Of the leader, or else of a server that stays up.
        let is_leader_stable = !name.starts_with("leader");
        let id = cluster.process_id(if is_leader_stable { leader } else { client })?;
        let written_before = proc::device_written_bytes(directory)?;
        let endpoint = cluster.endpoint(client);
        let event = async {
            sleep(plan.margin).await;
            let takes = perform(name, cluster, plan, leader, other).await?;
            sleep(plan.margin).await;
            Ok(takes)
        };
        let (takes, outcome) = arrivals::during(endpoint, plan.writes_per_second, event).await?;
        if let Some(failure) = outcome.failures.first() {
            eprintln!("a write failed: {failure:#}");
        }
        let latencies = &outcome.latencies;
        let written = proc::device_written_bytes(directory)? - written_before;
        let written = written as f64 / latencies.count() as f64 / 3.0;
        let row = vec![
            name.into(),
            format::duration(takes),
            shown(latencies.median()),
            shown(latencies.quantile(0.999)),
            shown(latencies.max()),
            format::count(outcome.failures.len()),
            format::bytes(proc::resident(id)? as f64),
            format::bytes(written),
        ];
        report(&mut table, row);
    }
    Ok(table)
}

/// Performs an event, and returns its duration.
async fn perform(
    name: &str,
    cluster: &mut impl Cluster,
    plan: &Tails,
    leader: usize,
    other: usize,
) -> Result<Duration> {
    let start = Instant::now();
    match name {
        "none" => sleep(plan.quiet).await,
        "follower-restart" | "leader-restart" => {
            let server = if name == "leader-restart" {
                leader
            } else {
                other
            };
            cluster.stop(server).await?;
            cluster.resume(server).await?;
        }
        "leader-kill" => {
            cluster.kill(leader)?;
            sleep(plan.margin).await;
            cluster.resume(leader).await?;
        }
        "expiry" => cluster.wait_for_removal().await?,
        "backup" => cluster.backup().await?,
        "voter-down" => {
            cluster.kill(other)?;
            sleep(plan.downtime).await;
        }
        "voter-return" => cluster.resume(other).await?,
        "empty-voter" => {
            cluster.kill(other)?;
            cluster.replace(other).await?;
        }
        _ => bail!("{name}: no such event"),
    }
    Ok(start.elapsed())
}
