//! The namespace and the page that a request for jobs, tasks or a listing selects.

use hyper::Uri;
use utoipa::IntoParams;

use super::parameters::{Parameters, check_namespace};
use crate::http::response::ApiError;

/// The default and maximum page size.
const DEFAULT_LIMIT: usize = 100;
const LIMIT_MAX: usize = 1_000;

/// The maximum length of a page cursor, in characters.
const CURSOR_LENGTH_MAX: usize = 200;

/// The `namespace` query parameter.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[allow(dead_code, reason = "only describes the API for OpenAPI")]
pub(super) struct NamespaceParam {
    /// Defaults to the voter's --jobs or --namespace.
    #[param(min_length = 1)]
    namespace: Option<String>,
}

/// The parsed query string.
pub(super) struct Query {
    pub(super) namespace: Option<String>,
    /// The page cursor, which is empty for the first page. For the overview, it holds the search
    /// words.
    pub(super) cursor: String,
    pub(super) limit: usize,
}

impl Query {
    /// Parses the query of a request for a single item.
    pub(super) fn for_item(uri: &Uri) -> Result<Self, ApiError> {
        Self::parse(uri, &["namespace"], "")
    }

    /// Parses the query of a listing whose cursor is in the parameter `cursor_param`.
    pub(super) fn for_list(uri: &Uri, cursor_param: &str) -> Result<Self, ApiError> {
        Self::parse(uri, &["namespace", "limit", cursor_param], cursor_param)
    }

    fn parse(uri: &Uri, allowed: &[&str], cursor_param: &str) -> Result<Self, ApiError> {
        let params = Parameters::parse_checked(uri, allowed, |name, value| match name {
            "namespace" => check_namespace(value),
            "limit" => {
                parse_limit(value)?;
                Ok(())
            }
            _ if value.chars().count() <= CURSOR_LENGTH_MAX => Ok(()),
            _ => Err(ApiError::bad_request(
                name,
                "the value exceeds 200 characters",
            )),
        })?;

        let limit = match params.get("limit") {
            Some(text) => parse_limit(text)?,
            None => DEFAULT_LIMIT,
        };
        Ok(Self {
            namespace: params.get("namespace").map(Into::into),
            cursor: params.get(cursor_param).unwrap_or_default().into(),
            limit,
        })
    }

    /// Parses the cursor as a number. It must fit in an `i64`, the type that generated clients use.
    pub(super) fn numeric_cursor(&self, cursor_param: &str) -> Result<Option<u64>, ApiError> {
        if self.cursor.is_empty() {
            return Ok(None);
        }

        match self.cursor.parse::<u64>() {
            Ok(number) if i64::try_from(number).is_ok() => Ok(Some(number)),
            _ => {
                let message =
                    format!("{cursor_param} must be an integer: `next` of the previous page");
                Err(ApiError::bad_request(cursor_param, message))
            }
        }
    }
}

fn parse_limit(text: &str) -> Result<usize, ApiError> {
    let limit = text
        .parse()
        .ok()
        .filter(|limit| (1..=LIMIT_MAX).contains(limit));
    limit.ok_or_else(|| ApiError::bad_request("limit", "limit must be an integer from 1 to 1000"))
}
