//! The URL of a failure webhook. It is a credential, because Slack's contains the token, so it is
//! masked like a header value and can be kept in a file on the workers.

use std::path::Path;

use url::Url;

use super::headers::{self, MASK};
use super::new_job::{OnFailure, WebhookUrl};
use crate::engine::state_machine::job::{Action, URL_FROM_FILE};

/// Validates the URL of a call or of a webhook.
pub(super) fn check_url(url: &str) -> Result<(), String> {
    // This parser silently drops these characters, but another might interpret them.
    if url.chars().any(|c| c.is_control() || c.is_whitespace()) {
        return Err("the URL must not contain spaces or line breaks".into());
    }

    let parsed = Url::parse(url).map_err(|error| format!("invalid URL: {error}"))?;
    let scheme = parsed.scheme();
    if !matches!(scheme, "http" | "https") {
        return Err(format!("cannot call {scheme:?}: use http or https"));
    }
    if !parsed.username().is_empty() || parsed.password().is_some() {
        return Err(
            "the URL must not contain a user or password: use the Authorization header".into(),
        );
    }
    Ok(())
}

/// Validates the URL and returns it in its stored form.
pub(super) fn to_stored(webhook: WebhookUrl) -> Result<String, String> {
    match webhook {
        WebhookUrl::File { file } if headers::is_valid_file_name(&file) => {
            Ok(format!("{URL_FROM_FILE}{file}"))
        }
        WebhookUrl::File { .. } => Err(headers::INVALID_FILE_NAME.into()),
        WebhookUrl::Text(url) if url == mask(&url) => {
            Err("this URL is masked: write the full URL".into())
        }
        WebhookUrl::Text(url) => check_url(&url).map(|()| url),
    }
}

/// Returns the URL to call. An error never contains it.
pub(super) fn resolve(stored: &str, secrets: Option<&Path>) -> Result<String, String> {
    match stored.strip_prefix(URL_FROM_FILE) {
        Some(file) => headers::read_secret("the URL", file, secrets),
        None => Ok(stored.into()),
    }
}

/// Returns an `onFailure` without its credentials.
pub(super) fn masked(action: &Action) -> OnFailure {
    match action {
        Action::Call(call) => OnFailure {
            api: Some(match call.url.strip_prefix(URL_FROM_FILE) {
                Some(file) => WebhookUrl::File { file: file.into() },
                None => WebhookUrl::Text(mask(&call.url)),
            }),
            method: Some(call.method.clone()),
            headers: Some(call.headers.iter().map(headers::masked).collect()),
            command: None,
        },
        Action::Command(argv) => OnFailure {
            command: Some(argv.clone()),
            ..OnFailure::default()
        },
    }
}

fn mask(url: &str) -> String {
    match Url::parse(url) {
        Ok(url) => format!("{}/{MASK}", url.origin().ascii_serialization()),
        Err(_) => MASK.into(),
    }
}
