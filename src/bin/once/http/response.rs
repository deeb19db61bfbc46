//! The forms of answers.

use axum::response::{IntoResponse, Response};
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS};
use serde::Serialize;
use utoipa::{IntoResponses, ToSchema};

/// Its type is that of the text, whatever a browser makes of it.
pub(super) fn typed(status: StatusCode, kind: &'static str, text: impl Into<String>) -> Response {
    let headers: [(HeaderName, &str); 2] =
        [(CONTENT_TYPE, kind), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (status, headers, text.into()).into_response()
}

pub(super) fn text(status: StatusCode, text: impl Into<String>) -> Response {
    typed(status, "text/plain; charset=utf-8", text.into() + "\n")
}

pub(super) fn json(status: StatusCode, value: &impl Serialize) -> Response {
    let text = serde_json::to_string(value).expect("texts and numbers are JSON");
    typed(status, "application/json", text + "\n")
}

/// Why something was not done.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Error)]
#[serde(deny_unknown_fields)]
pub(super) struct ErrorView {
    error: Reason,
}

#[derive(Debug, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Reason {
    /// What is wrong, if it is one field of the request.
    field: Option<String>,
    message: String,
}

/// What any request may be answered with.
#[derive(IntoResponses)]
#[allow(dead_code, reason = "it is a description")]
pub(super) enum Always {
    /// A parameter or a field is wrong: `field` names it.
    #[response(status = 400)]
    Bad(ErrorView),
    /// The request lacks the token of this voter, and a ticket that is good.
    #[response(status = 401, headers(("WWW-Authenticate" = String, description = "The Bearer challenge.")))]
    Unauthorized(ErrorView),
    /// The ticket does not allow it, or the request comes from a page of another site.
    #[response(status = 403)]
    Forbidden(ErrorView),
}

/// No leader was reached in time. What was asked for may be done yet: look before asking again.
#[derive(IntoResponses)]
#[response(status = 503, headers(("Retry-After" = u32, description = "In seconds.")))]
#[allow(dead_code, reason = "it is a description")]
pub(super) struct Offline(ErrorView);

/// The field that is wrong, if there is one.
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

    /// Of a field, or of the whole request if the name is empty.
    pub(super) fn bad(field: &str, message: impl Into<String>) -> Self {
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
        if [
            StatusCode::TOO_MANY_REQUESTS,
            StatusCode::SERVICE_UNAVAILABLE,
        ]
        .contains(&self.status)
        {
            // An election takes about this long.
            let seconds = HeaderValue::from_static("1");
            response.headers_mut().insert(RETRY_AFTER, seconds);
        }
        response
    }
}
