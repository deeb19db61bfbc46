//! The metrics that `once serve` adds to those of its node, and its warnings about refusals.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use axum::extract::MatchedPath;
use metrics::{Counter, Gauge, Label, counter, describe_counter, describe_gauge, gauge};
use raft_once::internal::lock;

use crate::output::stderr;

const REQUESTS: &str = "raft_once_http_requests_total";
const REFUSALS: &str = "raft_once_http_refusals_total";
const CONNECTIONS: &str = "raft_once_http_connections";
const CONNECTIONS_MAX: &str = "raft_once_http_connections_max";
const DROPPED_LINES: &str = "raft_once_log_lines_dropped_total";
const CERTIFICATE_EXPIRY: &str = "raft_once_http_certificate_expiry_timestamp_seconds";

/// The label of requests that match no route. Paths must not become labels, because their number
/// has no bound.
const UNKNOWN_ROUTE: &str = "other";

/// The minimum time between two warnings for the same kind of refusal.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Why a request or a connection was not served.
#[derive(Debug, Clone, Copy)]
pub(super) enum Refusal {
    Overload,
    NoQuorum,
    Waiters,
    Memory,
    Evicted,
    Timeout,
}

/// The label of each `Refusal`, in the order of its variants, and its warning if it needs action.
const REASONS: [(&str, Option<&str>); 6] = [
    (
        "overload",
        Some("HTTP clients send more requests than the cluster serves, so some get 429"),
    ),
    ("no_quorum", None),
    (
        "waiters",
        Some("too many HTTP requests are waiting for a value: spread them over the voters"),
    ),
    (
        "memory",
        Some("too many large HTTP bodies are in transit, so further ones are refused"),
    ),
    (
        "evicted",
        Some(
            "the HTTP port has no free connection, and closes idle and slow ones: use smaller \
             pools, or raise the limit on open files",
        ),
    ),
    ("timeout", None),
];

/// Returns the labels that the node's own metrics have.
fn node_labels(cluster: &str, voter: &str) -> Vec<Label> {
    vec![
        Label::new("network", cluster.to_owned()),
        Label::new("node", voter.to_owned()),
    ]
}

/// The counter of dropped log lines. It is updated for each scrape, because logging starts before
/// the recorder is installed.
#[derive(Clone)]
pub(super) struct DroppedLines(Counter);

impl DroppedLines {
    pub(super) fn register(cluster: &str, voter: &str) -> Self {
        describe_counter!(
            DROPPED_LINES,
            "Log lines dropped because standard error was not read."
        );
        Self(counter!(DROPPED_LINES, node_labels(cluster, voter)))
    }

    pub(super) fn update(&self) {
        self.0.absolute(stderr::dropped_lines());
    }
}

pub(crate) struct HttpMetrics {
    labels: Vec<Label>,
    pub(super) connections: Gauge,
    /// Indexed by `Refusal`, with the time of the last warning. Empty if the metrics are disabled.
    refusals: Vec<(Counter, Mutex<Option<Instant>>)>,
    /// By route and status.
    requests: Mutex<BTreeMap<String, BTreeMap<u16, Counter>>>,
}

impl HttpMetrics {
    /// Registers the metrics with the process's recorder.
    pub(crate) fn new(cluster: &str, voter: &str, connections_max: usize) -> Arc<Self> {
        describe_counter!(REQUESTS, "HTTP responses, by route and status.");
        describe_counter!(
            REFUSALS,
            "HTTP requests and connections that were not served, by reason."
        );
        describe_gauge!(CONNECTIONS, "Open connections of the API port.");
        describe_gauge!(CONNECTIONS_MAX, "The limit on connections of the API port.");

        let labels = node_labels(cluster, voter);
        gauge!(CONNECTIONS_MAX, labels.clone()).set(connections_max as f64);
        let refusals = REASONS.map(|(reason, _)| {
            let series = [&labels[..], &[Label::new("reason", reason)]].concat();
            (counter!(REFUSALS, series), Mutex::default())
        });

        Arc::new(Self {
            connections: gauge!(CONNECTIONS, labels.clone()),
            refusals: refusals.into(),
            requests: Mutex::default(),
            labels,
        })
    }

    /// Returns metrics that record no connection and no refusal.
    pub(super) fn disabled() -> Arc<Self> {
        Arc::new(Self {
            labels: Vec::new(),
            connections: Gauge::noop(),
            refusals: Vec::new(),
            requests: Mutex::default(),
        })
    }

    /// Registers the gauge that only a voter with an operator's certificate has.
    pub(super) fn certificate_expiry(&self) -> Gauge {
        describe_gauge!(
            CERTIFICATE_EXPIRY,
            "The earliest expiry in the served certificate chain."
        );
        gauge!(CERTIFICATE_EXPIRY, self.labels.clone())
    }

    pub(super) fn record_refusal(&self, refusal: Refusal) {
        let Some((counter, warned_at)) = self.refusals.get(refusal as usize) else {
            return;
        };
        counter.increment(1);

        let mut warned_at = lock(warned_at);
        if let (_, Some(warning)) = REASONS[refusal as usize]
            && warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL)
        {
            *warned_at = Some(Instant::now());
            tracing::warn!("{warning}");
        }
    }

    pub(super) fn record_response(&self, route: Option<&MatchedPath>, status: u16) {
        let route = route.map_or(UNKNOWN_ROUTE, MatchedPath::as_str);
        let mut requests = lock(&self.requests);
        if let Some(by_status) = requests.get(route)
            && let Some(counter) = by_status.get(&status)
        {
            counter.increment(1);
            return;
        }

        // This is the first response with this route and status, so register its counter.
        let own_labels = [
            Label::new("route", route.to_owned()),
            Label::new("status", status.to_string()),
        ];
        let counter = counter!(REQUESTS, [&self.labels[..], &own_labels].concat());
        counter.increment(1);
        let by_status = requests.entry(route.into()).or_default();
        by_status.insert(status, counter);
    }
}
