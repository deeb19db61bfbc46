//! Who may ask: a client with the token, and no page of another site that somebody here looks at.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use hyper::header::{AUTHORIZATION, HOST, HeaderMap, HeaderName, ORIGIN, WWW_AUTHENTICATE};
use hyper::{StatusCode, Uri, Version};
use raft_once::{Network, Ticket, TicketRefused};
use tokio::time::sleep;

use super::Api;
use super::permissions::Rights;
use super::response::ApiError;
use super::token::Token;

const SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The challenges of RFC 6750, section 3. A request without a credential gets no error code.
const CHALLENGE: &str = r#"Bearer realm="once""#;
const INVALID_TOKEN: &str = r#"Bearer realm="once", error="invalid_token""#;
const INSUFFICIENT_SCOPE: &str = r#"Bearer realm="once", error="insufficient_scope""#;

/// How often the ticket of a request in progress is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A request has one host: with two, a proxy and this server may each believe another one.
pub(super) async fn one_host(request: Request, next: Next) -> Response {
    let hosts = request.headers().get_all(HOST).iter().count();
    let is_old = request.version() < Version::HTTP_11;
    if hosts == 1 || (is_old && hosts == 0) {
        next.run(request).await
    } else {
        ApiError::bad("host", "a request has one Host header").into_response()
    }
}

/// Lets clients in that have the token, or a ticket that this voter accepts.
pub(super) async fn with_rights(
    State((token, api)): State<(Token, Arc<Api>)>,
    mut request: Request,
    next: Next,
) -> Response {
    let ticket = match check(request.headers(), token) {
        Ok(()) => {
            request.extensions_mut().insert(Rights::ALL);
            return next.run(request).await;
        }
        Err(error) if error.status != StatusCode::UNAUTHORIZED => return error.into_response(),
        Err(error) => match bearer(request.headers()).map(str::parse::<Ticket>) {
            Some(Ok(ticket)) => ticket,
            Some(Err(_)) => return ([(WWW_AUTHENTICATE, INVALID_TOKEN)], error).into_response(),
            None => return ([(WWW_AUTHENTICATE, CHALLENGE)], error).into_response(),
        },
    };
    match with_ticket(&api.network, &ticket, request, next).await {
        Ok(response) if response.status() == StatusCode::FORBIDDEN => {
            ([(WWW_AUTHENTICATE, INSUFFICIENT_SCOPE)], response).into_response()
        }
        Ok(response) => response,
        Err(why) => {
            let message = format!("the voter refuses this ticket: {why}");
            let error = ApiError::new(StatusCode::UNAUTHORIZED, message);
            ([(WWW_AUTHENTICATE, INVALID_TOKEN)], error).into_response()
        }
    }
}

/// Handles a request for as long as its ticket is neither revoked nor expired.
async fn with_ticket(
    network: &Network,
    ticket: &Ticket,
    mut request: Request,
    next: Next,
) -> Result<Response, TicketRefused> {
    network.check_ticket(ticket)?;
    request.extensions_mut().insert(Rights::of(ticket));
    let is_read = request.method().is_safe();
    let recheck = || match network.check_ticket(ticket) {
        // A voter that shuts down says nothing about the ticket.
        Err(TicketRefused::NotAVoter) => Ok(()),
        checked => checked,
    };
    let mut handling = std::pin::pin!(next.run(request));
    loop {
        tokio::select! {
            biased;
            response = &mut handling => {
                // The data may have been written after the revocation. A write keeps its response.
                if is_read {
                    recheck()?;
                }
                return Ok(response);
            }
            () = sleep(RECHECK_INTERVAL) => recheck()?,
        }
    }
}

/// Why this request is not answered, if it is not.
pub(super) fn check(headers: &HeaderMap, token: Token) -> Result<(), ApiError> {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    let is_of_this_site = match text(SITE) {
        // Browsers say it, and no page can forge it. Behind a proxy, `Host` is often another one
        // than in the browser.
        Some(site) => ["same-origin", "none"].contains(&site),
        // Browsers before 2023 do not say it, nor do others without TLS.
        None => headers.get(ORIGIN).is_none_or(|origin| {
            let origin = origin.to_str().ok();
            let asks = origin.and_then(|origin| origin.parse::<Uri>().ok());
            let (asks, host) = (asks.as_ref().and_then(Uri::authority), text(HOST));
            asks.is_some_and(|asks| asks.as_str().eq_ignore_ascii_case(host.unwrap_or("")))
        }),
    };
    if !is_of_this_site {
        let message = "this API refuses requests from other websites";
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }
    if bearer(headers).is_some_and(|given| Token::of(given) == token) {
        Ok(())
    } else {
        Err(ApiError::new(
            StatusCode::UNAUTHORIZED,
            "send the header \"Authorization: Bearer TOKEN\" with the token of this voter, or with a \
             ticket",
        ))
    }
}

fn bearer(headers: &HeaderMap) -> Option<&str> {
    let given = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, given) = given.split_once(' ')?;
    let is_bearer = scheme.eq_ignore_ascii_case("Bearer");
    is_bearer.then_some(given.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(headers: &[(HeaderName, &str)]) -> u16 {
        let headers = headers.iter();
        let headers = headers.map(|(name, value)| (name.clone(), value.parse().unwrap()));
        match check(&headers.collect(), Token::of("0123456789abcdef")) {
            Ok(()) => 200,
            Err(error) => error.status.as_u16(),
        }
    }

    const BEARER: (HeaderName, &str) = (AUTHORIZATION, "Bearer 0123456789abcdef");

    #[test]
    fn no_page_of_another_site_is_answered() {
        let host = (HOST, "127.0.0.1:80");
        let with = |header| asked(&[host.clone(), BEARER, header]);
        assert_eq!(with((ORIGIN, "http://127.0.0.1:80")), 200);
        for (site, status) in [
            ("none", 200),
            ("same-origin", 200),
            ("cross-site", 403),
            ("same-site", 403),
        ] {
            assert_eq!(with((SITE, site)), status, "{site}");
            // A proxy has another name than the voter behind it.
            let of_proxy = (ORIGIN, "https://once.example");
            let by_proxy = asked(&[host.clone(), BEARER, of_proxy, (SITE, site)]);
            assert_eq!(by_proxy, status, "{site} by a proxy");
        }
        for origin in ["http://evil.example", "null", "http://127.0.0.1:81", ""] {
            assert_eq!(with((ORIGIN, origin)), 403, "{origin}");
        }
    }

    #[test]
    fn only_the_token_opens_the_api() {
        assert_eq!(asked(&[BEARER]), 200);
        assert_eq!(asked(&[(AUTHORIZATION, "bearer 0123456789abcdef")]), 200);
        for given in [
            "Bearer 0123456789abcdeg",
            "0123456789abcdef",
            "Basic 0123456789abcdef",
            "Bearer ",
        ] {
            assert_eq!(asked(&[(AUTHORIZATION, given)]), 401, "{given}");
        }
        assert_eq!(asked(&[(HOST, "localhost")]), 401);
    }
}
