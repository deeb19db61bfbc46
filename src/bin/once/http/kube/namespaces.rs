//! The namespaces of the Kubernetes cluster. Tasks are stored under a hash of their namespace, so a
//! request for all namespaces needs the API server to name them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use raft_once::admin::GroupId;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::error::KubeError;
use crate::http::aggregator::Aggregator;
use crate::http::kube_auth::api_server::{ApiServerError, NamespacePhase};

/// How long watches cache the fact that a group is not a Kubernetes namespace.
const UNKNOWN_TTL: Duration = Duration::from_secs(30);

pub(super) struct Namespaces {
    aggregator: Arc<Aggregator>,
    cached: Mutex<CachedNames>,
}

#[derive(Default)]
struct CachedNames {
    names: BTreeMap<GroupId, String>,
    /// The groups that matched no namespace, with the time of that lookup (a negative cache).
    unknown: BTreeMap<GroupId, Instant>,
}

impl Namespaces {
    pub(super) fn new(aggregator: Arc<Aggregator>) -> Self {
        let cached = Mutex::default();
        Self { aggregator, cached }
    }

    /// Returns the current names, in order.
    pub(super) async fn list(&self) -> Result<Vec<String>, KubeError> {
        let names = self.aggregator.api_server.namespaces().await;
        names.map_err(unavailable)
    }

    /// Returns the names of the `groups` that are Kubernetes namespaces.
    pub(super) async fn resolve(
        &self,
        groups: &BTreeSet<GroupId>,
    ) -> Result<BTreeMap<GroupId, String>, KubeError> {
        let mut cached = self.cached.lock().await;
        let CachedNames { names, unknown } = &mut *cached;
        unknown.retain(|_, since| since.elapsed() < UNKNOWN_TTL);

        // A hash cannot be reversed, so a group that is not cached requires listing all namespaces.
        let is_cached = |group| names.contains_key(group) || unknown.contains_key(group);
        if !groups.iter().all(is_cached) {
            let listed = self.list().await?.into_iter();
            *names = listed
                .map(|name| (GroupId::of_tasks(&name), name))
                .collect();
            let missing = groups.iter().filter(|group| !names.contains_key(group));
            unknown.extend(missing.map(|group| (*group, Instant::now())));
        }

        let with_name = |group: &GroupId| Some((*group, names.get(group)?.clone()));
        Ok(groups.iter().filter_map(with_name).collect())
    }

    /// Refuses to create task `name` unless its namespace is active. The API server runs no
    /// admission plugin on the requests that it forwards.
    pub(super) async fn check_creation(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<(), KubeError> {
        let phase = self.aggregator.api_server.namespace_phase(namespace).await;
        match phase.map_err(unavailable)? {
            Some(NamespacePhase::Active) => Ok(()),
            Some(NamespacePhase::Terminating) => Err(KubeError::terminating(namespace, name)),
            None => Err(KubeError::missing_namespace(namespace)),
        }
    }
}

fn unavailable(error: ApiServerError) -> KubeError {
    KubeError::unavailable(format!("the voter cannot list namespaces: {error}"))
}
