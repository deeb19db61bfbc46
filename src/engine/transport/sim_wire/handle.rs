//! The ownership of one end of a simulated connection.

use std::sync::Arc;

use super::super::{Closed, TransportError};
use super::link::{Message, Side, StreamId};
use super::wire::Wire;

/// Owns one end of a connection, and closes it on drop.
pub(crate) struct Handle {
    pub(crate) wire: Wire,
    pub(crate) link: u64,
    pub(crate) side: Side,
}

impl Handle {
    /// Creates the handle. Call it once per end, without holding the lock of `wire`.
    pub(crate) fn new(wire: Wire, link: u64, side: Side) -> Self {
        Self { wire, link, side }
    }

    /// Returns why this end is closed, or `None` if it is open. A connection outlives its handles.
    fn close_reason(&self) -> Option<Closed> {
        let net = self.wire.lock();
        let link = net.links.get(&self.link)?;
        link.end(self.side).closed.clone()
    }

    pub(crate) fn closed_error(&self) -> TransportError {
        TransportError::Closed(self.close_reason().unwrap_or_else(link_removed))
    }

    pub(crate) async fn closed(&self) -> Closed {
        let on_closed = {
            let state = self.wire.lock();
            let link = state.links.get(&self.link);
            link.map(|link| Arc::clone(&link.end(self.side).on_closed))
        };
        let Some(on_closed) = on_closed else {
            return link_removed();
        };
        loop {
            let notified = on_closed.notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            if let Some(closed) = self.close_reason() {
                return closed;
            }
            notified.await;
        }
    }

    /// Sends a piece of a long-lived stream, unless the stream was reset.
    pub(crate) fn send_on(&self, stream: StreamId, message: Message) -> Result<(), TransportError> {
        let mut state = self.wire.lock();
        let link = state.links.get(&self.link);
        let end = link
            .ok_or_else(|| TransportError::Closed(link_removed()))?
            .end(self.side);
        if let Some(closed) = &end.closed {
            return Err(TransportError::Closed(closed.clone()));
        }
        if end
            .reorder_buffers
            .get(&stream)
            .is_some_and(|buffer| buffer.is_broken)
        {
            return Err(TransportError::Reset);
        }
        self.wire
            .send(&mut state, self.link, self.side.other(), message);
        Ok(())
    }
}

pub(crate) fn link_removed() -> Closed {
    Closed::locally(0, "the link is gone")
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.wire.drop_end(self.link, self.side);
    }
}
