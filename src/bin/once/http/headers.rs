//! Reads request headers as text.

use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName};

/// Returns the value of a header, unless it is absent or not printable ASCII.
pub(super) fn header_text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Returns the `Content-Type` without its parameters. It is empty if there is none.
pub(super) fn media_type(headers: &HeaderMap) -> &str {
    let value = header_text(headers, CONTENT_TYPE);
    let without_parameters = value.and_then(|value| value.split(';').next());
    without_parameters.unwrap_or_default().trim()
}
