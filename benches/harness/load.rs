//! Closed-loop and open-loop load generators.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::future::BoxFuture;

use super::samples::{Samples, nanos};

/// Writes the key with this number.
pub type Call = Arc<dyn Fn(u64) -> BoxFuture<'static, Result<()>> + Send + Sync>;

/// The operations of one measurement, bounded in count and in time.
#[derive(Debug, Clone, Copy)]
pub struct Load {
    /// The number of the first operation. Measurements use disjoint ranges.
    pub first: u64,
    pub count: u64,
    /// No operation starts after this time.
    pub within: Duration,
    /// Each client has one operation in flight.
    pub clients: u64,
    pub value_bytes: usize,
}

impl Load {
    /// Encodes the load for a request to a worker process.
    pub fn to_words(self) -> String {
        let within = self.within.as_millis();
        let (first, count, clients) = (self.first, self.count, self.clients);
        format!("{first} {count} {within} {clients} {}", self.value_bytes)
    }

    pub fn from_words(words: &[&str]) -> Result<Self> {
        let number = |n: usize| -> Result<u64> {
            let word = words.get(n).context("a load of five numbers")?;
            Ok(word.parse()?)
        };
        Ok(Self {
            first: number(0)?,
            count: number(1)?,
            within: Duration::from_millis(number(2)?),
            clients: number(3)?,
            value_bytes: number(4)? as usize,
        })
    }
}

/// Runs `operation` on `count` numbers, without recording latencies.
pub async fn all<F, Fut>(first: u64, count: u64, clients: u64, operation: F) -> Result<()>
where
    F: Fn(u64) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<()>> + Send,
{
    let operation = Arc::new(operation);
    let next = Arc::new(AtomicU64::new(first));
    let mut set = tokio::task::JoinSet::new();
    for _ in 0..clients {
        let (operation, next) = (operation.clone(), next.clone());
        set.spawn(async move {
            loop {
                let n = next.fetch_add(1, Ordering::Relaxed);
                if n >= first + count {
                    return anyhow::Ok(());
                }
                operation(n).await?;
            }
        });
    }
    while let Some(done) = set.join_next().await {
        done??;
    }
    Ok(())
}

/// Starts `per_second` operations a second, without waiting for earlier ones.
pub async fn offer<Fut>(
    load: Load,
    per_second: u32,
    operation: impl Fn(u64) -> Fut,
) -> Result<Samples>
where
    Fut: Future<Output = Result<()>> + Send + 'static,
{
    let (start, mut calls) = (Instant::now(), tokio::task::JoinSet::new());
    for n in 0..load.count {
        let due = start + Duration::from_secs(n) / per_second;
        if due > Instant::now() {
            tokio::time::sleep_until(due.into()).await;
        }
        let (begin, call) = (Instant::now(), operation(load.first + n));
        calls.spawn(async move { call.await.map(|()| nanos(begin.elapsed())) });
    }
    let latencies = calls.join_all().await.into_iter().collect::<Result<_>>()?;
    Ok(Samples::new(latencies, start.elapsed()))
}

/// Runs a closed loop of `operation(client, number)`, with numbers from `load.first` on.
///
/// # Errors
///
/// Returns the first error, so that fast failures cannot count as throughput.
pub async fn run<F, Fut>(load: Load, operation: F) -> Result<Samples>
where
    F: Fn(u64, u64) -> Fut + Send + Sync + 'static,
    Fut: Future<Output = Result<()>> + Send,
{
    let operation = Arc::new(operation);
    let next = Arc::new(AtomicU64::new(0));
    let start = Instant::now();
    let client = |client: u64| {
        let (operation, next) = (operation.clone(), next.clone());
        async move {
            let mut latencies = Vec::new();
            while start.elapsed() < load.within {
                let n = next.fetch_add(1, Ordering::Relaxed);
                if n >= load.count {
                    break;
                }
                let begin = Instant::now();
                operation(client, load.first + n).await?;
                latencies.push(nanos(begin.elapsed()));
            }
            anyhow::Ok(latencies)
        }
    };
    // A `JoinSet` aborts the clients if this future is dropped.
    let mut clients = tokio::task::JoinSet::new();
    for n in 0..load.clients {
        clients.spawn(client(n));
    }
    let mut all = Vec::new();
    while let Some(latencies) = clients.join_next().await {
        all.extend(latencies??);
    }
    Ok(Samples::new(all, start.elapsed()))
}
