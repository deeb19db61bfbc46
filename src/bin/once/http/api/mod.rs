//! The routes under `/api`, with a file for each resource. This one has their shared state, and the
//! endpoints for node status, task listing and lease listing.

mod cells;
mod expiring_maps;
mod jobs;
mod leases;
pub(super) mod openapi;
mod overview;
mod parameters;
pub(super) mod permissions;
mod reservations;
mod slot;

use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::response::Response;
use hyper::{Method, StatusCode, Uri};
use raft_once::Network;
use raft_once::admin::Permission;
use raft_once::lease::Leases;
use raft_once::task::{Status, Tasks};
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::aggregator::Aggregator;
use super::response::{self, ApiError, CommonErrors, Offline};
use super::shedding::classes::{Class, Routes};
use crate::output::node_status::StatusView;
use crate::resource::Resource;
use parameters::{NamespaceParam, Parameters};
use permissions::Permissions;

const LISTED_LEASES_MAX: usize = 1_000;

pub(super) fn routes() -> Routes<Arc<Api>> {
    Routes::new()
        .on(Method::GET, "/api/status", status, Class::LocalRead)
        .on(Method::GET, "/api/tasks", tasks, Class::Read)
        .on(Method::GET, "/api/leases", leases, Class::Read)
        .on(
            Method::GET,
            "/api/overview",
            overview::overview,
            Class::Read,
        )
        .merge(cells::routes())
        .merge(expiring_maps::routes())
        .merge(reservations::routes())
        .merge(leases::routes())
        .merge(jobs::routes())
}

/// The state shared by all API handlers.
#[derive(Clone)]
pub(crate) struct Api {
    pub(super) network: Network,
    /// The default namespace.
    pub(super) namespace: String,
    /// The identity recorded for changes to tasks and jobs.
    pub(super) identity: String,
    /// Set if this voter serves the API server of a Kubernetes cluster.
    pub(super) aggregator: Option<Arc<Aggregator>>,
}

pub(super) type ApiResult = Result<Response, ApiError>;

impl Api {
    pub(crate) fn new(network: &Network, namespace: &str, identity: &str) -> Self {
        Self {
            network: network.clone(),
            namespace: namespace.into(),
            identity: identity.into(),
            aggregator: None,
        }
    }

    pub(crate) fn with_aggregator(self, aggregator: Option<Arc<Aggregator>>) -> Self {
        Self { aggregator, ..self }
    }

    /// Returns the namespace that a request selects.
    fn namespace<'a>(&'a self, params: &'a Parameters) -> &'a str {
        params.get("namespace").unwrap_or(&self.namespace)
    }
}

pub(super) fn ok(value: &impl Serialize) -> ApiResult {
    Ok(response::json(StatusCode::OK, value))
}

/// Get this voter's status.
#[utoipa::path(
    get,
    path = "/api/status",
    operation_id = "status",
    responses((status = 200, description = "The status, as printed by `once status --json`.", body = StatusView), CommonErrors)
)]
pub(super) async fn status(State(api): State<Arc<Api>>, uri: Uri) -> ApiResult {
    Parameters::parse(&uri, &["namespace"])?;
    let mut status = StatusView::of(&api.network.status());
    status.namespace = Some(api.namespace.clone());
    ok(&status)
}

/// Renders a task in the format of `once get --json`.
pub(super) fn resource(namespace: &str, task: &Status) -> Value {
    let resource = Resource::of(namespace, task).with_process(task.process.clone());
    serde_json::to_value(resource).expect("a resource serializes to JSON")
}

/// A page of tasks.
#[derive(Serialize, ToSchema)]
#[schema(as = Tasks)]
#[serde(deny_unknown_fields)]
pub(super) struct TasksView {
    /// The tasks, in the format of `once get --json`.
    #[schema(value_type = Vec<Object>)]
    tasks: Vec<Value>,
    /// The first name of the next page.
    next: Option<String>,
}

/// List tasks, ordered by name.
#[utoipa::path(
    get,
    path = "/api/tasks",
    operation_id = "listTasks",
    params(
        NamespaceParam,
        ("from" = Option<String>, Query, max_length = 200, description = "The first name to return: `next` of the previous page."),
        ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000),
    ),
    responses((status = 200, description = "A page of tasks.", body = TasksView), CommonErrors, Offline)
)]
pub(super) async fn tasks(
    State(api): State<Arc<Api>>,
    Extension(permissions): Extension<Permissions>,
    uri: Uri,
) -> ApiResult {
    let params = Parameters::parse(&uri, &["namespace", "from", "limit"])?;
    let (from, limit) = (params.cursor("from")?, params.limit()?);
    let namespace = api.namespace(&params);
    let tasks = Tasks::new(&api.network, namespace);
    permissions.check(Permission::Read, tasks.group_id())?;

    let page = tasks.page(from, limit).await;
    let (page, next) = page.map_err(ApiError::offline)?;
    ok(&TasksView {
        tasks: page.iter().map(|task| resource(namespace, task)).collect(),
        next,
    })
}

/// The held leases and their holders.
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
    /// The fencing token, which increases with each new holder.
    token: u64,
}

/// List the held leases.
#[utoipa::path(
    get,
    path = "/api/leases",
    operation_id = "listLeases",
    params(NamespaceParam),
    responses((status = 200, description = "Up to 1,000 leases, and the total number.", body = LeasesView), CommonErrors, Offline)
)]
pub(super) async fn leases(
    State(api): State<Arc<Api>>,
    Extension(permissions): Extension<Permissions>,
    uri: Uri,
) -> ApiResult {
    let params = Parameters::parse(&uri, &["namespace"])?;
    let namespace = api.namespace(&params);
    let leases = Leases::new(&api.network, namespace);
    permissions.check(Permission::Read, leases.group_id())?;

    let listing = leases.first_holders(LISTED_LEASES_MAX).await;
    let (holders, total) = listing.map_err(ApiError::offline)?;
    let views = holders.into_iter().map(|holder| LeaseView {
        name: holder.lease,
        holder: holder.who,
        token: holder.token.as_u64(),
    });
    ok(&LeasesView {
        leases: views.collect(),
        total,
    })
}
