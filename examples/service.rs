//! A web service of several replicas: they run one migration between them, then share shards.
//!
//! Start three replicas with the same environment. Only the name, data directory and port differ:
//!
//! ```console
//! $ export RAFT_ONCE_VOTERS=a=127.0.0.1:7400,b=127.0.0.1:7410,c=127.0.0.1:7420
//! $ RAFT_ONCE_NAME=a RAFT_ONCE_DATA_DIR=data-a HTTP=127.0.0.1:8080 cargo run --example service
//! ```
//!
//! On Kubernetes, deploy it with `examples/deploy/service.yaml`. A copy of this file needs these
//! dependencies besides `raft-once`:
//!
//! ```toml
//! axum = "0.8"
//! tokio = { version = "1", features = ["full"] }
//! tokio-util = "0.7"
//! tracing = "0.1"
//! tracing-appender = "0.2"
//! tracing-subscriber = { version = "0.3", features = ["env-filter"] }
//! ```

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::http::StatusCode;
use axum::{Router, extract::State, routing::get};
use raft_once::lease::{Change, Leases};
use raft_once::task::{EnsureError, Tasks};
use raft_once::{Network, NetworkBuilder, OnceError, Version};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tracing_appender::non_blocking::WorkerGuard;

type BoxError = Box<dyn Error + Send + Sync>;

const SHARDS: u32 = 64;

/// How long a shutdown waits for the requests in progress, and then for a running migration. The
/// supervisor must allow twice this time and another 27 seconds.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The state that the HTTP handlers share.
struct Service {
    network: Network,
    is_migrated: AtomicBool,
    /// The shards of this replica, with their fencing tokens.
    shards: Mutex<BTreeMap<u32, Version>>,
}

impl Service {
    fn shards(&self) -> MutexGuard<'_, BTreeMap<u32, Version>> {
        self.shards.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs one replica, until it receives SIGTERM or SIGINT, or its node fails.
#[tokio::main]
pub async fn main() -> Result<(), BoxError> {
    let _log = start_log();
    let signal = stop_signal()?;
    let builder = NetworkBuilder::from_env()?.shutdown_grace(DRAIN_TIMEOUT);
    let network = builder.start().await?;
    let service = Arc::new(Service {
        network: network.clone(),
        is_migrated: AtomicBool::new(false),
        shards: Mutex::default(),
    });

    // Listen before migrating, so that health checks get a response meanwhile.
    let addr = std::env::var("HTTP").unwrap_or("127.0.0.1:8080".into());
    let listener = tokio::net::TcpListener::bind(addr).await?;
    tracing::info!("HTTP at {}", listener.local_addr()?);

    // Liveness ignores the quorum, because restarting a replica does not bring the others back.
    let routes = Router::new()
        .route("/livez", get(|| async {}))
        .route("/readyz", get(ready))
        .route("/shards", get(shards))
        .with_state(service.clone());
    let stop = CancellationToken::new();
    let server = axum::serve(listener, routes);
    let server = server.with_graceful_shutdown(stop.clone().cancelled_owned());
    let server = tokio::spawn(server.into_future());

    // The work has a task of its own, so that a signal does not drop a migration halfway.
    let working = tokio::spawn(work(service));

    // A node that has failed, for example on a broken disk, needs a restart of the process.
    let result = tokio::select! {
        biased;
        () = network.stopped() => Err(network.state().to_string().into()),
        () = signal => Ok(()),
        ended = working => ended.unwrap_or_else(|panic| Err(panic.into())),
    };

    tracing::info!("draining");
    stop.cancel();
    let _ = timeout(DRAIN_TIMEOUT, server).await;
    network.shutdown().await; // releases the shards
    result
}

/// Migrates once for all replicas, then works on a fair share of the shards for as long as the node
/// permits it.
async fn work(service: Arc<Service>) -> Result<(), BoxError> {
    let task = Tasks::new(&service.network, "orders").task("migrate to 7");
    while let Err(error) = task.ensure(|_| migrate()).await {
        // Retrying cannot help: the node has shut down, or its ticket or the name was rejected.
        if let EnsureError::Task(error) = error {
            return Err(error.into());
        }

        // Do not exit: this replica may be a voter, and `once reset` needs a quorum.
        tracing::warn!("not ready: {error}");
        sleep(Duration::from_secs(2)).await;
    }
    service.is_migrated.store(true, Ordering::Release);

    let leases = Leases::new(&service.network, "orders");
    let mut share = loop {
        match leases.share(0..SHARDS).await {
            // Stay up and unready, because a refusal of the secret ends when that is corrected.
            Err(error @ OnceError::Refused(_)) => tracing::warn!("not ready: {error}"),
            joined => break joined?,
        }
        sleep(Duration::from_secs(2)).await;
    };
    while let Some(change) = share.next().await {
        match change {
            Change::Gained(shard, token) => service.shards().insert(shard, token),
            Change::Lost(shard) => service.shards().remove(&shard),
        };
    }

    let state = service.network.state();
    Err(format!("this replica can no longer hold shards: {state}").into())
}

async fn migrate() -> Result<(), std::io::Error> {
    tracing::info!("migrating");
    Ok(())
}

/// Reports ready only when this voter has caught up, so that a rollout keeps the quorum. The price
/// is that no replica is ready without a quorum, so a load balancer then sends them no requests.
async fn ready(State(service): State<Arc<Service>>) -> (StatusCode, String) {
    // The node comes first, because a migration that waits for it would hide the cause.
    if let Err(error) = service.network.check_readiness().await {
        return (StatusCode::SERVICE_UNAVAILABLE, error.to_string());
    }

    if !service.is_migrated.load(Ordering::Acquire) {
        let cause = "the migration has not succeeded yet";
        return (StatusCode::SERVICE_UNAVAILABLE, cause.into());
    }
    (StatusCode::OK, "ok".into())
}

async fn shards(State(service): State<Arc<Service>>) -> String {
    format!("{:?}", service.shards().keys())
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
