//! What programs name: in a path, and after the question mark.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::rejection::PathRejection;
use hyper::Uri;
use raft_once::internal::job::duration;
use url::form_urlencoded;

use super::query::EMPTY_NAMESPACE;
use super::response::ApiError;

/// The longest name of a map or a key, and the longest id of a program, in characters.
const NAME_LENGTH_MAX: usize = 200;

/// The longest wait, in seconds: many proxies end a request after a minute.
const WAIT_S_MAX: u64 = 50;

/// Behind the question mark, by name.
pub(super) struct Parameters(BTreeMap<String, String>);

impl Parameters {
    /// Refuses names that are not `known`.
    pub(super) fn read(uri: &Uri, known: &[&str]) -> Result<Self, ApiError> {
        let mut all = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(uri.query().unwrap_or("").as_bytes()) {
            if !known.contains(&&*name) {
                return Err(ApiError::bad(&name, "no such parameter"));
            }
            all.insert(name.into_owned(), value.into_owned());
        }
        Ok(Self(all))
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn namespace(&self) -> Result<Option<&str>, ApiError> {
        match self.get("namespace") {
            Some("") => Err(ApiError::bad("namespace", EMPTY_NAMESPACE)),
            named => Ok(named),
        }
    }

    pub(super) fn flag(&self, name: &str) -> Result<bool, ApiError> {
        let invalid = |_| ApiError::bad(name, format!("{name} must be true or false"));
        self.get(name)
            .map_or(Ok(false), str::parse)
            .map_err(invalid)
    }

    /// A name that the client has chosen.
    pub(super) fn name(&self, name: &str) -> Result<Option<&str>, ApiError> {
        let chosen = self.get(name);
        chosen.map_or(Ok(()), |chosen| check_name(name, chosen))?;
        Ok(chosen)
    }

    pub(super) fn duration(&self, name: &str) -> Result<Option<Duration>, ApiError> {
        let parsed = self.get(name).map(duration::parse).transpose();
        parsed.map_err(|message| ApiError::bad(name, message))
    }

    /// How long the client waits.
    pub(super) fn wait(&self) -> Result<Option<Duration>, ApiError> {
        let wait = self.duration("wait")?;
        if wait.is_some_and(|wait| wait > Duration::from_secs(WAIT_S_MAX)) {
            let message = format!("a request waits {WAIT_S_MAX}s at most: ask again then");
            return Err(ApiError::bad("wait", message));
        }
        Ok(wait)
    }
}

pub(super) fn check_name(field: &str, name: &str) -> Result<(), ApiError> {
    let is_short = (1..=NAME_LENGTH_MAX).contains(&name.chars().count());
    if is_short && !name.chars().any(char::is_control) {
        Ok(())
    } else {
        let message = format!(
            "{field} must have 1 to {NAME_LENGTH_MAX} characters and no control characters"
        );
        Err(ApiError::bad(field, message))
    }
}

impl From<PathRejection> for ApiError {
    fn from(_: PathRejection) -> Self {
        Self::bad("", "the names in a path are UTF-8, with %2F for a slash")
    }
}
