//! Leases for programs in any language: see `lease/remote.rs`.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Extension, Path, State};
use axum::routing::{get, post};
use hyper::{StatusCode, Uri};
use raft_once::internal::state_machine::lease::{check_holder, check_lease_name};
use raft_once::lease::{Holder, LeaseError, Leases, RemoteHolder, RemoteLease};
use raft_once::{Permission, Version};
use serde::Serialize;
use utoipa::{IntoParams, IntoResponses, ToSchema};

use super::api::{Api, ApiResult, ok};
use super::body;
use super::cells::Crowded;
use super::parameters::Parameters;
use super::permissions::Rights;
use super::permits::RequestPlace;
use super::query::OfNamespace;
use super::response::{self, Always, ApiError, ErrorView, Offline};

/// The longest body that is read, in bytes: more than the name of any holder.
const BODY_BYTES_MAX: usize = 1024;

const TTL: Duration = Duration::from_secs(15);

pub(super) fn routes() -> Router<Arc<Api>> {
    Router::new()
        .route("/api/leases/{name}", get(show).put(hold))
        .route("/api/leases/{name}/release", post(release))
}

/// Who holds a lease.
#[derive(Serialize, ToSchema)]
#[schema(as = LeaseHolder)]
struct LeaseHolderView {
    name: String,
    /// What the holder wants others to read. `null`: nobody holds the lease.
    holder: Option<String>,
    /// The fencing token: it is greater for each later holder, and 0 if there is none.
    token: u64,
    /// Whether you hold it. It is missing if you only look.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    mine: Option<bool>,
}

impl LeaseHolderView {
    fn of(name: String, holder: Option<Holder>, mine: Option<bool>) -> Self {
        Self {
            name,
            token: holder.as_ref().map_or(0, |holder| holder.token.as_u64()),
            holder: holder.map(|holder| holder.who),
            mine,
        }
    }
}

/// The name of a lease.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[allow(dead_code, reason = "it is a description")]
struct LeasePath {
    /// `once lock` and programs in Rust use the same leases. At most 200 bytes of UTF-8.
    #[param(
        min_length = 1,
        max_length = 200,
        pattern = r"^[^\x00-\x1f\x7f-\x9f]*$"
    )]
    name: String,
}

/// What a holder wants others to read: UTF-8 without control characters.
#[derive(ToSchema)]
#[schema(min_length = 1, max_length = 128, format = Binary)]
#[allow(dead_code, reason = "it is a description")]
struct HolderText(String);

/// The namespace holds as many leases as it may.
#[derive(IntoResponses)]
#[response(status = 507)]
#[allow(dead_code, reason = "it is a description")]
struct Full(ErrorView);

/// One lease, as a request names it.
struct NamedLease {
    name: String,
    asked: Parameters,
    leases: Leases,
}

impl NamedLease {
    fn of(
        api: &Api,
        rights: &Rights,
        needs: Permission,
        path: Result<Path<String>, PathRejection>,
        asked: Parameters,
    ) -> Result<Self, ApiError> {
        let Path(name) = path?;
        check_lease_name(&name).map_err(|message| ApiError::bad("name", message))?;
        let namespace = asked.namespace()?.unwrap_or(&api.namespace);
        let leases = Leases::new(&api.network, namespace);
        rights.check(needs, leases.group_id())?;
        Ok(Self {
            name,
            asked,
            leases,
        })
    }

    fn id(&self) -> Result<&str, ApiError> {
        let missing = "name yourself with ?id=..: a text that only your program has";
        let id = self.asked.name("id")?;
        id.ok_or_else(|| ApiError::bad("id", missing))
    }

    fn token(&self) -> Result<Option<Version>, ApiError> {
        let Some(text) = self.asked.get("token") else {
            return Ok(None);
        };
        // OpenAPI describes it as an int64.
        let token = text
            .parse::<i64>()
            .ok()
            .and_then(|token| token.try_into().ok());
        let invalid = || ApiError::bad("token", "token must be a non-negative integer");
        Ok(Some(Version::new(token.ok_or_else(invalid)?)))
    }

    fn answer(self, lease: RemoteLease) -> ApiResult {
        let mine = Some(lease.is_mine);
        ok(&LeaseHolderView::of(self.name, lease.holder, mine))
    }
}

/// Who holds a lease, now or as soon as that changes.
#[utoipa::path(
    get,
    path = "/api/leases/{name}",
    operation_id = "showLease",
    params(
        LeasePath,
        OfNamespace,
        ("wait" = Option<String>, Query, pattern = "^([1-9]|[1-4][0-9]|50|[1-9][0-9]{0,3}m)s$", description = "Wait so long for another \
            holder, such as 30s."),
        ("token" = Option<u64>, Query, description = "Wait while the lease has this token. Without it: while nobody \
            holds the lease."),
    ),
    responses((status = 200, description = "Its holder.", body = LeaseHolderView), Crowded, Always, Offline)
)]
pub(super) async fn show(
    State(api): State<Arc<Api>>,
    Extension(rights): Extension<Rights>,
    Extension(place): Extension<RequestPlace>,
    path: Result<Path<String>, PathRejection>,
    uri: Uri,
) -> ApiResult {
    let asked = Parameters::read(&uri, &["namespace", "wait", "token"])?;
    let lease = NamedLease::of(&api, &rights, Permission::Read, path, asked)?;
    let known = lease.token()?.filter(|token| *token != Version::ZERO);
    let mut holder = None;
    if let Some(within) = lease.asked.wait()? {
        let other = lease.leases.next_holder(&lease.name, known);
        holder = place.wait(&api.waits, within, other).await?.transpose()?;
    }
    let holder = match holder {
        Some(holder) => holder,
        None => lease.leases.holder(&lease.name).await?,
    };
    ok(&LeaseHolderView::of(lease.name, holder, None))
}

/// Acquire a lease if it is free, and renew it if you hold it.
///
/// Ask again each third of the ttl, with the same id, ttl and body. Stop your work when no answer has
/// come for four fifths of the ttl: count from before you asked. If the token has changed, you had
/// lost the lease. To raise the ttl, use a new id: otherwise a delayed earlier request can shorten it again.
#[utoipa::path(
    put,
    path = "/api/leases/{name}",
    operation_id = "holdLease",
    params(
        LeasePath,
        OfNamespace,
        ("id" = String, Query, min_length = 1, max_length = 200, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$",
            description = "A text that only your program has."),
        ("ttl" = Option<String>, Query, pattern = "^([1-9][0-9]{0,2}s|([1-9]|[1-5][0-9]|60)m|1h)$", description = "The lease expires this long \
            after your last request, or up to one TTL after a later change of the Raft leader: 1s to 1h, and 15s by \
            default."),
        ("strict" = Option<bool>, Query, description = "Respond with 409 instead of 200 if the lease has another holder."),
    ),
    request_body(description = "What others read, such as your address: at most 128 bytes.",
        content((inline(HolderText) = "application/octet-stream"))),
    responses(
        (status = 200, description = "Its holder: you or, without `strict`, another one.", body = LeaseHolderView),
        (status = 409, description = "With `strict`: the other holder.", body = LeaseHolderView),
        Full, Always, Offline,
    )
)]
pub(super) async fn hold(
    State(api): State<Arc<Api>>,
    Extension(rights): Extension<Rights>,
    path: Result<Path<String>, PathRejection>,
    uri: Uri,
    body: Body,
) -> ApiResult {
    let asked = Parameters::read(&uri, &["namespace", "id", "ttl", "strict"])?;
    let lease = NamedLease::of(&api, &rights, Permission::Run, path, asked)?;
    let id = lease.id()?;
    let is_strict = lease.asked.flag("strict")?;
    let body = body::read(body, BODY_BYTES_MAX).await.unwrap_or_default();
    let who = body.and_then(|body| String::from_utf8(body).ok());
    let who = who.filter(|who| !who.is_empty() && check_holder(who).is_ok());
    let who = who.ok_or_else(|| {
        let message = "the body is what others read, such as your address: a text of 1 to 128 bytes \
                       without control characters";
        ApiError::bad("", message)
    })?;
    let ttl = lease.asked.duration("ttl")?.unwrap_or(TTL);
    let leases = lease.leases.identity(who).ttl(ttl);
    let held = RemoteHolder::new(&leases, id).hold(&lease.name).await?;
    if is_strict && !held.is_mine {
        let other = LeaseHolderView::of(lease.name, held.holder, Some(false));
        return Ok(response::json(StatusCode::CONFLICT, &other));
    }
    lease.answer(held)
}

/// Release a lease if you hold it. Others can acquire it at once.
///
/// Always send the fencing token, as in `?id=ID&token=7`. A request without a response may still take
/// effect, so retry it until it succeeds, or use a new id, before you acquire the lease again.
#[utoipa::path(
    post,
    path = "/api/leases/{name}/release",
    operation_id = "releaseLease",
    params(
        LeasePath,
        OfNamespace,
        ("id" = String, Query, min_length = 1, max_length = 200, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$",
            description = "With which you have acquired it."),
        ("token" = Option<u64>, Query, description = "The fencing token of the lease to release. If the lease has \
            another token, nothing changes. Without this parameter, a delayed request can free a lease that you \
            acquired later with the same id."),
    ),
    responses((status = 200, description = "Its holder, if there is one.", body = LeaseHolderView), Always, Offline)
)]
pub(super) async fn release(
    State(api): State<Arc<Api>>,
    Extension(rights): Extension<Rights>,
    path: Result<Path<String>, PathRejection>,
    uri: Uri,
) -> ApiResult {
    let asked = Parameters::read(&uri, &["namespace", "id", "token"])?;
    let lease = NamedLease::of(&api, &rights, Permission::Run, path, asked)?;
    let holder = RemoteHolder::new(&lease.leases, lease.id()?);
    let released = match lease.token()? {
        Some(token) => holder.release_token(&lease.name, token).await?,
        None => holder.release(&lease.name).await?,
    };
    lease.answer(released)
}

impl From<LeaseError> for ApiError {
    fn from(error: LeaseError) -> Self {
        match error {
            LeaseError::Invalid(message) => Self::bad("", message),
            LeaseError::Full => Self::new(StatusCode::INSUFFICIENT_STORAGE, error.to_string()),
            LeaseError::Denied(denied) => denied.into(),
            LeaseError::Offline | LeaseError::NetworkDown => Self::offline(
                "no majority of the voters answers: ask again with the same id, or ask another voter",
            ),
        }
    }
}
