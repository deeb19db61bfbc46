//! The HTTP endpoints for leases. The protocol is in `lease/remote.rs`.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Path;
use axum::extract::rejection::PathRejection;
use hyper::{Method, StatusCode};
use raft_once::admin::Permission;
use raft_once::internal::{check_holder, check_lease_name};
use raft_once::lease::{Holder, Leases, RemoteHolder};
use raft_once::{OnceError, Version};
use serde::Serialize;
use utoipa::ToSchema;

use super::description::{HolderText, LeasePath, LeasesFull, NamespaceParam};
use super::parameters::Parameters;
use super::{Api, ApiRequest, ApiResult, ok};
use crate::http::response::{self, ApiError, CommonErrors, Offline};
use crate::http::shedding::body;
use crate::http::shedding::classes::{Class, Routes};

/// The maximum body size, which exceeds the longest valid holder text.
const BODY_BYTES_MAX: usize = 1024;

const DEFAULT_TTL: Duration = Duration::from_secs(15);

pub(super) fn routes() -> Routes<Arc<Api>> {
    const RELEASE: &str = "/api/leases/{name}/release";
    Routes::new()
        .on(Method::GET, "/api/leases/{name}", show, Class::Read)
        .on(Method::PUT, "/api/leases/{name}", hold, Class::Renewal)
        .on(Method::POST, RELEASE, release, Class::Renewal)
}

/// A lease and its current holder.
#[derive(Serialize, ToSchema)]
#[schema(as = LeaseHolder)]
struct LeaseHolderView {
    name: String,
    /// The text that the holder published, or `null` if the lease is free.
    holder: Option<String>,
    /// The fencing token, which increases with each new holder. 0 if the lease is free.
    token: u64,
    /// Whether you hold the lease. Absent in responses to GET.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    mine: Option<bool>,
}

impl LeaseHolderView {
    fn new(name: String, holder: Option<Holder>, mine: Option<bool>) -> Self {
        Self {
            name,
            token: holder.as_ref().map_or(0, |holder| holder.token.as_u64()),
            holder: holder.map(|holder| holder.who),
            mine,
        }
    }
}

/// The name in the path. It is checked only after the query.
type NameInPath = Result<Path<String>, PathRejection>;

/// The lease that a request addresses, with the request's parameters.
struct NamedLease {
    name: String,
    params: Parameters,
    leases: Leases,
}

impl NamedLease {
    fn new(
        request: &ApiRequest,
        path: NameInPath,
        required: Permission,
        allowed: &[&str],
    ) -> Result<Self, ApiError> {
        let params = request.parameters(allowed)?;
        let Path(name) = path?;
        check_lease_name(&name).map_err(|message| ApiError::bad_request("name", message))?;

        let leases = request.leases(&params, required)?;

        Ok(Self {
            name,
            params,
            leases,
        })
    }

    fn id(&self) -> Result<&str, ApiError> {
        let message = "id is required: pass ?id= with a value unique to your client";
        let id = self.params.name("id")?;
        id.ok_or_else(|| ApiError::bad_request("id", message))
    }

    fn token(&self) -> Result<Option<Version>, ApiError> {
        let Some(text) = self.params.get("token") else {
            return Ok(None);
        };

        // OpenAPI describes it as an int64.
        let token = text
            .parse::<i64>()
            .ok()
            .and_then(|token| token.try_into().ok());
        let invalid = || ApiError::bad_request("token", "token must be a non-negative integer");
        Ok(Some(Version::new(token.ok_or_else(invalid)?)))
    }
}

/// Get the holder of a lease, optionally waiting for it to change.
#[utoipa::path(
    get,
    path = "/api/leases/{name}",
    operation_id = "showLease",
    params(
        LeasePath,
        NamespaceParam,
        ("wait" = Option<String>, Query, pattern = "^([1-9]|[1-4][0-9]|50|[1-9][0-9]{0,3}m)s$", description = "How long to wait for the holder to change, such as 30s."),
        ("token" = Option<u64>, Query, description =
            "Wait while the lease has this fencing token. By default, wait while the lease is \
             free."),
    ),
    responses((status = 200, description = "The current holder.", body = LeaseHolderView), CommonErrors, Offline)
)]
async fn show(request: ApiRequest, path: NameInPath) -> ApiResult {
    let allowed = ["namespace", "wait", "token"];
    let lease = NamedLease::new(&request, path, Permission::Read, &allowed)?;

    // Clients see a free lease as the token 0, whereas `next_holder` expects `None`.
    let current_token = lease.token()?.filter(|token| *token != Version::ZERO);
    let mut change = None;
    if let Some(wait) = lease.params.wait()? {
        let next_holder = lease.leases.next_holder(&lease.name, current_token);
        change = request
            .permit
            .long_poll(wait, next_holder)
            .await?
            .transpose()?;
    }

    // There is no change if the client did not wait, or if its wait has timed out.
    let holder = match change {
        Some(holder) => holder,
        None => lease.leases.holder(&lease.name).await?,
    };
    ok(&LeaseHolderView::new(lease.name, holder, None))
}

/// Acquire a lease if it is free, or renew it if you hold it.
///
/// Renew every third of the TTL, with the same `id`, `ttl` and body. Stop your work if 80% of the
/// TTL has passed since you sent the last successful request. If the fencing token changes, you
/// lost the lease in between. To raise the TTL, use a new `id`, or a delayed earlier request can
/// shorten it again.
#[utoipa::path(
    put,
    path = "/api/leases/{name}",
    operation_id = "holdLease",
    params(
        LeasePath,
        NamespaceParam,
        ("id" = String, Query, min_length = 1, max_length = 200, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$",
            description = "An ID unique to your client."),
        ("ttl" = Option<String>, Query, pattern = "^([1-9][0-9]{0,2}s|([1-9]|[1-5][0-9]|60)m|1h)$", description =
            "The lease expires this long after your last request, or up to one TTL after a later \
             change of the Raft leader: 1s to 1h, and 15s by default."),
        ("strict" = Option<bool>, Query, description =
            "`true` by default. With `false`, the status is 200 instead of 409 if the lease has \
             another holder, so you must read `mine`."),
    ),
    request_body(description = "The text that others see as the holder, such as your address. At most 128 bytes.",
        content((inline(HolderText) = "application/octet-stream"))),
    responses(
        (status = 200, description = "You hold the lease, unless `strict` is `false`.", body = LeaseHolderView),
        (status = 409, description = "The lease has another holder.", body = LeaseHolderView),
        LeasesFull, CommonErrors, Offline,
    )
)]
async fn hold(request: ApiRequest, path: NameInPath, body: Body) -> ApiResult {
    let allowed = ["namespace", "id", "ttl", "strict"];
    let lease = NamedLease::new(&request, path, Permission::Run, &allowed)?;
    let id = lease.id()?;
    let is_strict = lease.params.flag("strict")?.unwrap_or(true);

    let body = body::read(body, BODY_BYTES_MAX).await;
    let holder = body.and_then(|body| String::from_utf8(body).ok());
    let holder = holder.filter(|holder| !holder.is_empty() && check_holder(holder).is_ok());
    let holder = holder.ok_or_else(|| {
        let message =
            "the body must identify the holder, such as by its address, in 1 to 128 bytes \
             without control characters";
        ApiError::bad_request("", message)
    })?;

    let ttl = lease.params.duration("ttl")?.unwrap_or(DEFAULT_TTL);
    let leases = lease.leases.identity(holder).ttl(ttl);
    let client = RemoteHolder::new(&leases, id);

    // The request has entered as a renewal, which commits nothing. If the client does not hold the
    // lease, it needs an acquisition, and must queue with the other writes.
    let state = match client.renew_if_held(&lease.name).await? {
        Some(renewed) => renewed,
        None => {
            request.permit.requeue(Class::Write).await?;
            client.hold(&lease.name).await?
        }
    };

    let status = if is_strict && !state.is_mine {
        StatusCode::CONFLICT
    } else {
        StatusCode::OK
    };
    let view = LeaseHolderView::new(lease.name, state.holder, Some(state.is_mine));
    Ok(response::json(status, &view))
}

/// Release a lease if you hold it. Others can acquire it immediately.
///
/// A request without a response may still take effect, so retry it until it succeeds, or use a new
/// id, before you acquire the lease again.
#[utoipa::path(
    post,
    path = "/api/leases/{name}/release",
    operation_id = "releaseLease",
    params(
        LeasePath,
        NamespaceParam,
        ("id" = String, Query, min_length = 1, max_length = 200, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$",
            description = "The ID with which you acquired the lease."),
        ("token" = u64, Query, description =
            "The fencing token of the lease to release. If the lease has another token, nothing \
             changes."),
    ),
    responses((status = 200, description = "The current holder, if any.", body = LeaseHolderView), CommonErrors, Offline)
)]
async fn release(request: ApiRequest, path: NameInPath) -> ApiResult {
    let allowed = ["namespace", "id", "token"];
    let lease = NamedLease::new(&request, path, Permission::Run, &allowed)?;

    let holder = RemoteHolder::new(&lease.leases, lease.id()?);
    let message = "token is required, or a delayed request could free a lease that you acquire \
                   later: pass ?token= with the token of your lease";
    let token = lease.token()?;
    let token = token.ok_or_else(|| ApiError::bad_request("token", message))?;

    let released = holder.release_token(&lease.name, token).await?;
    ok(&LeaseHolderView::new(
        lease.name,
        released.holder,
        Some(released.is_mine),
    ))
}

impl From<OnceError> for ApiError {
    fn from(error: OnceError) -> Self {
        match error {
            OnceError::Invalid(message) => Self::bad_request("", message),
            OnceError::Full | OnceError::DiskFull => {
                Self::new(StatusCode::INSUFFICIENT_STORAGE, error.to_string())
            }
            OnceError::Denied(denied) => denied.into(),
            OnceError::NetworkDown => Self::stopping(),
            OnceError::Offline(_) => {
                Self::offline("no quorum responded: retry with the same id, or try another voter")
            }
            _ => Self::offline(error),
        }
    }
}
