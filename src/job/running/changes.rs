//! The change feed from which a worker learns about the jobs of a namespace.

use std::ops::ControlFlow;
use std::sync::Arc;

use futures::future::BoxFuture;

use crate::backoff::Backoff;
use crate::engine::node_state::RequestError;
use crate::engine::protocol::{JobsResponse, Response, StateQuery};
use crate::engine::state_machine::job::{ChangedJobs, JobRow};
use crate::id::Version;
use crate::job::client::JobsClient;
use crate::subscription::KeyWatcher;

/// The version up to which the list of changes is complete, and the changed jobs.
type JobChanges = (Version, Vec<Arc<JobRow>>);

/// Waits for jobs that have changed since version `after`.
pub(crate) fn wait_for_changes(
    client: JobsClient,
    after: Version,
) -> BoxFuture<'static, Result<JobChanges, RequestError>> {
    Box::pin(async move {
        let subscription = &*client.subscription;
        let group = client.group();
        let mut watcher = KeyWatcher::new(subscription, None);
        let mut backoff = Backoff::AFTER_TIMEOUT;

        loop {
            let query = StateQuery::JobChanges { group, after };
            let response = subscription.read_monotonic(query).await;
            let read = response.map(|response| match response {
                Response::Jobs(JobsResponse::Changes(ChangedJobs { jobs, upto }))
                    if upto > after =>
                {
                    ControlFlow::Break((upto, jobs))
                }
                _ => ControlFlow::Continue(after),
            });

            match watcher.break_or_wait(read).await {
                Ok(Some(changes)) => return Ok(changes),
                Ok(None) => {}
                // The worker outlasts a refusal, which ends if the voters change.
                Err(RequestError::Refused(_)) => {
                    subscription.network().back_off(&mut backoff).await;
                }
                Err(error) => return Err(error),
            }
        }
    })
}
