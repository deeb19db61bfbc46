//! The dashboard's summary of a namespace. There may be thousands of jobs and tasks, so the voter
//! scans them all, counts the unhealthy ones, and returns only the start of each list.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::SystemTime;

use raft_once::internal::JobView;
use raft_once::job;
use raft_once::task::{self, Tasks};
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::description::NamespaceParam;
use super::{ApiRequest, ApiResult, ok, resource};
use crate::http::response::{ApiError, CommonErrors, Offline};

/// How many jobs are evaluated before yielding to other requests.
const JOBS_PER_YIELD: usize = 200;

/// A summary of the jobs and tasks of a namespace.
#[derive(Serialize, ToSchema)]
#[schema(as = Overview)]
#[serde(deny_unknown_fields)]
struct OverviewView {
    jobs: JobsOverview,
    tasks: TasksOverview,
}

#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct JobsOverview {
    total: usize,
    /// The number of jobs that match `find`.
    found: usize,
    /// The first matching jobs, ordered by their next run.
    first: Vec<JobView>,
    /// The job that runs next among those that can start, regardless of `find`.
    next: Option<JobView>,
    /// The number of unhealthy jobs by kind: `STUCK`, `UNREPORTED`, or the status of the last run.
    trouble: BTreeMap<&'static str, usize>,
    /// Jobs that cannot run, grouped by reason, largest group first.
    stuck: Vec<StuckJobs>,
    /// Jobs whose last run did not succeed, latest first.
    failing: Vec<JobView>,
    /// Jobs whose failure notification has not been delivered.
    unreported: Vec<JobView>,
}

/// Jobs that cannot run for the same reason.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct StuckJobs {
    note: String,
    count: usize,
    /// An example from the group.
    job: JobView,
}

#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct TasksOverview {
    total: usize,
    /// Running tasks, followed by the most recently changed ones.
    #[schema(value_type = Vec<Object>)]
    first: Vec<Value>,
    /// The number of `failed` and `abandoned` tasks.
    trouble: BTreeMap<&'static str, usize>,
    /// Failed and abandoned tasks, latest first.
    #[schema(value_type = Vec<Object>)]
    failed: Vec<Value>,
}

/// Summarize the jobs and tasks of a namespace: what is unhealthy, and what runs next.
#[utoipa::path(
    get,
    path = "/api/overview",
    operation_id = "overview",
    params(
        NamespaceParam,
        ("find" = Option<String>, Query, max_length = 200, description = "Words that every job in `first` must contain."),
        ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "The maximum length of each list."),
    ),
    responses((status = 200, description = "The summary that the dashboard displays.", body = OverviewView), CommonErrors, Offline)
)]
pub(super) async fn overview(request: ApiRequest) -> ApiResult {
    let params = request.parameters(&["namespace", "find", "limit"])?;
    let (find, limit) = (params.cursor("find")?, params.limit()?);
    let namespace = request.namespace(&params);

    let statuses = request.jobs(&params)?.list().await?;
    let mut jobs = Vec::with_capacity(statuses.len());
    for job in statuses {
        jobs.push(JobSummary::new(job));
        if jobs.len() % JOBS_PER_YIELD == 0 {
            tokio::task::yield_now().await;
        }
    }

    let tasks = Tasks::new(&request.api.network, namespace);
    let tasks = tasks.page("", usize::MAX).await;
    let (tasks, _) = tasks.map_err(ApiError::offline)?;

    ok(&OverviewView {
        jobs: summarize_jobs(jobs, find, limit),
        tasks: summarize_tasks(namespace, tasks, limit),
    })
}

/// A job's status with its expensive properties precomputed.
struct JobSummary {
    status: job::Status,
    /// The time of the next run.
    next: Option<SystemTime>,
    /// Why the job cannot run, if it is stuck.
    note: Option<String>,
    /// The state of the latest execution with a finished attempt, unless it succeeded.
    failure: Option<job::State>,
}

impl JobSummary {
    fn new(status: job::Status) -> Self {
        Self {
            next: status.next_runs(1).first().map(|next| next.at),
            note: status.note(),
            failure: status.trouble(),
            status,
        }
    }

    /// Orders jobs by their next run. Jobs that will not run come last.
    fn sort_key(&self) -> impl Ord + use<> {
        let is_paused = self.status.is_paused();
        let is_over = self.status.is_over();
        (
            is_over,
            is_paused,
            self.next.is_none(),
            self.next,
            self.status.id(),
        )
    }
}

fn summarize_jobs(mut jobs: Vec<JobSummary>, find: &str, limit: usize) -> JobsOverview {
    let view = |job: &JobSummary| job.status.view();
    jobs.sort_by_cached_key(JobSummary::sort_key);

    let mut unhealthy_counts = BTreeMap::new();
    let mut notes = BTreeMap::<&str, Vec<&JobSummary>>::new();
    for job in &jobs {
        if let Some(note) = &job.note {
            notes.entry(note).or_default().push(job);
        }

        // A job can be unhealthy in several ways, and counts once for each.
        let stuck = job.note.as_ref().map(|_| "STUCK");
        let unreported = job.status.notification_error().map(|_| "UNREPORTED");
        let last_run = job.failure.map(job::State::as_str);
        for kind in [stuck, unreported, last_run].into_iter().flatten() {
            *unhealthy_counts.entry(kind).or_default() += 1;
        }
    }

    let mut stuck: Vec<_> = notes.into_iter().collect();
    stuck.sort_by_key(|(_, group)| Reverse(group.len()));
    let stuck = stuck
        .into_iter()
        .take(limit)
        .map(|(note, group)| StuckJobs {
            note: note.into(),
            count: group.len(),
            job: view(group[0]),
        });

    let mut failing: Vec<_> = jobs.iter().filter(|job| job.failure.is_some()).collect();
    failing.sort_by_key(|job| Reverse(job.status.version()));

    let words = find.to_lowercase();
    let words: Vec<&str> = words.split_whitespace().collect();
    let is_match = |job: &&JobSummary| words.is_empty() || has_words(&view(job), &words);
    let matching: Vec<_> = jobs.iter().filter(is_match).collect();

    let will_run =
        |job: &&JobSummary| job.next.is_some() && job.note.is_none() && !job.status.is_busy();
    let is_unreported = |job: &&JobSummary| job.status.notification_error().is_some();

    JobsOverview {
        unreported: jobs
            .iter()
            .filter(is_unreported)
            .take(limit)
            .map(view)
            .collect(),
        total: jobs.len(),
        found: matching.len(),
        first: matching.into_iter().take(limit).map(view).collect(),
        next: jobs.iter().find(will_run).map(view),
        stuck: stuck.collect(),
        failing: failing.into_iter().take(limit).map(view).collect(),
        trouble: unhealthy_counts,
    }
}

fn summarize_tasks(namespace: &str, mut tasks: Vec<task::Status>, limit: usize) -> TasksOverview {
    // Running tasks come first, because `false` sorts before `true`.
    tasks.sort_by_cached_key(|task| {
        let changed_at = task
            .ended_at
            .or(task.executed_at)
            .unwrap_or(task.created_at);
        (task.state != task::State::Running, Reverse(changed_at))
    });

    let mut unhealthy_counts = BTreeMap::new();
    let mut failed = Vec::new();
    for task in &tasks {
        let kind = match task.state {
            task::State::Failed => "failed",
            task::State::Abandoned => "abandoned",
            _ => continue,
        };
        *unhealthy_counts.entry(kind).or_default() += 1;
        failed.push(task);
    }

    let view = |task: &task::Status| resource(namespace, task);
    TasksOverview {
        total: tasks.len(),
        first: tasks.iter().take(limit).map(view).collect(),
        failed: failed.into_iter().take(limit).map(view).collect(),
        trouble: unhealthy_counts,
    }
}

/// Returns whether a job contains all `words`, which must be lowercase.
fn has_words(job: &JobView, words: &[&str]) -> bool {
    let id = job.id.to_string();
    let optional_fields = [&job.name, &job.api, &job.method].into_iter().flatten();
    let texts = [&id, &job.description, &job.schedule]
        .into_iter()
        .chain(optional_fields);
    let texts = texts.chain(job.command.iter().flatten());
    let texts = texts.map(String::as_str).chain([job.state]);
    let text = texts.collect::<Vec<_>>().join(" ").to_lowercase();
    words.iter().all(|word| text.contains(word))
}
