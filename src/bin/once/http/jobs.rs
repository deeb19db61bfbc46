//! The jobs of the API.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Extension, FromRequestParts, Path, State};
use axum::response::IntoResponse;
use axum::routing::{get, post};
use hyper::header::{CONTENT_TYPE, HeaderMap, LOCATION};
use hyper::http::request::Parts;
use hyper::{StatusCode, Uri};
use raft_once::internal::job::new_job::NewJob;
use raft_once::internal::job::view::{ExecutionView, JobView};
use raft_once::job::{Applied, Execution, JobId, Jobs, JobsError, Status, explain};
use raft_once::{Permission, Version};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, IntoResponses, ToSchema};

use super::api::{Api, ApiResult, ok};
use super::body;
use super::permissions::Rights;
use super::query::{OfNamespace, Query};
use super::response::{self, Always, ApiError, ErrorView, Offline};
use crate::files::text::{DOCUMENT_BYTES_MAX, decode};

/// With the same key a job is created once.
const KEY: &str = "idempotency-key";

pub(super) fn routes() -> Router<Arc<Api>> {
    Router::new()
        .route("/api/jobs", get(list).post(create))
        .route("/api/jobs/{id}", get(show).put(apply).delete(delete))
        .route("/api/jobs/{id}/history", get(history))
        .route("/api/jobs/{id}/pause", post(pause))
        .route("/api/jobs/{id}/resume", post(resume))
        .route("/api/jobs/{id}/run-now", post(run_now))
}

/// Opens the jobs of a namespace in the client's name, if it may use them.
fn jobs_of(api: &Api, rights: &Rights, namespace: &Option<String>) -> Result<Jobs, ApiError> {
    let jobs = Jobs::new(&api.network, api.namespace(namespace));
    rights.check(Permission::Admin, jobs.group_id())?;
    Ok(jobs.identity(rights.ticket_name().unwrap_or(&api.who)))
}

/// The job that the path names.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[allow(dead_code, reason = "it is a description")]
struct JobPath {
    /// The number or the name of the job.
    #[param(example = "report")]
    id: String,
}

/// There is no such job.
#[derive(IntoResponses)]
#[response(status = 404)]
#[allow(dead_code, reason = "it is a description")]
struct NoJob(ErrorView);

/// Others change the job all the time, it was asked to run already, or the clock of the leader has
/// jumped by hours.
#[derive(IntoResponses)]
#[response(status = 409)]
#[allow(dead_code, reason = "it is a description")]
struct Conflict(ErrorView);

/// Why the document of a job is refused.
#[derive(IntoResponses)]
#[allow(dead_code, reason = "it is a description")]
enum RefusedDocument {
    /// The job is too long.
    #[response(status = 413)]
    TooLong(ErrorView),
    /// The Content-Type is not application/json.
    #[response(status = 415)]
    OtherType(ErrorView),
    /// The namespace holds as many jobs as it may.
    #[response(status = 507)]
    Full(ErrorView),
}

/// A page of jobs.
#[derive(Serialize, ToSchema)]
#[schema(as = Jobs)]
#[serde(deny_unknown_fields)]
pub(super) struct JobsView {
    jobs: Vec<JobView>,
    /// The first id of the next page.
    next: Option<u64>,
}

/// The jobs by id.
#[utoipa::path(
    get,
    path = "/api/jobs",
    operation_id = "listJobs",
    params(
        OfNamespace,
        ("from" = Option<u64>, Query, description = "The first id: `next` of the page before."),
        ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000),
    ),
    responses((status = 200, description = "A page of them.", body = JobsView), Always, Offline)
)]
pub(super) async fn list(
    State(api): State<Arc<Api>>,
    Extension(rights): Extension<Rights>,
    uri: Uri,
) -> ApiResult {
    let asked = Query::of_list(&uri, "from")?;
    let from = asked.number("from")?.unwrap_or_default();
    let jobs = jobs_of(&api, &rights, &asked.namespace)?;
    let (page, next) = jobs
        .page(JobId::of(Version::new(from)), asked.limit)
        .await?;
    ok(&JobsView {
        jobs: page.iter().map(Status::view).collect(),
        next: next.map(JobId::as_u64),
    })
}

/// Create a job.
#[utoipa::path(
    post,
    path = "/api/jobs",
    operation_id = "createJob",
    params(
        OfNamespace,
        ("Idempotency-Key" = Option<String>, Header, min_length = 1, max_length = 255,
            description = "With the same key, one job is created, for as long as it is there."),
    ),
    request_body = NewJob,
    responses(
        (status = 201, description = "The job.", body = JobView,
            headers(("Location" = String, description = "Where it is."))),
        (status = 409, description = "Another job has this name, others remove jobs all the time, or the \
            clocks of this voter and of the leader are hours apart.", body = ErrorView),
        RefusedDocument,
        Always,
        Offline,
    )
)]
pub(super) async fn create(
    State(api): State<Arc<Api>>,
    Extension(rights): Extension<Rights>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> ApiResult {
    let asked = Query::of_one(&uri)?;
    let jobs = jobs_of(&api, &rights, &asked.namespace)?;
    let job = read(&headers, body).await?;
    let created = match (headers.contains_key(KEY), text(&headers, KEY)) {
        (false, _) => jobs.create(&job).await?,
        (true, Some(key)) => jobs.create_once(key, &job).await?,
        (true, None) => return Err(ApiError::bad(KEY, "a key is a text of printable ASCII")),
    };
    Ok(is_created(&created, &uri))
}

fn is_created(job: &Status, request: &Uri) -> axum::response::Response {
    // The only parameter is the namespace.
    let query = request.query().map(|query| format!("?{query}"));
    let place = format!("/api/jobs/{}{}", job.id(), query.unwrap_or_default());
    let job = response::json(StatusCode::CREATED, &explained_view(job));
    ([(LOCATION, place)], job).into_response()
}

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).and_then(|value| value.to_str().ok())
}

/// The document of a job.
async fn read(headers: &HeaderMap, body: Body) -> Result<String, ApiError> {
    // What a page of another site may send without asking is no JSON.
    let kind = text(headers, CONTENT_TYPE.as_str()).and_then(|kind| kind.split(';').next());
    if !kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json")) {
        let what = "a job is sent with the header Content-Type: application/json";
        return Err(ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, what));
    }
    let too_large = || ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "the job exceeds 64 KiB");
    let bytes = body::read(body, DOCUMENT_BYTES_MAX).await?;
    let bytes = bytes.ok_or_else(too_large)?;
    decode(&bytes).ok_or_else(|| ApiError::bad("", "the job is not valid UTF-8"))
}

/// One job, as the path names it.
pub(super) struct NamedJob {
    name: String,
    jobs: Jobs,
}

impl FromRequestParts<Arc<Api>> for NamedJob {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, ApiError> {
        let asked = Query::of_one(&parts.uri)?;
        Self::of(parts, api, &asked.namespace).await
    }
}

impl NamedJob {
    async fn of(
        parts: &mut Parts,
        api: &Arc<Api>,
        namespace: &Option<String>,
    ) -> Result<Self, ApiError> {
        let name = Path::<String>::from_request_parts(parts, api).await;
        let Path(name) = name.map_err(|_| ApiError::bad("id", "the name is not valid UTF-8"))?;
        let rights = parts.extensions.get().expect("the guard has added them");
        let jobs = jobs_of(api, rights, namespace)?;
        Ok(Self { name, jobs })
    }

    async fn get(&self) -> Result<Status, JobsError> {
        self.jobs.find(&self.name).await?.ok_or(JobsError::Missing)
    }

    async fn id(&self) -> Result<JobId, JobsError> {
        match self.name.parse() {
            Ok(id) => Ok(id),
            Err(_) => Ok(self.get().await?.id()),
        }
    }
}

/// A job.
#[utoipa::path(
    get,
    path = "/api/jobs/{id}",
    operation_id = "getJob",
    params(JobPath, OfNamespace),
    responses((status = 200, description = "The job.", body = JobView), NoJob, Always, Offline)
)]
pub(super) async fn show(job: NamedJob) -> ApiResult {
    ok(&explained_view(&job.get().await?))
}

/// Create the job with this name, or make it what the document says. It keeps its number and its
/// history.
#[utoipa::path(
    put,
    path = "/api/jobs/{id}",
    operation_id = "applyJob",
    params(JobPath, OfNamespace),
    request_body = NewJob,
    responses(
        (status = 200, description = "It is so now.", body = JobView),
        (status = 201, description = "It was created.", body = JobView,
            headers(("Location" = String, description = "Where it is."))),
        Conflict,
        RefusedDocument,
        Always,
        Offline,
    )
)]
pub(super) async fn apply(job: NamedJob, uri: Uri, headers: HeaderMap, body: Body) -> ApiResult {
    /// What else there is, the job itself checks.
    #[derive(Deserialize)]
    struct Named {
        name: Option<String>,
    }
    let document = read(&headers, body).await?;
    let named = serde_json::from_str::<Named>(&document).ok();
    if named
        .and_then(|named| named.name)
        .is_some_and(|name| name != job.name)
    {
        let message = format!("the path names the job {:?}: leave this out", job.name);
        return Err(ApiError::bad("name", message));
    }
    let (status, applied) = job.jobs.apply(&job.name, &document).await?;
    match applied {
        Applied::Created => Ok(is_created(&status, &uri)),
        Applied::Changed | Applied::Unchanged => ok(&explained_view(&status)),
    }
}

/// Delete a job with its history. What runs goes on.
#[utoipa::path(
    delete,
    path = "/api/jobs/{id}",
    operation_id = "deleteJob",
    params(JobPath, OfNamespace),
    responses((status = 204, description = "It is gone."), NoJob, Conflict, Always, Offline)
)]
pub(super) async fn delete(job: NamedJob) -> ApiResult {
    // A client that deletes what is not there is told so, unless somebody else deletes it just now.
    let id = job.get().await?.id();
    job.jobs.delete(id).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Executions of a job, latest first.
#[derive(Serialize, ToSchema)]
#[schema(as = Executions)]
#[serde(deny_unknown_fields)]
pub(super) struct PastView {
    executions: Vec<ExecutionView>,
    /// When the job runs next, as `once jobs apply` says it. Only the first page has it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    explained: Vec<String>,
    /// Where to go on: `before` of the next page.
    next: Option<u64>,
}

/// Its executions, latest first: at least the last 100 are remembered.
#[utoipa::path(
    get,
    path = "/api/jobs/{id}/history",
    operation_id = "jobHistory",
    params(
        JobPath,
        OfNamespace,
        ("before" = Option<u64>, Query, description = "`next` of the page before."),
        ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000),
    ),
    responses((status = 200, description = "A page of them.", body = PastView), NoJob, Always, Offline)
)]
pub(super) async fn history(State(api): State<Arc<Api>>, mut parts: Parts) -> ApiResult {
    let asked = Query::of_list(&parts.uri, "before")?;
    let before = asked.number("before")?.map(Version::new);
    let job = NamedJob::of(&mut parts, &api, &asked.namespace).await?;
    let status = match before {
        None => Some(job.get().await?),
        Some(_) => None,
    };
    let id = match &status {
        Some(status) => status.id(),
        None => job.id().await?,
    };
    let executions = job.jobs.executions(id, before, asked.limit).await?;
    let last = executions
        .last()
        .filter(|_| executions.len() == asked.limit);
    ok(&PastView {
        next: last.map(|last| last.version.as_u64()),
        explained: status.map_or_else(Vec::new, |status| explain(&status)),
        executions: executions.iter().map(Execution::view).collect(),
    })
}

/// Start none of its ticks until it is resumed.
#[utoipa::path(
    post,
    path = "/api/jobs/{id}/pause",
    operation_id = "pauseJob",
    params(JobPath, OfNamespace),
    responses((status = 200, description = "The job.", body = JobView), NoJob, Conflict, Always, Offline)
)]
pub(super) async fn pause(job: NamedJob) -> ApiResult {
    ok(&job.jobs.pause(job.id().await?).await?.view())
}

/// Go on with the ticks after now.
#[utoipa::path(
    post,
    path = "/api/jobs/{id}/resume",
    operation_id = "resumeJob",
    params(JobPath, OfNamespace),
    responses((status = 200, description = "The job.", body = JobView), NoJob, Conflict, Always, Offline)
)]
pub(super) async fn resume(job: NamedJob) -> ApiResult {
    ok(&explained_view(&job.jobs.resume(job.id().await?).await?))
}

/// Run it once, whatever its schedule says.
#[utoipa::path(
    post,
    path = "/api/jobs/{id}/run-now",
    operation_id = "runJob",
    params(JobPath, OfNamespace),
    responses((status = 200, description = "The job.", body = JobView), NoJob, Conflict, Always, Offline)
)]
pub(super) async fn run_now(job: NamedJob) -> ApiResult {
    ok(&job.jobs.run_now(job.id().await?).await?.view())
}

impl From<JobsError> for ApiError {
    fn from(error: JobsError) -> Self {
        let status = match &error {
            JobsError::Refused(refused) => return Self::bad(&refused.field, &refused.message),
            JobsError::Missing => StatusCode::NOT_FOUND,
            JobsError::AlreadyRequested
            | JobsError::Busy
            | JobsError::ClockJumped
            | JobsError::NameTaken => StatusCode::CONFLICT,
            JobsError::Denied(_) => StatusCode::FORBIDDEN,
            JobsError::Full => StatusCode::INSUFFICIENT_STORAGE,
            JobsError::Offline | JobsError::NetworkDown => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error.to_string())
    }
}

/// A job with the sentences that explain it.
fn explained_view(job: &Status) -> JobView {
    let mut view = job.view();
    view.explained = explain(job);
    view
}
