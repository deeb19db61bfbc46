//! The routes under `/api`, with a file for each resource. This one has their shared state, and the
//! endpoints for node status, task listing and lease listing.

mod cells;
mod description;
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

use axum::extract::{FromRequestParts, State};
use axum::response::Response;
use hyper::http::request::Parts;
use hyper::{Method, StatusCode, Uri};
use raft_once::Network;
use raft_once::admin::Permission;
use raft_once::job::Jobs;
use raft_once::lease::Leases;
use raft_once::task::{Status, Tasks};
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::aggregator::Aggregator;
use super::response::{self, ApiError, CommonErrors, Offline};
use super::shedding::classes::{Class, Routes};
use super::shedding::permits::RequestPermit;
use crate::output::node_status::StatusView;
use crate::resource::Resource;
use description::NamespaceParam;
use parameters::Parameters;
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
pub(crate) struct Api {
    pub(super) network: Network,
    /// The default namespace.
    pub(super) namespace: String,
    /// The identity recorded for changes to tasks and jobs.
    pub(super) identity: String,
    /// Set if this voter serves the API server of a Kubernetes cluster.
    pub(super) aggregator: Option<Arc<Aggregator>>,
}

type ApiResult = Result<Response, ApiError>;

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
}

/// Extractor for a request that addresses a namespace, which the parameter `namespace` may select.
struct ApiRequest {
    api: Arc<Api>,
    permissions: Permissions,
    permit: RequestPermit,
    uri: Uri,
}

impl FromRequestParts<Arc<Api>> for ApiRequest {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, !> {
        Ok(Self::new(parts, api))
    }
}

/// Returns what the middleware has attached to a request.
fn extension<T: Clone + Send + Sync + 'static>(parts: &Parts) -> T {
    let extension = parts.extensions.get().cloned();
    extension.expect("`around_api` has added it")
}

impl ApiRequest {
    fn new(parts: &Parts, api: &Arc<Api>) -> Self {
        Self {
            api: api.clone(),
            permissions: extension(parts),
            permit: extension(parts),
            uri: parts.uri.clone(),
        }
    }

    fn parameters(&self, allowed: &[&str]) -> Result<Parameters, ApiError> {
        Parameters::parse(&self.uri, allowed)
    }

    fn namespace<'a>(&'a self, params: &'a Parameters) -> &'a str {
        params.get("namespace").unwrap_or(&self.api.namespace)
    }

    /// Opens the leases of the namespace, after checking for the `required` permission.
    fn leases(&self, params: &Parameters, required: Permission) -> Result<Leases, ApiError> {
        let leases = Leases::new(&self.api.network, self.namespace(params));
        self.permissions.check(required, leases.group_id())?;
        Ok(leases)
    }

    /// Opens the jobs of the namespace under the client's identity, after checking for admin
    /// permission.
    fn jobs(&self, params: &Parameters) -> Result<Jobs, ApiError> {
        let jobs = Jobs::new(&self.api.network, self.namespace(params));
        self.permissions.check(Permission::Admin, jobs.group_id())?;
        Ok(jobs.identity(self.permissions.ticket_name().unwrap_or(&self.api.identity)))
    }
}

fn ok(value: &impl Serialize) -> ApiResult {
    Ok(response::json(StatusCode::OK, value))
}

/// Get this voter's status.
#[utoipa::path(
    get,
    path = "/api/status",
    operation_id = "status",
    responses((status = 200, description = "The status, as printed by `once status --json`.", body = StatusView), CommonErrors)
)]
async fn status(State(api): State<Arc<Api>>, uri: Uri) -> ApiResult {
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
struct TasksView {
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
async fn tasks(request: ApiRequest) -> ApiResult {
    let params = request.parameters(&["namespace", "from", "limit"])?;
    let (from, limit) = (params.cursor("from")?, params.limit()?);
    let namespace = request.namespace(&params);
    let tasks = Tasks::new(&request.api.network, namespace);
    request
        .permissions
        .check(Permission::Read, tasks.group_id())?;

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
struct LeasesView {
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
async fn leases(request: ApiRequest) -> ApiResult {
    let params = request.parameters(&["namespace"])?;
    let leases = request.leases(&params, Permission::Read)?;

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
