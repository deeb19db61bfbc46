//! Authentication middleware: bearer tokens and tickets, and protection against cross-site request
//! forgery (CSRF).

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use hyper::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName, ORIGIN, WWW_AUTHENTICATE};
use hyper::{StatusCode, Uri, Version};
use raft_once::admin::TicketRefused;
use raft_once::{Network, Ticket};
use tokio::time::sleep;

use super::Api;
use super::api::permissions::Permissions;
use super::response::ApiError;
use super::token::Token;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The challenges of RFC 6750, section 3. A request without a credential gets no error code.
const CHALLENGE: &str = r#"Bearer realm="once""#;
const INVALID_TOKEN: &str = r#"Bearer realm="once", error="invalid_token""#;
const INSUFFICIENT_SCOPE: &str = r#"Bearer realm="once", error="insufficient_scope""#;

/// How often the ticket of an in-flight request is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Requires exactly one `Host` header. With two, a proxy and this server could disagree about the
/// host.
pub(super) async fn require_single_host(request: Request, next: Next) -> Response {
    let hosts = request.headers().get_all(HOST).iter().count();
    let is_host_optional = request.version() < Version::HTTP_11;

    if hosts == 1 || (is_host_optional && hosts == 0) {
        next.run(request).await
    } else {
        ApiError::bad_request("host", "the request must have exactly one Host header")
            .into_response()
    }
}

/// Admits clients that present the API token or a valid ticket, and attaches their `Permissions` to
/// the request.
pub(super) async fn authenticate(
    State((token, api)): State<(Token, Arc<Api>)>,
    mut request: Request,
    next: Next,
) -> Response {
    let ticket = match check_token(request.headers(), token) {
        Ok(()) => {
            request.extensions_mut().insert(Permissions::ALL);
            return next.run(request).await;
        }
        // A cross-site request is refused whatever its credential.
        Err(error) if error.status != StatusCode::UNAUTHORIZED => return error.into_response(),
        // The credential is not the API token, but it may be a ticket.
        Err(error) => match bearer(request.headers()).map(str::parse::<Ticket>) {
            Some(Ok(ticket)) => ticket,
            Some(Err(_)) => return ([(WWW_AUTHENTICATE, INVALID_TOKEN)], error).into_response(),
            None => return ([(WWW_AUTHENTICATE, CHALLENGE)], error).into_response(),
        },
    };

    match run_with_ticket(&api.network, &ticket, request, next).await {
        Ok(response) if response.status() == StatusCode::FORBIDDEN => {
            ([(WWW_AUTHENTICATE, INSUFFICIENT_SCOPE)], response).into_response()
        }
        Ok(response) => response,
        Err(TicketRefused::NotAVoter) => {
            let message = match api.network.status().waiting_for.as_str() {
                "" => "this voter is stopping and cannot verify tickets; use another one".into(),
                reason => format!("this voter cannot verify tickets; use another one: {reason}"),
            };
            ApiError::offline(message).into_response()
        }
        Err(reason) => {
            let message = format!("the voter refuses this ticket: {reason}");
            let error = ApiError::new(StatusCode::UNAUTHORIZED, message);
            ([(WWW_AUTHENTICATE, INVALID_TOKEN)], error).into_response()
        }
    }
}

/// Handles a request for as long as its ticket is neither revoked nor expired.
async fn run_with_ticket(
    network: &Network,
    ticket: &Ticket,
    mut request: Request,
    next: Next,
) -> Result<Response, TicketRefused> {
    network.check_ticket(ticket)?;
    request
        .extensions_mut()
        .insert(Permissions::from_ticket(ticket));

    let is_read = request.method().is_safe();
    let recheck = || match network.check_ticket(ticket) {
        // This only means that the voter is shutting down, not that the ticket is invalid.
        Err(TicketRefused::NotAVoter) => Ok(()),
        result => result,
    };

    let mut handling = std::pin::pin!(next.run(request));
    loop {
        tokio::select! {
            biased;
            response = &mut handling => {
                // A read may return data that was written after the revocation, so check again. A
                // write has already taken effect, so its response is always returned.
                if is_read {
                    recheck()?;
                }
                return Ok(response);
            }
            () = sleep(RECHECK_INTERVAL) => recheck()?,
        }
    }
}

/// Rejects cross-site requests and requests without the API token.
pub(super) fn check_token(headers: &HeaderMap, token: Token) -> Result<(), ApiError> {
    if !is_same_origin(headers) {
        let message = "this API refuses requests from other websites";
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }

    if bearer(headers).is_some_and(|credential| Token::new(credential) == token) {
        Ok(())
    } else {
        Err(ApiError::new(
            StatusCode::UNAUTHORIZED,
            "send the header \"Authorization: Bearer TOKEN\" with this voter's API token or a \
             ticket",
        ))
    }
}

/// Returns `false` if a browser has sent the request on behalf of another website.
fn is_same_origin(headers: &HeaderMap) -> bool {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());

    // Prefer this header: a page cannot forge it, and behind a proxy `Host` often differs from the
    // browser's.
    if let Some(site) = text(SEC_FETCH_SITE) {
        return ["same-origin", "none"].contains(&site);
    }

    // Browsers omit `Sec-Fetch-Site` without TLS, and some did before 2023, so compare `Origin`
    // with `Host` instead.
    let Some(origin) = headers.get(ORIGIN) else {
        return true;
    };
    let origin = origin.to_str().ok();
    let origin_uri = origin.and_then(|origin| origin.parse::<Uri>().ok());
    let authority = origin_uri.as_ref().and_then(Uri::authority);
    let host = text(HOST).unwrap_or("");
    authority.is_some_and(|authority| authority.as_str().eq_ignore_ascii_case(host))
}

/// Returns the credential in the header `Authorization: Bearer CREDENTIAL`.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let credential = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, credential) = credential.split_once(' ')?;
    let is_bearer = scheme.eq_ignore_ascii_case("Bearer");
    is_bearer.then_some(credential.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status_for(headers: &[(HeaderName, &str)]) -> u16 {
        let headers = headers.iter();
        let headers = headers.map(|(name, value)| (name.clone(), value.parse().unwrap()));
        match check_token(&headers.collect(), Token::new("0123456789abcdef")) {
            Ok(()) => 200,
            Err(error) => error.status.as_u16(),
        }
    }

    const BEARER: (HeaderName, &str) = (AUTHORIZATION, "Bearer 0123456789abcdef");

    #[test]
    fn cross_site_requests_are_forbidden() {
        let host = (HOST, "127.0.0.1:80");
        let with = |header| status_for(&[host.clone(), BEARER, header]);
        assert_eq!(with((ORIGIN, "http://127.0.0.1:80")), 200);
        for (site, status) in [
            ("none", 200),
            ("same-origin", 200),
            ("cross-site", 403),
            ("same-site", 403),
        ] {
            assert_eq!(with((SEC_FETCH_SITE, site)), status, "{site}");
            // A proxy's host name differs from that of the voter behind it.
            let proxy_origin = (ORIGIN, "https://once.example");
            let proxied_status =
                status_for(&[host.clone(), BEARER, proxy_origin, (SEC_FETCH_SITE, site)]);
            assert_eq!(proxied_status, status, "{site} through a proxy");
        }
        for origin in ["http://evil.example", "null", "http://127.0.0.1:81", ""] {
            assert_eq!(with((ORIGIN, origin)), 403, "{origin}");
        }
    }

    #[test]
    fn only_correct_bearer_token_is_accepted() {
        assert_eq!(status_for(&[BEARER]), 200);
        assert_eq!(
            status_for(&[(AUTHORIZATION, "bearer 0123456789abcdef")]),
            200
        );
        for credential in [
            "Bearer 0123456789abcdeg",
            "0123456789abcdef",
            "Basic 0123456789abcdef",
            "Bearer ",
        ] {
            assert_eq!(
                status_for(&[(AUTHORIZATION, credential)]),
                401,
                "{credential}"
            );
        }
        assert_eq!(status_for(&[(HOST, "localhost")]), 401);
    }
}
