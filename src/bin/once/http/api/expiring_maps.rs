//! The HTTP endpoints for maps whose entries expire. Bodies and headers are those of `cells.rs`.
//!
//! They have their own routes, so that a request without a TTL cannot write a permanent value.
//! Unlike a cell, an entry is never served from this voter's copy alone, because it may have been
//! replaced, and the response to a retry would then grant a key that another client has won.

use std::sync::Arc;

use axum::body::Body;
use hyper::{Method, StatusCode};
use raft_once::admin::Permission;

use super::description::{KeyPath, NoEntry, RefusedValue, ValueBytes, WaitParam, WriterParam};
use super::slot::SlotRequest;
use super::{Api, ApiResult, cells};
use crate::http::response::{ApiError, CommonErrors, Offline};
use crate::http::shedding::classes::{Class, Routes};

pub(super) fn routes() -> Routes<Arc<Api>> {
    const ENTRY: &str = "/api/expiring-maps/{name}/{key}";

    // A write with an ID starts as a renewal, because it may end a reservation.
    Routes::new()
        .on(Method::GET, ENTRY, read_entry, Class::Read)
        .on(Method::PUT, ENTRY, write_entry, Class::Write)
        .renewal_with_id()
}

/// Read a key of an expiring map.
#[utoipa::path(
    get,
    path = "/api/expiring-maps/{name}/{key}",
    operation_id = "readExpiringKey",
    params(KeyPath, WaitParam),
    responses(
        (status = 200, description = "The value, which does not change until it expires.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(("Once-Version" = u64, description = "The log version of the write. Later writes have greater versions."))),
        NoEntry, CommonErrors, Offline,
    )
)]
async fn read_entry(request: SlotRequest) -> ApiResult {
    let wait = request.authorize(Permission::Read, &["wait"])?.wait()?;

    let value = cells::read_or_wait(&request, wait).await?;
    let message = "the value has not been written yet, or has expired: write it with PUT, or wait \
                   for it with ?wait=30s";
    let value = value.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, message))?;
    Ok(cells::value_response(&value))
}

/// Write a key of an expiring map unless it has a value. Responds with the winning value.
///
/// Once that value has expired, the key can be written again, and a retry is a new write.
#[utoipa::path(
    put,
    path = "/api/expiring-maps/{name}/{key}",
    operation_id = "writeExpiringKey",
    params(
        KeyPath,
        ("ttl" = String, Query, pattern = "^([1-9][0-9]{0,7}m?s|[1-9][0-9]{0,3}[mhd])$",
            description = "How long the value lasts if this write wins, such as 24h. A retry does not extend it."),
        WriterParam,
    ),
    request_body(description = "The value: 1 to 1,048,571 bytes.", content((inline(ValueBytes) = "application/octet-stream"))),
    responses(
        (status = 200, description = "The value that was written first since the key was last vacant.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(
                ("Once-Won" = bool, description = "Whether your write won; see `id`."),
                ("Once-Version" = u64, description = "The log version of the write. Later writes have greater versions."),
            )),
        RefusedValue, CommonErrors, Offline,
    )
)]
async fn write_entry(request: SlotRequest, body: Body) -> ApiResult {
    let params = request.authorize(Permission::Run, &["ttl", "id"])?;
    let message = "ttl is required: pass how long the value lasts, as in ?ttl=24h";
    let ttl = params.duration("ttl")?;
    let ttl = ttl.ok_or_else(|| ApiError::bad_request("ttl", message))?;

    let entry = request.slot.ttl(ttl);
    cells::claim(&entry, &request.permit, params.name("id")?, body).await
}
