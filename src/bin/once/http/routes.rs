//! The router of the API port. The dashboard's static files and the OpenAPI description contain no
//! secrets and need no authentication; the dashboard prompts for the token.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{MatchedPath, Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures::FutureExt;
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderValue};
use hyper::{StatusCode, Uri};

use super::api::openapi::OPENAPI_JSON;
use super::auth::Authenticator;
use super::metrics::HttpMetrics;
use super::response::{ApiError, with_content_type};
use super::server::phase::Timeouts;
use super::shedding::classes::Routes;
use super::shedding::permits::Shedder;
use super::{Api, Port, Token, api, auth, kube};

const TIMEOUTS: Timeouts = Timeouts {
    head: Duration::from_secs(5),
    request: Duration::from_secs(60),
    // A client's pool must close an idle connection before the server does, or a request can race
    // with the close. nginx and AWS's load balancers close it after 60 s, and Go after 90 s.
    idle: Duration::from_secs(120),
    grace: Duration::from_secs(1),
};

/// The path prefixes under which an unmatched route gets a 400, because a client would mistake a
/// 404 for a missing value.
const NAMED_PATHS: [&str; 4] = [
    "/api/cells/",
    "/api/maps/",
    "/api/expiring-maps/",
    "/api/leases/",
];

/// Serves the API and the dashboard forever.
pub(crate) async fn serve_api(api: Api, port: &Port, token: Token, metrics: Arc<HttpMetrics>) {
    let Routes { router, classes } = api::routes();
    let shedder = Shedder::new(&api.network, classes, port.connections_max, metrics.clone());
    let kube = kube::KubeApi::new(&api, port.connections_max);
    let middleware = Arc::new(Middleware {
        authenticator: Authenticator::new(&api.network, token),
        shedder: shedder.clone(),
        metrics: metrics.clone(),
    });

    let api_routes = router
        .fallback(not_found)
        .method_not_allowed_fallback(not_allowed)
        .layer(from_fn_with_state(middleware.clone(), around_api))
        .with_state(Arc::new(api));
    let routes = dashboard_routes()
        .merge(kube::routes(token, &kube, shedder))
        .layer(from_fn_with_state(middleware, around_others))
        .merge(api_routes);

    let server = port.serve(TIMEOUTS, routes, metrics);
    tokio::select! {
        never = server => never,
        () = kube.run_feed() => {}
    }
}

struct Middleware {
    authenticator: Authenticator,
    shedder: Arc<Shedder>,
    metrics: Arc<HttpMetrics>,
}

impl Middleware {
    /// Runs `handle` if the request names its host correctly, and counts the response.
    async fn count<F: Future<Output = Response>>(
        &self,
        request: Request,
        handle: impl FnOnce(Request) -> F,
    ) -> Response {
        let route = request.extensions().get::<MatchedPath>().cloned();
        let response = match auth::check_host(&request) {
            Ok(()) => handle(request).await,
            Err(error) => error.into_response(),
        };

        let status = response.status().as_u16();
        self.metrics.record_response(route.as_ref(), status);
        response
    }
}

/// All steps around a handler of the API. They are one layer, because axum boxes and clones each
/// layer, and all below it, for every request.
async fn around_api(
    State(middleware): State<Arc<Middleware>>,
    request: Request,
    next: Next,
) -> Response {
    let middleware = &*middleware;
    let shed = |authenticated| {
        let handling = middleware.shedder.handle(authenticated, next);
        handling.map(IntoResponse::into_response)
    };

    // A request is authenticated before it can take a permit.
    let authenticate = |checked| middleware.authenticator.authenticate(checked, shed);
    let mut response = middleware.count(request, authenticate).await;

    // A cache would serve a stale lease holder, or 404 for a cell that has since been written.
    let no_store = HeaderValue::from_static("no-store");
    response.headers_mut().insert(CACHE_CONTROL, no_store);
    response
}

async fn around_others(
    State(middleware): State<Arc<Middleware>>,
    request: Request,
    next: Next,
) -> Response {
    middleware.count(request, |checked| next.run(checked)).await
}

async fn not_found(uri: Uri) -> ApiError {
    let is_named_path = NAMED_PATHS
        .iter()
        .any(|prefix| uri.path().starts_with(prefix));
    if is_named_path {
        let message = "the path has too many or too few segments: write a slash in a name as %2F, \
                       and make sure that no proxy decodes it";
        return ApiError::bad_request("name", message);
    }

    let message = "no such endpoint; /api/openapi.json lists them";
    ApiError::new(StatusCode::NOT_FOUND, message)
}

async fn not_allowed() -> ApiError {
    let message = "method not allowed; the Allow header lists the supported methods";
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, message)
}

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// The dashboard's files, each with its path and content type. `page.js` loads the other scripts.
///
/// The paths of all assets are released routes. During a rolling upgrade, a load balancer may send
/// the request for one to a voter of another release.
const ASSETS: [(&str, &str, &str); 10] = [
    ("/", HTML, include_str!("dashboard/index.html")),
    ("/page.css", CSS, include_str!("dashboard/page.css")),
    ("/page.js", SCRIPT, include_str!("dashboard/page.js")),
    (
        "/page_cluster.js",
        SCRIPT,
        include_str!("dashboard/page_cluster.js"),
    ),
    (
        "/page_dom.js",
        SCRIPT,
        include_str!("dashboard/page_dom.js"),
    ),
    (
        "/page_jobs.js",
        SCRIPT,
        include_str!("dashboard/page_jobs.js"),
    ),
    (
        "/page_trouble.js",
        SCRIPT,
        include_str!("dashboard/page_trouble.js"),
    ),
    (
        "/page_words.js",
        SCRIPT,
        include_str!("dashboard/page_words.js"),
    ),
    ("/well.svg", SVG, include_str!("dashboard/well.svg")),
    ("/ill.svg", SVG, include_str!("dashboard/ill.svg")),
];

/// The content security policy: the dashboard may load only its own files and call only this API.
const DASHBOARD_CSP: &str = "default-src 'none'; script-src 'self'; connect-src 'self'; style-src \
    'self'; img-src 'self'; form-action 'none'; frame-ancestors 'none'; base-uri 'none'";

fn dashboard_routes() -> Router {
    let mut router = Router::new();
    for (path, content_type, text) in ASSETS {
        router = router.route(path, get(move || static_file(content_type, text)));
    }

    let openapi = || static_file("application/json", &OPENAPI_JSON);
    router.route("/api/openapi.json", get(openapi))
}

/// Responds with an embedded file. The text is not copied, because unauthenticated clients must not
/// be able to consume the voter's memory.
async fn static_file(content_type: &'static str, text: &'static str) -> Response {
    let headers = [
        (CONTENT_SECURITY_POLICY, DASHBOARD_CSP),
        // Revalidate, so that a browser never mixes files from different builds.
        (CACHE_CONTROL, "no-cache"),
    ];
    let response = with_content_type(StatusCode::OK, content_type, text);
    (headers, response).into_response()
}
