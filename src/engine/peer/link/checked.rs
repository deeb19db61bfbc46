//! A link that is safe to use.
//!
//! A registered link is authenticated, but two checks may still be running on it: the vetting for a
//! rolled-back disk, and an observer's check for a split brain. `Links::checked` waits for both,
//! and the layers above can reach a peer only through its result.

use std::sync::Arc;

use super::stream::FrameStream;
use super::{CallError, Link, kind};
use crate::engine::transport::TransportError;

/// What a link is needed for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Requests,
    /// A watch stream, which does not wait for the split-brain check because that check needs the
    /// stream's first update. An observer must instead pass each update to `confirm_members` before
    /// it trusts that update.
    Watch,
}

/// A link that has passed the checks.
pub(crate) struct CheckedLink(pub(super) Arc<Link>);

impl CheckedLink {
    /// Sends a request and returns the response, without a timeout. The future may run on any
    /// runtime, and dropping it cancels only this request.
    pub(crate) async fn call(&self, frame: Vec<u8>) -> Result<Vec<u8>, CallError> {
        Ok(self.0.request(kind::REQUEST, frame).await?)
    }

    /// Sends a client's request, first waiting while too many are in flight on this link.
    pub(crate) async fn call_for_client(
        &self,
        frame: Vec<u8>,
        is_heartbeat: bool,
    ) -> Result<Vec<u8>, CallError> {
        // A heartbeat takes whichever kind of permit is free first. Acquiring cannot fail, because
        // the semaphores are never closed.
        let _permit = tokio::select! {
            biased;
            permit = self.0.client_permits.acquire() => permit,
            permit = self.0.heartbeat_permits.acquire(), if is_heartbeat => permit,
        };
        self.call(frame).await
    }

    /// Opens a long-lived stream.
    pub(crate) async fn open(&self) -> Result<FrameStream, CallError> {
        Ok(self.0.open().await?)
    }

    /// Sends an encoded notice of a membership change, and returns the encoded response.
    pub(in crate::engine::peer) async fn notify(
        &self,
        notice: Vec<u8>,
    ) -> Result<Vec<u8>, TransportError> {
        self.0.request(kind::CONTROL, notice).await
    }
}
