//! The namespaces of the Kubernetes cluster. Tasks are stored under a hash of their namespace, so a
//! request for all namespaces needs the API server to name them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raft_once::GroupId;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::error::KubeFailure;
use crate::http::aggregator::Aggregator;
use crate::http::kube_client::{ApiServerError, NamespacePhase};

/// For how long watches assume that tasks outside Kubernetes' namespaces are still outside.
const UNKNOWN_TTL: Duration = Duration::from_secs(30);

pub(super) struct Namespaces {
    aggregator: Arc<Aggregator>,
    cached: Mutex<CachedNames>,
}

#[derive(Default)]
struct CachedNames {
    names: BTreeMap<GroupId, String>,
    /// When each of these was last missing from a list.
    unknown: BTreeMap<GroupId, Instant>,
}

impl Namespaces {
    pub(super) fn new(aggregator: Arc<Aggregator>) -> Self {
        let cached = Mutex::default();
        Self { aggregator, cached }
    }

    /// Returns the current names, in order.
    pub(super) async fn list(&self) -> Result<Vec<String>, KubeFailure> {
        let names = self.aggregator.api_server.namespaces().await;
        names.map_err(unavailable)
    }

    /// Returns the names of those `groups` that are namespaces of Kubernetes.
    pub(super) async fn resolve(
        &self,
        groups: &BTreeSet<GroupId>,
    ) -> Result<BTreeMap<GroupId, String>, KubeFailure> {
        let mut cached = self.cached.lock().await;
        let CachedNames { names, unknown } = &mut *cached;
        unknown.retain(|_, since| since.elapsed() < UNKNOWN_TTL);
        let is_cached = |group| names.contains_key(group) || unknown.contains_key(group);
        if !groups.iter().all(is_cached) {
            let listed = self.list().await?.into_iter();
            *names = listed.map(|it| (GroupId::of_tasks(&it), it)).collect();
            let missing = groups.iter().filter(|group| !names.contains_key(group));
            unknown.extend(missing.map(|group| (*group, Instant::now())));
        }
        let named = |group: &GroupId| Some((*group, names.get(group)?.clone()));
        Ok(groups.iter().filter_map(named).collect())
    }

    /// Refuses to create task `name` unless its namespace is active. The API server runs no
    /// admission plugin on the requests that it forwards.
    pub(super) async fn admit(&self, namespace: &str, name: &str) -> Result<(), KubeFailure> {
        let phase = self.aggregator.api_server.namespace_phase(namespace).await;
        match phase.map_err(unavailable)? {
            Some(NamespacePhase::Active) => Ok(()),
            Some(NamespacePhase::Terminating) => Err(KubeFailure::terminating(namespace, name)),
            None => Err(KubeFailure::missing_namespace(namespace)),
        }
    }
}

fn unavailable(error: ApiServerError) -> KubeFailure {
    KubeFailure::unavailable(format!("the voter cannot list namespaces: {error}"))
}
