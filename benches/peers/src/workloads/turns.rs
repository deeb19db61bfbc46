//! Closed-loop measurements in which the systems take turns, so that drift affects all alike.

use anyhow::Result;

use crate::format;
use crate::load::Load;
use crate::report::quantity::Quantity;
use crate::report::section::{Headline, Table};
use crate::run::Run;
use crate::samples::Samples;

/// One row of a comparison.
pub trait Target: Copy + PartialEq {
    /// Returns the system, and how it is used.
    fn label(self) -> (&'static str, &'static str);
}

#[derive(Debug, Clone, Copy)]
pub enum Metric {
    Median,
    P99,
    Rate,
    /// The CPU time of all servers per claim.
    Cpu,
}

/// The targets whose figures fill the columns of the summary.
#[derive(Clone, Copy)]
pub struct Columns<T> {
    pub ours: T,
    pub etcd: T,
    pub embedded: Option<T>,
    pub hiqlite: Option<T>,
}

struct Series<T> {
    target: T,
    clients: u64,
    samples: Samples,
    /// The rate of each turn.
    rates: Vec<f64>,
}

pub struct Results<T>(Vec<Series<T>>);

/// Gives each target one turn per round and client count, each after a warm-up.
pub async fn measure<T: Target>(
    run: &mut Run,
    targets: &[T],
    client_counts: &[u64],
    mut claim: impl AsyncFnMut(T, Load) -> Result<Samples>,
) -> Result<Results<T>> {
    let mut all = Vec::new();
    for &clients in client_counts {
        all.extend(targets.iter().map(|&target| Series {
            target,
            clients,
            samples: Samples::default(),
            rates: Vec::new(),
        }));
    }
    for round in 0..run.plan.rounds {
        for group in all.chunks_mut(targets.len()) {
            for turn in 0..targets.len() {
                let series = &mut group[(round + turn) % targets.len()];
                claim(series.target, run.warm_up(series.clients)).await?;
                let samples = claim(series.target, run.turn(series.clients)).await?;
                series.rates.extend(samples.rate());
                series.samples.add(samples);
            }
        }
    }
    Ok(Results(all))
}

/// Describes the turns, for a section's text.
pub fn method(run: &Run) -> String {
    let (rounds, within) = (run.plan.rounds, format::duration(run.plan.within));
    let limit = match run.plan.turn_operations {
        crate::plan::UNLIMITED => String::new(),
        count => format!(" or {} claims", format::count(count as usize)),
    };
    format!("Each row is {rounds} turns of {within}{limit}.")
}

impl<T: Target> Results<T> {
    fn with(&self, clients: u64) -> impl Iterator<Item = &Series<T>> {
        self.0
            .iter()
            .filter(move |series| series.clients == clients)
    }

    pub fn get(&self, target: T, clients: u64, metric: Metric) -> Quantity {
        let Some(series) = self.with(clients).find(|series| series.target == target) else {
            return Quantity::default();
        };
        match metric {
            Metric::Median => Quantity::duration(series.samples.median()),
            Metric::P99 => Quantity::duration(series.samples.p99()),
            Metric::Rate => Quantity::rate(series.samples.rate()),
            Metric::Cpu => Quantity::duration(series.samples.cpu_per_operation()),
        }
    }

    /// Returns a row of the summary.
    pub fn headline(
        &self,
        prefix: &str,
        columns: Columns<T>,
        clients: u64,
        metric: Metric,
    ) -> Headline {
        let what = match metric {
            Metric::Median => "median latency",
            Metric::P99 => "p99 latency",
            Metric::Rate => "claims",
            Metric::Cpu => "server CPU per claim",
        };
        let get = |target| self.get(target, clients, metric);
        Headline {
            what: format!("{prefix}: {what}, {}", count_of(clients)),
            // More clients show the same as the usual number does.
            is_main: clients <= 64,
            ours: get(columns.ours),
            etcd: get(columns.etcd),
            embedded: columns.embedded.map(get).unwrap_or_default(),
            hiqlite: columns.hiqlite.map(get).unwrap_or_default(),
        }
    }

    /// Returns all metrics for one client count, with each rate relative to that of `baseline`.
    pub fn table(&self, clients: u64, baseline: T) -> Table {
        let mut table = Table::new(&[
            &count_of(clients),
            "Claims",
            "To etcd's",
            "Slowest and fastest turn",
            "Median",
            "p99",
            "Server CPU per claim",
        ]);
        for series in self.with(clients) {
            let get = |metric| self.get(series.target, clients, metric);
            let turn = |pick: fn(f64, f64) -> f64| {
                Quantity::rate(series.rates.iter().copied().reduce(pick)).shown()
            };
            table.rows.push(vec![
                label(series.target),
                get(Metric::Rate).shown(),
                get(Metric::Rate).ratio_to(&self.get(baseline, clients, Metric::Rate)),
                format!("{} to {}", turn(f64::min), turn(f64::max)),
                get(Metric::Median).shown(),
                get(Metric::P99).shown(),
                get(Metric::Cpu).shown(),
            ]);
        }
        table
    }
}

fn label(target: impl Target) -> String {
    let (system, case) = target.label();
    format!("{system}, {case}")
}

fn count_of(clients: u64) -> String {
    match clients {
        1 => "1 client".into(),
        _ => format!("{clients} clients"),
    }
}
