//! The changes of a namespace's jobs, as a worker reads them.

use std::ops::ControlFlow;
use std::sync::Arc;

use futures::future::BoxFuture;

use super::leader::JobsLeader;
use crate::engine::client::NoAnswer;
use crate::engine::protocol::{JobsAnswer, Response, StateQuery};
use crate::engine::state_machine::job::{self, JobRow};
use crate::id::Version;
use crate::subscription::PlaceWatcher;

/// The version up to which the list of changes is complete, and the changed jobs.
type JobChanges = (Version, Vec<Arc<JobRow>>);

/// Waits for jobs that have changed since version `after`.
pub(super) fn changes(
    leader: JobsLeader,
    after: Version,
) -> BoxFuture<'static, Result<JobChanges, NoAnswer>> {
    Box::pin(async move {
        let (hold, group) = (&*leader.hold, leader.group());
        let mut watcher = PlaceWatcher::new(hold, None);
        loop {
            let query = StateQuery::JobChanges { group, after };
            let read = hold.read_seen(query).await.map(|answer| match answer {
                Response::Jobs(JobsAnswer::Changes(job::ChangedJobs { jobs, upto }))
                    if upto > after =>
                {
                    ControlFlow::Break((upto, jobs))
                }
                _ => ControlFlow::Continue(after),
            });
            if let Some(changes) = watcher.found(read).await? {
                return Ok(changes);
            }
        }
    })
}
