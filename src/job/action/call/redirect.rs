//! Decides whether a call is repeated at the target of a redirect.
//!
//! The target must be the same resource, because the 200 of another one would pass for the success
//! of the call. A temporary redirect to another path typically leads to a login or maintenance
//! page, and a permanent one from a removed route to the home page.

use reqwest::{Method, StatusCode};
use url::Url;

use crate::job::action::credentials::Credentials;

/// Returns the URL at which to repeat the call, or the reason not to follow the redirect. That
/// names the target's path only if there are `credentials` to mask in it.
pub(super) fn target(
    method: &Method,
    from: &Url,
    status: StatusCode,
    location: Option<&str>,
    credentials: Option<Credentials>,
) -> Result<Url, String> {
    let (is_permanent, keeps_method) = match status {
        StatusCode::MOVED_PERMANENTLY => (true, false),
        StatusCode::PERMANENT_REDIRECT => (true, true),
        StatusCode::FOUND | StatusCode::SEE_OTHER => (false, false),
        StatusCode::TEMPORARY_REDIRECT => (false, true),
        _ => return Err(format!("HTTP {status}")),
    };
    let Some(to) = location.and_then(|to| from.join(to).ok()) else {
        return Err(format!("HTTP {status}"));
    };

    let cause = if !is_same_server(from, &to) {
        "it leads to another server".into()
    } else if !is_permanent && !is_same_resource(from, &to) {
        "it may be a login page".into()
    } else if !is_moved_resource(from, &to) {
        "it leads to another page, so the route may have been removed".into()
    } else if !keeps_method && !matches!(*method, Method::GET | Method::HEAD) {
        format!("it would turn the {method} into a GET")
    } else {
        return Ok(to);
    };

    // The query and the parameters of the path may hold a session's ID.
    let mut shown = to.origin().ascii_serialization();
    if let (Some(credentials), Some(path)) = (credentials, to.path().split(';').next()) {
        shown += &credentials.mask(path.as_bytes());
    }
    Err(format!(
        "HTTP {status}: redirect to {shown} not followed, because {cause}: check the credentials, \
         or call the final URL"
    ))
}

/// Returns whether the call's headers and body, which may contain credentials, stay with their
/// server. An upgrade from HTTP to HTTPS on the default ports is allowed.
fn is_same_server(from: &Url, to: &Url) -> bool {
    let is_https_upgrade = from.scheme() == "http"
        && to.scheme() == "https"
        && from.host() == to.host()
        && from.port().is_none()
        && to.port().is_none();
    from.origin() == to.origin() || is_https_upgrade
}

/// Returns whether two URLs of one server differ at most in their scheme and a final slash.
fn is_same_resource(from: &Url, to: &Url) -> bool {
    let has_same_path = from.path().trim_end_matches('/') == to.path().trim_end_matches('/');
    has_same_path && from.query_pairs().eq(to.query_pairs())
}

/// Returns whether two URLs have the same query and last path segment, as when `/v1/report` has
/// moved to `/v2/report`.
fn is_moved_resource(from: &Url, to: &Url) -> bool {
    let [old_name, new_name] =
        [from, to].map(|url| url.path().trim_end_matches('/').rsplit('/').next());
    old_name == new_name && from.query_pairs().eq(to.query_pairs())
}
