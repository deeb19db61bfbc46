//! The HTTP endpoints for cells and map keys.
//!
//! A request or response body is the raw value. All metadata is in headers.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Extension, Path, State};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use hyper::header::{CONTENT_TYPE, HeaderName, X_CONTENT_TYPE_OPTIONS};
use hyper::{StatusCode, Uri};
use raft_once::internal::id::ProposalId;
use raft_once::internal::protocol::{AsOf, Response as VoterResponse, StateQuery};
use raft_once::internal::reservation::RemoteReservation;
use raft_once::internal::state_machine::{CellName, Op, Proposal, Record, SlotKey, WatchKey};
use raft_once::internal::subscription::Subscription;
use raft_once::{GroupId, MapKey, Network, Permission, StoreId, Version};
use tokio::time::Instant;
use utoipa::{IntoParams, IntoResponses, ToSchema};

use super::api::{Api, ApiResult};
use super::body;
use super::parameters::{Parameters, check_key, check_name};
use super::permissions::Permissions;
use super::permits::{Class, RequestPermit};
use super::response::{ApiError, CommonErrors, ErrorView, Offline};
use crate::cell_value::{self, BYTES_MAX, CELL_TYPE, MAP_TYPE};

/// Whether this request's proposal won.
const WON: HeaderName = HeaderName::from_static("once-won");
const VERSION: HeaderName = HeaderName::from_static("once-version");

pub(super) fn routes() -> Router<Arc<Api>> {
    Router::new()
        .route("/api/cells/{name}", get(read_cell).put(write_cell))
        .route("/api/maps/{name}/{key}", get(read_key).put(write_key))
}

/// The cell or map key that a request path addresses.
pub(super) struct NamedSlot {
    pub(super) key: WatchKey,
    /// The name under which operators see a cell. `None` for a map key.
    name: Option<CellName>,
}

impl NamedSlot {
    pub(super) fn from_cell_path(
        path: Result<Path<String>, PathRejection>,
    ) -> Result<Self, ApiError> {
        // Like `once cell`, this accepts any name.
        let Path(name) = path?;
        let id = StoreId::from(name);
        Ok(Self {
            key: WatchKey::for_group(GroupId::of_once(&id, CELL_TYPE)),
            name: CellName::new(id, CELL_TYPE),
        })
    }

    pub(super) fn from_key_path(
        path: Result<Path<(String, String)>, PathRejection>,
    ) -> Result<Self, ApiError> {
        let (store_id, slot) = parse_key_path(path)?;
        let map = GroupId::of_map(store_id, MAP_TYPE);
        Ok(Self {
            key: WatchKey::new(map, slot),
            name: None,
        })
    }

    async fn query(&self, network: &Network, as_of: AsOf) -> Result<Option<Arc<Record>>, ApiError> {
        let deadline = Instant::now() + network.write_timeout();
        let query = StateQuery::Key(self.key.clone());
        match network.client().read(as_of, query, deadline).await {
            Ok(VoterResponse::Key(state)) => Ok(state.record),
            _ => Err(offline_error()),
        }
    }

    /// Reads this voter's local copy. A value is final, but `None` may be stale.
    async fn read_local(&self, network: &Network) -> Result<Option<Arc<Record>>, ApiError> {
        self.query(network, AsOf::AtLeast(Version::ZERO)).await
    }

    async fn read(
        &self,
        api: &Api,
        permissions: &Permissions,
        permit: &RequestPermit,
        uri: &Uri,
    ) -> ApiResult {
        permissions.check(Permission::Read, self.key.group)?;
        let params = Parameters::parse(uri, &["wait"])?;
        let wait = params.wait()?;
        let network = &api.network;
        let mut record = self.read_local(network).await?;
        if record.is_none() {
            permit.requeue(Class::Read).await?;
            record = self.query(network, AsOf::Now).await?;
        }
        if let (None, Some(wait)) = (&record, wait) {
            let subscription = Subscription::new(network, self.key.clone());
            let decided = subscription.unless_down(subscription.view().wait_for_record());
            let result = permit.long_poll(wait, decided).await?;
            record = result.transpose().map_err(|_| offline_error())?.cloned();
            if record.is_none() {
                // The quorum may have been lost during the wait, and only a quorum can confirm that
                // the cell is empty.
                record = self.query(network, AsOf::Now).await?;
            }
        }
        let message =
            "the value has not been written yet: write it with PUT, or wait for it with ?wait=30s";
        let record = record.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, message))?;
        Ok(value_response(&record))
    }

    async fn write(
        &self,
        api: &Api,
        permissions: &Permissions,
        permit: &RequestPermit,
        uri: &Uri,
        body: Body,
    ) -> ApiResult {
        permissions.check(Permission::Run, self.key.group)?;
        let params = Parameters::parse(uri, &["id"])?;
        let id = params.name("id")?;
        let network = &api.network;
        let encoded = read_encoded_value(body).await?;
        let write = async {
            match self.read_local(network).await? {
                Some(record) => Ok(record),
                None => self.propose(network, &encoded, id).await,
            }
        };
        let record = end_reservation_with(api, permit, self.key.clone(), id, write).await?;
        Ok(write_response(&record, &encoded, id))
    }

    async fn propose(
        &self,
        network: &Network,
        encoded: &[u8],
        id: Option<&str>,
    ) -> Result<Arc<Record>, ApiError> {
        let random_id = || network.proposal_id(encoded);
        let id_from_client =
            |text| ProposalId::new(proposal_nonce(text), network.node_id(), [0; 16], encoded);
        let op = Op::Set {
            slot: self.key.slot.clone(),
            proposal: Proposal {
                id: id.map_or_else(random_id, id_from_client),
                value: encoded.into(),
                proposed_at_ms: network.clock().now_ms(),
            },
            name: self.name.clone().map(Box::new),
        };
        let deadline = Instant::now() + network.write_timeout();
        let proposed = network.client().propose(self.key.group, op, deadline);
        match proposed.await {
            Ok(VoterResponse::Committed { reply, .. }) => reply.record.ok_or_else(offline_error),
            _ => Err(offline_error()),
        }
    }
}

/// Returns the map and the key that a request path names.
pub(super) fn parse_key_path(
    path: Result<Path<(String, String)>, PathRejection>,
) -> Result<(StoreId, SlotKey), ApiError> {
    let Path((name, key)) = path?;
    check_name("name", &name)?;
    check_key(&key)?;
    let mut slot = SlotKey::new();
    key.encode(&mut slot);
    Ok((StoreId::from(name), slot))
}

/// Reads the body of a write, and encodes it as it is stored.
pub(super) async fn read_encoded_value(body: Body) -> Result<Vec<u8>, ApiError> {
    let too_large = || ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, cell_value::TOO_LARGE);
    let value = body::read(body, BYTES_MAX).await.ok_or_else(too_large)?;
    cell_value::check(&value).map_err(|message| ApiError::bad_request("", message))?;
    Ok(cell_value::encode(&value))
}

/// Derives the random part of a proposal ID from a client-chosen ID, so that a retry at any voter
/// is the same proposal.
pub(super) fn proposal_nonce(client_id: &str) -> [u8; 16] {
    let hash = blake3::derive_key("raft-once proposal of a program v1", client_id.as_bytes());
    *hash.first_chunk().expect("a BLAKE3 hash has 32 bytes")
}

/// Runs a write, and then ends the reservation that the client with this ID may have. Only a
/// holder's write stays ahead of new work, because its own work would be repeated if it were shed.
pub(super) async fn end_reservation_with(
    api: &Api,
    permit: &RequestPermit,
    key: WatchKey,
    id: Option<&str>,
    write: impl Future<Output = Result<Arc<Record>, ApiError>>,
) -> Result<Arc<Record>, ApiError> {
    let Some(client_id) = id else {
        return write.await;
    };
    let reservation = RemoteReservation::new(&api.network, key, client_id);
    if !reservation.seems_held().await {
        permit.requeue(Class::Write).await?;
    }
    let record = write.await?;
    reservation.finish(record.version);
    Ok(record)
}

pub(super) fn offline_error() -> ApiError {
    ApiError::offline(
        "no majority of the voters responded: retry, or try another voter; a value that you sent \
         may still win",
    )
}

/// Builds the response to a write of `encoded` with the client ID `id`, where `record` has won.
pub(super) fn write_response(record: &Record, encoded: &[u8], id: Option<&str>) -> Response {
    let is_won = match id {
        Some(id) => record.proposal.id.random == proposal_nonce(id),
        None => *record.proposal.value == *encoded,
    };
    let headers = [(WON, if is_won { "true" } else { "false" })];
    (headers, value_response(record)).into_response()
}

/// Builds a response whose body is the raw value.
pub(super) fn value_response(record: &Record) -> Response {
    let value = cell_value::decode(&record.proposal.value);
    let content_type = match std::str::from_utf8(&value) {
        Ok(_) => "text/plain; charset=utf-8",
        Err(_) => "application/octet-stream",
    };
    let version = record.version.to_string();
    let headers = [
        (CONTENT_TYPE, content_type),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (headers, [(VERSION, version)], value).into_response()
}

/// The name of a cell.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[allow(dead_code, reason = "only describes the API for OpenAPI")]
pub(super) struct CellPath {
    /// The name of the cell. `Once::<String>` in Rust uses the same names.
    #[param(min_length = 1)]
    name: String,
}

/// A key of a map.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[allow(dead_code, reason = "only describes the API for OpenAPI")]
pub(super) struct KeyPath {
    /// The name of the map. `OnceMap::<String, String>` in Rust uses the same names.
    #[param(
        min_length = 1,
        max_length = 200,
        pattern = r"^[^\x00-\x1f\x7f-\x9f]*$"
    )]
    name: String,
    /// The key.
    #[param(
        min_length = 1,
        max_length = 255,
        pattern = r"^[^\x00-\x1f\x7f-\x9f]*$"
    )]
    key: String,
}

/// A non-empty sequence of raw bytes.
#[derive(ToSchema)]
#[schema(min_length = 1, format = Binary)]
#[allow(dead_code, reason = "only describes the API for OpenAPI")]
pub(super) struct ValueBytes(String);

/// The value has not been written yet.
#[derive(IntoResponses)]
#[response(status = 404)]
#[allow(dead_code, reason = "only describes the API for OpenAPI")]
struct NoValue(ErrorView);

/// The value is too large.
#[derive(IntoResponses)]
#[response(status = 413)]
#[allow(dead_code, reason = "only describes the API for OpenAPI")]
pub(super) struct TooLong(ErrorView);

/// Read a cell.
#[utoipa::path(
    get,
    path = "/api/cells/{name}",
    operation_id = "readCell",
    params(
        CellPath,
        ("wait" = Option<String>, Query, pattern = "^([1-9]|[1-4][0-9]|50|[1-9][0-9]{0,3}m)s$", description = "How long to wait for the value to be written, such as 30s."),
    ),
    responses(
        (status = 200, description = "The value, which never changes.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(("Once-Version" = u64, description = "The log version of the write. Later writes have greater versions."))),
        NoValue, CommonErrors, Offline,
    )
)]
pub(super) async fn read_cell(
    State(api): State<Arc<Api>>,
    Extension(permissions): Extension<Permissions>,
    Extension(permit): Extension<RequestPermit>,
    path: Result<Path<String>, PathRejection>,
    uri: Uri,
) -> ApiResult {
    NamedSlot::from_cell_path(path)?
        .read(&api, &permissions, &permit, &uri)
        .await
}

/// Write a cell unless it already has a value. Responds with the winning value.
#[utoipa::path(
    put,
    path = "/api/cells/{name}",
    operation_id = "writeCell",
    params(
        CellPath,
        ("id" = Option<String>, Query, min_length = 1, max_length = 200, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$",
            description =
                "An ID unique to your client. With it, you win if the first write had this ID; \
                 without it, you win if the stored value equals yours. Retry with the same ID. \
                 The write ends this ID's reservation."),
    ),
    request_body(description = "The value: 1 to 1,048,571 bytes.", content((inline(ValueBytes) = "application/octet-stream"))),
    responses(
        (status = 200, description = "The value that was written first.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(
                ("Once-Won" = bool, description = "Whether your write won; see `id`."),
                ("Once-Version" = u64, description = "The log version of the write. Later writes have greater versions."),
            )),
        TooLong, CommonErrors, Offline,
    )
)]
pub(super) async fn write_cell(
    State(api): State<Arc<Api>>,
    Extension(permissions): Extension<Permissions>,
    Extension(permit): Extension<RequestPermit>,
    path: Result<Path<String>, PathRejection>,
    uri: Uri,
    body: Body,
) -> ApiResult {
    NamedSlot::from_cell_path(path)?
        .write(&api, &permissions, &permit, &uri, body)
        .await
}

/// Read a key of a map.
#[utoipa::path(
    get,
    path = "/api/maps/{name}/{key}",
    operation_id = "readKey",
    params(
        KeyPath,
        ("wait" = Option<String>, Query, pattern = "^([1-9]|[1-4][0-9]|50|[1-9][0-9]{0,3}m)s$", description = "How long to wait for the value to be written, such as 30s."),
    ),
    responses(
        (status = 200, description = "The value, which never changes.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(("Once-Version" = u64, description = "The log version of the write. Later writes have greater versions."))),
        NoValue, CommonErrors, Offline,
    )
)]
pub(super) async fn read_key(
    State(api): State<Arc<Api>>,
    Extension(permissions): Extension<Permissions>,
    Extension(permit): Extension<RequestPermit>,
    path: Result<Path<(String, String)>, PathRejection>,
    uri: Uri,
) -> ApiResult {
    NamedSlot::from_key_path(path)?
        .read(&api, &permissions, &permit, &uri)
        .await
}

/// Write a key of a map unless it already has a value. Responds with the winning value.
#[utoipa::path(
    put,
    path = "/api/maps/{name}/{key}",
    operation_id = "writeKey",
    params(
        KeyPath,
        ("id" = Option<String>, Query, min_length = 1, max_length = 200, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$",
            description =
                "An ID unique to your client. With it, you win if the first write had this ID; \
                 without it, you win if the stored value equals yours. Retry with the same ID. \
                 The write ends this ID's reservation."),
    ),
    request_body(description = "The value: 1 to 1,048,571 bytes.", content((inline(ValueBytes) = "application/octet-stream"))),
    responses(
        (status = 200, description = "The value that was written first.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(
                ("Once-Won" = bool, description = "Whether your write won; see `id`."),
                ("Once-Version" = u64, description = "The log version of the write. Later writes have greater versions."),
            )),
        TooLong, CommonErrors, Offline,
    )
)]
pub(super) async fn write_key(
    State(api): State<Arc<Api>>,
    Extension(permissions): Extension<Permissions>,
    Extension(permit): Extension<RequestPermit>,
    path: Result<Path<(String, String)>, PathRejection>,
    uri: Uri,
    body: Body,
) -> ApiResult {
    NamedSlot::from_key_path(path)?
        .write(&api, &permissions, &permit, &uri, body)
        .await
}
