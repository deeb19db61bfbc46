//! Hands out links for requests and streams, once they are safe to use.
//!
//! A registered link is authenticated, but two checks may still be running on it. Both waits are in
//! [`Links::checked`], and the layers above can reach a peer only through its result.

use std::sync::Arc;

use super::control::ControlRequest;
use super::link::registry::Links;
use super::link::stream::FrameStream;
use super::link::{CallError, Link, kind};
use super::split_brain::wait_until_network_confirmed;
use crate::engine::transport::TransportError;
use crate::id::NodeId;

/// What a link is needed for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Requests,
    /// A watch stream. An observer needs its first update to rule out a split brain, and must pass
    /// each one to [`confirm_members`](super::confirm_members) before it trusts it.
    Watch,
}

/// A link that has passed the checks.
pub(crate) struct CheckedLink(Arc<Link>);

impl Links {
    /// Waits until `link` may carry requests and streams, in either direction. Fails if it closes
    /// while it is vetted.
    pub(super) async fn checked(
        &self,
        link: Arc<Link>,
        purpose: Purpose,
    ) -> Result<CheckedLink, TransportError> {
        // Between voters, either end may be an old copy until the other voters have been consulted.
        if link.joins_voters() && !link.vetted.initialized() {
            // Boxed, because this function is part of every request's future.
            Box::pin(wait_until_vetted(&link)).await?;
        }

        // An observer's voters may belong to separate clusters by mistake.
        if !self.local.is_voter() && purpose != Purpose::Watch {
            wait_until_network_confirmed(self).await;
        }

        Ok(CheckedLink(link))
    }

    /// Returns the link to a voter once it has passed the checks. Fails immediately unless there is
    /// one, and both its ends have joined the cluster.
    pub(crate) async fn voter_link(
        &self,
        to: NodeId,
        purpose: Purpose,
    ) -> Result<CheckedLink, CallError> {
        // Never use a link to an observer, which could respond in place of a voter.
        let link = self.link(to).filter(|link| link.peer.is_voter());
        let link = link.ok_or(CallError::NoLink(to))?;

        if !link.are_both_joined(self.local.is_voter()) {
            return Err(CallError::NotJoined(to));
        }
        Ok(self.checked(link, purpose).await?)
    }

    /// Sends a request to a voter: see [`CheckedLink::call`].
    pub(crate) async fn call(&self, to: NodeId, frame: Vec<u8>) -> Result<Vec<u8>, CallError> {
        let link = self.voter_link(to, Purpose::Requests).await?;
        link.call(frame).await
    }

    /// Opens a long-lived stream to a voter.
    pub(crate) async fn open(&self, to: NodeId) -> Result<FrameStream, CallError> {
        let link = self.voter_link(to, Purpose::Requests).await?;
        link.open().await
    }
}

async fn wait_until_vetted(link: &Link) -> Result<(), TransportError> {
    tokio::select! {
        biased;
        _ = link.vetted.wait() => Ok(()),
        closed = link.connection.closed() => Err(closed.into()),
    }
}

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
        // This cannot fail, because the semaphores are never closed.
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

    /// Sends a notice of a membership change, and returns the encoded response.
    pub(super) async fn notify(&self, notice: &ControlRequest) -> Result<Vec<u8>, TransportError> {
        self.0.request(kind::CONTROL, notice.encode()).await
    }
}
