//! Reads request bodies up to a limit.

use axum::body::Body;
use futures::StreamExt;

use super::response::ApiError;

/// How much of an oversized body is read and discarded. A client that is still sending when the
/// connection closes sees a broken pipe instead of the response, and assumes that the voter is
/// dead.
const DISCARDED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Returns the body, or `None` if it exceeds `bytes_max`.
pub(super) async fn read(body: Body, bytes_max: usize) -> Result<Option<Vec<u8>>, ApiError> {
    let mut chunks = body.into_data_stream();
    let mut bytes = Vec::new();
    let mut length = 0;
    while length <= DISCARDED_BYTES_MAX
        && let Some(chunk) = chunks.next().await
    {
        let incomplete = |_| ApiError::bad_request("", "the body is incomplete");
        let chunk = chunk.map_err(incomplete)?;
        length += chunk.len();
        if length <= bytes_max {
            bytes.extend_from_slice(&chunk);
        }
    }
    Ok((length <= bytes_max).then_some(bytes))
}
