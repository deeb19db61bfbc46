//! The health checks, the node's status, and Prometheus metrics.
//!
//! They have their own thread and connections, so that the API's clients cannot delay a check.

use std::io;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::middleware::map_request;
use axum::response::Response;
use axum::routing::get;
use hyper::StatusCode;
use prometheus_exporter_018::{Matcher, PrometheusBuilder, PrometheusHandle};
use raft_once::Network;
use raft_once::internal::QUORUM_TIMEOUT;
use tokio::runtime::Builder;
use tokio::sync::oneshot;

use super::aggregator::Aggregator;
use super::metrics::{DroppedLines, HttpMetrics};
use super::response::{json, text};
use super::server::phase::Timeouts;
use super::watchdog::Watchdog;
use super::{Port, auth};
use crate::output::node_status::StatusView;

const TIMEOUTS: Timeouts = Timeouts {
    head: Duration::from_millis(500),
    request: QUORUM_TIMEOUT.saturating_add(Duration::from_millis(500)),
    // Checks are seconds apart, and hand-written clients read until the connection closes.
    idle: Duration::ZERO,
    // Sets how soon a slow client is evicted at the connection limit (see `server/capacity.rs`).
    grace: Duration::from_millis(50),
};

/// How often histogram samples are drained into their buckets, so that they do not accumulate.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Bucket bounds in seconds, from an NVMe fsync to beyond the write timeout.
const LATENCY_BUCKETS: [f64; 16] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];

/// The process-wide metrics recorder.
pub(crate) struct Exporter {
    handle: PrometheusHandle,
    dropped_lines: DroppedLines,
}

impl Exporter {
    /// Installs the recorder. Call it before the node starts.
    pub(crate) fn install(cluster: &str, voter: &str) -> Option<Self> {
        // The other histograms were released as summaries and must remain so.
        let latencies = Matcher::Suffix("_seconds".into());
        let builder = PrometheusBuilder::new().set_buckets_for_metric(latencies, &LATENCY_BUCKETS);

        // This fails only if a recorder is already installed, and nothing else installs one.
        let handle = builder.ok()?.install_recorder().ok()?;
        Some(Self {
            handle,
            dropped_lines: DroppedLines::register(cluster, voter),
        })
    }

    fn render(&self) -> String {
        self.dropped_lines.update();
        self.handle.render()
    }
}

/// What the endpoints report on.
struct Health {
    network: Network,
    metrics: Option<Exporter>,
    aggregator: Option<Arc<Aggregator>>,
    watchdog: Watchdog,
}

type HealthState = State<Arc<Health>>;

/// Starts a thread that serves the health checks and metrics until the process exits.
pub(crate) async fn start_health_checks(
    port: Port,
    network: &Network,
    metrics: Option<Exporter>,
    aggregator: Option<Arc<Aggregator>>,
) -> io::Result<()> {
    let health = Arc::new(Health {
        network: network.clone(),
        metrics,
        aggregator,
        watchdog: Watchdog::default(),
    });
    let (started_tx, started) = oneshot::channel();

    let run = move || {
        let setup = Builder::new_current_thread()
            .enable_all()
            .build()
            .and_then(|runtime| {
                // The listener is still registered with the caller's runtime, which may be busy.
                let own_port = runtime.block_on(async { port.reregister() })?;
                Ok((runtime, own_port))
            });

        match setup {
            Ok((runtime, own_port)) => {
                let _ = started_tx.send(Ok(()));
                runtime.block_on(serve(&own_port, health));
            }
            Err(error) => {
                let _ = started_tx.send(Err(error));
            }
        }
    };

    thread::Builder::new().name("health".into()).spawn(run)?;
    started.await.map_err(io::Error::other)?
}

async fn serve(port: &Port, health: Arc<Health>) {
    let routes = Router::new()
        .route("/livez", get(liveness))
        .route("/healthz", get(liveness))
        .route("/readyz", get(readiness))
        .route("/status", get(status))
        .route("/metrics", get(render_metrics))
        .fallback(not_found)
        .layer(map_request(async |request| {
            auth::check_host(&request).map(|()| request)
        }))
        .with_state(health.clone());

    let upkeep = async {
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            if let Some(metrics) = &health.metrics {
                metrics.handle.run_upkeep();
            }
        }
    };

    tokio::select! {
        never = port.serve(TIMEOUTS, routes, HttpMetrics::disabled()) => never,
        never = health.watchdog.run(&health.network) => never,
        () = upkeep => {}
    }
}

async fn liveness(health: HealthState) -> Response {
    // The status is read only if the thread is not stuck, because it may hold a lock that the
    // status needs.
    let stuck = health.watchdog.failure();
    match stuck.or_else(|| health.network.status().failure) {
        None => text(StatusCode::OK, "ok"),
        Some(reason) => text(StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

async fn readiness(health: HealthState) -> Response {
    let kubernetes_failure = health.aggregator.as_deref().and_then(Aggregator::failure);
    let reason = match (health.network.check_readiness().await, kubernetes_failure) {
        (Ok(()), None) => return text(StatusCode::OK, "ok"),
        (Ok(()), Some(failure)) => format!("it {failure}"),
        (Err(error), _) => error.to_string(),
    };
    let reason = format!("this voter is not ready: {reason}");
    text(StatusCode::SERVICE_UNAVAILABLE, reason)
}

async fn status(health: HealthState) -> Response {
    json(StatusCode::OK, &StatusView::of(&health.network.status()))
}

async fn render_metrics(health: HealthState) -> Response {
    let rendered = health.metrics.as_ref().map(Exporter::render);
    text(StatusCode::OK, rendered.unwrap_or_default())
}

async fn not_found() -> Response {
    let paths = "no such endpoint; use /livez, /readyz, /status or /metrics";
    text(StatusCode::NOT_FOUND, paths)
}
