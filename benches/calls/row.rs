//! One call through one interface, and how it is timed.
//!
//! A row repeats its call in a few short batches and takes the median batch, so that a flush or a
//! cold cache in one of them does not count. The batches are small, because calls that add an item
//! must leave the size about as it is.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use futures::future::LocalBoxFuture;

use crate::bench::Bench;
use crate::harness::samples::Samples;
use crate::meter::until_quiet;

const BATCHES: usize = 5;
const BATCH_CALLS_MAX: usize = 20;
/// A batch ends with the first call after this time.
const BATCH_DURATION: Duration = Duration::from_millis(20);
/// No further batch starts after this time.
const ROW_DURATION: Duration = Duration::from_secs(1);
/// A row that takes longer is abandoned, and reported as over its budget.
const ROW_TIMEOUT: Duration = Duration::from_secs(40);

/// The interface through which a row makes its call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Via {
    Voter,
    Observer,
    Http,
    Command,
}

impl fmt::Display for Via {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Voter => "voter",
            Self::Observer => "observer",
            Self::Http => "HTTP",
            Self::Command => "command",
        })
    }
}

/// What a row's cost must stay within.
#[derive(Clone, Copy, PartialEq)]
pub enum Bound {
    /// At the large size, twice its cost at the usual one.
    Constant,
    /// One and a half times the growth of the size.
    Linear,
    /// As `Constant`, and under this many claims.
    Claims(f64),
    /// Adds less than this share of one core to the usual size, which has the cost of an idle
    /// cluster.
    CoreShare(f64),
}

/// The cost of one call.
pub struct Cost {
    pub cpu_time: Duration,
    pub latency: Duration,
}

/// The result of a row at one size.
pub struct Outcome {
    pub via: Via,
    pub call: &'static str,
    pub bound: Bound,
    pub cost: Result<Cost>,
}

/// Erases the type of a row's closure, so that the code that times it is compiled once.
pub trait Call {
    fn call(&mut self) -> LocalBoxFuture<'_, Result<()>>;
}

impl<F: AsyncFnMut() -> Result<()>> Call for F {
    fn call(&mut self) -> LocalBoxFuture<'_, Result<()>> {
        Box::pin(self())
    }
}

#[must_use = "a row does nothing until it is timed"]
pub struct Row<'a> {
    bench: &'a Bench,
    via: Via,
    call: &'static str,
    bound: Bound,
    is_paced: bool,
    calls_max: usize,
    items: usize,
}

impl<'a> Row<'a> {
    pub fn new(bench: &'a Bench, via: Via, call: &'static str) -> Self {
        Self {
            bench,
            via,
            call,
            bound: Bound::Constant,
            is_paced: false,
            calls_max: BATCHES * BATCH_CALLS_MAX,
            items: 1,
        }
    }

    /// Says that the call returns or carries everything that the size counts.
    pub fn linear(self) -> Self {
        self.within(Bound::Linear)
    }

    pub fn within(self, bound: Bound) -> Self {
        Self { bound, ..self }
    }

    /// Lets the nodes finish their reaction to each call, which they would otherwise coalesce.
    pub fn paced(self) -> Self {
        Self {
            is_paced: true,
            ..self
        }
    }

    /// Limits the calls, for a row that uses up what its subject has prepared.
    pub fn at_most(self, calls_max: usize) -> Self {
        Self { calls_max, ..self }
    }

    /// Makes one call, and divides its cost among `items`.
    pub fn once_for(self, items: usize) -> Self {
        Self {
            items,
            ..self.at_most(1)
        }
    }

    /// Times `call`, which checks its own result, unless the filters exclude this row.
    pub fn time(self, mut call: impl AsyncFnMut() -> Result<()> + 'a) -> LocalBoxFuture<'a, ()> {
        Box::pin(async move { self.record(&mut call).await })
    }

    async fn record(self, call: &mut dyn Call) {
        if !self.bench.selects(self.via, self.call) {
            return;
        }

        let cost = tokio::time::timeout(ROW_TIMEOUT, self.measure(call)).await;
        self.bench.record(Outcome {
            via: self.via,
            call: self.call,
            bound: self.bound,
            cost: cost.unwrap_or_else(|_| Err(anyhow!("over its budget of {ROW_TIMEOUT:?}"))),
        });
    }

    pub async fn measure(&self, call: &mut dyn Call) -> Result<Cost> {
        until_quiet().await;

        let start = Instant::now();
        let (mut cpu_times, mut latencies) = (Samples::default(), Samples::default());
        while cpu_times.count() < BATCHES.min(self.calls_max) && start.elapsed() < ROW_DURATION {
            let calls_before = latencies.count();
            let batch = self.batch(call, &mut latencies);
            let cpu_time = self.bench.meter.cpu_time_of(batch).await?;
            cpu_times.record(cpu_time / u32::try_from(latencies.count() - calls_before)?);
        }

        let items = u32::try_from(self.items)?;
        Ok(Cost {
            cpu_time: cpu_times.median().context("no batch")? / items,
            latency: latencies.median().context("no call")? / items,
        })
    }

    async fn batch(&self, call: &mut dyn Call, latencies: &mut Samples) -> Result<()> {
        let start = Instant::now();
        for _ in 0..(self.calls_max / BATCHES).max(1) {
            let called = Instant::now();
            call.call().await?;
            latencies.record(called.elapsed());

            if self.is_paced {
                until_quiet().await;
            }
            if start.elapsed() >= BATCH_DURATION {
                break;
            }
        }
        Ok(())
    }
}
