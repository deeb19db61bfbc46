//! Query parameters. One without an effect causes a warning, and refuses a deletion.

use std::collections::BTreeMap;

use axum::extract::FromRequestParts;
use hyper::http::request::Parts;
use hyper::{Method, Uri};
use raft_once::Version;
use url::form_urlencoded;

use super::error::KubeFailure;
use super::feed::WatchStart;
use super::selector::{NAME, NAMESPACE, Selector};

/// The most tasks of one answer.
const LIMIT_MAX: u64 = 1_000;

/// The parameters that select the tasks of a list.
pub(super) const SELECTION: [&str; 4] = ["continue", "fieldSelector", "labelSelector", "limit"];

/// What happens to fields of a body that nobody knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Validation {
    Strict,
    Warn,
    Ignore,
}

pub(super) struct QueryOptions(BTreeMap<String, String>);

impl QueryOptions {
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name).map(String::as_str);
        value.filter(|value| !value.is_empty())
    }

    /// Iterates over the parameters that have a value.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let given = self.0.iter().filter(|(_, value)| !value.is_empty());
        given.map(|(name, value)| (name.as_str(), value.as_str()))
    }

    pub(super) fn flag(&self, name: &str) -> Option<bool> {
        self.0.get(name).map(|value| is_true(value))
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        self.flag(name) == Some(true)
    }

    pub(super) fn number(&self, name: &str) -> Result<Option<u64>, KubeFailure> {
        let number = self.get(name).map(str::parse).transpose();
        number.map_err(|_| KubeFailure::bad(format!("{name} is a number, 0 or greater")))
    }

    /// The version that the client has seen. 0 and nothing mean: any.
    pub(super) fn seen(&self) -> Result<Option<Version>, KubeFailure> {
        let seen = self.number("resourceVersion")?;
        Ok(seen.filter(|seen| *seen > 0).map(Version::new))
    }

    pub(super) fn selector(&self) -> Result<Selector, KubeFailure> {
        self.selector_over(&[NAME, NAMESPACE])
    }

    /// Parses both selectors for a resource whose selectable fields are `supported`.
    pub(super) fn selector_over(&self, supported: &[&str]) -> Result<Selector, KubeFailure> {
        let fields = self.get("fieldSelector").unwrap_or_default();
        let labels = self.get("labelSelector").unwrap_or_default();
        Selector::parse(fields, labels, supported).map_err(KubeFailure::bad)
    }

    pub(super) fn is_dry_run(&self) -> Result<bool, KubeFailure> {
        is_dry_run(self.get("dryRun"))
    }

    /// How many tasks are wanted. Without a limit: all.
    pub(super) fn limit(&self) -> Result<usize, KubeFailure> {
        let limit = self.number("limit")?.filter(|limit| *limit > 0);
        Ok(limit.map_or(usize::MAX, |limit| limit.min(LIMIT_MAX) as usize))
    }

    pub(super) fn validation(&self) -> Result<Validation, KubeFailure> {
        let value = self.one_of("fieldValidation", &["Ignore", "Strict", "Warn"])?;
        Ok(match value {
            Some("Strict") => Validation::Strict,
            Some("Ignore") => Validation::Ignore,
            _ => Validation::Warn,
        })
    }

    /// Returns the value of a parameter, which must be among those `supported`.
    pub(super) fn one_of(
        &self,
        name: &'static str,
        supported: &[&str],
    ) -> Result<Option<&str>, KubeFailure> {
        match self.get(name) {
            Some(other) if !supported.contains(&other) => {
                let supported = supported.join("\", \"");
                let why =
                    format!("Unsupported value: {other:?}: supported values: \"{supported}\"");
                Err(KubeFailure::invalid("", name, &why))
            }
            value => Ok(value),
        }
    }

    /// Returns whether a list must be of exactly the requested version.
    pub(super) fn is_exact_version(&self) -> Result<bool, KubeFailure> {
        let forbidden = |field, why| Err(KubeFailure::invalid("", field, why));
        if self.flag("sendInitialEvents").is_some() {
            return forbidden("sendInitialEvents", "Forbidden: it needs watch=true");
        }
        match self.one_of("resourceVersionMatch", &["Exact", "NotOlderThan"])? {
            Some("Exact") if self.seen()?.is_some() => Ok(true),
            Some("NotOlderThan") if self.get("resourceVersion").is_some() => Ok(false),
            Some(_) => forbidden(
                "resourceVersionMatch",
                "Forbidden: it needs a resourceVersion",
            ),
            None => Ok(false),
        }
    }

    pub(super) fn watch_start(&self) -> Result<WatchStart, KubeFailure> {
        self.one_of("resourceVersionMatch", &["NotOlderThan"])?;
        Ok(match (self.flag("sendInitialEvents"), self.seen()?) {
            (Some(true), _) | (None, None) => WatchStart::Existing,
            (_, Some(seen)) => WatchStart::After(seen),
            (Some(false), None) => WatchStart::Now,
        })
    }
}

/// Reads a boolean as Kubernetes does, which has authorized a watch or a list by the same rule.
pub(super) fn is_true(value: &str) -> bool {
    value != "0" && !value.eq_ignore_ascii_case("false")
}

/// Returns a warning for each parameter that has no effect on a request for tasks.
pub(super) fn unused(method: &Method, uri: &Uri) -> Vec<String> {
    const WRITE: [&str; 3] = ["dryRun", "fieldManager", "fieldValidation"];
    const READ: [&str; 2] = ["includeObject", "resourceVersion"];
    const LIST: [&str; 5] = [
        "allowWatchBookmarks",
        "resourceVersionMatch",
        "sendInitialEvents",
        "timeoutSeconds",
        "watch",
    ];
    let is_one_task =
        uri.path().split('/').count() == "/apis/G/V/namespaces/N/R/N".split('/').count();
    let used: &[&[&str]] = match *method {
        Method::DELETE => return Vec::new(),
        Method::PATCH => &[&WRITE, &["force"]],
        Method::POST | Method::PUT => &[&WRITE],
        _ if is_one_task => &[&READ],
        _ => &[&READ, &SELECTION, &LIST],
    };
    // The client enforces its `timeout` itself.
    let is_used = |name: &str| name == "timeout" || used.iter().any(|it| it.contains(&name));
    let pairs = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    let unused = pairs.filter(|(name, _)| !is_used(name));
    let warning = |(name, _)| format!("the parameter {name:?} has no effect on this request");
    unused.map(warning).collect()
}

/// Validates the values of `dryRun`, and returns whether there are any.
pub(super) fn is_dry_run<'a>(
    values: impl IntoIterator<Item = &'a str>,
) -> Result<bool, KubeFailure> {
    let mut values = values.into_iter().peekable();
    let is_requested = values.peek().is_some();
    match values.find(|value| *value != "All") {
        Some(other) => {
            let why = format!("Unsupported value: {other:?}: supported values: \"All\"");
            Err(KubeFailure::invalid("", "dryRun", &why))
        }
        None => Ok(is_requested),
    }
}

impl<S: Sync> FromRequestParts<S> for QueryOptions {
    type Rejection = KubeFailure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, KubeFailure> {
        let query = parts.uri.query().unwrap_or_default();
        let pairs = form_urlencoded::parse(query.as_bytes()).into_owned();
        let mut options = BTreeMap::new();
        for (name, value) in pairs {
            // Keeping either value would drop the other, which may be a selector or a dry run.
            if options.get(&name).is_some_and(|first| *first != value) {
                let why = format!("the parameter {name:?} is given twice, with different values");
                return Err(KubeFailure::bad(why));
            }
            options.insert(name, value);
        }
        Ok(Self(options))
    }
}
