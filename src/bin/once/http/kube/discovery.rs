//! Kubernetes API discovery and the OpenAPI schemas, which `kubectl` fetches before any other
//! request.

use axum::Router;
use axum::response::Response;
use axum::routing::get;
use hyper::StatusCode;
use hyper::header::{ACCEPT, HeaderMap};
use serde_json::{Value, json};

use super::{GROUP, KubeApi, RESOURCE, ok};
use crate::http::headers::header_text;
use crate::http::response;
use crate::resource::{API_VERSION, KIND};

/// The OpenAPI 3.0 description of the group.
const OPENAPI: &str = include_str!("openapi.json");

/// The Kubernetes minor version to report: the latest whose API this build knows.
const KUBERNETES_MINOR: &str = "32";

pub(super) fn routes() -> Router<KubeApi> {
    let mut routes = Router::new()
        .route("/openapi/v2", get(openapi_2))
        .route("/openapi/v3/apis/konductor.io/v1", get(openapi_3));
    for (path, document) in documents() {
        routes = routes.route(path, get(move || async move { ok(&document) }));
    }
    routes
}

/// Returns the static discovery documents, by path.
fn documents() -> [(&'static str, Value); 7] {
    let version = json!({
        "major": "1",
        "minor": KUBERNETES_MINOR,
        "gitVersion": format!("v1.{KUBERNETES_MINOR}.0+once.{}", env!("CARGO_PKG_VERSION")),
        "platform": format!("{}/{}", std::env::consts::OS, std::env::consts::ARCH),
    });

    let group_version = json!({ "groupVersion": API_VERSION, "version": "v1" });
    let group = json!({
        "kind": "APIGroup",
        "apiVersion": "v1",
        "name": GROUP,
        "versions": [group_version],
        "preferredVersion": group_version,
    });
    let groups = json!({ "kind": "APIGroupList", "apiVersion": "v1", "groups": [group] });

    let events = json!({
        "name": "events",
        "singularName": "event",
        "namespaced": true,
        "kind": "Event",
        "verbs": ["list"],
    });
    let openapi_link = json!({ "serverRelativeURL": "/openapi/v3/apis/konductor.io/v1" });

    [
        ("/version", version),
        ("/api", json!({ "kind": "APIVersions", "versions": ["v1"] })),
        ("/api/v1", resource_list("v1", &events)),
        ("/apis", groups),
        ("/apis/konductor.io", group),
        ("/apis/konductor.io/v1", resources()),
        (
            "/openapi/v3",
            json!({ "paths": { "apis/konductor.io/v1": openapi_link } }),
        ),
    ]
}

fn resource_list(version: &str, resource: &Value) -> Value {
    json!({
        "kind": "APIResourceList",
        "apiVersion": "v1",
        "groupVersion": version,
        "resources": [resource],
    })
}

fn resources() -> Value {
    let verbs = [
        "create",
        "delete",
        "deletecollection",
        "get",
        "list",
        "patch",
        "update",
        "watch",
    ];

    // Tasks are not in the category `all`: `kubectl delete all --all` clears workloads and keeps
    // their data, so it must also keep the record of the migrations that ran on that data.
    let onces = json!({
        "name": RESOURCE,
        "singularName": "once",
        "namespaced": true,
        "kind": KIND,
        "verbs": verbs,
    });
    resource_list(API_VERSION, &onces)
}

async fn openapi_3() -> Response {
    response::with_content_type(StatusCode::OK, "application/json", OPENAPI)
}

/// Serves OpenAPI 2.0 for older clients. A request for Protobuf gets an empty body, which is a
/// valid empty schema and leaves all validation to this server.
async fn openapi_2(headers: HeaderMap) -> Response {
    if header_text(&headers, ACCEPT).is_some_and(|accepted| accepted.contains("protobuf")) {
        return response::with_content_type(StatusCode::OK, "application/octet-stream", "");
    }

    let text = OPENAPI.replace("#/components/schemas/", "#/definitions/");
    let mut openapi: Value = serde_json::from_str(&text).expect("openapi.json is valid JSON");
    to_swagger(&mut openapi);

    let swagger = json!({
        "swagger": "2.0",
        "info": openapi["info"],
        // The API server drops definitions that no path refers to.
        "paths": openapi["paths"],
        "definitions": openapi["components"]["schemas"],
    });
    ok(&swagger)
}

/// Rewrites the constructs of OpenAPI 3.0 that `openapi.json` uses to those of 2.0.
fn to_swagger(value: &mut Value) {
    let fields = match value {
        Value::Array(items) => return items.iter_mut().for_each(to_swagger),
        Value::Object(fields) => fields,
        _ => return,
    };

    fields.values_mut().for_each(to_swagger);

    // A reference that is wrapped in `allOf` becomes a plain reference.
    if let Some(mut all_of) = fields.remove("allOf") {
        fields.insert("$ref".into(), all_of[0]["$ref"].take());
    }

    // A parameter, which has the field `in`, states its type directly.
    if fields.contains_key("in")
        && let Some(mut schema) = fields.remove("schema")
    {
        fields.insert("type".into(), schema["type"].take());
    }

    // A body has one schema for all media types.
    if let Some(Value::Object(content)) = fields.remove("content") {
        let schema = content.values().next().map(|media| media["schema"].clone());
        fields.insert("schema".into(), schema.unwrap_or_default());
        // A response has a description, and a request body has none.
        if !fields.contains_key("description") {
            fields.insert("consumes".into(), content.keys().cloned().collect());
        }
    }

    // A request body is a parameter. The recursion above has already converted its `content`.
    if let Some(mut body) = fields.remove("requestBody") {
        fields.insert("consumes".into(), body["consumes"].take());
        let parameter = json!({ "name": "body", "in": "body", "schema": body["schema"] });
        if let Some(Value::Array(parameters)) = fields.get_mut("parameters") {
            parameters.push(parameter);
        }
    }
}
