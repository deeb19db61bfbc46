//! A payment endpoint that honors `Idempotency-Key`, whichever replica receives a duplicate.
//! `http/idempotency.py` is the same service in Python.
//!
//! If a concurrent duplicate may wait for the first response, `OnceMap::get_or_spawn` does this in
//! one call. This service responds with 409 instead, and stores a substitute for a response that is
//! too large, so it uses `try_reserve` and spawns the work itself.
//!
//! Start replicas as for `service.rs`, and send the same request to two of them:
//!
//! ```console
//! $ export RAFT_ONCE_VOTERS=a=127.0.0.1:7400,b=127.0.0.1:7410,c=127.0.0.1:7420
//! $ export RAFT_ONCE_SECRET_FILE=secret
//! $ RAFT_ONCE_NAME=a RAFT_ONCE_DATA_DIR=data-a HTTP=127.0.0.1:8080 cargo run --example idempotency
//! $ curl -H 'Idempotency-Key: "7f3a"' -d '20 EUR' http://127.0.0.1:8080/payments
//! ```
//!
//! As in the IETF draft of the header, a duplicate gets the first response, or 409 while that is in
//! progress. A missing key gets 400, and the same key with a different request gets 422. Without a
//! quorum, new keys get 503, and so can duplicates, because an expiring map may need a quorum to
//! read. `GET /readyz` then fails, so a load balancer soon sends the replica no requests.
//!
//! `GET /metrics` serves the node's metrics, for the rules in `examples/deploy/alerts.yaml`. It is
//! unauthenticated, so do not route it to the public.
//!
//! In a rolling restart, stop the next replica when the previous one is ready. On Kubernetes,
//! deploy it with `examples/deploy/service.yaml`. A copy of this file needs these dependencies
//! besides `raft-once`:
//!
//! ```toml
//! axum = "0.8"
//! blake3 = "1"
//! metrics-exporter-prometheus = { version = "0.19", default-features = false }
//! rand = "0.10"
//! serde = { version = "1", features = ["derive"] }
//! tokio = { version = "1", features = ["full"] }
//! tokio-util = { version = "0.7", features = ["rt"] }
//! tracing = "0.1"
//! tracing-appender = "0.2"
//! tracing-subscriber = { version = "0.3", features = ["env-filter"] }
//! ```
//!
//! # The charge can still run twice
//!
//! If a replica dies or is partitioned after it has charged and before it has committed the
//! response, its reservation expires after about 15 seconds, and a duplicate then charges again.
//! Only the system that has the side effect can close this gap, so pass it the key, as a payment
//! provider's idempotency key or a unique column. If running twice is worse than not running, use a
//! `raft_once::task` instead.

use std::error::Error;
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use axum::{Router, extract::State};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use raft_once::{CommitError, OnceConfig, OnceMap, Reservation, Reserve};
use raft_once::{Network, NetworkBuilder};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing_appender::non_blocking::WorkerGuard;

/// Any error that can cross tasks.
pub type BoxError = Box<dyn Error + Send + Sync>;

/// The status and the body of a response.
pub type Response = (StatusCode, String);

/// How long a request waits for its commit, which then continues in the background.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a shutdown waits for the requests in progress, so it should cover the longest one. The
/// supervisor must allow twice this time and another 27 seconds.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// How often histogram samples are drained into their buckets.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Bucket bounds in seconds, from an NVMe fsync to beyond the write timeout.
const LATENCY_BUCKETS: [f64; 16] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];

/// The first response for a key, and a hash of the request that it belongs to.
#[derive(Serialize, Deserialize)]
struct Stored {
    fingerprint: [u8; 32],
    status: u16,
    body: String,
}

/// Runs one replica, until it receives SIGTERM or SIGINT, or its node fails.
pub fn main() -> Result<(), BoxError> {
    serve(Duration::from_secs(24 * 3600), charge_card)
}

/// Stands for the call to a payment provider, which needs a timeout of its own. Return a final
/// result, such as a declined card, as `Ok`, because an error is not stored and a retry charges
/// again.
async fn charge_card(key: String, order: String) -> Result<Response, BoxError> {
    tracing::info!("charging {order:?} for key {key}");
    let receipt = format!("receipt {:08x}\n", rand::random::<u32>());
    Ok((StatusCode::CREATED, receipt))
}

/// Serves `POST /payments`, and keeps each response of `charge` for `ttl`.
#[tokio::main]
pub async fn serve<F>(ttl: Duration, charge: fn(String, String) -> F) -> Result<(), BoxError>
where
    F: Future<Output = Result<Response, BoxError>> + Send + 'static,
{
    let _log = start_log();
    let metrics = start_metrics()?;
    let signal = stop_signal()?;

    // If all replicas stop together, the voters stay for this long to commit the others' payments.
    let builder = NetworkBuilder::from_env()?.shutdown_grace(DRAIN_TIMEOUT);
    let network = builder.start().await?;

    // With a fixed name, a later release can move or rename the type.
    let config = OnceConfig::new().type_name("payments.Stored");
    let responses = OnceMap::expiring_with_config(&network, "payments", ttl, config);

    let (tasks, stop) = (TaskTracker::new(), CancellationToken::new());
    let payments = tasks.clone();
    // axum drops a handler when its client disconnects. Without a task of its own, the charge would
    // stop halfway, and the client's retry would start it again.
    let handler = move |headers: HeaderMap, order: String| async move {
        let payment = payments.spawn(pay(responses, charge, headers, order)).await;
        payment.unwrap_or_else(|panic| Err(fail(StatusCode::INTERNAL_SERVER_ERROR, panic)))
    };

    let addr = std::env::var("HTTP").unwrap_or("127.0.0.1:8080".into());
    let listener = tokio::net::TcpListener::bind(addr).await?;
    tracing::info!("HTTP at {}", listener.local_addr()?);

    // Liveness ignores the quorum, because restarting a replica does not bring the others back.
    let routes = Router::new()
        .route("/payments", post(handler))
        .route("/livez", get(|| async {}))
        .route("/readyz", get(ready))
        .route("/metrics", get(|| async move { metrics.render() }))
        .with_state(network.clone());
    let server = axum::serve(listener, routes);
    let server = server.with_graceful_shutdown(stop.clone().cancelled_owned());
    tasks.spawn(server.into_future());

    // A node that has failed, for example on a broken disk, needs a restart of the process.
    let result = tokio::select! {
        () = network.stopped() => Err(network.state().to_string().into()),
        () = signal => Ok(()),
    };

    tracing::info!("draining");
    stop.cancel();
    tasks.close();
    let _ = timeout(DRAIN_TIMEOUT, tasks.wait()).await;
    network.shutdown().await;
    result
}

/// Reports ready only when this voter has caught up, so that a rollout keeps the quorum. Do not
/// ignore `NoQuorum` here: a partitioned replica would keep its share of the payments, and fail
/// them.
async fn ready(State(network): State<Network>) -> Response {
    match network.check_readiness().await {
        Ok(()) => (StatusCode::OK, "ok".into()),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}

async fn pay<F: Future<Output = Result<Response, BoxError>>>(
    responses: OnceMap<String, Stored>,
    charge: fn(String, String) -> F,
    headers: HeaderMap,
    order: String,
) -> Result<Response, StatusCode> {
    // With authentication, prefix the key with the account, so that clients cannot read each
    // other's responses.
    let key = headers.get("idempotency-key").and_then(|v| v.to_str().ok());
    let key = key.filter(|key| (1..=255).contains(&key.len()));
    let key = key.ok_or(StatusCode::BAD_REQUEST)?.to_owned();

    // If a second route shares the map, hash the method and the path too.
    let fingerprint = *blake3::hash(order.as_bytes()).as_bytes();

    let reserved = responses.try_reserve(key.clone()).await;
    let stored = match reserved.map_err(unavailable)?.ok_or(StatusCode::CONFLICT)? {
        Reserve::Decided(stored) => stored,
        Reserve::Granted(reservation) => {
            let (status, body) = match charge(key, order).await {
                Ok(response) => response,
                Err(error) => {
                    // Otherwise an immediate retry at another replica could get 409.
                    let _ = reservation.release().await;
                    return Err(fail(StatusCode::BAD_GATEWAY, error));
                }
            };
            let stored = Stored {
                fingerprint,
                status: status.as_u16(),
                body,
            };
            let committed = timeout(COMMIT_TIMEOUT, commit(reservation, stored)).await;
            committed.map_err(unavailable)?.map_err(unavailable)?
        }
    };
    if stored.fingerprint != fingerprint {
        return Err(StatusCode::UNPROCESSABLE_ENTITY);
    }
    Ok((stored.status.try_into().map_err(unavailable)?, stored.body))
}

/// Stores a response, without its body if that is too large, because a retry must not charge again.
async fn commit(held: Reservation<Stored>, stored: Stored) -> Result<Stored, CommitError<Stored>> {
    match held.commit(stored).await {
        Err(CommitError::Encoding(held, mut stored, _)) => {
            stored.body.clear();
            held.commit(stored).await
        }
        result => result,
    }
}

fn unavailable(error: impl Error) -> StatusCode {
    fail(StatusCode::SERVICE_UNAVAILABLE, error)
}

fn fail(status: StatusCode, error: impl std::fmt::Display) -> StatusCode {
    tracing::warn!("payment failed: {error}");
    status
}

/// Logs to standard output through a queue, which drops lines when it is full, because a write that
/// blocks would stop the node's heartbeats. Dropping the guard flushes the queue.
fn start_log() -> WorkerGuard {
    // `RUST_LOG` adds to these. openraft would log every message that a dead voter misses.
    let defaults = format!("warn,raft_once=info,openraft=off,{}=info", module_path!());
    let overrides = std::env::var("RUST_LOG").unwrap_or_default();

    let (writer, guard) = tracing_appender::non_blocking(std::io::stdout());
    tracing_subscriber::fmt()
        .with_env_filter(format!("{defaults},{overrides}"))
        .with_writer(writer)
        .with_ansi(false)
        .init();
    guard
}

/// Installs the Prometheus recorder. Call it before the node starts and registers its metrics.
fn start_metrics() -> Result<PrometheusHandle, BoxError> {
    // Without buckets, a histogram is exported as a summary, which `histogram_quantile` cannot use.
    let latencies = Matcher::Suffix("_seconds".into());
    let builder = PrometheusBuilder::new().set_buckets_for_metric(latencies, &LATENCY_BUCKETS)?;
    let metrics = builder.install_recorder()?;

    // Without upkeep, samples accumulate in memory for as long as nothing scrapes them.
    let recorder = metrics.clone();
    tokio::spawn(async move {
        loop {
            sleep(UPKEEP_INTERVAL).await;
            recorder.run_upkeep();
        }
    });
    Ok(metrics)
}

/// Catches SIGTERM and SIGINT from now on, and returns a future that waits for the first of them.
fn stop_signal() -> std::io::Result<impl Future<Output = ()>> {
    #[cfg(unix)]
    use tokio::signal::unix::{SignalKind, signal};
    #[cfg(windows)]
    use tokio::signal::windows::{ctrl_c, ctrl_shutdown};

    #[cfg(unix)]
    let (mut terminate, mut interrupt) = (
        signal(SignalKind::terminate())?,
        signal(SignalKind::interrupt())?,
    );
    #[cfg(windows)]
    let (mut terminate, mut interrupt) = (ctrl_shutdown()?, ctrl_c()?);

    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}
