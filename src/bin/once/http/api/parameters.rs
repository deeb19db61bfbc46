//! Parses and validates the path and query parameters of `/api`. The Kubernetes API has its own
//! rules, in `kube/options.rs`.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::rejection::PathRejection;
use hyper::Uri;
use raft_once::Version;
use raft_once::internal::duration;
use url::form_urlencoded;

use crate::http::response::ApiError;

/// The maximum length of a map name or a client ID, in characters.
const NAME_LENGTH_MAX: usize = 200;

/// The maximum length of a key, in characters. At four bytes each, it still fits in a slot's key.
const KEY_LENGTH_MAX: usize = 255;

/// The maximum long-poll duration, in seconds. Many proxies time out after a minute.
const WAIT_S_MAX: u64 = 50;

/// The default and maximum page size.
const DEFAULT_LIMIT: usize = 100;
const LIMIT_MAX: usize = 1_000;

/// The maximum length of a page cursor, in characters.
const CURSOR_LENGTH_MAX: usize = 200;

/// The query parameters of a request.
pub(super) struct Parameters(BTreeMap<String, String>);

impl Parameters {
    /// Parses the query string, rejecting parameters that are repeated or not in `allowed`.
    pub(super) fn parse(uri: &Uri, allowed: &[&str]) -> Result<Self, ApiError> {
        let mut params = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(uri.query().unwrap_or("").as_bytes()) {
            let refuse = |message: &str| Err(ApiError::bad_request(&name, message));
            if !allowed.contains(&&*name) {
                return refuse("no such parameter");
            }
            if name == "namespace" && value.is_empty() {
                return refuse("the namespace must not be empty");
            }
            if params.insert(name.to_string(), value.into()).is_some() {
                return refuse(&format!("{name} must be given only once"));
            }
        }
        Ok(Self(params))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns a boolean parameter.
    pub(super) fn flag(&self, name: &str) -> Result<Option<bool>, ApiError> {
        let flag = self.get(name).map(str::parse).transpose();
        flag.map_err(|_| ApiError::bad_request(name, format!("{name} must be true or false")))
    }

    /// Returns a parameter whose value must be a valid name or client ID.
    pub(super) fn name(&self, name: &str) -> Result<Option<&str>, ApiError> {
        let value = self.get(name);
        if let Some(value) = value {
            check_name(name, value)?;
        }
        Ok(value)
    }

    pub(super) fn duration(&self, name: &str) -> Result<Option<Duration>, ApiError> {
        let parsed = self.get(name).map(duration::parse).transpose();
        parsed.map_err(|message| ApiError::bad_request(name, message))
    }

    /// Returns the requested long-poll duration.
    pub(super) fn wait(&self) -> Result<Option<Duration>, ApiError> {
        let wait = self.duration("wait")?;
        if wait.is_some_and(|wait| wait > Duration::from_secs(WAIT_S_MAX)) {
            let message =
                format!("wait must be at most {WAIT_S_MAX}s: repeat the request to wait longer");
            return Err(ApiError::bad_request("wait", message));
        }
        Ok(wait)
    }

    /// Returns the page size.
    pub(super) fn limit(&self) -> Result<usize, ApiError> {
        match self.get("limit").map(str::parse) {
            None => Ok(DEFAULT_LIMIT),
            Some(Ok(limit @ 1..=LIMIT_MAX)) => Ok(limit),
            Some(_) => {
                let message = "limit must be an integer from 1 to 1000";
                Err(ApiError::bad_request("limit", message))
            }
        }
    }

    /// Returns a page cursor or search words, which are empty if the parameter is absent.
    pub(super) fn cursor(&self, name: &str) -> Result<&str, ApiError> {
        let cursor = self.get(name).unwrap_or_default();
        if cursor.chars().count() > CURSOR_LENGTH_MAX {
            return Err(ApiError::bad_request(
                name,
                "the value exceeds 200 characters",
            ));
        }
        Ok(cursor)
    }

    /// Parses a page cursor as a version. It must fit in an `i64`, the type that generated clients
    /// use.
    pub(super) fn version_cursor(&self, name: &str) -> Result<Option<Version>, ApiError> {
        let cursor = self.cursor(name)?;
        if cursor.is_empty() {
            return Ok(None);
        }

        match cursor.parse::<u64>() {
            Ok(number) if i64::try_from(number).is_ok() => Ok(Some(Version::new(number))),
            _ => {
                let message = format!("{name} must be an integer: `next` of the previous page");
                Err(ApiError::bad_request(name, message))
            }
        }
    }
}

pub(super) fn check_name(field: &str, name: &str) -> Result<(), ApiError> {
    check_text(field, name, NAME_LENGTH_MAX)
}

pub(super) fn check_key(key: &str) -> Result<(), ApiError> {
    check_text("key", key, KEY_LENGTH_MAX)
}

fn check_text(field: &str, text: &str, length_max: usize) -> Result<(), ApiError> {
    let has_valid_length = (1..=length_max).contains(&text.chars().count());
    if has_valid_length && !text.chars().any(char::is_control) {
        Ok(())
    } else {
        let message =
            format!("{field} must have 1 to {length_max} characters and no control characters");
        Err(ApiError::bad_request(field, message))
    }
}

impl From<PathRejection> for ApiError {
    fn from(_: PathRejection) -> Self {
        Self::bad_request(
            "",
            "names in a path must be valid UTF-8, with %2F for a slash",
        )
    }
}
