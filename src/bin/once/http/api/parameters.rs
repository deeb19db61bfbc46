//! Parses and validates the path and query parameters of `/api`. The Kubernetes API has its own
//! rules, in `kube/options.rs`.

use std::time::Duration;

use axum::extract::rejection::PathRejection;
use hyper::Uri;
use raft_once::internal::duration;
use url::form_urlencoded;

use crate::http::response::ApiError;

/// The maximum length of a map name or a client ID, in characters.
const NAME_LENGTH_MAX: usize = 200;

/// The maximum length of a key, in characters. At four bytes each, it still fits in a slot's key.
const KEY_LENGTH_MAX: usize = 255;

/// The maximum long-poll duration, in seconds. Many proxies time out after a minute.
const WAIT_S_MAX: u64 = 50;

/// Query parameters, in the order of the request.
pub(super) struct Parameters(Vec<(String, String)>);

impl Parameters {
    /// Parses the query string, rejecting parameters that are not in `allowed`.
    pub(super) fn parse(uri: &Uri, allowed: &[&str]) -> Result<Self, ApiError> {
        Self::parse_checked(uri, allowed, |_, _| Ok(()))
    }

    /// Works like [`parse`](Self::parse), but also passes each name and value to `check`, even a
    /// value that a later one replaces.
    pub(super) fn parse_checked(
        uri: &Uri,
        allowed: &[&str],
        check: impl Fn(&str, &str) -> Result<(), ApiError>,
    ) -> Result<Self, ApiError> {
        let mut params = Vec::new();
        for (name, value) in form_urlencoded::parse(uri.query().unwrap_or("").as_bytes()) {
            if !allowed.contains(&&*name) {
                return Err(ApiError::bad_request(&name, "no such parameter"));
            }
            check(&name, &value)?;
            params.push((name.into_owned(), value.into_owned()));
        }
        Ok(Self(params))
    }

    /// Works like [`parse`](Self::parse), but rejects a repeated parameter. The endpoints of
    /// earlier releases cannot use this, because they must continue to take the last value.
    pub(super) fn parse_unique(uri: &Uri, allowed: &[&str]) -> Result<Self, ApiError> {
        let params = Self::parse(uri, allowed)?;
        match allowed.iter().find(|name| params.values(name).count() > 1) {
            Some(name) => Err(ApiError::bad_request(
                name,
                format!("{name} must be given only once"),
            )),
            None => Ok(params),
        }
    }

    fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        let named = self.0.iter().filter(move |(given, _)| given == name);
        named.map(|(_, value)| value.as_str())
    }

    /// Returns the last value of a parameter.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values(name).last()
    }

    pub(super) fn namespace(&self) -> Result<Option<&str>, ApiError> {
        let namespace = self.get("namespace");
        if let Some(namespace) = namespace {
            check_namespace(namespace)?;
        }
        Ok(namespace)
    }

    /// Returns a boolean parameter, which is `false` if it is absent.
    pub(super) fn flag(&self, name: &str) -> Result<bool, ApiError> {
        let Some(value) = self.get(name) else {
            return Ok(false);
        };
        value
            .parse::<bool>()
            .map_err(|_| ApiError::bad_request(name, format!("{name} must be true or false")))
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
}

pub(super) fn check_name(field: &str, name: &str) -> Result<(), ApiError> {
    check_text(field, name, NAME_LENGTH_MAX)
}

pub(super) fn check_namespace(namespace: &str) -> Result<(), ApiError> {
    if namespace.is_empty() {
        return Err(ApiError::bad_request(
            "namespace",
            "the namespace must not be empty",
        ));
    }
    Ok(())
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
