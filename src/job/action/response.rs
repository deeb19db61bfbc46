//! Converts the HTTP response of a job's call into an attempt result: the captured body and the
//! retry decision (status class and `Retry-After`).

use std::error::Error;
use std::time::Duration;
use std::{io, iter};

use jiff::Timestamp;
use reqwest::header::{CONTENT_TYPE, HeaderName, RETRY_AFTER, TRANSFER_ENCODING};
use reqwest::{Response, StatusCode};
use tokio::time::{Instant, timeout, timeout_at};
use url::Url;

use super::credentials::Credentials;
use super::html::visible_text;
use crate::engine::state_machine::job::Retry;
use crate::engine::state_machine::task::Outcome;
use crate::job::outcome::{ActionResult, OutputTail, one_line};

/// Limits on reading the body of an error response.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
const RESPONSE_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// How much of the text of an HTML error page is kept. It fits in the history beside the status.
const PAGE_TEXT_BYTES_MAX: usize = 200;

/// Upper bound on the `Retry-After` that a server can request: one day.
const RETRY_AFTER_MS_MAX: u64 = 24 * 60 * 60 * 1_000;

/// Builds the result of a failed call from `reason`, which describes the status, and the response's
/// body and `Retry-After`. The first `attempt` is 1.
pub(super) async fn read_failure(
    response: Response,
    reason: String,
    attempt: u32,
    credentials: &Credentials,
) -> ActionResult {
    let status = response.status();
    let retry_after = header(&response, RETRY_AFTER).unwrap_or("").to_owned();
    let is_html = header(&response, CONTENT_TYPE).is_some_and(|it| it.contains("html"));

    // The body of a redirect quotes its target, whose query may be a credential.
    let body = if status.is_redirection() {
        Vec::new()
    } else {
        read_body(response).await
    };
    let mut text = credentials.mask(&body);

    // A page states its error at the top, and ends with its footer. Flask and PHP label a fragment
    // or a plain traceback as HTML too, but those end with their cause.
    if is_html && text.contains("</") {
        let is_page = text.to_ascii_lowercase().contains("<html");
        text = one_line(&visible_text(&text));
        if is_page {
            text.truncate(text.floor_char_boundary(PAGE_TEXT_BYTES_MAX));
        }
    }

    ActionResult {
        retry: retry_decision(status, attempt, &retry_after, Timestamp::now()),
        ..ActionResult::failed(reason).with_output(text.as_bytes())
    }
}

/// Reads a successful response to its end. An incomplete body fails the attempt, because a server
/// that streams its progress has sent the status before it has done the work.
pub(super) async fn read_success(
    mut response: Response,
    deadline: Instant,
    timeout_reason: &str,
    url: &Url,
    headers: &[(String, String)],
) -> ActionResult {
    let status = response.status();
    let content_type = header(&response, CONTENT_TYPE).unwrap_or("text");
    let is_text = ["text", "json", "xml"]
        .iter()
        .any(|text| content_type.contains(text));
    let is_html = content_type.contains("html");

    let has_framing =
        response.content_length().is_some() || response.headers().contains_key(TRANSFER_ENCODING);

    let mut tail = OutputTail::default();
    let drain = async {
        while let Some(chunk) = response.chunk().await? {
            if is_text {
                tail.push(&chunk);
            }
        }
        Ok(())
    };

    let incomplete = |cause: &str| {
        ActionResult::failed(format!("HTTP {status} with an incomplete body: {cause}"))
    };
    let result: ActionResult = match timeout_at(deadline, drain).await {
        Ok(Ok(())) => Outcome::SUCCESS.into(),
        // Such a body ends with its connection, which many servers close without `close_notify`.
        Ok(Err(error)) if !has_framing && is_unexpected_eof(&error) => Outcome::SUCCESS.into(),
        Ok(Err(_)) => incomplete("the connection was lost"),
        Err(_) => incomplete(timeout_reason),
    };

    let credentials = if result.outcome.is_success() {
        Credentials::of_headers(headers)
    } else {
        Credentials::of(url, headers)
    };
    let text = credentials.mask(tail.as_bytes());
    let text = if is_html { visible_text(&text) } else { text };
    result.with_output(text.as_bytes())
}

fn is_unexpected_eof(error: &reqwest::Error) -> bool {
    let causes = iter::successors(error.source(), |cause| (*cause).source());
    causes
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::UnexpectedEof)
}

/// Reads the body until it ends, reaches `RESPONSE_BYTES_MAX` or times out.
async fn read_body(mut response: Response) -> Vec<u8> {
    let mut body = Vec::new();
    let reading = async {
        while body.len() < RESPONSE_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend_from_slice(&chunk);
        }
    };
    // On timeout, keep the partial body.
    let _ = timeout(RESPONSE_READ_TIMEOUT, reading).await;
    body
}

/// Returns the retry decision that a response implies, or `None` to use the job's backoff. Client
/// errors and unfollowed redirects are permanent, except for 408, 425, 429 and the 409 of a retry.
fn retry_decision(
    status: StatusCode,
    attempt: u32,
    retry_after: &str,
    now: Timestamp,
) -> Option<Retry> {
    let is_transient = match status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_EARLY | StatusCode::TOO_MANY_REQUESTS => true,
        // A target that honors `Idempotency-Key` responds with 409 while it still works on an
        // earlier attempt, which a timeout or a shutdown has aborted only on this side.
        StatusCode::CONFLICT => attempt > 1,
        _ => false,
    };
    if (status.is_client_error() || status.is_redirection()) && !is_transient {
        return Some(Retry::Never);
    }

    let delay_ms = parse_retry_after_ms(retry_after, now)?;
    Some(Retry::After { delay_ms })
}

/// Returns the delay that a response requests in `Retry-After`, or zero.
pub(crate) fn retry_after(response: &Response) -> Duration {
    let retry_after = header(response, RETRY_AFTER).unwrap_or("");
    parse_retry_after_ms(retry_after, Timestamp::now()).map_or_default(Duration::from_millis)
}

/// Returns the value of a header, unless it is absent or not ASCII.
pub(super) fn header(response: &Response, name: HeaderName) -> Option<&str> {
    response.headers().get(name)?.to_str().ok()
}

fn parse_retry_after_ms(retry_after: &str, now: Timestamp) -> Option<u64> {
    let delay_ms = match retry_after.parse::<u64>() {
        Ok(seconds) => seconds.saturating_mul(1_000),
        Err(_) => {
            // A date in the past is ignored like an invalid one, so the usual backoff applies.
            let retry_at = httpdate::parse_http_date(retry_after).ok()?;
            let retry_at = Timestamp::try_from(retry_at).ok()?;
            u64::try_from(retry_at.as_millisecond() - now.as_millisecond()).ok()?
        }
    };
    Some(delay_ms.min(RETRY_AFTER_MS_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_and_retry_after_determine_retry() {
        let now = "2015-10-21T07:27:00Z".parse().unwrap();
        let after = |delay_ms| Some(Retry::After { delay_ms });
        for (status, retry_after, expected) in [
            (503, "", None),
            (503, "120", after(120_000)),
            (429, "1", after(1_000)),
            (503, "Wed, 21 Oct 2015 07:28:00 GMT", after(60_000)),
            (503, "Wednesday, 21-Oct-15 07:28:00 GMT", after(60_000)),
            (503, "Wed Oct 21 07:28:00 2015", after(60_000)),
            (503, "Wed, 21 Oct 2015 07:26:00 GMT", None),
            (503, "99999999999999999999", None),
            (503, "9999999", after(RETRY_AFTER_MS_MAX)),
            (503, "soon", None),
            (408, "", None),
            (400, "1", Some(Retry::Never)),
            (404, "", Some(Retry::Never)),
            (302, "1", Some(Retry::Never)),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(
                retry_decision(status, 1, retry_after, now),
                expected,
                "{status} {retry_after}"
            );
        }
    }

    #[test]
    fn only_a_conflict_depends_on_the_attempt() {
        let decide = |status, attempt| retry_decision(status, attempt, "", Timestamp::UNIX_EPOCH);
        assert_eq!(decide(StatusCode::CONFLICT, 1), Some(Retry::Never));
        assert_eq!(decide(StatusCode::CONFLICT, 2), None);
        assert_eq!(decide(StatusCode::BAD_REQUEST, 2), Some(Retry::Never));
    }
}
