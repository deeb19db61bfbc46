//! Kubernetes query parameters. A parameter that has no effect causes a warning, or an error in a
//! deletion.

use std::collections::BTreeMap;

use axum::extract::FromRequestParts;
use hyper::http::request::Parts;
use hyper::{Method, Uri};
use raft_once::Version;
use url::form_urlencoded;

use super::error::KubeError;
use super::feed::WatchStart;
use super::selector::{NAME, NAMESPACE, Selector};

/// The maximum page size.
const LIMIT_MAX: u64 = 1_000;

/// The parameters that select the tasks of a list.
pub(super) const SELECTION_PARAMETERS: [&str; 4] =
    ["continue", "fieldSelector", "labelSelector", "limit"];

/// How unknown fields in a body are handled (`fieldValidation`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Validation {
    Strict,
    Warn,
    Ignore,
}

/// Extractor for the query parameters of a request.
pub(super) struct QueryOptions(BTreeMap<String, String>);

impl QueryOptions {
    /// Returns the value of a parameter. An empty value counts as absent.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name).map(String::as_str);
        value.filter(|value| !value.is_empty())
    }

    /// Iterates over the parameters that have a value.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let present = self.0.iter().filter(|(_, value)| !value.is_empty());
        present.map(|(name, value)| (name.as_str(), value.as_str()))
    }

    pub(super) fn flag(&self, name: &str) -> Option<bool> {
        self.0.get(name).map(|value| is_true(value))
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        self.flag(name) == Some(true)
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<u64>, KubeError> {
        let number = self.get(name).map(str::parse).transpose();
        number.map_err(|_| KubeError::bad_request(format!("{name} must be a non-negative integer")))
    }

    /// Returns the client's `resourceVersion`, or `None` if it is absent or 0, which both mean any
    /// version.
    pub(super) fn resource_version(&self) -> Result<Option<Version>, KubeError> {
        let version = self.number("resourceVersion")?;
        Ok(version.filter(|version| *version > 0).map(Version::new))
    }

    pub(super) fn selector(&self) -> Result<Selector, KubeError> {
        self.selector_with_fields(&[NAME, NAMESPACE])
    }

    /// Parses both selectors for a resource whose selectable fields are `supported`.
    pub(super) fn selector_with_fields(&self, supported: &[&str]) -> Result<Selector, KubeError> {
        let fields = self.get("fieldSelector").unwrap_or_default();
        let labels = self.get("labelSelector").unwrap_or_default();
        Selector::parse(fields, labels, supported).map_err(KubeError::bad_request)
    }

    pub(super) fn is_dry_run(&self) -> Result<bool, KubeError> {
        Ok(self.one_of("dryRun", &["All"])?.is_some())
    }

    /// Returns the page size, which is unbounded without a `limit`.
    pub(super) fn limit(&self) -> Result<usize, KubeError> {
        let limit = self.number("limit")?.filter(|limit| *limit > 0);
        Ok(limit.map_or(usize::MAX, |limit| limit.min(LIMIT_MAX) as usize))
    }

    pub(super) fn validation(&self) -> Result<Validation, KubeError> {
        let value = self.one_of("fieldValidation", &["Ignore", "Strict", "Warn"])?;
        Ok(match value {
            Some("Strict") => Validation::Strict,
            Some("Ignore") => Validation::Ignore,
            _ => Validation::Warn,
        })
    }

    /// Returns the value of a parameter, which must be among those `supported`.
    pub(super) fn one_of(&self, name: &str, supported: &[&str]) -> Result<Option<&str>, KubeError> {
        match self.get(name) {
            Some(other) if !supported.contains(&other) => {
                Err(KubeError::unsupported(name, other, supported))
            }
            value => Ok(value),
        }
    }

    /// Returns whether a list must be of exactly the requested version.
    pub(super) fn is_exact_version(&self) -> Result<bool, KubeError> {
        let forbidden = |field, message| Err(KubeError::invalid("", field, message));
        if self.flag("sendInitialEvents").is_some() {
            return forbidden("sendInitialEvents", "Forbidden: it needs watch=true");
        }

        match self.one_of("resourceVersionMatch", &["Exact", "NotOlderThan"])? {
            Some("Exact") if self.resource_version()?.is_some() => Ok(true),
            Some("NotOlderThan") if self.get("resourceVersion").is_some() => Ok(false),
            Some(_) => forbidden(
                "resourceVersionMatch",
                "Forbidden: it needs a resourceVersion",
            ),
            None => Ok(false),
        }
    }

    pub(super) fn watch_start(&self) -> Result<WatchStart, KubeError> {
        self.one_of("resourceVersionMatch", &["NotOlderThan"])?;

        let send_initial_events = self.flag("sendInitialEvents");
        let start = match (send_initial_events, self.resource_version()?) {
            (Some(true), _) | (None, None) => WatchStart::Existing,
            (_, Some(version)) => WatchStart::After(version),
            (Some(false), None) => WatchStart::Now,
        };
        Ok(start)
    }
}

/// Parses a boolean as Kubernetes does. The two must agree, because the API server uses `watch` to
/// decide whether to authorize a watch or a list.
pub(super) fn is_true(value: &str) -> bool {
    value != "0" && !value.eq_ignore_ascii_case("false")
}

/// Returns a warning for each parameter that has no effect on a request for tasks.
pub(super) fn unused_parameter_warnings(method: &Method, uri: &Uri) -> Vec<String> {
    const WRITE: [&str; 3] = ["dryRun", "fieldManager", "fieldValidation"];
    const READ: [&str; 2] = ["includeObject", "resourceVersion"];
    const LIST: [&str; 5] = [
        "allowWatchBookmarks",
        "resourceVersionMatch",
        "sendInitialEvents",
        "timeoutSeconds",
        "watch",
    ];

    // The path of a single task has one more segment than that of a namespace's list.
    let is_single_task =
        uri.path().split('/').count() == "/apis/G/V/namespaces/N/R/N".split('/').count();
    let used: &[&[&str]] = match *method {
        // A deletion refuses unknown parameters instead, in `delete_options.rs`.
        Method::DELETE => return Vec::new(),
        Method::PATCH => &[&WRITE, &["force"]],
        Method::POST | Method::PUT => &[&WRITE],
        _ if is_single_task => &[&READ],
        _ => &[&READ, &SELECTION_PARAMETERS, &LIST],
    };

    // The client enforces its `timeout` itself.
    let is_used = |name: &str| name == "timeout" || used.iter().any(|names| names.contains(&name));
    let pairs = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let unused = pairs.filter(|(name, _)| !is_used(name));
    let warning = |(name, _)| format!("the parameter {name:?} has no effect on this request");
    unused.map(warning).collect()
}

impl<S: Sync> FromRequestParts<S> for QueryOptions {
    type Rejection = KubeError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, KubeError> {
        let query = parts.uri.query().unwrap_or_default();
        let pairs = form_urlencoded::parse(query.as_bytes()).into_owned();

        let mut options = BTreeMap::new();
        for (name, value) in pairs {
            // Keeping either value would drop the other, which may be a selector or a dry run.
            if options.get(&name).is_some_and(|first| *first != value) {
                let message =
                    format!("the parameter {name:?} is given twice, with different values");
                return Err(KubeError::bad_request(message));
            }
            options.insert(name, value);
        }
        Ok(Self(options))
    }
}
