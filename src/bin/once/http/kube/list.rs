//! Lists of tasks, in one namespace or in all, page by page.

use std::collections::BTreeMap;

use axum::extract::Path;
use axum::response::Response;
use futures::stream::{StreamExt, iter};
use hyper::HeaderMap;
use raft_once::Version;
use raft_once::admin::GroupId;
use raft_once::task::Status;
use serde_json::json;

use super::error::KubeError;
use super::options::QueryOptions;
use super::selector::{NAME, NAMESPACE, Selector};
use super::table::ResponseFormat;
use super::{KubeApi, KubeResult, UserApi, tasks, watch};

/// How many namespaces are read concurrently.
const CONCURRENT_READS: usize = 16;

/// Separates the last name in a `continue` token from the version of the first page. It sorts
/// before every character of a name, so the whole token is a valid start key for the next page.
const TOKEN_SEPARATOR: char = '\u{1}';

/// The selected tasks of one page, each with its namespace.
pub(super) struct ListPage {
    pub(super) tasks: Vec<(String, Status)>,
    /// The name after which the next page starts, as `NAMESPACE/NAME` if the list covers all
    /// namespaces. `None` on the last page.
    cursor: Option<String>,
    /// A watch from this version misses no change of the listed tasks.
    version: Version,
}

/// Lists or watches the tasks of the namespace in the path, or of all if the path has none.
pub(super) async fn list(
    UserApi(api): UserApi,
    namespace: Option<Path<String>>,
    options: QueryOptions,
    headers: HeaderMap,
) -> KubeResult {
    let namespace = namespace.map(|Path(namespace)| namespace);
    let format = ResponseFormat::negotiate(&headers, &options)?;
    if options.is_set("watch") {
        return watch::start(&api, namespace, &options, format).await;
    }

    let page = ListPage::read(&api, namespace.as_deref(), &options).await?;
    Ok(page.respond(format))
}

impl ListPage {
    pub(super) async fn read(
        api: &KubeApi,
        namespace: Option<&str>,
        options: &QueryOptions,
    ) -> Result<Self, KubeError> {
        let selector = options.selector()?;
        let limit = options.limit()?;
        let is_exact = options.is_exact_version()?;
        let client_version = options.resource_version()?;
        if client_version.is_some() {
            api.feed.catch_up(client_version).await?;
        }

        let token = options.get("continue").unwrap_or_default();
        let mut page = match namespace {
            Some(name) => Self::read_namespace(api, name, &selector, token, limit).await?,
            None => Self::read_all(api, &selector, token, limit).await?,
        };
        if is_exact && Some(page.version) > client_version {
            return Err(KubeError::expired("only the current version is kept"));
        }

        // Later pages report the version of the first, so that a watch from it also sees changes to
        // tasks that were already listed.
        let first_page = token.rsplit_once(TOKEN_SEPARATOR);
        let first_version = first_page.and_then(|(_, version)| version.parse().ok());
        let version = page.version.max(client_version.unwrap_or_default());
        page.version = first_version.map_or(version, Version::new);
        Ok(page)
    }

    async fn read_namespace(
        api: &KubeApi,
        namespace: &str,
        selector: &Selector,
        from: &str,
        limit: usize,
    ) -> Result<Self, KubeError> {
        // A selector that requires one name needs only the task at that name, and no further page.
        let name = selector.required_value(NAME);
        let (from, limit) = match name {
            Some(name) => (name.max(from), 1),
            None => (from, limit),
        };
        let page = tasks(api, namespace).page_at(from, limit).await;
        let (page, next, version) = page.map_err(|error| KubeError::from_task_error(error, ""))?;

        // The cursor is the last task that was read, even if the selector excludes it.
        let has_more = next.is_some() && name.is_none();
        let cursor = match page.last() {
            Some(last) if has_more => Some(last.name.clone()),
            _ => None,
        };

        let selected = page.into_iter();
        let selected = selected.filter(|status| selector.matches(namespace, status));
        Ok(Self {
            tasks: selected
                .map(|status| (namespace.to_owned(), status))
                .collect(),
            cursor,
            version,
        })
    }

    async fn read_all(
        api: &KubeApi,
        selector: &Selector,
        token: &str,
        limit: usize,
    ) -> Result<Self, KubeError> {
        let namespaces = api.namespaces()?;
        api.feed.catch_up(None).await?;

        // Most namespaces never have a task, and the voter's own state shows which ones do.
        let group_versions: BTreeMap<_, _> = api.feed.namespaces().await?.into_iter().collect();
        let mut names = namespaces.list().await?;

        // The token starts with `NAMESPACE/`, and no namespace has a slash in its name.
        let (first_namespace, from) = token.split_once('/').unwrap_or_default();
        names.retain(|name| {
            name.as_str() >= first_namespace
                && selector.matches_field(NAMESPACE, name)
                && group_versions.contains_key(&GroupId::of_tasks(name))
        });

        let mut merged = Self {
            tasks: Vec::new(),
            cursor: None,
            version: group_versions.values().copied().max().unwrap_or_default(),
        };

        // Namespaces are read concurrently but merged in order. The page ends at the first one that
        // has more tasks than were read, or than fit.
        let read = |name: String| async move {
            let start = if name == first_namespace { from } else { "" };
            let page = Self::read_namespace(api, &name, selector, start, limit).await?;
            Ok::<_, KubeError>((name, page))
        };
        let mut pages = iter(names).map(read).buffered(CONCURRENT_READS);
        while let Some(result) = pages.next().await {
            let (namespace, page) = result?;
            merged.tasks.extend(page.tasks);
            merged.cursor = page.cursor.map(|name| format!("{namespace}/{name}"));

            if merged.tasks.len() > limit {
                merged.tasks.truncate(limit);
                let last = merged.tasks.last();
                merged.cursor = last
                    .map(|(task_namespace, status)| format!("{task_namespace}/{}", status.name));
            }

            if merged.cursor.is_some() {
                break;
            }
        }

        Ok(merged)
    }

    pub(super) fn respond(self, format: ResponseFormat) -> Response {
        let version = self.version;
        let token = |last| format!("{last}{TOKEN_SEPARATOR}{version}");
        let metadata = json!({
            "resourceVersion": version.to_string(),
            "continue": self.cursor.map(token).unwrap_or_default(),
        });

        format.respond_with_list(metadata, &self.tasks)
    }
}
