//! The HTTP endpoints for cells and map keys.
//!
//! A request or response body is the raw value. All metadata is in headers.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use hyper::header::{HeaderName, HeaderValue};
use hyper::{Method, StatusCode};
use raft_once::admin::Permission;
use raft_once::internal::{RawClaim, RawSlot, RawValue, RemoteReservation, RequestError};
use raft_once::{OfflineCause, OnceError};

use super::description::{
    CellPath, KeyPath, NoValue, RefusedValue, ValueBytes, WaitParam, WriterParam,
};
use super::slot::SlotRequest;
use super::{Api, ApiResult};
use crate::cell_value::{self, BYTES_MAX};
use crate::http::response::{ApiError, CommonErrors, Offline, with_content_type};
use crate::http::shedding::body;
use crate::http::shedding::classes::{Class, Routes};
use crate::http::shedding::permits::RequestPermit;

/// Whether this request's proposal won.
const WON: HeaderName = HeaderName::from_static("once-won");
const VERSION: HeaderName = HeaderName::from_static("once-version");

pub(super) fn routes() -> Routes<Arc<Api>> {
    const CELL: &str = "/api/cells/{name}";
    const KEY: &str = "/api/maps/{name}/{key}";

    // A write with an ID starts as a renewal, because it may end a reservation.
    Routes::new()
        .on(Method::GET, CELL, read_cell, Class::LocalRead)
        .on(Method::PUT, CELL, write_cell, Class::Write)
        .renewal_with_id()
        .on(Method::GET, KEY, read_key, Class::LocalRead)
        .on(Method::PUT, KEY, write_key, Class::Write)
        .renewal_with_id()
}

/// Responds with the value of a cell or of a permanent map's key.
async fn read(request: SlotRequest) -> ApiResult {
    let wait = request.authorize(Permission::Read, &["wait"])?.wait()?;

    // A value never changes, so this voter's copy suffices if it has one. Only an empty slot needs
    // a quorum, and with it a permit of another class.
    let mut value = request.slot.read_stale().await?;
    if value.is_none() {
        request.permit.requeue(Class::Read).await?;
        value = read_or_wait(&request, wait).await?;
    }

    let message =
        "the value has not been written yet: write it with PUT, or wait for it with ?wait=30s";
    let value = value.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, message))?;
    Ok(value_response(&value))
}

/// Reads the slot linearizably. If it is empty, waits for up to `wait` until it is written.
pub(super) async fn read_or_wait(
    SlotRequest { slot, permit, .. }: &SlotRequest,
    wait: Option<Duration>,
) -> Result<Option<RawValue>, ApiError> {
    let result = match (slot.read().await, wait) {
        (Ok(None), Some(wait)) => match permit.long_poll(wait, slot.wait()).await? {
            Some(written) => written.map(Some),
            // The quorum may have been lost during the wait, and only a quorum can confirm that the
            // slot is empty.
            None => slot.read().await,
        },
        (result, _) => result,
    };
    Ok(result?)
}

async fn write(request: SlotRequest, body: Body) -> ApiResult {
    let params = request.authorize(Permission::Run, &["id"])?;
    claim(&request.slot, &request.permit, params.name("id")?, body).await
}

/// Proposes the body and responds with the winning value. Afterward, ends the reservation that the
/// client with this ID may have.
pub(super) async fn claim(
    slot: &RawSlot,
    permit: &RequestPermit,
    id: Option<&str>,
    body: Body,
) -> ApiResult {
    let encoded = read_encoded_value(body).await?;

    // A write with an ID has entered as a renewal. Only a reservation's holder keeps that priority
    // over new work, because its finished work would be repeated if the write were shed.
    let reservation = id.map(|id| RemoteReservation::new(slot, id));
    if let Some(reservation) = &reservation
        && !reservation.seems_held().await
    {
        permit.requeue(Class::Write).await?;
    }

    let RawClaim { winner, is_won } = slot.claim(&encoded, id).await.map_err(slot_error)?;
    if let Some(reservation) = reservation {
        reservation.finish(winner.version());
    }

    let mut response = value_response(&winner);
    let is_won = HeaderValue::from_static(if is_won { "true" } else { "false" });
    response.headers_mut().insert(WON, is_won);
    Ok(response)
}

/// Reads the body of a write, and encodes it as it is stored.
async fn read_encoded_value(body: Body) -> Result<Vec<u8>, ApiError> {
    let too_large = || ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, cell_value::TOO_LARGE);
    let value = body::read(body, BYTES_MAX).await.ok_or_else(too_large)?;
    cell_value::check(&value).map_err(|message| ApiError::bad_request("", message))?;
    Ok(cell_value::encode(&value))
}

impl From<RequestError> for ApiError {
    fn from(error: RequestError) -> Self {
        slot_error(error.into())
    }
}

/// Describes a failed request for a cell or a key.
fn slot_error(error: OnceError) -> ApiError {
    let cause = match error {
        OnceError::Offline(OfflineCause::NoResponse) => "no quorum responded".into(),
        OnceError::Overloaded | OnceError::QueueFull => "this voter is overloaded".into(),
        OnceError::Offline(cause) => cause.to_string(),
        OnceError::Refused(reason) => reason,
        other => return other.into(),
    };
    ApiError::offline(format!(
        "{cause}: retry, or try another voter; a value that you sent may still win"
    ))
}

/// Builds a response whose body is the raw value.
pub(super) fn value_response(decided: &RawValue) -> Response {
    let value = cell_value::decode(decided.encoded());
    let content_type = match std::str::from_utf8(&value) {
        Ok(_) => "text/plain; charset=utf-8",
        Err(_) => "application/octet-stream",
    };

    let mut response = with_content_type(StatusCode::OK, content_type, value);
    let version = decided.version().as_u64();
    response.headers_mut().insert(VERSION, version.into());
    response
}

/// Read a cell.
#[utoipa::path(
    get,
    path = "/api/cells/{name}",
    operation_id = "readCell",
    params(CellPath, WaitParam),
    responses(
        (status = 200, description = "The value, which never changes.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(("Once-Version" = u64, description = "The log version of the write. Later writes have greater versions."))),
        NoValue, CommonErrors, Offline,
    )
)]
async fn read_cell(request: SlotRequest) -> ApiResult {
    read(request).await
}

/// Write a cell unless it already has a value. Responds with the winning value.
#[utoipa::path(
    put,
    path = "/api/cells/{name}",
    operation_id = "writeCell",
    params(CellPath, WriterParam),
    request_body(description = "The value: 1 to 1,048,571 bytes.", content((inline(ValueBytes) = "application/octet-stream"))),
    responses(
        (status = 200, description = "The value that was written first.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(
                ("Once-Won" = bool, description = "Whether your write won; see `id`."),
                ("Once-Version" = u64, description = "The log version of the write. Later writes have greater versions."),
            )),
        RefusedValue, CommonErrors, Offline,
    )
)]
async fn write_cell(request: SlotRequest, body: Body) -> ApiResult {
    write(request, body).await
}

/// Read a key of a map.
#[utoipa::path(
    get,
    path = "/api/maps/{name}/{key}",
    operation_id = "readKey",
    params(KeyPath, WaitParam),
    responses(
        (status = 200, description = "The value, which never changes.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(("Once-Version" = u64, description = "The log version of the write. Later writes have greater versions."))),
        NoValue, CommonErrors, Offline,
    )
)]
async fn read_key(request: SlotRequest) -> ApiResult {
    read(request).await
}

/// Write a key of a map unless it already has a value. Responds with the winning value.
#[utoipa::path(
    put,
    path = "/api/maps/{name}/{key}",
    operation_id = "writeKey",
    params(KeyPath, WriterParam),
    request_body(description = "The value: 1 to 1,048,571 bytes.", content((inline(ValueBytes) = "application/octet-stream"))),
    responses(
        (status = 200, description = "The value that was written first.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(
                ("Once-Won" = bool, description = "Whether your write won; see `id`."),
                ("Once-Version" = u64, description = "The log version of the write. Later writes have greater versions."),
            )),
        RefusedValue, CommonErrors, Offline,
    )
)]
async fn write_key(request: SlotRequest, body: Body) -> ApiResult {
    write(request, body).await
}
