//! The parameters and responses that the OpenAPI attributes of the handlers refer to. Their doc
//! comments are the text of the description.

#![allow(dead_code, reason = "these types only describe the API for OpenAPI")]

use utoipa::{IntoParams, IntoResponses, ToSchema};

use crate::http::response::ErrorView;

/// The `namespace` query parameter.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct NamespaceParam {
    /// Defaults to the voter's --jobs or --namespace.
    #[param(min_length = 1)]
    namespace: Option<String>,
}

/// The name of a cell.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct CellPath {
    /// The name of the cell. `Once::<String>` in Rust uses the same names.
    #[param(min_length = 1)]
    name: String,
}

/// A key of a map.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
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

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct WaitParam {
    /// How long to wait for the value to be written, such as 30s.
    #[param(pattern = "^([1-9]|[1-4][0-9]|50|[1-9][0-9]{0,3}m)s$")]
    wait: Option<String>,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct WriterParam {
    /// An ID unique to your client. With it, a retry of the winning request wins too; without it,
    /// only that request itself wins. The write ends this ID's reservation.
    #[param(
        min_length = 1,
        max_length = 200,
        pattern = r"^[^\x00-\x1f\x7f-\x9f]*$"
    )]
    id: Option<String>,
}

/// A non-empty sequence of raw bytes.
#[derive(ToSchema)]
#[schema(min_length = 1, format = Binary)]
pub(super) struct ValueBytes(String);

/// The value has not been written yet.
#[derive(IntoResponses)]
#[response(status = 404)]
pub(super) struct NoValue(ErrorView);

#[derive(IntoResponses)]
pub(super) enum RefusedValue {
    /// The value is too large.
    #[response(status = 413)]
    TooLong(ErrorView),
    /// The voters' disks are nearly full.
    #[response(status = 507)]
    DiskFull(ErrorView),
}

/// The key has not been written, or its entry has expired.
#[derive(IntoResponses)]
#[response(status = 404)]
pub(super) struct NoEntry(ErrorView);

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct IdParam {
    /// Names one attempt at the work. Use it for that attempt's requests and their retries, and
    /// never again after a release.
    #[param(
        min_length = 1,
        max_length = 200,
        pattern = r"^[^\x00-\x1f\x7f-\x9f]*$"
    )]
    id: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct ReserveParams {
    /// How long to wait for another holder's value, or to take over from it, such as 30s.
    #[param(pattern = "^([1-9]|[1-4][0-9]|50|[1-9][0-9]{0,3}m)s$")]
    wait: Option<String>,
    /// How long the reservation lasts without a renewal: 1s to 1h, and 15s by default. Renew every
    /// third of this time, by repeating the request with the same `id` and `hold`.
    #[param(pattern = "^([1-9][0-9]{0,2}s|([1-9]|[1-5][0-9]|60)m|1h)$")]
    hold: Option<String>,
}

#[derive(IntoResponses)]
pub(super) enum NotGranted {
    /// Another caller holds the key.
    #[response(status = 409)]
    Held(ErrorView),
    /// The cluster has reached its limit of reservations, or the voters' disks are nearly full.
    #[response(status = 507)]
    Full(ErrorView),
}

/// This ID does not hold the key, or no longer does.
#[derive(IntoResponses)]
#[response(status = 204)]
pub(super) struct Released;

/// The name of a lease.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct LeasePath {
    /// `once lock` and programs in Rust use the same leases. At most 200 bytes of UTF-8.
    #[param(
        min_length = 1,
        max_length = 200,
        pattern = r"^[^\x00-\x1f\x7f-\x9f]*$"
    )]
    name: String,
}

/// The text that a holder publishes: UTF-8 without control characters.
#[derive(ToSchema)]
#[schema(min_length = 1, max_length = 128, format = Binary)]
pub(super) struct HolderText(String);

/// The namespace has reached its lease limit.
#[derive(IntoResponses)]
#[response(status = 507)]
pub(super) struct LeasesFull(ErrorView);

/// The path parameter that identifies a job.
#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
pub(super) struct JobPath {
    /// The numeric ID or the name of the job.
    #[param(example = "report")]
    id: String,
}

/// The job does not exist.
#[derive(IntoResponses)]
#[response(status = 404)]
pub(super) struct NoJob(ErrorView);

/// The job has too many concurrent changes, a run has already been requested, or the leader's clock
/// has jumped by hours.
#[derive(IntoResponses)]
#[response(status = 409)]
pub(super) struct Conflict(ErrorView);

/// The error responses for a rejected job document.
#[derive(IntoResponses)]
pub(super) enum RefusedDocument {
    /// The document is too large.
    #[response(status = 413)]
    TooLong(ErrorView),
    /// The Content-Type is not application/json.
    #[response(status = 415)]
    UnsupportedMediaType(ErrorView),
    /// The namespace has reached its job limit, or the voters' disks are nearly full.
    #[response(status = 507)]
    Full(ErrorView),
}
