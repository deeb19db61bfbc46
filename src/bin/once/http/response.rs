//! Response builders and the API's error format.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderValue, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS};
use raft_once::{Network, NodeState};
use serde::Serialize;
use utoipa::{IntoResponses, ToSchema};

/// Builds a response with a fixed content type and disables browser MIME sniffing.
pub(super) fn with_content_type(
    status: StatusCode,
    content_type: &'static str,
    text: impl Into<Body>,
) -> Response {
    let mut response = Response::new(text.into());
    *response.status_mut() = status;

    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

pub(super) fn text(status: StatusCode, text: impl Into<String>) -> Response {
    with_content_type(status, "text/plain; charset=utf-8", text.into() + "\n")
}

pub(super) fn json(status: StatusCode, value: &impl Serialize) -> Response {
    let text = serde_json::to_string(value).expect("a view serializes to JSON");
    with_content_type(status, "application/json", text + "\n")
}

/// The reason a request failed.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Error)]
#[serde(deny_unknown_fields)]
pub(super) struct ErrorView {
    error: Reason,
}

#[derive(Debug, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Reason {
    /// The invalid field or parameter, if the error concerns one.
    field: Option<String>,
    message: String,
}

/// The error responses that any endpoint can return.
#[derive(IntoResponses)]
#[allow(dead_code, reason = "only describes the API for OpenAPI")]
pub(super) enum CommonErrors {
    /// A parameter or field is invalid. `field` names it.
    #[response(status = 400)]
    BadRequest(ErrorView),
    /// The request has neither this voter's API token nor a valid ticket.
    #[response(status = 401, headers(("WWW-Authenticate" = String, description = "The Bearer challenge.")))]
    Unauthorized(ErrorView),
    /// The ticket does not permit the operation, or the request is cross-site.
    #[response(status = 403)]
    Forbidden(ErrorView),
    /// This voter is overloaded, or too many requests are waiting there. Nothing was changed.
    #[response(status = 429, headers(("Retry-After" = u32, description = "In seconds.")))]
    TooManyRequests(ErrorView),
}

/// No leader responded in time. A change may still commit, so check before you retry.
#[derive(IntoResponses)]
#[response(status = 503, headers(("Retry-After" = u32, description = "In seconds.")))]
#[allow(dead_code, reason = "only describes the API for OpenAPI")]
pub(super) struct Offline(ErrorView);

/// An error response. `field` is empty unless a single field is invalid.
#[derive(Debug)]
pub(super) struct ApiError {
    pub(super) status: StatusCode,
    field: String,
    pub(super) message: String,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        Self {
            status,
            field: String::new(),
            message: message.into(),
        }
    }

    pub(super) fn offline(error: impl ToString) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, error.to_string())
    }

    pub(super) fn stopping() -> Self {
        Self::offline(
            "this voter is stopping: try another voter; a change that you sent may still take effect",
        )
    }

    /// Returns a 503 if this voter cannot serve although the rest of the cluster may: it is
    /// refused, has failed, is stopping, or has not joined yet.
    pub(super) fn of_state(network: &Network) -> Option<Self> {
        if let Some(cause) = network.permanent_fault() {
            return Some(Self::offline(format!(
                "this voter cannot serve, so try another one: {cause}"
            )));
        }

        match network.state() {
            NodeState::Draining | NodeState::Stopped { .. } => Some(Self::stopping()),
            NodeState::Joining { .. } => network.diagnose().waiting_for().map(|reason| {
                Self::offline(format!(
                    "this voter has not joined its cluster, so retry or try another one: {reason}"
                ))
            }),
            _ => None,
        }
    }

    /// Returns a 400 error for `field`, or for the whole request if `field` is empty.
    pub(super) fn bad_request(field: &str, message: impl Into<String>) -> Self {
        Self {
            field: field.into(),
            ..Self::new(StatusCode::BAD_REQUEST, message)
        }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let error = Reason {
            field: Some(self.field).filter(|field| !field.is_empty()),
            message: self.message,
        };
        let mut response = json(self.status, &ErrorView { error });

        let is_retryable = matches!(
            self.status,
            StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
        );
        if is_retryable {
            // An election takes about this long.
            let seconds = HeaderValue::from_static("1");
            response.headers_mut().insert(RETRY_AFTER, seconds);
        }
        response
    }
}
