//! Parses the query string of the job, task and listing endpoints.

use hyper::Uri;
use url::form_urlencoded;
use utoipa::IntoParams;

use super::response::ApiError;

/// The default and maximum page size.
const DEFAULT_LIMIT: usize = 100;
const LIMIT_MAX: usize = 1_000;

pub(super) const EMPTY_NAMESPACE: &str = "the namespace must not be empty";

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
        Self::parse(uri, None)
    }

    /// Parses the query of a listing whose cursor is in the parameter `cursor_param`.
    pub(super) fn for_list(uri: &Uri, cursor_param: &str) -> Result<Self, ApiError> {
        Self::parse(uri, Some(cursor_param))
    }

    fn parse(uri: &Uri, cursor_param: Option<&str>) -> Result<Self, ApiError> {
        let mut query = Self {
            namespace: None,
            cursor: String::new(),
            limit: DEFAULT_LIMIT,
        };
        let invalid = |name: &str, message| Err(ApiError::bad_request(name, message));
        for (name, value) in form_urlencoded::parse(uri.query().unwrap_or("").as_bytes()) {
            let length = value.chars().count();
            match &*name {
                "namespace" if length > 0 => {
                    query.namespace = Some(value.into_owned());
                }
                "namespace" => return invalid(&name, EMPTY_NAMESPACE),
                name if Some(name) == cursor_param && length > CURSOR_LENGTH_MAX => {
                    return invalid(name, "the value exceeds 200 characters");
                }
                name if Some(name) == cursor_param => query.cursor = value.into_owned(),
                "limit" if cursor_param.is_some() => match value.parse() {
                    Ok(limit @ 1..=LIMIT_MAX) => query.limit = limit,
                    _ => return invalid(&name, "limit must be an integer from 1 to 1000"),
                },
                name => return invalid(name, "no such parameter"),
            }
        }
        Ok(query)
    }

    /// Parses the cursor as a number. It must fit in an `i64`, the type that generated clients use.
    pub(super) fn numeric_cursor(&self, cursor_param: &str) -> Result<Option<u64>, ApiError> {
        if self.cursor.is_empty() {
            return Ok(None);
        }
        let number = self.cursor.parse().ok();
        let number = number.filter(|number| i64::try_from(*number).is_ok());
        let message = format!("{cursor_param} must be an integer: `next` of the previous page");
        number
            .map(Some)
            .ok_or_else(|| ApiError::bad_request(cursor_param, message))
    }
}
