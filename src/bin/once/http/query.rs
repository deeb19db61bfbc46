//! What stands after the question mark.

use hyper::Uri;
use url::form_urlencoded;
use utoipa::IntoParams;

use super::response::ApiError;

/// How many are listed, if nothing else is asked for, and at most.
const LIMIT: usize = 100;
const LIMIT_MAX: usize = 1_000;

pub(super) const EMPTY_NAMESPACE: &str = "the namespace must not be empty";

/// The longest name that a page begins with, in characters.
const FROM_LENGTH_MAX: usize = 200;

/// The namespace that is meant.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[allow(dead_code, reason = "it is a description")]
pub(super) struct OfNamespace {
    /// That of --jobs or --namespace, if none is named.
    #[param(min_length = 1)]
    namespace: Option<String>,
}

/// What a client asks for.
pub(super) struct Query {
    pub(super) namespace: Option<String>,
    /// Where the page of a list begins; empty: at its first entry.
    pub(super) from: String,
    pub(super) limit: usize,
}

impl Query {
    /// Of one thing.
    pub(super) fn of_one(uri: &Uri) -> Result<Self, ApiError> {
        Self::read(uri, None)
    }

    /// Of a list. The parameter `begin` says where its page begins.
    pub(super) fn of_list(uri: &Uri, begin: &str) -> Result<Self, ApiError> {
        Self::read(uri, Some(begin))
    }

    fn read(uri: &Uri, begin: Option<&str>) -> Result<Self, ApiError> {
        let mut asked = Self {
            namespace: None,
            from: String::new(),
            limit: LIMIT,
        };
        let bad = |name: &str, message| Err(ApiError::bad(name, message));
        for (name, value) in form_urlencoded::parse(uri.query().unwrap_or("").as_bytes()) {
            let length = value.chars().count();
            match &*name {
                "namespace" if length > 0 => {
                    asked.namespace = Some(value.into_owned());
                }
                "namespace" => return bad(&name, EMPTY_NAMESPACE),
                name if Some(name) == begin && length > FROM_LENGTH_MAX => {
                    return bad(name, "the value exceeds 200 characters");
                }
                name if Some(name) == begin => asked.from = value.into_owned(),
                "limit" if begin.is_some() => match value.parse() {
                    Ok(limit @ 1..=LIMIT_MAX) => asked.limit = limit,
                    _ => return bad(&name, "limit must be an integer from 1 to 1000"),
                },
                name => return bad(name, "no such parameter"),
            }
        }
        Ok(asked)
    }

    /// The number with which the page begins, as another page has told it. Clients that know 64 bits
    /// with a sign can say it.
    pub(super) fn number(&self, begin: &str) -> Result<Option<u64>, ApiError> {
        if self.from.is_empty() {
            return Ok(None);
        }
        let number = self.from.parse().ok();
        let number = number.filter(|number| i64::try_from(*number).is_ok());
        let message = format!("{begin} must be an integer: `next` of the previous page");
        number
            .map(Some)
            .ok_or_else(|| ApiError::bad(begin, message))
    }
}
