//! What the page shows of a namespace. The voter looks at all jobs and tasks, counts what is wrong,
//! and tells of the first ones only: there may be thousands.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::SystemTime;

use axum::extract::{Extension, State};
use hyper::Uri;
use raft_once::Permission;
use raft_once::internal::job::view::JobView;
use raft_once::job::{self, Jobs};
use raft_once::task::{self, Tasks};
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

use super::api::{Api, ApiResult, ok, resource};
use super::permissions::Rights;
use super::query::{OfNamespace, Query};
use super::response::{Always, ApiError, Offline};

/// How many jobs are looked at in a row. Other requests are answered in between.
const LOOKED_AT_ONCE: usize = 200;

/// All jobs and tasks of a namespace, at a glance.
#[derive(Serialize, ToSchema)]
#[schema(as = Overview)]
#[serde(deny_unknown_fields)]
pub(super) struct OverviewView {
    jobs: JobsOverview,
    tasks: TasksOverview,
}

#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct JobsOverview {
    total: usize,
    /// How many have the words of `find`.
    found: usize,
    /// The first of these: the next run comes first.
    first: Vec<JobView>,
    /// The job that runs next, of all.
    next: Option<JobView>,
    /// How many jobs are in trouble: `STUCK`, `UNREPORTED`, or as their last run.
    trouble: BTreeMap<&'static str, usize>,
    /// What most jobs wait for that do not run.
    stuck: Vec<StuckJobs>,
    /// Jobs whose last run went wrong, the latest first.
    failing: Vec<JobView>,
    /// Jobs whose failure notification has not been delivered.
    unreported: Vec<JobView>,
}

/// Jobs that do not run, all for the same reason.
#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct StuckJobs {
    note: String,
    count: usize,
    /// One of them.
    job: JobView,
}

#[derive(Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct TasksOverview {
    total: usize,
    /// Those that run, and then the latest.
    #[schema(value_type = Vec<Object>)]
    first: Vec<Value>,
    /// How many tasks have `failed`, or are `abandoned`.
    trouble: BTreeMap<&'static str, usize>,
    /// Some of these, the latest first.
    #[schema(value_type = Vec<Object>)]
    failed: Vec<Value>,
}

/// All jobs and tasks of a namespace, at a glance: what is wrong, and what runs next.
#[utoipa::path(
    get,
    path = "/api/overview",
    operation_id = "overview",
    params(
        OfNamespace,
        ("find" = Option<String>, Query, max_length = 200, description = "Words that the first jobs have."),
        ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000, description = "The longest list."),
    ),
    responses((status = 200, description = "What the page shows.", body = OverviewView), Always, Offline)
)]
pub(super) async fn overview(
    State(api): State<Arc<Api>>,
    Extension(rights): Extension<Rights>,
    uri: Uri,
) -> ApiResult {
    let asked = Query::of_list(&uri, "find")?;
    let namespace = api.namespace(&asked.namespace);
    let handle = Jobs::new(&api.network, namespace);
    rights.check(Permission::Admin, handle.group_id())?;
    let all = handle.list().await?;
    let mut jobs = Vec::with_capacity(all.len());
    for job in all {
        jobs.push(SeenJob::of(job));
        if jobs.len() % LOOKED_AT_ONCE == 0 {
            tokio::task::yield_now().await;
        }
    }
    let tasks = Tasks::new(&api.network, namespace);
    let tasks = tasks.page("", usize::MAX).await;
    let (tasks, _) = tasks.map_err(ApiError::offline)?;
    ok(&OverviewView {
        jobs: of_jobs(jobs, &asked.from, asked.limit),
        tasks: of_tasks(namespace, tasks, asked.limit),
    })
}

/// A job, and what takes long to find out.
struct SeenJob {
    status: job::Status,
    next: Option<SystemTime>,
    note: Option<String>,
    trouble: Option<job::State>,
}

impl SeenJob {
    fn of(status: job::Status) -> Self {
        Self {
            next: status.next_runs(1).first().map(|next| next.at),
            note: status.note(),
            trouble: status.trouble(),
            status,
        }
    }

    /// Jobs that will not run come last.
    fn place(&self) -> impl Ord + use<> {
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

fn of_jobs(mut jobs: Vec<SeenJob>, find: &str, limit: usize) -> JobsOverview {
    let view = |job: &SeenJob| job.status.view();
    let (mut trouble, mut notes) = (BTreeMap::new(), BTreeMap::<&str, Vec<&SeenJob>>::new());
    jobs.sort_by_cached_key(SeenJob::place);
    for job in &jobs {
        if let Some(note) = &job.note {
            notes.entry(note).or_default().push(job);
        }
        let stuck = job.note.as_ref().map(|_| "STUCK");
        let unreported = job.status.notification_error().map(|_| "UNREPORTED");
        let last_run = job.trouble.map(job::State::as_str);
        for kind in [stuck, unreported, last_run].into_iter().flatten() {
            *trouble.entry(kind).or_default() += 1;
        }
    }
    let mut stuck: Vec<_> = notes.into_iter().collect();
    stuck.sort_by_key(|(_, held)| Reverse(held.len()));
    let stuck = stuck.into_iter().take(limit).map(|(note, held)| StuckJobs {
        note: note.into(),
        count: held.len(),
        job: view(held[0]),
    });
    let mut failing: Vec<_> = jobs.iter().filter(|job| job.trouble.is_some()).collect();
    failing.sort_by_key(|job| Reverse(job.status.version()));

    let words = find.to_lowercase();
    let words: Vec<&str> = words.split_whitespace().collect();
    let is_found = |job: &&SeenJob| words.is_empty() || has_words(&view(job), &words);
    let found: Vec<_> = jobs.iter().filter(is_found).collect();
    let runs = |job: &&SeenJob| job.next.is_some() && job.note.is_none();
    let is_unreported = |job: &&SeenJob| job.status.notification_error().is_some();
    JobsOverview {
        unreported: jobs
            .iter()
            .filter(is_unreported)
            .take(limit)
            .map(view)
            .collect(),
        total: jobs.len(),
        found: found.len(),
        first: found.into_iter().take(limit).map(view).collect(),
        next: jobs.iter().find(runs).map(view),
        stuck: stuck.collect(),
        failing: failing.into_iter().take(limit).map(view).collect(),
        trouble,
    }
}

fn of_tasks(namespace: &str, mut tasks: Vec<task::Status>, limit: usize) -> TasksOverview {
    tasks.sort_by_cached_key(|task| {
        let changed = task
            .ended_at
            .or(task.executed_at)
            .unwrap_or(task.created_at);
        (task.state != task::State::Running, Reverse(changed))
    });
    let mut trouble = BTreeMap::new();
    let mut failed = Vec::new();
    for task in &tasks {
        let kind = match task.state {
            task::State::Failed => "failed",
            task::State::Abandoned => "abandoned",
            _ => continue,
        };
        *trouble.entry(kind).or_default() += 1;
        failed.push(task);
    }
    let view = |task: &task::Status| resource(namespace, task);
    TasksOverview {
        total: tasks.len(),
        first: tasks.iter().take(limit).map(view).collect(),
        failed: failed.into_iter().take(limit).map(view).collect(),
        trouble,
    }
}

/// Whether a job has all these words, in small letters.
fn has_words(job: &JobView, words: &[&str]) -> bool {
    let id = job.id.to_string();
    let call = [&job.name, &job.api, &job.method].into_iter().flatten();
    let texts = [&id, &job.description, &job.schedule]
        .into_iter()
        .chain(call);
    let texts = texts.chain(job.command.iter().flatten());
    let texts = texts.map(String::as_str).chain([job.state]);
    let text = texts.collect::<Vec<_>>().join(" ").to_lowercase();
    words.iter().all(|word| text.contains(word))
}
