//! Writes that arrive at a fixed rate. Latency counts from each one's due time, so that a stall is
//! not hidden by coordinated omission.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use hyper::Request;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::http::{Connection, Response};
use crate::samples::{Samples, nanos};

/// A slower write has failed. This also bounds the open connections.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// An idle connection is dropped well before the server closes it, which could race with a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// How to write a new key to one server.
pub struct Endpoint {
    pub address: String,
    pub request: Box<dyn Fn() -> Result<Request<String>> + Send + Sync>,
    pub won: fn(&Response) -> bool,
}

pub struct Outcome {
    pub latencies: Samples,
    pub failures: Vec<anyhow::Error>,
}

/// Writes to `endpoint` until `event` has ended.
pub async fn during<T>(
    endpoint: Endpoint,
    per_second: u32,
    event: impl Future<Output = Result<T>>,
) -> Result<(T, Outcome)> {
    let (sender, mut results) = mpsc::unbounded_channel();
    let (running, stopped) = tokio::sync::oneshot::channel::<()>();
    let (runtime, start) = (Handle::current(), Instant::now());
    let client = Arc::new((endpoint, Mutex::default()));
    // A thread, because tokio's timer would add up to 1 ms to each latency.
    std::thread::spawn(move || {
        for n in (0..).take_while(|_| !running.is_closed()) {
            let due = start + Duration::from_secs(n) / per_second;
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let (client, sender) = (client.clone(), sender.clone());
            runtime.spawn(async move {
                let result = timeout(WRITE_TIMEOUT, write(&client.0, &client.1)).await;
                // This fails only if the workload was canceled.
                let _ = sender.send((due.elapsed(), result.context("timeout").flatten()));
            });
        }
    });
    let output = event.await?;
    drop(stopped);
    let (mut latencies, mut failures) = (Vec::new(), Vec::new());
    while let Some((latency, result)) = results.recv().await {
        latencies.push(nanos(latency));
        failures.extend(result.err());
    }
    let latencies = Samples::new(latencies, start.elapsed());
    Ok((
        output,
        Outcome {
            latencies,
            failures,
        },
    ))
}

/// Writes over the connection that was used last, or over a new one if all are busy.
async fn write(endpoint: &Endpoint, idle: &Mutex<Vec<(Connection, Instant)>>) -> Result<()> {
    let idle = || idle.lock().expect("no holder panics");
    let reused = std::iter::from_fn(|| idle().pop())
        .find(|(connection, used_at)| connection.is_open() && used_at.elapsed() < IDLE_TIMEOUT);
    let mut connection = match reused {
        Some((connection, _)) => connection,
        None => Connection::open(&endpoint.address).await?,
    };
    let response = connection.send((endpoint.request)()?).await?;
    idle().push((connection, Instant::now()));
    let is_won = response.status().is_success() && (endpoint.won)(&response);
    ensure!(is_won, "{}: {}", response.status(), response.body());
    Ok(())
}
