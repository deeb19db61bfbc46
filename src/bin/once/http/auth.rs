//! Authentication by bearer tokens and tickets, and protection against cross-site request forgery
//! (CSRF).

use std::collections::HashMap;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use hyper::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName, ORIGIN, WWW_AUTHENTICATE};
use hyper::{StatusCode, Uri, Version};
use raft_once::admin::TicketRefused;
use raft_once::internal::lock;
use raft_once::{Network, Ticket};
use tokio::time::timeout;

use super::api::permissions::Permissions;
use super::headers::header_text;
use super::response::ApiError;
use super::token::Token;

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The challenges of RFC 6750, section 3. A request without a credential gets no error code.
const CHALLENGE: &str = r#"Bearer realm="once""#;
const INVALID_TOKEN: &str = r#"Bearer realm="once", error="invalid_token""#;
const INSUFFICIENT_SCOPE: &str = r#"Bearer realm="once", error="insufficient_scope""#;

/// How often the ticket of an in-flight request is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The most parsed tickets that a voter keeps. Further ones make it start over.
const PARSED_TICKETS_MAX: usize = 256;

/// Requires exactly one `Host` header. With two, a proxy and this server could disagree about the
/// host.
pub(super) fn check_host(request: &Request) -> Result<(), ApiError> {
    let hosts = request.headers().get_all(HOST).iter().count();
    let is_host_optional = request.version() < Version::HTTP_11;

    if hosts == 1 || (is_host_optional && hosts == 0) {
        Ok(())
    } else {
        let message = "the request must have exactly one Host header";
        Err(ApiError::bad_request("host", message))
    }
}

/// Admits clients that present the API token or a valid ticket.
pub(super) struct Authenticator {
    network: Network,
    token: Token,
    /// Tickets that have been accepted, by the hash of their text. This saves only the parsing:
    /// each request's ticket is verified again.
    parsed_tickets: Mutex<HashMap<Token, Arc<Ticket>>>,
}

impl Authenticator {
    pub(super) fn new(network: &Network, token: Token) -> Self {
        Self {
            network: network.clone(),
            token,
            parsed_tickets: Mutex::default(),
        }
    }

    /// Attaches the client's `Permissions` to the request and runs `handle`, or refuses it.
    pub(super) async fn authenticate<F: Future<Output = Response>>(
        &self,
        mut request: Request,
        handle: impl FnOnce(Request) -> F,
    ) -> Response {
        let ticket = match self.identify(request.headers()) {
            Ok(ticket) => ticket,
            Err(refusal) => return *refusal,
        };

        let is_read = request.method().is_safe();
        let permissions = Permissions(ticket.clone());
        request.extensions_mut().insert(permissions);

        let handling = pin!(handle(request));
        let Some(ticket) = ticket else {
            return handling.await;
        };

        match self.while_valid(&ticket, is_read, handling).await {
            Ok(response) if response.status() == StatusCode::FORBIDDEN => {
                ([(WWW_AUTHENTICATE, INSUFFICIENT_SCOPE)], response).into_response()
            }
            Ok(response) => response,
            Err(reason) => self.refuse_ticket(&reason),
        }
    }

    /// Returns the client's verified ticket, `None` for the API token, or the refusal.
    fn identify(&self, headers: &HeaderMap) -> Result<Option<Arc<Ticket>>, Box<Response>> {
        let unauthorized =
            |challenge| ([(WWW_AUTHENTICATE, challenge)], missing_credential()).into_response();

        // A cross-site request is refused whatever its credential.
        check_origin(headers).map_err(IntoResponse::into_response)?;
        let credential = bearer(headers).ok_or_else(|| unauthorized(CHALLENGE))?;
        let hash = Token::new(credential);
        if hash == self.token {
            return Ok(None);
        }

        let parsed = lock(&self.parsed_tickets).get(&hash).cloned();
        let is_new = parsed.is_none();
        let ticket = match parsed {
            Some(ticket) => ticket,
            None => Arc::new(
                credential
                    .parse()
                    .map_err(|_| unauthorized(INVALID_TOKEN))?,
            ),
        };
        let checked = self.network.check_ticket(&ticket);
        checked.map_err(|reason| self.refuse_ticket(&reason))?;

        if is_new {
            let mut parsed_tickets = lock(&self.parsed_tickets);
            if parsed_tickets.len() >= PARSED_TICKETS_MAX {
                parsed_tickets.clear();
            }
            parsed_tickets.insert(hash, ticket.clone());
        }
        Ok(Some(ticket))
    }

    /// Awaits a response for as long as the request's ticket is neither revoked nor expired.
    async fn while_valid(
        &self,
        ticket: &Ticket,
        is_read: bool,
        mut handling: Pin<&mut impl Future<Output = Response>>,
    ) -> Result<Response, TicketRefused> {
        let recheck = || match self.network.check_ticket(ticket) {
            // This only means that the voter is shutting down, not that the ticket is invalid.
            Err(TicketRefused::NotAVoter) => Ok(()),
            result => result,
        };

        loop {
            let Ok(response) = timeout(RECHECK_INTERVAL, &mut handling).await else {
                recheck()?;
                continue;
            };

            // A read may return data that was written after the revocation, so check again. A write
            // has already taken effect, so its response is always returned.
            if is_read {
                recheck()?;
            }
            return Ok(response);
        }
    }

    fn refuse_ticket(&self, reason: &TicketRefused) -> Response {
        if let TicketRefused::NotAVoter = reason {
            let message = match self.network.status().waiting_for.as_str() {
                "" => "this voter is stopping and cannot verify tickets; use another one".into(),
                cause => format!("this voter cannot verify tickets; use another one: {cause}"),
            };
            return ApiError::offline(message).into_response();
        }

        let message = format!("the voter refuses this ticket: {reason}");
        let error = ApiError::new(StatusCode::UNAUTHORIZED, message);
        ([(WWW_AUTHENTICATE, INVALID_TOKEN)], error).into_response()
    }
}

/// Rejects cross-site requests and requests without the API token.
pub(super) fn check_token(headers: &HeaderMap, token: Token) -> Result<(), ApiError> {
    check_origin(headers)?;

    if bearer(headers).is_some_and(|credential| Token::new(credential) == token) {
        Ok(())
    } else {
        Err(missing_credential())
    }
}

fn missing_credential() -> ApiError {
    let message = "send the header \"Authorization: Bearer TOKEN\" with this voter's API token or \
                   a ticket";
    ApiError::new(StatusCode::UNAUTHORIZED, message)
}

fn check_origin(headers: &HeaderMap) -> Result<(), ApiError> {
    if is_same_origin(headers) {
        return Ok(());
    }
    let message = "this API refuses requests from other websites";
    Err(ApiError::new(StatusCode::FORBIDDEN, message))
}

/// Returns `false` if a browser has sent the request on behalf of another website.
fn is_same_origin(headers: &HeaderMap) -> bool {
    // Prefer this header: a page cannot forge it, and behind a proxy `Host` often differs from the
    // browser's.
    if let Some(site) = header_text(headers, SEC_FETCH_SITE) {
        return ["same-origin", "none"].contains(&site);
    }

    // Browsers omit `Sec-Fetch-Site` without TLS, and some did before 2023, so compare `Origin`
    // with `Host` instead.
    if !headers.contains_key(ORIGIN) {
        return true;
    }
    let origin = header_text(headers, ORIGIN);
    let origin_uri = origin.and_then(|origin| origin.parse::<Uri>().ok());
    let authority = origin_uri.as_ref().and_then(Uri::authority);
    let host = header_text(headers, HOST).unwrap_or("");
    authority.is_some_and(|authority| authority.as_str().eq_ignore_ascii_case(host))
}

/// Returns the credential in the header `Authorization: Bearer CREDENTIAL`.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let (scheme, credential) = header_text(headers, AUTHORIZATION)?.split_once(' ')?;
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
