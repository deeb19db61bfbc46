//! What the API answers about this voter, about tasks and about leases.

use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::response::Response;
use hyper::{StatusCode, Uri};
use raft_once::lease::Leases;
use raft_once::task::{Status, Tasks};
use raft_once::{Network, Permission};
use serde::Serialize;
use serde_json::Value;
use tokio::sync::Semaphore;
use utoipa::ToSchema;

use super::aggregator::Aggregator;
use super::permissions::Rights;
use super::permits::WAITING_MAX;
use super::query::{OfNamespace, Query};
use super::response::{self, Always, ApiError, Offline};
use crate::output::node_status::StatusView;
use crate::resource::Resource;

/// How many leases are told at once.
const LEASES_SHOWN_MAX: usize = 1_000;

/// What the API answers about.
#[derive(Clone)]
pub(crate) struct Api {
    pub(super) network: Network,
    /// The one that is meant if none is named.
    pub(super) namespace: String,
    /// In whose name tasks and jobs are changed.
    pub(super) who: String,
    /// Set if this voter serves the API server of a Kubernetes cluster.
    pub(super) aggregator: Option<Arc<Aggregator>>,
    /// The places for requests that wait.
    pub(super) waits: Arc<Semaphore>,
}

pub(super) type ApiResult = Result<Response, ApiError>;

impl Api {
    pub(crate) fn new(network: &Network, namespace: &str, who: &str) -> Self {
        Self {
            network: network.clone(),
            namespace: namespace.into(),
            who: who.into(),
            aggregator: None,
            waits: Arc::new(Semaphore::new(WAITING_MAX)),
        }
    }

    pub(crate) fn behind(self, aggregator: Option<Arc<Aggregator>>) -> Self {
        Self { aggregator, ..self }
    }

    pub(super) fn namespace<'a>(&'a self, asked: &'a Option<String>) -> &'a str {
        asked.as_deref().unwrap_or(&self.namespace)
    }
}

pub(super) fn ok(value: &impl Serialize) -> ApiResult {
    Ok(response::json(StatusCode::OK, value))
}

/// How this voter stands.
#[utoipa::path(
    get,
    path = "/api/status",
    operation_id = "status",
    responses((status = 200, description = "As `once status --json`.", body = StatusView), Always)
)]
pub(super) async fn status(State(api): State<Arc<Api>>, uri: Uri) -> ApiResult {
    Query::of_one(&uri)?;
    let mut status = StatusView::of(&api.network.status());
    status.namespace = Some(api.namespace.clone());
    ok(&status)
}

/// As `once get --json` shows it.
pub(super) fn resource(namespace: &str, task: &Status) -> Value {
    let resource = Resource::of(namespace, task).with_process(task.process.clone());
    serde_json::to_value(resource).expect("texts and numbers are JSON")
}

/// A page of tasks.
#[derive(Serialize, ToSchema)]
#[schema(as = Tasks)]
#[serde(deny_unknown_fields)]
pub(super) struct TasksView {
    /// Each as `once get --json` shows it.
    #[schema(value_type = Vec<Object>)]
    tasks: Vec<Value>,
    /// The first name of the next page.
    next: Option<String>,
}

/// The tasks by name.
#[utoipa::path(
    get,
    path = "/api/tasks",
    operation_id = "listTasks",
    params(
        OfNamespace,
        ("from" = Option<String>, Query, max_length = 200, description = "The first name: `next` of the page before."),
        ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000),
    ),
    responses((status = 200, description = "A page of them.", body = TasksView), Always, Offline)
)]
pub(super) async fn tasks(
    State(api): State<Arc<Api>>,
    Extension(rights): Extension<Rights>,
    uri: Uri,
) -> ApiResult {
    let asked = Query::of_list(&uri, "from")?;
    let namespace = api.namespace(&asked.namespace);
    let all = Tasks::new(&api.network, namespace);
    rights.check(Permission::Read, all.group_id())?;
    let page = all.page(&asked.from, asked.limit).await;
    let (page, next) = page.map_err(ApiError::offline)?;
    ok(&TasksView {
        tasks: page.iter().map(|task| resource(namespace, task)).collect(),
        next,
    })
}

/// Who holds which lease.
#[derive(Serialize, ToSchema)]
#[schema(as = Leases)]
#[serde(deny_unknown_fields)]
pub(super) struct LeasesView {
    /// The first 1,000, by name.
    leases: Vec<LeaseView>,
    total: usize,
}

#[derive(Serialize, ToSchema)]
#[schema(as = Lease)]
#[serde(deny_unknown_fields)]
struct LeaseView {
    name: String,
    holder: String,
    /// It grows with each holder.
    token: u64,
}

/// The leases that are held.
#[utoipa::path(
    get,
    path = "/api/leases",
    operation_id = "listLeases",
    params(OfNamespace),
    responses((status = 200, description = "All or the first of them.", body = LeasesView), Always, Offline)
)]
pub(super) async fn leases(
    State(api): State<Arc<Api>>,
    Extension(rights): Extension<Rights>,
    uri: Uri,
) -> ApiResult {
    let asked = Query::of_one(&uri)?;
    let namespace = api.namespace(&asked.namespace);
    let leases = Leases::new(&api.network, namespace);
    rights.check(Permission::Read, leases.group_id())?;
    let held = leases.holders().await.map_err(ApiError::offline)?;
    let shown = held.iter().take(LEASES_SHOWN_MAX).map(|held| LeaseView {
        name: held.lease.clone(),
        holder: held.who.clone(),
        token: held.token.as_u64(),
    });
    ok(&LeasesView {
        leases: shown.collect(),
        total: held.len(),
    })
}
