//! Cells, and keys of maps, for programs in any language.
//!
//! The body of a request or answer is the value itself, with nothing around it. What else there is to
//! say stands in headers.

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
use raft_once::internal::state_machine::{CellName, Op, Place, Proposal, Record, SlotKey};
use raft_once::internal::subscription::PlaceHandle;
use raft_once::{GroupId, MapKey, Network, Permission, StoreId, Version};
use tokio::time::Instant;
use utoipa::{IntoParams, IntoResponses, ToSchema};

use super::api::{Api, ApiResult};
use super::body;
use super::parameters::{Parameters, check_name};
use super::permissions::Rights;
use super::permits::RequestPlace;
use super::response::{Always, ApiError, ErrorView, Offline};
use crate::cell_value::{self, BYTES_MAX, CELL_TYPE, MAP_TYPE};

/// Whether the request has decided the value.
const WON: HeaderName = HeaderName::from_static("once-won");
const VERSION: HeaderName = HeaderName::from_static("once-version");

pub(super) fn routes() -> Router<Arc<Api>> {
    Router::new()
        .route("/api/cells/{name}", get(read_cell).put(write_cell))
        .route("/api/maps/{name}/{key}", get(read_key).put(write_key))
}

/// What a path names: a cell, or a key of a map.
struct NamedSlot {
    place: Place,
    /// Of a cell, for operators.
    name: Option<CellName>,
}

impl NamedSlot {
    fn of_cell(path: Result<Path<String>, PathRejection>) -> Result<Self, ApiError> {
        // Like `once cell`, this accepts any name.
        let Path(name) = path?;
        let id = StoreId::from(name);
        Ok(Self {
            place: Place::of_group(GroupId::of_once(&id, CELL_TYPE)),
            name: CellName::new(id, CELL_TYPE),
        })
    }

    fn of_key(path: Result<Path<(String, String)>, PathRejection>) -> Result<Self, ApiError> {
        let Path((name, key)) = path?;
        check_name("name", &name)?;
        check_name("key", &key)?;
        let mut slot = SlotKey::new();
        key.encode(&mut slot);
        let map = GroupId::of_map(StoreId::from(name), MAP_TYPE);
        Ok(Self {
            place: Place::new(map, slot),
            name: None,
        })
    }

    async fn look(&self, network: &Network, as_of: AsOf) -> Result<Option<Arc<Record>>, ApiError> {
        let deadline = Instant::now() + network.write_timeout();
        let query = StateQuery::Place(self.place.clone());
        match network.client().read(as_of, query, deadline).await {
            Ok(VoterResponse::Place(standing)) => Ok(standing.record),
            _ => Err(offline()),
        }
    }

    /// The value that this voter knows. It is final. `None` may be stale.
    async fn known(&self, network: &Network) -> Result<Option<Arc<Record>>, ApiError> {
        self.look(network, AsOf::AtLeast(Version::ZERO)).await
    }

    async fn read(&self, api: &Api, rights: &Rights, place: &RequestPlace, uri: &Uri) -> ApiResult {
        rights.check(Permission::Read, self.place.group)?;
        let asked = Parameters::read(uri, &["wait"])?;
        let (within, network) = (asked.wait()?, &api.network);
        let mut record = self.known(network).await?;
        if record.is_none() {
            place.need_quorum().await;
            record = self.look(network, AsOf::Now).await?;
        }
        if let (None, Some(within)) = (&record, within) {
            let hold = PlaceHandle::new(network, self.place.clone());
            let decided = hold.unless_down(hold.view().decided());
            let waited = place.wait(&api.waits, within, decided).await?;
            record = waited.transpose().map_err(|_| offline())?.cloned();
            if record.is_none() {
                // The quorum may have been lost meanwhile, and only it can confirm an empty cell.
                record = self.look(network, AsOf::Now).await?;
            }
        }
        let missing =
            "nobody has written this value yet: write it with PUT, or wait for it with ?wait=30s";
        let record = record.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, missing))?;
        Ok(answer(&record))
    }

    async fn write(&self, api: &Api, rights: &Rights, uri: &Uri, body: Body) -> ApiResult {
        rights.check(Permission::Run, self.place.group)?;
        let asked = Parameters::read(uri, &["id"])?;
        let (id, network) = (asked.name("id")?, &api.network);
        let too_large = || ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, cell_value::TOO_LARGE);
        let value = body::read(body, BYTES_MAX).await?.ok_or_else(too_large)?;
        cell_value::check(&value).map_err(|message| ApiError::bad("", message))?;
        let encoded = cell_value::encode(&value);
        let record = match self.known(network).await? {
            Some(record) => record,
            None => self.offer(network, &encoded, id).await?,
        };
        let is_won = match id {
            Some(id) => record.proposal.id.random == random_of(id),
            None => *record.proposal.value == encoded,
        };
        let headers = [(WON, if is_won { "true" } else { "false" })];
        Ok((headers, answer(&record)).into_response())
    }

    async fn offer(
        &self,
        network: &Network,
        encoded: &[u8],
        id: Option<&str>,
    ) -> Result<Arc<Record>, ApiError> {
        let new = || network.proposal_id(encoded);
        let of_program = |own| ProposalId::new(random_of(own), network.node_id(), [0; 16], encoded);
        let op = Op::Set {
            slot: self.place.slot.clone(),
            proposal: Proposal {
                id: id.map_or_else(new, of_program),
                value: encoded.into(),
                proposed_at_ms: network.clock().now_ms(),
            },
            name: self.name.clone().map(Box::new),
        };
        let deadline = Instant::now() + network.write_timeout();
        let proposed = network.client().propose(self.place.group, op, deadline);
        match proposed.await {
            Ok(VoterResponse::Committed { reply, .. }) => reply.record.ok_or_else(offline),
            _ => Err(offline()),
        }
    }
}

/// A program without a node chooses an id. So its retry at any voter is the same proposal.
fn random_of(program: &str) -> [u8; 16] {
    let hash = blake3::derive_key("raft-once proposal of a program v1", program.as_bytes());
    *hash.first_chunk().expect("it has 32 bytes")
}

fn offline() -> ApiError {
    ApiError::offline(
        "no majority of the voters answers: ask again, or ask another voter. A value that you have \
         sent may still win",
    )
}

/// The value as it is.
fn answer(record: &Record) -> Response {
    let value = cell_value::decode(&record.proposal.value);
    let kind = match std::str::from_utf8(&value) {
        Ok(_) => "text/plain; charset=utf-8",
        Err(_) => "application/octet-stream",
    };
    let version = record.version.to_string();
    let headers = [(CONTENT_TYPE, kind), (X_CONTENT_TYPE_OPTIONS, "nosniff")];
    (headers, [(VERSION, version)], value).into_response()
}

/// The name of a cell.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[allow(dead_code, reason = "it is a description")]
struct CellPath {
    /// `Once::<String>` in Rust has the same name.
    #[param(min_length = 1)]
    name: String,
}

/// A key of a map.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[allow(dead_code, reason = "it is a description")]
struct KeyPath {
    /// The name of the map. `OnceMap::<String, String>` in Rust has the same name.
    #[param(
        min_length = 1,
        max_length = 200,
        pattern = r"^[^\x00-\x1f\x7f-\x9f]*$"
    )]
    name: String,
    /// The key.
    #[param(
        min_length = 1,
        max_length = 200,
        pattern = r"^[^\x00-\x1f\x7f-\x9f]*$"
    )]
    key: String,
}

/// Raw bytes, which are not empty.
#[derive(ToSchema)]
#[schema(min_length = 1, format = Binary)]
#[allow(dead_code, reason = "it is a description")]
struct ValueBytes(String);

/// Nobody has written the value yet.
#[derive(IntoResponses)]
#[response(status = 404)]
#[allow(dead_code, reason = "it is a description")]
struct NoValue(ErrorView);

/// So many requests wait that this one cannot.
#[derive(IntoResponses)]
#[response(status = 429, headers(("Retry-After" = u32, description = "In seconds.")))]
#[allow(dead_code, reason = "it is a description")]
pub(super) struct Crowded(ErrorView);

/// The value is too long.
#[derive(IntoResponses)]
#[response(status = 413)]
#[allow(dead_code, reason = "it is a description")]
struct TooLong(ErrorView);

/// The value of a cell.
#[utoipa::path(
    get,
    path = "/api/cells/{name}",
    operation_id = "readCell",
    params(
        CellPath,
        ("wait" = Option<String>, Query, pattern = "^([1-9]|[1-4][0-9]|50|[1-9][0-9]{0,3}m)s$", description = "How long to wait until \
            somebody writes it, such as 30s."),
    ),
    responses(
        (status = 200, description = "The value, for good.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(("Once-Version" = u64, description = "A later decision has a greater one."))),
        NoValue, Crowded, Always, Offline,
    )
)]
pub(super) async fn read_cell(
    State(api): State<Arc<Api>>,
    Extension(rights): Extension<Rights>,
    Extension(place): Extension<RequestPlace>,
    path: Result<Path<String>, PathRejection>,
    uri: Uri,
) -> ApiResult {
    NamedSlot::of_cell(path)?
        .read(&api, &rights, &place, &uri)
        .await
}

/// Write a cell, unless it has a value. The answer is the value that it has from then on.
#[utoipa::path(
    put,
    path = "/api/cells/{name}",
    operation_id = "writeCell",
    params(
        CellPath,
        ("id" = Option<String>, Query, min_length = 1, max_length = 200, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$",
            description = "A text that only your program has. With it, you have won if the first \
            request came with this id; otherwise, if the value is yours. Repeat a request with the same id."),
    ),
    request_body(description = "The value: 1 to 1,048,571 bytes.", content((inline(ValueBytes) = "application/octet-stream"))),
    responses(
        (status = 200, description = "The value that was written first.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(
                ("Once-Won" = bool, description = "Whether you have won: see `id`."),
                ("Once-Version" = u64, description = "A later decision has a greater one."),
            )),
        TooLong, Always, Offline,
    )
)]
pub(super) async fn write_cell(
    State(api): State<Arc<Api>>,
    Extension(rights): Extension<Rights>,
    path: Result<Path<String>, PathRejection>,
    uri: Uri,
    body: Body,
) -> ApiResult {
    NamedSlot::of_cell(path)?
        .write(&api, &rights, &uri, body)
        .await
}

/// The value of a key.
#[utoipa::path(
    get,
    path = "/api/maps/{name}/{key}",
    operation_id = "readKey",
    params(
        KeyPath,
        ("wait" = Option<String>, Query, pattern = "^([1-9]|[1-4][0-9]|50|[1-9][0-9]{0,3}m)s$", description = "How long to wait until \
            somebody writes it, such as 30s."),
    ),
    responses(
        (status = 200, description = "The value, for good.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(("Once-Version" = u64, description = "A later decision has a greater one."))),
        NoValue, Crowded, Always, Offline,
    )
)]
pub(super) async fn read_key(
    State(api): State<Arc<Api>>,
    Extension(rights): Extension<Rights>,
    Extension(place): Extension<RequestPlace>,
    path: Result<Path<(String, String)>, PathRejection>,
    uri: Uri,
) -> ApiResult {
    NamedSlot::of_key(path)?
        .read(&api, &rights, &place, &uri)
        .await
}

/// Write a key of a map, unless it has a value. The answer is the value that it has from then on.
#[utoipa::path(
    put,
    path = "/api/maps/{name}/{key}",
    operation_id = "writeKey",
    params(
        KeyPath,
        ("id" = Option<String>, Query, min_length = 1, max_length = 200, pattern = r"^[^\x00-\x1f\x7f-\x9f]*$",
            description = "As for a cell."),
    ),
    request_body(description = "The value: 1 to 1,048,571 bytes.", content((inline(ValueBytes) = "application/octet-stream"))),
    responses(
        (status = 200, description = "The value that was written first.",
            content((inline(ValueBytes) = "application/octet-stream"), (String = "text/plain; charset=utf-8")),
            headers(
                ("Once-Won" = bool, description = "Whether you have won: see `id` of a cell."),
                ("Once-Version" = u64, description = "A later decision has a greater one."),
            )),
        TooLong, Always, Offline,
    )
)]
pub(super) async fn write_key(
    State(api): State<Arc<Api>>,
    Extension(rights): Extension<Rights>,
    path: Result<Path<(String, String)>, PathRejection>,
    uri: Uri,
    body: Body,
) -> ApiResult {
    NamedSlot::of_key(path)?
        .write(&api, &rights, &uri, body)
        .await
}
