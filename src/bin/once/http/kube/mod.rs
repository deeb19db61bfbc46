//! Serves tasks through the Kubernetes API, as the resource `onces` in the group `konductor.io/v1`.
//!
//! ```text
//! kubectl -> discovery.rs
//!         -> list.rs, delete.rs                   -> object.rs, table.rs
//!         -> write.rs -> patch.rs, ownership.rs   -> object.rs
//!         -> watch.rs <- feed.rs <- cache.rs      <- the voter's state
//!         -> events.rs (for `kubectl describe`)
//! ```
//!
//! A Kubernetes namespace maps to a task namespace, and `resourceVersion` is a log version.
//! `kubectl` connects either directly or through an API server that forwards this group.

mod cache;
mod delete;
mod delete_options;
mod discovery;
mod error;
mod events;
mod feed;
mod list;
mod namespaces;
mod object;
mod options;
mod ownership;
mod patch;
mod selector;
mod table;
mod watch;
mod watch_limit;
mod write;

use std::sync::Arc;

use axum::Router;
use axum::extract::{FromRequestParts, Path, Request, State};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use hyper::header::{AUTHORIZATION, CONNECTION, WARNING};
use hyper::http::request::Parts;
use hyper::{HeaderMap, StatusCode};
use raft_once::Network;
use raft_once::task::{Status, Tasks};
use serde::Serialize;
use serde_json::Value;

use super::aggregator::Aggregator;
use super::kube_auth::front_proxy::ForwardedFor;
use super::shedding::permits::Shedder;
use super::token::Token;
use super::{Api, auth, response};
use error::KubeError;
use feed::TaskFeed;
use namespaces::Namespaces;
use options::QueryOptions;
use table::ResponseFormat;
use watch_limit::WatchLimit;

const GROUP: &str = "konductor.io";
const RESOURCE: &str = "onces";

/// Maximum attempts at a write that conflicts with concurrent changes.
const WRITE_ATTEMPTS_MAX: u32 = 64;

/// The maximum number of `Warning` headers in one response.
const WARNINGS_MAX: usize = 16;

type KubeResult = Result<Response, KubeError>;

#[derive(Clone)]
pub(super) struct KubeApi {
    network: Network,
    /// The identity recorded for changes to tasks.
    identity: String,
    feed: Arc<TaskFeed>,
    watch_limit: Arc<WatchLimit>,

    /// Set, like `namespaces`, if the voter serves the API server of a Kubernetes cluster.
    aggregator: Option<Arc<Aggregator>>,
    namespaces: Option<Arc<Namespaces>>,
}

/// Extractor for the API under the identity of the forwarded user, if there is one.
struct UserApi(KubeApi);

impl FromRequestParts<KubeApi> for UserApi {
    type Rejection = !;

    async fn from_request_parts(parts: &mut Parts, api: &KubeApi) -> Result<Self, Self::Rejection> {
        let mut api = api.clone();
        if let Some(ForwardedFor(user)) = parts.extensions.get() {
            api.identity.clone_from(user);
        }
        Ok(Self(api))
    }
}

impl KubeApi {
    pub(super) fn new(api: &Api, connections_max: usize) -> Self {
        let aggregator = api.aggregator.clone();
        let has_api_server = aggregator.is_some();
        let namespaces = aggregator.clone().map(Namespaces::new).map(Arc::new);

        Self {
            network: api.network.clone(),
            identity: api.identity.clone(),
            feed: Arc::new(TaskFeed::new(&api.network, has_api_server)),
            watch_limit: Arc::new(WatchLimit::new(connections_max, has_api_server)),
            namespaces,
            aggregator,
        }
    }

    /// Keeps the watches current. Never returns.
    pub(super) async fn run_feed(&self) {
        self.feed.run().await;
    }

    fn namespaces(&self) -> Result<&Arc<Namespaces>, KubeError> {
        let message = "once cannot list all namespaces: name one with -n NAMESPACE";
        self.namespaces
            .as_ref()
            .ok_or(KubeError::bad_request(message))
    }
}

pub(super) fn routes(token: Token, api: &KubeApi, shedder: Arc<Shedder>) -> Router {
    let onces = "/apis/konductor.io/v1/namespaces/{namespace}/onces";
    let collection = get(list::list).post(write::create);
    let item = get(show).put(write::replace).patch(write::patch);
    let resource = Router::new()
        .route("/apis/konductor.io/v1/onces", get(list::list))
        .route(onces, collection.delete(delete::delete_collection))
        .route(&format!("{onces}/{{name}}"), item.delete(delete::delete))
        .route_layer(from_fn(warn_about_unused_parameters));

    discovery::routes()
        .merge(resource)
        .route("/api/v1/namespaces/{namespace}/events", get(events::list))
        .route("/apis/{*path}", any(unknown_path))
        .route("/api/v1/{*path}", any(unknown_path))
        .layer(from_fn_with_state(shedder, shed))
        .layer(from_fn_with_state((token, api.clone()), authenticate))
        .with_state(api.clone())
}

async fn shed(State(shedder): State<Arc<Shedder>>, request: Request, next: Next) -> KubeResult {
    Ok(shedder.handle(request, next).await?)
}

/// Accepts requests forwarded by the API server, which has already authorized the user. All other
/// requests need the API token.
async fn authenticate(
    State((token, api)): State<(Token, KubeApi)>,
    request: Request,
    next: Next,
) -> Response {
    if request.extensions().get::<ForwardedFor>().is_some() {
        return next.run(request).await;
    }

    // A client without a credential may be an API server that the voter cannot recognize yet. A 401
    // would prompt its user to log in, whereas after a 503 the client retries, probably at another
    // voter.
    if let Some(aggregator) = &api.aggregator
        && let Some(reason) = aggregator.failure()
        && !request.headers().contains_key(AUTHORIZATION)
    {
        // No certificate was requested on this connection, so it will never be recognized.
        return ([(CONNECTION, "close")], KubeError::not_ready(&reason)).into_response();
    }

    match auth::check_token(request.headers(), token) {
        Ok(()) => next.run(request).await,
        Err(error) => KubeError::from(error).into_response(),
    }
}

async fn warn_about_unused_parameters(request: Request, next: Next) -> Response {
    let warnings = options::unused_parameter_warnings(request.method(), request.uri());
    with_warnings(next.run(request).await, &warnings)
}

async fn show(
    UserApi(api): UserApi,
    Path((namespace, name)): Path<(String, String)>,
    options: QueryOptions,
    headers: HeaderMap,
) -> KubeResult {
    let format = ResponseFormat::negotiate(&headers, &options)?;

    if let Some(client_version) = options.resource_version()? {
        api.feed.catch_up(Some(client_version)).await?;
    }

    let status = read_task(&api, &namespace, &name).await?;
    let status = status.ok_or_else(|| KubeError::not_found(&name))?;
    Ok(ok(&format.render_task(&namespace, &status)))
}

async fn unknown_path() -> KubeError {
    KubeError::unknown_path()
}

fn tasks(api: &KubeApi, namespace: &str) -> Tasks {
    Tasks::new(&api.network, namespace).identity(&api.identity)
}

async fn read_task(
    api: &KubeApi,
    namespace: &str,
    name: &str,
) -> Result<Option<Status>, KubeError> {
    let status = tasks(api, namespace).task(name).status().await;
    status.map_err(|error| KubeError::from_task_error(error, name))
}

fn ok(value: &impl Serialize) -> Response {
    response::json(StatusCode::OK, value)
}

/// Adds warnings, which `kubectl` and Helm print.
fn with_warnings(mut response: Response, warnings: &[String]) -> Response {
    for warning in warnings.iter().take(WARNINGS_MAX) {
        // 299 is the code of a persistent warning, and `-` stands for an unnamed agent. The text
        // must be quoted, which formatting it as a JSON string does.
        let warning = format!("299 - {}", Value::from(warning.as_str()));
        // Skip a warning that quotes a name with characters that are invalid in a header.
        if let Ok(warning) = warning.parse() {
            response.headers_mut().append(WARNING, warning);
        }
    }
    response
}
