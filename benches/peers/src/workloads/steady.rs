//! An open-loop load on an expiring map and on a plain one. Latency counts from each claim's
//! scheduled start, so that a stall is not hidden by coordinated omission.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use crate::footprint::Footprint;
use crate::format;
use crate::ours::{Store, Writer};
use crate::plan::{Steady, VALUE_BYTES, value};
use crate::proc;
use crate::report::quantity::Quantity;
use crate::report::section::{Section, Table};
use crate::run::Run;
use crate::samples::{Samples, nanos};
use crate::systems::raft_once::{Client, RaftOnce};

/// Further claims count as failed.
const IN_FLIGHT_MAX: usize = 100_000;
/// Growth is reported from the end of this interval on.
const WARM_UP_INTERVALS: usize = 5;
/// The plain map only provides the baseline latency, which includes its snapshots by then.
const PLAIN_INTERVALS_MAX: u32 = 2;

type Metric = fn(&Footprint) -> u64;

const METRICS: [(&str, Metric); 3] = [
    ("State", |voter| voter.state_bytes),
    ("Log", |voter| voter.log_bytes),
    ("Memory", |voter| voter.resident_bytes),
];

struct Outcome {
    interval: usize,
    latency: Duration,
    won: bool,
}

/// The claims that were scheduled in one interval, and the voters at its end.
#[derive(Default)]
struct Interval {
    nanos: Vec<u64>,
    failed: usize,
    voters: Vec<Footprint>,
    /// The CPU use of all voters.
    cores: f64,
}

pub async fn measure(run: &mut Run) -> Result<Vec<Section>> {
    let plan = run.plan.steady;
    let expiring = load(run, plan, Store::ExpiringMap(plan.ttl)).await?;
    let intervals = plan.intervals.min(PLAIN_INTERVALS_MAX);
    let plain = load(run, Steady { intervals, ..plan }, Store::RandomMap).await?;
    Ok(vec![section(plan, &expiring, &plain)])
}

/// Runs the load on a new cluster.
async fn load(run: &mut Run, plan: Steady, store: Store) -> Result<Vec<Interval>> {
    let mut cluster = RaftOnce::start(run.directory("steady")).await?;
    let warm_up = run.warm_up(1);
    cluster.claim_in(store, Client::Observer, warm_up).await?;
    let per_interval = u64::from(plan.claims_per_second) * plan.interval.as_secs();
    let schedule = Schedule {
        plan,
        first: run.numbers(per_interval * u64::from(plan.intervals)),
        per_interval,
        start: Instant::now(),
    };
    let intervals = schedule.run(&cluster, store).await?;
    cluster.stop().await;
    Ok(intervals)
}

#[derive(Clone, Copy)]
struct Schedule {
    plan: Steady,
    first: u64,
    per_interval: u64,
    start: Instant,
}

impl Schedule {
    async fn run(self, cluster: &RaftOnce, store: Store) -> Result<Vec<Interval>> {
        let (sender, mut outcomes) = mpsc::unbounded_channel();
        let (writer, runtime) = (store.open(cluster.observer()), Handle::current());
        // A thread, because tokio's timer would add up to 1 ms to each latency.
        std::thread::spawn(move || self.issue(&writer, &runtime, &sender));
        let ids = cluster.ids();
        let mut used = proc::total_cpu_time(&ids)?;
        let mut intervals = Vec::new();
        for number in 1..=self.plan.intervals {
            tokio::time::sleep_until((self.start + self.plan.interval * number).into()).await;
            let before = std::mem::replace(&mut used, proc::total_cpu_time(&ids)?);
            let voters = cluster.footprints().context("a voter has stopped")?;
            let sizes = METRICS.map(|(name, metric)| format!("{name} {}", each(&voters, metric)));
            eprintln!("{number}, {store}, in MiB: {}", sizes.join("; "));
            intervals.push(Interval {
                voters,
                cores: (used - before).div_duration_f64(self.plan.interval),
                ..Interval::default()
            });
        }
        // The channel closes when the last claim has ended.
        while let Some(outcome) = outcomes.recv().await {
            let interval = &mut intervals[outcome.interval];
            interval.nanos.push(nanos(outcome.latency));
            interval.failed += usize::from(!outcome.won);
        }
        Ok(intervals)
    }

    /// Starts each claim on schedule, until all have started or the receiver is dropped.
    fn issue(self, writer: &Writer, runtime: &Handle, outcomes: &mpsc::UnboundedSender<Outcome>) {
        let permits = Arc::new(Semaphore::new(IN_FLIGHT_MAX));
        for n in 0..self.per_interval * u64::from(self.plan.intervals) {
            let due = self.start + Duration::from_secs(n) / self.plan.claims_per_second;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            if outcomes.is_closed() {
                return;
            }
            let permit = permits.clone().try_acquire_owned();
            let (writer, outcomes) = (writer.clone(), outcomes.clone());
            runtime.spawn(async move {
                let claim = writer.claim(self.first + n, value(VALUE_BYTES));
                let won = permit.is_ok() && claim.await.is_ok();
                // This fails only if the workload was canceled.
                let _ = outcomes.send(Outcome {
                    interval: (n / self.per_interval) as usize,
                    latency: due.elapsed(),
                    won,
                });
                drop(permit);
            });
        }
    }
}

fn samples(intervals: &[Interval]) -> Samples {
    let nanos = intervals.iter().flat_map(|interval| &interval.nanos);
    Samples::new(nanos.copied().collect(), Duration::ZERO)
}

fn p99(intervals: &[Interval]) -> Quantity {
    Quantity::duration(samples(intervals).p99())
}

/// Returns one metric of each voter, in MiB.
fn each(voters: &[Footprint], metric: Metric) -> String {
    let mib = |voter| format!("{:.1}", metric(voter) as f64 / 1024.0 / 1024.0);
    voters.iter().map(mib).collect::<Vec<_>>().join(" / ")
}

fn summary(expiring: &[Interval], plain: &[Interval]) -> Table {
    let mut table = Table::new(&["", "Expiring map", "Plain map", "Ratio"]);
    let mut row = |what: &str, metric: &dyn Fn(&[Interval]) -> Quantity| {
        let (expiring, plain) = (metric(expiring), metric(plain));
        let ratio = expiring.ratio_to(&plain);
        table
            .rows
            .push(vec![what.into(), expiring.shown(), plain.shown(), ratio]);
    };
    row("Median latency", &|all| {
        Quantity::duration(samples(all).median())
    });
    row("p99 latency", &p99);
    row("Highest latency", &|all| {
        Quantity::duration(samples(all).max())
    });
    if expiring.len() <= WARM_UP_INTERVALS {
        return table;
    }
    for (name, metric) in METRICS {
        let peak = |intervals: &[Interval]| {
            let voters = intervals.iter().flat_map(|interval| &interval.voters);
            Quantity::bytes(voters.map(metric).max().map(|bytes| bytes as f64))
        };
        let growth = |all: &[Interval]| {
            let (early, late) = all.split_at(WARM_UP_INTERVALS);
            let (early, late) = (peak(early), peak(late));
            format!(
                "{}; {} ({})",
                early.shown(),
                late.shown(),
                late.ratio_to(&early)
            )
        };
        let what = format!("{name} of a voter, peak up to minute {WARM_UP_INTERVALS}; afterwards");
        let none = || "-".to_owned();
        table
            .rows
            .push(vec![what, growth(expiring), none(), none()]);
    }
    table
}

/// Returns one row per interval. With a `baseline`, the last column compares each p99 with it.
fn by_interval(map: &str, intervals: &[Interval], baseline: Option<&[Interval]>) -> Table {
    let first = format!("{map}, minute");
    let mut header = vec![
        &*first,
        "State (MiB)",
        "Log (MiB)",
        "Memory (MiB)",
        "CPU",
        "Failed",
        "p99",
    ];
    header.extend(baseline.map(|_| "To the plain map's"));
    let mut table = Table::new(&header);
    for (index, interval) in intervals.iter().enumerate() {
        let own = p99(&intervals[index..=index]);
        let mut row = vec![(index + 1).to_string()];
        row.extend(METRICS.map(|(_, metric)| each(&interval.voters, metric)));
        row.extend([
            format::percent(interval.cores),
            format::count(interval.failed),
            own.shown(),
        ]);
        row.extend(baseline.map(|baseline| own.ratio_to(&p99(baseline))));
        table.rows.push(row);
    }
    table
}

fn section(plan: Steady, expiring: &[Interval], plain: &[Interval]) -> Section {
    Section {
        title: "Steady load with expiry".into(),
        text: format!(
            "An observer starts {} claims per second for {} s, whether or not earlier ones have \
             completed, with random keys of 32 hex digits and random {VALUE_BYTES}-byte values. \
             Latency counts from the scheduled start, and includes failed claims. The map has \
             a TTL of {} s. Afterward, a new cluster gets the same load on a plain map for {} s.\n\n\
             Sizes are those of the three voters at the end of each minute, on disk as `du` counts \
             them. CPU is that of all three, as a share of one core.",
            format::count(plan.claims_per_second as usize),
            format::count((plan.interval * plan.intervals).as_secs() as usize),
            plan.ttl.as_secs(),
            plan.interval.as_secs() * plain.len() as u64,
        ),
        tables: vec![
            summary(expiring, plain),
            by_interval("Expiring map", expiring, Some(plain)),
            by_interval("Plain map", plain, None),
        ],
        ..Section::default()
    }
}
