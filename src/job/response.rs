//! What an HTTP answer that is no success says: why, and when to call again.

use std::time::Duration;

use jiff::Timestamp;
use jiff::fmt::{rfc2822, strtime};
use jiff::tz::TimeZone;
use reqwest::header::{CONTENT_TYPE, RETRY_AFTER};
use reqwest::{Response, StatusCode};
use tokio::time::{Instant, timeout, timeout_at};

use super::outcome::{EndedExecution, Tail};
use crate::engine::state_machine::job::Retry;
use crate::engine::state_machine::task::Outcome;

/// How much is read of a response, in bytes, and for how long.
const RESPONSE_BYTES_MAX: usize = 64 * 1024;
const RESPONSE_WITHIN: Duration = Duration::from_secs(5);

/// The longest pause that a server can ask for, in milliseconds: a day.
const PAUSE_MS_MAX: u64 = 24 * 60 * 60 * 1_000;

/// What the answer says beside its status. `reason` says what the status means for the call.
pub(super) async fn failed(response: Response, reason: String) -> EndedExecution {
    let status = response.status();
    let header = |name| {
        let value = response.headers().get(name);
        value
            .and_then(|value| value.to_str().ok())
            .unwrap_or("")
            .to_owned()
    };
    let (pause, kind) = (header(RETRY_AFTER), header(CONTENT_TYPE));
    let body = read(response).await;
    let body = if kind.contains("html") {
        without_tags(&body)
    } else {
        body
    };
    EndedExecution {
        retry: retry(status, &pause, Timestamp::now()),
        ..EndedExecution::failed(reason).saying(&body)
    }
}

/// What an answer of success says. It is read to its end, because some servers stop their work when
/// nobody listens. If that takes too long, it has succeeded all the same.
pub(super) async fn succeeded(mut response: Response, until: Instant) -> EndedExecution {
    let kind = response.headers().get(CONTENT_TYPE);
    let kind = kind.and_then(|kind| kind.to_str().ok()).unwrap_or("text");
    let is_text = ["text", "json", "xml"]
        .iter()
        .any(|text| kind.contains(text));
    let is_html = kind.contains("html");
    let mut tail = Tail::default();
    let listen = async {
        while let Ok(Some(chunk)) = response.chunk().await {
            if is_text {
                tail.push(&chunk);
            }
        }
    };
    let _ = timeout_at(until, listen).await;
    let ended = EndedExecution::from(Outcome::SUCCESS);
    if is_html {
        ended.saying(&without_tags(tail.as_bytes()))
    } else {
        ended.saying(tail.as_bytes())
    }
}

/// Reads what is there soon enough, and is not too long.
async fn read(mut response: Response) -> Vec<u8> {
    let mut body = Vec::new();
    let reading = async {
        while body.len() < RESPONSE_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend_from_slice(&chunk);
        }
    };
    // What has arrived by then is enough.
    let _ = timeout(RESPONSE_WITHIN, reading).await;
    body
}

/// When to call again, if that is not as usual. A call that the server calls wrong stays wrong, and
/// a redirect that was not followed stays where it is.
fn retry(status: StatusCode, pause: &str, now: Timestamp) -> Option<Retry> {
    let is_for_now = matches!(
        status,
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_EARLY | StatusCode::TOO_MANY_REQUESTS
    );
    if (status.is_client_error() || status.is_redirection()) && !is_for_now {
        return Some(Retry::Never);
    }
    let pause_ms = pause_ms(pause, now)?;
    Some(Retry::After { pause_ms })
}

/// Returns the pause that a response asks for in `Retry-After`, or zero.
pub(super) fn retry_after(response: &Response) -> Duration {
    let header = response.headers().get(RETRY_AFTER);
    let pause = header.and_then(|value| pause_ms(value.to_str().ok()?, Timestamp::now()));
    Duration::from_millis(pause.unwrap_or(0))
}

fn pause_ms(retry_after: &str, now: Timestamp) -> Option<u64> {
    let pause_ms = match retry_after.parse::<u64>() {
        Ok(seconds) => seconds.saturating_mul(1_000),
        Err(_) => u64::try_from(date(retry_after)?.as_millisecond() - now.as_millisecond()).ok()?,
    };
    Some(pause_ms.min(PAUSE_MS_MAX))
}

/// The three forms of RFC 9110, section 5.6.7.
fn date(text: &str) -> Option<Timestamp> {
    let old_forms = ["%A, %d-%b-%y %H:%M:%S GMT", "%a %b %e %H:%M:%S %Y"];
    let old = || {
        let mut parsed = old_forms.iter().map(|form| strtime::parse(form, text));
        let at = parsed.find_map(Result::ok)?.to_datetime().ok()?;
        TimeZone::UTC.to_timestamp(at).ok()
    };
    rfc2822::parse(text).map_or_else(|_| old(), |at| Some(at.timestamp()))
}

fn without_tags(html: &[u8]) -> Vec<u8> {
    let mut is_tag = false;
    let text = html.iter().map(|byte| {
        is_tag |= *byte == b'<';
        let shown = if is_tag { b' ' } else { *byte };
        is_tag &= *byte != b'>';
        shown
    });
    text.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_says_when_to_call_again_or_never() {
        let now = "2015-10-21T07:27:00Z".parse().unwrap();
        let after = |pause_ms| Some(Retry::After { pause_ms });
        for (status, pause, expected) in [
            (503, "", None),
            (503, "120", after(120_000)),
            (429, "1", after(1_000)),
            (503, "Wed, 21 Oct 2015 07:28:00 GMT", after(60_000)),
            (503, "Wednesday, 21-Oct-15 07:28:00 GMT", after(60_000)),
            (503, "Wed Oct 21 07:28:00 2015", after(60_000)),
            (503, "Wed, 21 Oct 2015 07:26:00 GMT", None),
            (503, "99999999999999999999", None),
            (503, "9999999", after(PAUSE_MS_MAX)),
            (503, "soon", None),
            (408, "", None),
            (400, "1", Some(Retry::Never)),
            (404, "", Some(Retry::Never)),
            (302, "1", Some(Retry::Never)),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(retry(status, pause, now), expected, "{status} {pause}");
        }
    }

    #[test]
    fn page_of_an_error_is_shown_without_its_tags() {
        let page = b"<html><h1>503 Unavailable</h1><hr>nginx</html>";
        let ended = EndedExecution::failed("x").saying(&without_tags(page));
        assert_eq!(ended.said, "503 Unavailable nginx");
    }
}
