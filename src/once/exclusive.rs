//! `get_or_init_exclusive`: an initializer that runs under a reservation, and is dropped when that
//! is lost.

use std::ops::ControlFlow::{Break, Continue};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::{BoxError, ExclusiveError, ReserveError};
use super::grant::Uncommitted;
use super::reserve::reserve;
use super::slot::SlotWriter;
use crate::engine::client::Priority;
use crate::engine::state_machine::Record;

/// Returns the slot's decision, running `init` and committing its result if there is none.
pub(crate) async fn get_or_init<T, E, F, Fut>(
    writer: SlotWriter<'_>,
    init: F,
) -> Result<Arc<Record>, ExclusiveError<T>>
where
    T: Serialize + DeserializeOwned,
    E: Into<BoxError>,
    F: FnOnce() -> Fut,
    Fut: Future<Output = Result<T, E>>,
{
    let subscription = writer.subscription;
    let grant = match reserve(writer).await.map_err(from_reserve_error)? {
        Break(record) => return Ok(record),
        Continue(grant) => grant,
    };
    let result = tokio::select! {
        biased;
        () = grant.lost() => {
            let has_drained = subscription.network().drain_timed_out().is_cancelled();
            Err(if has_drained || subscription.is_down() {
                ExclusiveError::NetworkDown
            } else {
                ExclusiveError::Interrupted
            })
        }
        result = Priority::Begun.scope(async { init().await }) => {
            result.map_err(|error| ExclusiveError::Init(error.into()))
        }
    };
    let value = match result {
        Ok(value) => value,
        Err(error) => return grant.slot.cached_decision().ok_or(error),
    };
    let proposal = grant.slot.writer().new_proposal(&value);
    let proposal = proposal.map_err(|error| ExclusiveError::Encoding(value, error))?;
    grant.commit(proposal).await.map_err(|error| match error {
        Uncommitted::Refused(reason) => ExclusiveError::Refused(reason),
        Uncommitted::NetworkDown => ExclusiveError::NetworkDown,
    })
}

fn from_reserve_error<T>(error: ReserveError) -> ExclusiveError<T> {
    match error {
        ReserveError::Offline => ExclusiveError::Interrupted,
        ReserveError::Key(cause) => ExclusiveError::Key(cause),
        ReserveError::Decode(cause) => ExclusiveError::Decode(cause),
        ReserveError::Denied(denied) => ExclusiveError::Denied(denied),
        ReserveError::Refused(reason) => ExclusiveError::Refused(reason),
        ReserveError::Full => ExclusiveError::Full,
        ReserveError::NetworkDown => ExclusiveError::NetworkDown,
    }
}
