//! Deletes one task, or all that a selector matches.

use axum::body::Bytes;
use axum::extract::Path;
use futures::stream::{StreamExt, TryStreamExt, iter};
use hyper::HeaderMap;
use raft_once::internal::{TaskClient, TaskSpec};
use raft_once::task::{State, Status};
use serde_json::json;

use super::delete_options::{DeleteRequest, DeleteTarget};
use super::error::KubeError;
use super::list::ListPage;
use super::object::uid;
use super::options::QueryOptions;
use super::selector::Selector;
use super::table::ResponseFormat;
use super::{
    GROUP, KubeApi, KubeResult, RESOURCE, UserApi, WRITE_ATTEMPTS_MAX, ok, read_task, tasks,
    with_warnings,
};

/// How many tasks of a collection are deleted concurrently, which lets them share an fsync.
const CONCURRENT_DELETIONS: usize = 32;

struct Deletion<'a> {
    api: &'a KubeApi,
    namespace: &'a str,
    request: DeleteRequest,
    selector: Selector,
}

pub(super) async fn delete(
    UserApi(api): UserApi,
    Path((namespace, name)): Path<(String, String)>,
    options: QueryOptions,
    body: Bytes,
) -> KubeResult {
    let deletion = Deletion::new(&api, &namespace, &options, &body, DeleteTarget::One)?;

    let not_found = || KubeError::not_found(&name);
    let status = read_task(&api, &namespace, &name).await?;
    let deleted = deletion.delete(status.ok_or_else(not_found)?).await?;
    let deleted = deleted.ok_or_else(not_found)?;

    let uid = uid(&namespace, &name, deleted.generation);
    let success = json!({
        "kind": "Status",
        "apiVersion": "v1",
        "metadata": {},
        "status": "Success",
        "details": { "name": name, "group": GROUP, "kind": RESOURCE, "uid": uid },
    });
    Ok(with_warnings(ok(&success), &deletion.warnings([&deleted])))
}

/// Deletes the selected tasks. The namespace controller uses this, so it also removes tasks whose
/// names cannot appear in a URL.
pub(super) async fn delete_collection(
    UserApi(api): UserApi,
    Path(namespace): Path<String>,
    options: QueryOptions,
    headers: HeaderMap,
    body: Bytes,
) -> KubeResult {
    let deletion = Deletion::new(&api, &namespace, &options, &body, DeleteTarget::Collection)?;
    let format = ResponseFormat::negotiate(&headers, &options)?;

    let mut page = ListPage::read(&api, Some(&namespace), &options).await?;
    let listed = iter(std::mem::take(&mut page.tasks));
    let deleted = listed.map(|(_, status)| deletion.delete(status));
    let deleted: Vec<_> = deleted.buffered(CONCURRENT_DELETIONS).try_collect().await?;

    let warnings = deletion.warnings(deleted.iter().flatten());
    let deleted = deleted.into_iter().flatten();
    page.tasks = deleted.map(|status| (namespace.clone(), status)).collect();
    Ok(with_warnings(page.respond(format), &warnings))
}

impl<'a> Deletion<'a> {
    fn new(
        api: &'a KubeApi,
        namespace: &'a str,
        options: &QueryOptions,
        body: &[u8],
        target: DeleteTarget,
    ) -> Result<Self, KubeError> {
        let request = DeleteRequest::parse(options, body, target)?;
        // The garbage collector would delete the very objects that the client wants to keep.
        if request.orphans_dependents && api.aggregator.is_some() {
            let message = "Forbidden: a task cannot orphan its dependents: remove their \
                       ownerReferences, then delete it without this option";
            return Err(KubeError::invalid("", "propagationPolicy", message));
        }

        Ok(Self {
            api,
            namespace,
            request,
            selector: options.selector()?,
        })
    }

    /// Deletes the task with optimistic concurrency. Returns its last state, or `None` if it no
    /// longer exists or matches.
    async fn delete(&self, mut status: Status) -> Result<Option<Status>, KubeError> {
        let name = status.name.clone();
        let tasks = tasks(self.api, self.namespace);
        let task = TaskClient::new(tasks, name.clone(), TaskSpec::default());

        for _ in 0..WRITE_ATTEMPTS_MAX {
            let uid = uid(self.namespace, &name, status.generation);
            let version = status.version.to_string();
            if !self.request.meets_preconditions(&uid, &version) {
                break;
            }
            if self.request.is_dry_run {
                return Ok(Some(status));
            }

            let result = task.delete_if_unchanged(status.version).await;
            let is_deleted = result.map_err(|error| KubeError::from_task_error(error, &name))?;
            if is_deleted {
                return Ok(Some(status));
            }

            // The task has changed since it was read. Retry only if it is still selected.
            match read_task(self.api, self.namespace, &name).await? {
                Some(current) if self.selector.matches(self.namespace, &current) => {
                    status = current;
                }
                _ => return Ok(None),
            }
        }

        Err(KubeError::conflict(&name))
    }

    /// Returns the warnings about the options, and about each deleted task that is still running.
    fn warnings<'s>(&self, deleted: impl IntoIterator<Item = &'s Status>) -> Vec<String> {
        let mut warnings = self.request.warnings.clone();
        for status in deleted {
            if status.state == State::Running {
                let name = &status.name;
                let executor = status.executor.as_deref().unwrap_or("another host");
                warnings.push(format!(
                    "{name} is still running on {executor}, and deleting the task does not stop \
                     it: two commands may run concurrently"
                ));
            }
        }
        warnings
    }
}
