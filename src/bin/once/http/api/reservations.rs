//! The HTTP endpoints that reserve and release a cell or a map key. The `PUT` that ends a
//! reservation is in `cells.rs` and `expiring_maps.rs`, and the protocol in
//! `internal/slots/remote.rs`.

use std::sync::Arc;
use std::time::Duration;

use axum::response::IntoResponse;
use hyper::{Method, StatusCode};
use raft_once::OnceError;
use raft_once::admin::Permission;
use raft_once::internal::{RawSlot, RemoteReservation, RemoteReserve};
use serde::Serialize;
use tokio::time::Instant;
use utoipa::ToSchema;

use super::cells::value_response;
use super::description::{
    CellPath, IdParam, KeyPath, NotGranted, Released, ReserveParams, ValueBytes,
};
use super::parameters::Parameters;
use super::slot::SlotRequest;
use super::{Api, ApiResult};
use crate::http::response::{self, ApiError, CommonErrors, Offline};
use crate::http::shedding::classes::{Class, Routes};

const DEFAULT_HOLD: Duration = Duration::from_secs(15);

pub(super) fn routes() -> Routes<Arc<Api>> {
    const RESERVE_CELL: &str = "/api/cells/{name}/reserve";
    const RESERVE_KEY: &str = "/api/maps/{name}/{key}/reserve";
    const RESERVE_ENTRY: &str = "/api/expiring-maps/{name}/{key}/reserve";
    const RELEASE_CELL: &str = "/api/cells/{name}/release";
    const RELEASE_KEY: &str = "/api/maps/{name}/{key}/release";
    const RELEASE_ENTRY: &str = "/api/expiring-maps/{name}/{key}/release";

    Routes::new()
        .on(Method::POST, RESERVE_CELL, reserve_cell, Class::LocalRead)
        .on(Method::POST, RESERVE_KEY, reserve_key, Class::LocalRead)
        .on(Method::POST, RESERVE_ENTRY, reserve_entry, Class::LocalRead)
        .on(Method::POST, RELEASE_CELL, release_cell, Class::Renewal)
        .on(Method::POST, RELEASE_KEY, release_key, Class::Renewal)
        .on(Method::POST, RELEASE_ENTRY, release_entry, Class::Renewal)
}

/// Responds with the value, or reserves the key for the client.
async fn reserve(request: SlotRequest) -> ApiResult {
    let params = request.authorize(Permission::Run, &["id", "wait", "hold"])?;
    let SlotRequest { slot, permit, .. } = &request;
    let reservation = open(slot, &params)?;
    let deadline = Instant::now() + params.wait()?.unwrap_or_default();
    let hold = params.duration("hold")?.unwrap_or(DEFAULT_HOLD);
    if !RemoteReservation::HOLDS.contains(&hold) {
        return Err(ApiError::bad_request("hold", "hold must be from 1s to 1h"));
    }

    // If this voter already has the value, the request needs neither a quorum nor a reservation.
    if let Some(value) = slot.read_stale().await.map_err(OnceError::from)? {
        return Ok(value_response(&value));
    }

    let is_renewal = reservation.seems_held().await;
    let class = if is_renewal {
        Class::Renewal
    } else {
        Class::Write
    };
    // Nothing above may wait for a quorum, because the request has held the permit of a local read
    // until here, and would block other local reads.
    permit.requeue(class).await?;

    loop {
        // This is outside the long poll, whose timeout could otherwise interrupt an acquisition and
        // report a conflict to the client that holds the key.
        let attempt = reservation.try_reserve(hold).await;
        let token = match attempt.map_err(to_reserve_error)? {
            RemoteReserve::Decided(value) => return Ok(value_response(&value)),
            RemoteReserve::Granted(granted) => {
                let token = granted.as_u64();
                let view = ReservationView { token };
                return Ok(response::json(StatusCode::ACCEPTED, &view));
            }
            RemoteReserve::Held(token) => token,
        };

        let remaining = deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            let message = "another caller holds the key: retry later, or wait for its result with \
                           ?wait=30s";
            return Err(ApiError::new(StatusCode::CONFLICT, message));
        }

        // If the wait ends without a value, try again. After the deadline, that last attempt either
        // takes over or reports the conflict.
        let waiting = permit.long_poll(remaining, reservation.wait(token));
        if let Some(value) = waiting.await?.flatten() {
            return Ok(value_response(&value));
        }
    }
}

/// Ends the client's reservation, if it has one.
async fn release(request: SlotRequest) -> ApiResult {
    let params = request.authorize(Permission::Run, &["id"])?;
    open(&request.slot, &params)?.release().await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Opens the reservation of the client that the parameter `id` names.
fn open<'a>(slot: &'a RawSlot, params: &'a Parameters) -> Result<RemoteReservation<'a>, ApiError> {
    let message = "id is required: pass ?id= with a new random value for each attempt";
    let id = params.name("id")?;
    let id = id.ok_or_else(|| ApiError::bad_request("id", message))?;
    Ok(RemoteReservation::new(slot, id))
}

/// Converts the error of the underlying lease, naming reservations if their limit is reached.
fn to_reserve_error(error: OnceError) -> ApiError {
    if error != OnceError::Full {
        return error.into();
    }
    let message = "the cluster is at its limit of reservations: retry when some have ended";
    ApiError::new(StatusCode::INSUFFICIENT_STORAGE, message)
}

/// A reservation that you hold.
#[derive(Serialize, ToSchema)]
#[schema(as = Reservation)]
struct ReservationView {
    /// The fencing token, which increases with each new holder. If it changes when you renew, you
    /// lost the reservation in between.
    token: u64,
}

/// Get the value of a cell, or reserve the cell so that you alone compute it.
#[utoipa::path(
    post,
    path = "/api/cells/{name}/reserve",
    operation_id = "reserveCell",
    params(CellPath, IdParam, ReserveParams),
    responses(
        (status = 200, description = "The value, which never changes.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(("Once-Version" = u64, description = "The log version of the write. Later writes have greater versions."))),
        (status = 202, description = "You hold the key. Store its value with PUT and the same `id`, or release it.", body = ReservationView),
        NotGranted, CommonErrors, Offline,
    )
)]
async fn reserve_cell(request: SlotRequest) -> ApiResult {
    reserve(request).await
}

/// Get the value of a map's key, or reserve the key so that you alone compute it.
#[utoipa::path(
    post,
    path = "/api/maps/{name}/{key}/reserve",
    operation_id = "reserveKey",
    params(KeyPath, IdParam, ReserveParams),
    responses(
        (status = 200, description = "The value, which never changes.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(("Once-Version" = u64, description = "The log version of the write. Later writes have greater versions."))),
        (status = 202, description = "You hold the key. Store its value with PUT and the same `id`, or release it.", body = ReservationView),
        NotGranted, CommonErrors, Offline,
    )
)]
async fn reserve_key(request: SlotRequest) -> ApiResult {
    reserve(request).await
}

/// Get the value of an expiring map's key, or reserve the key so that you alone compute it.
#[utoipa::path(
    post,
    path = "/api/expiring-maps/{name}/{key}/reserve",
    operation_id = "reserveExpiringKey",
    params(KeyPath, IdParam, ReserveParams),
    responses(
        (status = 200, description = "The value, which does not change until it expires.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(("Once-Version" = u64, description = "The log version of the write. Later writes have greater versions."))),
        (status = 202, description = "You hold the key. Store its value with PUT and the same `id`, or release it.", body = ReservationView),
        NotGranted, CommonErrors, Offline,
    )
)]
async fn reserve_entry(request: SlotRequest) -> ApiResult {
    reserve(request).await
}

/// Give up your reservation of a cell. Another caller can reserve it immediately.
#[utoipa::path(
    post,
    path = "/api/cells/{name}/release",
    operation_id = "releaseCell",
    params(CellPath, IdParam),
    responses(Released, CommonErrors, Offline)
)]
async fn release_cell(request: SlotRequest) -> ApiResult {
    release(request).await
}

/// Give up your reservation of a map's key. Another caller can reserve it immediately.
#[utoipa::path(
    post,
    path = "/api/maps/{name}/{key}/release",
    operation_id = "releaseKey",
    params(KeyPath, IdParam),
    responses(Released, CommonErrors, Offline)
)]
async fn release_key(request: SlotRequest) -> ApiResult {
    release(request).await
}

/// Give up your reservation of an expiring map's key. Another caller can reserve it immediately.
#[utoipa::path(
    post,
    path = "/api/expiring-maps/{name}/{key}/release",
    operation_id = "releaseExpiringKey",
    params(KeyPath, IdParam),
    responses(Released, CommonErrors, Offline)
)]
async fn release_entry(request: SlotRequest) -> ApiResult {
    release(request).await
}
