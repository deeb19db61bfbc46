//! Probes: what engines that run containers ask, and figures for Prometheus.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::middleware::from_fn;
use axum::response::Response;
use axum::routing::get;
use hyper::StatusCode;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use raft_once::internal::server::QUORUM_TIMEOUT;
use raft_once::{Network, NetworkStatus};

use super::aggregator::Aggregator;
use super::response::{json, text};
use super::{Port, Within, auth};
use crate::output::node_status::StatusView;

const WITHIN: Within = Within {
    head: Duration::from_millis(500),
    all: QUORUM_TIMEOUT.saturating_add(Duration::from_millis(500)),
};

/// How long a voter may take to apply what is committed, beyond the latency of its leader.
const CAUGHT_UP_WITHIN: Duration = Duration::from_millis(300);

/// How often samples of histograms are put into their buckets, so that they do not pile up.
const UPKEEP_EVERY: Duration = Duration::from_secs(5);

/// Bucket bounds in seconds, from an NVMe fsync to beyond the write timeout.
const LATENCY_BUCKETS: [f64; 16] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];

/// Collects the figures of this process from now on: to be called before the node starts.
pub(crate) fn collect_figures() -> Option<PrometheusHandle> {
    // The other histograms were released as summaries, and stay so.
    let latencies = Matcher::Suffix("_seconds".into());
    let builder = PrometheusBuilder::new().set_buckets_for_metric(latencies, &LATENCY_BUCKETS);
    // It fails if there is a recorder already, which nobody else would have installed.
    builder.ok()?.install_recorder().ok()
}

/// Answers probes, for ever.
pub(crate) async fn probe(
    port: &Port,
    network: &Network,
    figures: &Option<PrometheusHandle>,
    aggregator: Option<Arc<Aggregator>>,
) {
    let shown = figures.clone();
    let show = move || {
        let rendered = shown.as_ref().map(PrometheusHandle::render);
        std::future::ready(text(StatusCode::OK, rendered.unwrap_or_default()))
    };
    let ready = move |voter| is_ready(voter, aggregator.as_ref().and_then(|it| it.failure()));
    let routes = Router::new()
        .route("/livez", get(is_alive))
        .route("/healthz", get(is_alive))
        .route("/readyz", get(ready))
        .route("/status", get(status))
        .route("/metrics", get(show))
        .fallback(missing)
        .layer(from_fn(auth::one_host))
        .with_state(network.clone());
    let upkeep = async {
        loop {
            tokio::time::sleep(UPKEEP_EVERY).await;
            if let Some(figures) = figures {
                figures.run_upkeep();
            }
        }
    };
    tokio::select! {
        () = port.serve(WITHIN, routes) => {}
        () = upkeep => {}
    }
}

async fn is_alive(State(network): State<Network>) -> Response {
    match network.status().failure {
        None => text(StatusCode::OK, "ok"),
        Some(reason) => text(StatusCode::SERVICE_UNAVAILABLE, reason),
    }
}

/// `kubernetes_failure`: why the voter cannot serve the Kubernetes API server.
async fn is_ready(State(network): State<Network>, kubernetes_failure: Option<String>) -> Response {
    let status = network.status();
    let reason = match &status.failure {
        Some(failure) => failure.clone(),
        None if !status.is_connected => status.reason(),
        None if has_caught_up(&network).await => match kubernetes_failure {
            Some(failure) => format!("it {failure}"),
            None => return text(StatusCode::OK, "ok"),
        },
        None => why_not_caught_up(&status),
    };
    let reason = format!("this voter is not ready: {reason}");
    text(StatusCode::SERVICE_UNAVAILABLE, reason)
}

/// Whether this voter has all that is committed. While it lacks much, no other voter may stop.
async fn has_caught_up(network: &Network) -> bool {
    network.client().has_caught_up(CAUGHT_UP_WITHIN).await
}

fn why_not_caught_up(status: &NetworkStatus) -> String {
    let mut voters = status.voters.iter();
    let own = voters.find(|voter| voter.node_id == Some(status.node_id));
    let is_behind = own
        .and_then(|own| own.health)
        .is_some_and(|own| own.is_behind);
    status.with_delays(match status.leader {
        None => "the voters have no leader yet",
        Some(_) if is_behind => "it does not have all data yet",
        Some(_) => "it could not confirm in time that it is up to date",
    })
}

async fn status(State(network): State<Network>) -> Response {
    json(StatusCode::OK, &StatusView::of(&network.status()))
}

async fn missing() -> Response {
    let paths = "no such endpoint; use /livez, /readyz, /status or /metrics";
    text(StatusCode::NOT_FOUND, paths)
}
