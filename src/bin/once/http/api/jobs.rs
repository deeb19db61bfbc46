//! The HTTP endpoints for jobs.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{FromRequestParts, Path, State};
use axum::response::IntoResponse;
use hyper::header::{HeaderMap, HeaderValue, LOCATION};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode, Uri};
use raft_once::Version;
use raft_once::internal::{ExecutionView, JobView, NewJob, UPCOMING_RUNS_SHOWN, decode_text};
use raft_once::job::{Applied, Execution, JobId, Jobs, JobsError, Status, StopError, explain};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::description::{Conflict, JobPath, NamespaceParam, NoJob, RefusedDocument};
use super::parameters::Parameters;
use super::{Api, ApiRequest, ApiResult, ok};
use crate::files::text::DOCUMENT_BYTES_MAX;
use crate::http::headers::media_type;
use crate::http::response::{self, ApiError, CommonErrors, ErrorView, Offline};
use crate::http::shedding::body;
use crate::http::shedding::classes::{Class, Routes};
use crate::output::console::format_time;

/// The header that makes job creation idempotent.
const IDEMPOTENCY_KEY: &str = "idempotency-key";

pub(super) fn routes() -> Routes<Arc<Api>> {
    Routes::new()
        .on(Method::GET, "/api/jobs", list, Class::Read)
        .on(Method::POST, "/api/jobs", create, Class::Write)
        .on(Method::GET, "/api/jobs/{id}", show, Class::Read)
        .on(Method::PUT, "/api/jobs/{id}", apply, Class::Write)
        .on(Method::DELETE, "/api/jobs/{id}", delete, Class::Write)
        .on(Method::GET, "/api/jobs/{id}/history", history, Class::Read)
        .on(Method::POST, "/api/jobs/{id}/pause", pause, Class::Write)
        .on(Method::POST, "/api/jobs/{id}/resume", resume, Class::Write)
        .on(
            Method::POST,
            "/api/jobs/{id}/run-now",
            run_now,
            Class::Write,
        )
        .on(Method::POST, "/api/jobs/{id}/stop", stop, Class::Write)
}

/// A page of jobs.
#[derive(Serialize, ToSchema)]
#[schema(as = Jobs)]
#[serde(deny_unknown_fields)]
struct JobsView {
    jobs: Vec<JobView>,
    /// The first ID of the next page.
    next: Option<u64>,
}

/// List jobs, ordered by ID.
#[utoipa::path(
    get,
    path = "/api/jobs",
    operation_id = "listJobs",
    params(
        NamespaceParam,
        ("from" = Option<u64>, Query, description = "The first ID to return: `next` of the previous page."),
        ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000),
    ),
    responses((status = 200, description = "A page of jobs.", body = JobsView), CommonErrors, Offline)
)]
async fn list(request: ApiRequest) -> ApiResult {
    let params = request.parameters(&["namespace", "from", "limit"])?;
    let from = params.version_cursor("from")?.unwrap_or(Version::ZERO);
    let limit = params.limit()?;
    let jobs = request.jobs(&params)?;

    let (page, next) = jobs.page(JobId::from_version(from), limit).await?;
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
        NamespaceParam,
        ("Idempotency-Key" = Option<String>, Header, min_length = 1, max_length = 255,
            description = "A key creates at most one job for as long as that job exists."),
    ),
    request_body = NewJob,
    responses(
        (status = 201, description = "The job.", body = JobView,
            headers(("Location" = String, description = "The URL of the job."))),
        (status = 409, description =
            "Another job has this name, there are too many concurrent deletions, or the clocks \
             of this voter and the leader are hours apart.", body = ErrorView),
        RefusedDocument,
        CommonErrors,
        Offline,
    )
)]
async fn create(request: ApiRequest, headers: HeaderMap, body: Body) -> ApiResult {
    let jobs = request.jobs(&request.parameters(&["namespace"])?)?;
    let document = read_document(&headers, body).await?;

    let created = match headers.get(IDEMPOTENCY_KEY).map(HeaderValue::to_str) {
        None => jobs.create(&document).await?,
        Some(Ok(key)) => jobs.create_once(key, &document).await?,
        Some(Err(_)) => {
            let message = "the key must be printable ASCII";
            return Err(ApiError::bad_request(IDEMPOTENCY_KEY, message));
        }
    };
    Ok(created_response(&created, &request.uri))
}

fn created_response(job: &Status, uri: &Uri) -> axum::response::Response {
    // The location keeps the request's query, whose only parameter is the namespace.
    let query = uri.query().map(|query| format!("?{query}"));
    let location = format!("/api/jobs/{}{}", job.id(), query.unwrap_or_default());
    let response = response::json(StatusCode::CREATED, &explained_view(job));
    ([(LOCATION, location)], response).into_response()
}

/// Reads a job document from the request body.
async fn read_document(headers: &HeaderMap, body: Body) -> Result<String, ApiError> {
    // Requiring JSON also prevents CSRF, because a cross-site page cannot send it without a
    // preflight.
    if !media_type(headers).eq_ignore_ascii_case("application/json") {
        let message = "send the job with the header Content-Type: application/json";
        return Err(ApiError::new(StatusCode::UNSUPPORTED_MEDIA_TYPE, message));
    }

    let too_large = || ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, "the job exceeds 64 KiB");
    let bytes = body::read(body, DOCUMENT_BYTES_MAX).await;
    let bytes = bytes.ok_or_else(too_large)?;
    decode_text(&bytes).ok_or_else(|| ApiError::bad_request("", "the job is not valid UTF-8"))
}

/// Extractor for the job that the request path identifies.
struct NamedJob {
    name: String,
    jobs: Jobs,
}

impl FromRequestParts<Arc<Api>> for NamedJob {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, api: &Arc<Api>) -> Result<Self, ApiError> {
        let params = Parameters::parse(&parts.uri, &["namespace"])?;
        Self::extract(parts, api, &params).await
    }
}

impl NamedJob {
    async fn extract(
        parts: &mut Parts,
        api: &Arc<Api>,
        params: &Parameters,
    ) -> Result<Self, ApiError> {
        let name = Path::<String>::from_request_parts(parts, api).await;
        let Path(name) =
            name.map_err(|_| ApiError::bad_request("id", "the name is not valid UTF-8"))?;

        let jobs = ApiRequest::new(parts, api).jobs(params)?;
        Ok(Self { name, jobs })
    }

    async fn get(&self) -> Result<Status, JobsError> {
        self.jobs.find(&self.name).await?.ok_or(JobsError::Missing)
    }

    /// Returns the job's ID, reading the job only if the path has its name instead.
    async fn id(&self) -> Result<JobId, JobsError> {
        match self.name.parse() {
            Ok(id) => Ok(id),
            Err(_) => Ok(self.get().await?.id()),
        }
    }
}

/// Get a job.
#[utoipa::path(
    get,
    path = "/api/jobs/{id}",
    operation_id = "getJob",
    params(JobPath, NamespaceParam),
    responses((status = 200, description = "The job.", body = JobView), NoJob, CommonErrors, Offline)
)]
async fn show(job: NamedJob) -> ApiResult {
    ok(&explained_view(&job.get().await?))
}

/// Create the job with this name, or update it to match the document. An updated job keeps its ID
/// and history.
#[utoipa::path(
    put,
    path = "/api/jobs/{id}",
    operation_id = "applyJob",
    params(JobPath, NamespaceParam),
    request_body = NewJob,
    responses(
        (status = 200, description = "The job was updated, or already matched.", body = JobView),
        (status = 201, description = "The job was created.", body = JobView,
            headers(("Location" = String, description = "The URL of the job."))),
        Conflict,
        RefusedDocument,
        CommonErrors,
        Offline,
    )
)]
async fn apply(job: NamedJob, uri: Uri, headers: HeaderMap, body: Body) -> ApiResult {
    /// Only the name is needed here. `Jobs::apply` validates the other fields.
    #[derive(Deserialize)]
    struct DocumentName {
        name: Option<String>,
    }

    let document = read_document(&headers, body).await?;

    let parsed = serde_json::from_str::<DocumentName>(&document).ok();
    let document_name = parsed.and_then(|parsed| parsed.name);
    if document_name.is_some_and(|name| name != job.name) {
        let message = format!(
            "the path already names the job {:?}: omit this field",
            job.name
        );
        return Err(ApiError::bad_request("name", message));
    }

    let (status, applied) = job.jobs.apply(&job.name, &document).await?;
    match applied {
        Applied::Created => Ok(created_response(&status, &uri)),
        Applied::Changed | Applied::Unchanged => ok(&explained_view(&status)),
    }
}

/// Stop a job's executions, and delete it with its history.
#[utoipa::path(
    delete,
    path = "/api/jobs/{id}",
    operation_id = "deleteJob",
    params(JobPath, NamespaceParam),
    responses((status = 204, description = "The job was deleted."), NoJob, Conflict, CommonErrors, Offline)
)]
async fn delete(job: NamedJob) -> ApiResult {
    // Look the job up first to respond with 404, because `Jobs::delete` succeeds for a missing job.
    let id = job.get().await?.id();
    job.jobs.delete(id).await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Executions of a job, latest first.
#[derive(Serialize, ToSchema)]
#[schema(as = Executions)]
#[serde(deny_unknown_fields)]
struct PastView {
    executions: Vec<ExecutionView>,
    /// The upcoming runs, as `once jobs apply` prints them. Present only on the first page.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    explained: Vec<String>,
    /// The times of those runs, in UTC. If there are any, the first of `explained` lists them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    upcoming: Vec<String>,
    /// The value of `before` for the next page.
    next: Option<u64>,
}

/// List a job's executions, latest first. At least the last 100 are retained.
#[utoipa::path(
    get,
    path = "/api/jobs/{id}/history",
    operation_id = "jobHistory",
    params(
        JobPath,
        NamespaceParam,
        ("before" = Option<u64>, Query, description = "`next` of the previous page."),
        ("limit" = Option<u16>, Query, minimum = 1, maximum = 1000),
    ),
    responses((status = 200, description = "A page of executions.", body = PastView), NoJob, CommonErrors, Offline)
)]
async fn history(State(api): State<Arc<Api>>, mut parts: Parts) -> ApiResult {
    let params = Parameters::parse(&parts.uri, &["namespace", "before", "limit"])?;
    let (before, limit) = (params.version_cursor("before")?, params.limit()?);
    let job = NamedJob::extract(&mut parts, &api, &params).await?;

    // Only the first page shows the upcoming runs, so later pages do not need the job's status.
    let status = match before {
        None => Some(job.get().await?),
        Some(_) => None,
    };
    let id = match &status {
        Some(status) => status.id(),
        None => job.id().await?,
    };
    let executions = job.jobs.executions(id, before, limit).await?;

    // A page that is not full is the last one.
    let last_of_full_page = executions.last().filter(|_| executions.len() == limit);

    let upcoming = status
        .iter()
        .flat_map(|status| status.next_runs(UPCOMING_RUNS_SHOWN));
    ok(&PastView {
        upcoming: upcoming.map(|run| format_time(run.at)).collect(),
        next: last_of_full_page.map(|last| last.version.as_u64()),
        explained: status.map_or_else(Vec::new, |status| explain(&status)),
        executions: executions.iter().map(Execution::view).collect(),
    })
}

/// Pause a job, so that no tick starts until it is resumed.
#[utoipa::path(
    post,
    path = "/api/jobs/{id}/pause",
    operation_id = "pauseJob",
    params(JobPath, NamespaceParam),
    responses((status = 200, description = "The job.", body = JobView), NoJob, Conflict, CommonErrors, Offline)
)]
async fn pause(job: NamedJob) -> ApiResult {
    ok(&job.jobs.pause(job.id().await?).await?.view())
}

/// Resume a job with the next tick after now.
#[utoipa::path(
    post,
    path = "/api/jobs/{id}/resume",
    operation_id = "resumeJob",
    params(JobPath, NamespaceParam),
    responses((status = 200, description = "The job.", body = JobView), NoJob, Conflict, CommonErrors, Offline)
)]
async fn resume(job: NamedJob) -> ApiResult {
    ok(&explained_view(&job.jobs.resume(job.id().await?).await?))
}

/// Run a job once, regardless of its schedule.
///
/// Unless the job allows overlap, the run waits for one that is running or being retried.
#[utoipa::path(
    post,
    path = "/api/jobs/{id}/run-now",
    operation_id = "runJob",
    params(JobPath, NamespaceParam),
    responses((status = 200, description = "The job.", body = JobView), NoJob, Conflict, CommonErrors, Offline)
)]
async fn run_now(job: NamedJob) -> ApiResult {
    ok(&explained_view(&job.jobs.run_now(job.id().await?).await?))
}

/// End a job's running executions, and wait until they have ended. They are not retried.
#[utoipa::path(
    post,
    path = "/api/jobs/{id}/stop",
    operation_id = "stopJob",
    params(JobPath, NamespaceParam),
    responses(
        (status = 200, description = "The executions that have ended.", body = PastView),
        (status = 409, description =
            "An execution is still running or waiting for a retry, its worker is unresponsive, or \
             the job has too many concurrent changes.", body = ErrorView),
        NoJob,
        CommonErrors,
        Offline,
    )
)]
async fn stop(job: NamedJob) -> ApiResult {
    let stopped = match job.jobs.stop(job.id().await?).await {
        Ok(stopped) => stopped,
        Err(StopError::Jobs(error)) => return Err(error.into()),
        Err(error) => return Err(ApiError::new(StatusCode::CONFLICT, error.to_string())),
    };
    ok(&PastView {
        executions: stopped.iter().map(Execution::view).collect(),
        explained: Vec::new(),
        upcoming: Vec::new(),
        next: None,
    })
}

impl From<JobsError> for ApiError {
    fn from(error: JobsError) -> Self {
        let status = match &error {
            JobsError::Invalid(refused) => {
                return Self::bad_request(&refused.field, &refused.message);
            }
            JobsError::Missing => StatusCode::NOT_FOUND,
            JobsError::AlreadyRequested
            | JobsError::Busy
            | JobsError::ClockJumped
            | JobsError::NameTaken => StatusCode::CONFLICT,
            JobsError::Denied(_) => StatusCode::FORBIDDEN,
            JobsError::Full | JobsError::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        Self::new(status, error.to_string())
    }
}

/// Returns a job's view with `explained` filled in.
fn explained_view(job: &Status) -> JobView {
    let mut view = job.view();
    view.explained = explain(job);
    view
}
