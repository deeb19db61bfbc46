//! Bodies of requests and responses, within a budget of memory.
//!
//! A slow client keeps its body in the voter's memory for up to a minute. Bodies are charged for
//! the bytes that have arrived, not for their announced length, so that holding the budget takes
//! real traffic. Small bodies are free, so that large ones cannot starve them.

use std::sync::Arc;

use axum::body::{Body, Bytes, HttpBody, to_bytes};
use futures::StreamExt;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// This many bytes of each body are not charged. The limit on connections bounds their total.
pub(crate) const UNCHARGED_BYTES: usize = 16 * 1024;

/// The budget that all bodies in transit share.
const BUFFERED_BYTES_MAX: usize = 128 * 1024 * 1024;

/// The most that one body is charged, so that even the longest list can be sent.
const CHARGE_MAX: usize = BUFFERED_BYTES_MAX / 4;

/// The most of a request body that needs to be kept, because no endpoint accepts more.
const REQUEST_BYTES_MAX: usize = 2 * 1024 * 1024;

/// How much of an oversized body is read and discarded. A client that is still sending when the
/// connection closes sees a broken pipe instead of the response, and assumes that the voter is
/// dead.
const DISCARDED_BYTES_MAX: usize = 256 * 1024 * 1024;

pub(crate) enum BodyError {
    Incomplete,
    OutOfBudget,
}

/// A semaphore with one permit per byte.
pub(crate) struct MemoryBudget(Arc<Semaphore>);

impl MemoryBudget {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Semaphore::new(BUFFERED_BYTES_MAX)))
    }

    /// Returns an empty charge, which grows with the bodies of one request.
    pub(crate) fn open_charge(&self) -> Charge {
        let permit = self.0.clone().try_acquire_many_owned(0);
        Charge(permit.expect("the semaphore is never closed"))
    }
}

/// One request's part of the budget, which its response takes over.
pub(crate) struct Charge(OwnedSemaphorePermit);

impl Charge {
    /// Receives a request's body. A body that is too long for every endpoint is truncated, but to a
    /// length that still exceeds their limits, so the handler refuses it.
    pub(crate) async fn receive(&mut self, body: Body) -> Result<Body, BodyError> {
        let mut chunks = body.into_data_stream();
        let mut bytes = Vec::new();
        let mut length = 0;

        while length <= DISCARDED_BYTES_MAX
            && let Some(chunk) = chunks.next().await
        {
            let chunk = chunk.map_err(|_| BodyError::Incomplete)?;
            length += chunk.len();
            if bytes.len() <= REQUEST_BYTES_MAX {
                self.grow_to(length)?;
                bytes.extend_from_slice(&chunk);
            }
        }

        Ok(bytes.into())
    }

    /// Charges for a response's body until it has been sent. A stream is not charged, because it
    /// has its own bound.
    pub(crate) async fn attach(mut self, body: Body) -> Result<Body, BodyError> {
        let length = body.size_hint().exact().unwrap_or(0) as usize;
        if length <= UNCHARGED_BYTES {
            return Ok(body);
        }

        self.grow_to(length)?;

        // The bytes own the charge, so it lasts until hyper has written and dropped them.
        let bytes = to_bytes(body, length).await;
        let charged = ChargedBytes {
            bytes: bytes.map_err(|_| BodyError::Incomplete)?,
            _charge: self,
        };
        Ok(Bytes::from_owner(charged).into())
    }

    /// Raises the charge to cover a body of `length` bytes. It never waits, and never shrinks.
    fn grow_to(&mut self, length: usize) -> Result<(), BodyError> {
        let total = length.saturating_sub(UNCHARGED_BYTES).min(CHARGE_MAX);
        let missing = total.saturating_sub(self.0.num_permits());
        if missing > 0 {
            let semaphore = self.0.semaphore().clone();
            let more = semaphore.try_acquire_many_owned(missing as u32);
            self.0.merge(more.map_err(|_| BodyError::OutOfBudget)?);
        }
        Ok(())
    }
}

struct ChargedBytes {
    bytes: Bytes,
    _charge: Charge,
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Returns a body that has been received, or `None` if it exceeds `bytes_max`.
pub(crate) async fn read(body: Body, bytes_max: usize) -> Option<Vec<u8>> {
    to_bytes(body, bytes_max).await.ok().map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(length: usize) -> Body {
        vec![0; length].into()
    }

    #[tokio::test]
    async fn unsent_responses_block_only_large_bodies_and_only_until_they_are_dropped() {
        const LARGE: usize = UNCHARGED_BYTES + 1024 * 1024;
        let (budget, mut unsent) = (MemoryBudget::new(), Vec::new());
        while let Ok(response) = budget.open_charge().attach(body(LARGE)).await {
            unsent.push(response);
            assert!(unsent.len() <= 128);
        }
        let receive = async |length| budget.open_charge().receive(body(length)).await.is_ok();
        assert!(receive(UNCHARGED_BYTES).await);
        assert!(!receive(LARGE).await);
        unsent.pop();
        assert!(receive(LARGE).await);
    }
}
