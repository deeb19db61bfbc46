//! All that the port of the API answers: the API, and the page with its scripts, style and icons and the
//! description of the API. These hold nothing secret, and ask for the token.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY};
use hyper::{StatusCode, Uri};
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::{Modify, OpenApi};

use super::response::{ApiError, typed};
use super::{Api, Port, Token, Within, api, auth, cells, jobs, kube, leases, overview};

const WITHIN: Within = Within {
    head: Duration::from_secs(5),
    all: Duration::from_secs(60),
};

/// Below these paths, 404 means that a value has not been written.
const NAMED_PATHS: [&str; 3] = ["/api/cells/", "/api/maps/", "/api/leases/"];

/// Answers those that have the token, for ever.
pub(crate) async fn answer(api: Api, port: &Port, token: Token) {
    let api = Arc::new(api);
    let kube = kube::KubeApi::new(&api);
    let asked = Router::new()
        .route("/api/status", get(api::status))
        .route("/api/tasks", get(api::tasks))
        .route("/api/leases", get(api::leases))
        .merge(cells::routes())
        .merge(leases::routes())
        .route("/api/overview", get(overview::overview))
        .merge(jobs::routes())
        .fallback(missing)
        .method_not_allowed_fallback(not_allowed)
        .layer(from_fn_with_state((token, api.clone()), auth::with_rights))
        .layer(map_response(uncached))
        .with_state(api);
    let routes = page().merge(asked).merge(kube::routes(token, &kube));
    let served = port.serve(WITHIN, routes.layer(from_fn(auth::one_host)));
    tokio::join!(served, kube.run_feed());
}

/// A cache would serve a stale lease holder, or 404 for a cell that has since been written.
async fn uncached(response: Response) -> Response {
    ([(CACHE_CONTROL, "no-store")], response).into_response()
}

async fn missing(uri: Uri) -> ApiError {
    if NAMED_PATHS
        .iter()
        .any(|start| uri.path().starts_with(start))
    {
        let message = "the path has too many or too few segments: write a slash in a name as %2F, \
                       and make sure that no proxy decodes it";
        return ApiError::bad("name", message);
    }
    let message = "no such endpoint; /api/openapi.json lists them";
    ApiError::new(StatusCode::NOT_FOUND, message)
}

async fn not_allowed() -> ApiError {
    let message = "this path has other methods: see the header Allow";
    ApiError::new(StatusCode::METHOD_NOT_ALLOWED, message)
}

const PAGE: &str = include_str!("dashboard/index.html");
const STYLE: &str = include_str!("dashboard/style.css");

const ICONS: [(&str, &str); 2] = [
    ("/healthy.svg", include_str!("dashboard/healthy.svg")),
    ("/unhealthy.svg", include_str!("dashboard/unhealthy.svg")),
];

/// `main.js` loads the others.
const SCRIPTS: [(&str, &str); 6] = [
    ("/main.js", include_str!("dashboard/main.js")),
    ("/cluster.js", include_str!("dashboard/cluster.js")),
    ("/dom.js", include_str!("dashboard/dom.js")),
    ("/jobs.js", include_str!("dashboard/jobs.js")),
    ("/alerts.js", include_str!("dashboard/alerts.js")),
    ("/format.js", include_str!("dashboard/format.js")),
];

/// The page loads its own files, asks this API, and nothing else.
const POLICY: &str = "default-src 'none'; script-src 'self'; connect-src 'self'; style-src 'self'; \
                      img-src 'self'; form-action 'none'; frame-ancestors 'none'; base-uri 'none'";

fn page() -> Router {
    let page = Router::new()
        .route("/", get(|| file("text/html; charset=utf-8", PAGE)))
        .route("/style.css", get(|| file("text/css; charset=utf-8", STYLE)))
        .route(
            "/api/openapi.json",
            get(|| file("application/json", description())),
        );
    let scripts = SCRIPTS.map(|(path, text)| (path, "text/javascript; charset=utf-8", text));
    let icons = ICONS.map(|(path, text)| (path, "image/svg+xml", text));
    let others = scripts.into_iter().chain(icons);
    others.fold(page, |page, (path, kind, text)| {
        page.route(path, get(move || file(kind, text)))
    })
}

async fn file(kind: &'static str, text: impl Into<String>) -> Response {
    let headers = [
        (CONTENT_SECURITY_POLICY, POLICY),
        // Of this build, and of no other.
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, typed(StatusCode::OK, kind, text)).into_response()
}

/// Jobs with a schedule: one worker of a cluster runs each tick, at most once, or until it
/// succeeds. `once serve --http ADDR` answers this.
#[derive(OpenApi)]
#[openapi(
    info(title = "once"),
    paths(
        api::status,
        api::tasks,
        api::leases,
        cells::read_cell,
        cells::write_cell,
        cells::read_key,
        cells::write_key,
        leases::show,
        leases::hold,
        leases::release,
        overview::overview,
        jobs::list,
        jobs::create,
        jobs::show,
        jobs::apply,
        jobs::delete,
        jobs::history,
        jobs::pause,
        jobs::resume,
        jobs::run_now
    ),
    modifiers(&TokenScheme),
    security(("token" = []))
)]
struct Description;

struct TokenScheme;

impl Modify for TokenScheme {
    fn modify(&self, api: &mut utoipa::openapi::OpenApi) {
        let text = "The token is in the file `http.token` of the data directory, or in that of \
                    --http-token-file. Programs use a ticket in its place: it may do what \
                    `once ticket` says.";
        let scheme = HttpBuilder::new()
            .scheme(HttpAuthScheme::Bearer)
            .description(Some(text));
        let scheme = SecurityScheme::Http(scheme.build());
        let components = api.components.get_or_insert_default();
        components.add_security_scheme("token", scheme);
    }
}

fn description() -> String {
    Description::openapi()
        .to_json()
        .expect("texts and numbers are JSON")
}
