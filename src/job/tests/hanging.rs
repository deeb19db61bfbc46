//! Test fixture: workers in simulated time whose actions never end.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::super::action::call::ActionRunner;
use super::super::running::worker::run_worker;
use super::super::{JobId, Jobs, Status};
use super::cluster::{VOTERS, jobs};
use crate::node::tests::machines::SimCluster;

pub(super) const SECOND: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct HangingWorkers {
    /// The idempotency key of each attempt that has started. Its action holds a second reference.
    attempts: Arc<Mutex<Vec<Arc<String>>>>,
    notifications: Arc<Mutex<Vec<String>>>,
    workers: JoinSet<()>,
}

impl HangingWorkers {
    /// Starts a worker on each voter. Dropping the result kills them.
    pub(super) fn start(cluster: &SimCluster) -> Self {
        Self::start_on(cluster, 0..3)
    }

    pub(super) fn start_on(cluster: &SimCluster, nodes: std::ops::Range<usize>) -> Self {
        let mut this = Self::default();
        for node in nodes {
            let attempts = this.attempts.clone();
            let mut runner = ActionRunner::stub(Arc::new(move |key, _| {
                let key = Arc::new(key);
                attempts.lock().unwrap().push(key.clone());
                Box::pin(async move {
                    let _running = key;
                    std::future::pending().await
                })
            }));
            runner.outbox = Some(this.notifications.clone());
            let jobs = jobs(cluster.node(VOTERS[node]));
            this.workers.spawn(async move {
                let never = std::future::pending();
                let _ = run_worker(jobs.client(), runner, Instant::now(), never).await;
            });
        }
        this
    }

    /// Returns the `error` of each notification with this status.
    pub(super) fn notifications(&self, status: &str) -> Vec<String> {
        let bodies = self.notifications.lock().unwrap();
        let bodies = bodies.iter().map(|body| body.parse::<Value>().unwrap());
        let matching = bodies.filter(|body| body["status"] == status);
        matching
            .map(|body| body["error"].as_str().unwrap().into())
            .collect()
    }

    pub(super) fn started(&self) -> usize {
        self.attempts.lock().unwrap().len()
    }

    pub(super) fn running(&self) -> usize {
        let attempts = self.attempts.lock().unwrap();
        attempts
            .iter()
            .filter(|key| Arc::strong_count(key) > 1)
            .count()
    }
}

/// Applies the recurring job `job`. By default, its timeout is out of reach.
pub(super) async fn apply(jobs: &Jobs, mut document: Value) -> JobId {
    document["api"] = "https://example.com/".into();
    document["onFailure"] = json!({"api": "https://example.com/hook"});
    if document["timeout"].is_null() {
        document["timeout"] = "30d".into();
    }
    document["isRecurring"] = true.into();
    let (status, _) = jobs.apply("job", &document.to_string()).await.unwrap();
    status.id()
}

pub(super) fn every(interval: &str, kind: &str) -> Value {
    json!({"schedule": format!("@every {interval}"), "type": kind})
}

pub(super) async fn status(jobs: &Jobs, id: JobId) -> Status {
    jobs.get(id).await.unwrap().expect("the job exists")
}
