//! The memory and CPU use of an idle cluster, empty and with decided cells.

use std::time::Duration;

use anyhow::Result;

use crate::format;
use crate::proc;
use crate::report::section::{Section, Table};
use crate::run::Run;
use crate::systems::etcd::Etcd;
use crate::systems::raft_once::RaftOnce;
use crate::systems::redis::Redis;
use crate::systems::{ETCD, OURS, REDIS};

struct Systems {
    ours: RaftOnce,
    etcd: Option<Etcd>,
    redis: Option<Redis>,
}

/// The resource usage of an idle system.
#[derive(Debug, Clone)]
struct Usage {
    system: &'static str,
    processes: usize,
    /// Whether it holds cells or keys, and how many.
    kind: &'static str,
    held: u64,
    /// The mean per process, in bytes.
    memory: f64,
    /// The sum over all processes, in cores.
    cpu: f64,
}

impl Systems {
    async fn start(run: &mut Run) -> Result<Self> {
        let ours = RaftOnce::start(run.directory("raft-once")).await?;
        let etcd = match run.available.etcd.clone() {
            Some(program) => Some(Etcd::start(&program, run.directory("etcd")).await?),
            None => None,
        };
        let redis = match run.available.redis.clone() {
            Some(program) => Some(Redis::start(&program, run.directory("redis")).await?),
            None => None,
        };
        Ok(Self { ours, etcd, redis })
    }

    /// Returns each system with what it holds and its process IDs.
    fn processes(&self) -> Vec<(&'static str, &'static str, Vec<u32>)> {
        let mut all = vec![(OURS, CELLS, self.ours.ids())];
        all.extend(self.etcd.iter().map(|etcd| (ETCD, KEYS, etcd.ids())));
        all.extend(self.redis.iter().map(|redis| (REDIS, KEYS, redis.ids())));
        all
    }

    /// Measures all systems concurrently, which is fair because each is charged only its own CPU.
    async fn idle_usage(&self, run: &Run, full: bool) -> Result<Vec<Usage>> {
        tokio::time::sleep(run.plan.settle).await;
        let processes = self.processes();
        let before: Vec<Duration> = processes
            .iter()
            .map(|(_, _, ids)| proc::total_cpu_time(ids))
            .collect::<Result<_>>()?;
        tokio::time::sleep(run.plan.watch).await;
        let mut all = Vec::new();
        for ((system, kind, ids), before) in processes.into_iter().zip(before) {
            let cpu = proc::total_cpu_time(&ids)?.saturating_sub(before);
            let memory: u64 = ids
                .iter()
                .map(|id| proc::resident(*id))
                .sum::<Result<_>>()?;
            all.push(Usage {
                system,
                processes: ids.len(),
                kind,
                held: if full { run.plan.stored } else { 0 },
                memory: memory as f64 / ids.len() as f64,
                cpu: cpu.as_secs_f64() / run.plan.watch.as_secs_f64(),
            });
        }
        Ok(all)
    }

    /// Fills each system with cells or keys.
    async fn fill(&mut self, run: &mut Run) -> Result<()> {
        let (count, clients) = (run.plan.stored, run.plan.clients);
        self.ours
            .fill("fill", run.numbers(count), count, clients)
            .await?;
        if let Some(etcd) = &self.etcd {
            etcd.fill(run.all(count, clients)).await?;
        }
        if let Some(redis) = &self.redis {
            redis.fill(run.all(count, clients)).await?;
        }
        Ok(())
    }
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let mut systems = Systems::start(run).await?;
    let empty = systems.idle_usage(run, false).await?;
    systems.fill(run).await?;
    let full = systems.idle_usage(run, true).await?;
    systems.ours.stop().await;
    Ok(vec![section(run, &empty, &full)])
}

const CELLS: &str = "cells";
const KEYS: &str = "keys";

fn section(run: &Run, empty: &[Usage], full: &[Usage]) -> Section {
    let mut table = Table::new(&[
        "System",
        "Processes",
        "Memory per process, empty",
        "Decided",
        "Memory per process, filled",
        "Per key",
        "Total CPU, empty",
        "Total CPU, filled",
    ]);
    for (empty, full) in empty.iter().zip(full) {
        table.rows.push(vec![
            empty.system.into(),
            empty.processes.to_string(),
            format::bytes(empty.memory),
            format!("{} {}", full.held, full.kind),
            format::bytes(full.memory),
            format::bytes((full.memory - empty.memory).max(0.0) / full.held as f64),
            format::percent(empty.cpu),
            format::percent(full.cpu),
        ]);
    }
    let (settle, watch) = (run.plan.settle.as_secs(), run.plan.watch.as_secs());
    Section {
        title: "An idle cluster".into(),
        text: format!(
            "Memory is the mean resident set of a server. CPU is the share of one core that \
               all servers use over {watch} s, starting {settle} s after the last write, with a \
               resolution of 0.1%."
        ),
        tables: vec![table],
        ..Section::default()
    }
}
