//! The receiving end of a simulated request, or of a stream that the peer opened.

use std::future::poll_fn;
use std::sync::Arc;

use super::super::{Budget, Frame, TransportError};
use super::handle::Handle;
use super::link::Message;
use super::stream::{SimReceiver, SimSender, check_limits};

/// A request or stream that the peer opened.
pub(crate) enum SimIncoming {
    Request(SimRequest),
    Stream(SimSender, SimReceiver),
}

impl SimIncoming {
    pub(crate) async fn read(
        &mut self,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Result<Frame, TransportError> {
        match self {
            Self::Request(request) => {
                check_limits(std::mem::take(&mut request.frame), bytes_max, budget)
            }
            Self::Stream(_, receiver) => {
                let frame = poll_fn(|cx| receiver.poll_recv(cx, bytes_max, budget)).await?;
                frame.ok_or(TransportError::Malformed("no frame"))
            }
        }
    }

    pub(crate) async fn reply(self, frame: Vec<u8>) -> Result<(), TransportError> {
        match self {
            Self::Request(request) => request.reply(frame),
            Self::Stream(mut sender, _receiver) => {
                sender.send(frame).await?;
                sender.finish();
                Ok(())
            }
        }
    }

    pub(crate) fn into_stream(self) -> Result<(SimSender, SimReceiver), TransportError> {
        match self {
            Self::Request(_) => Err(TransportError::Malformed(
                "a request is not a long-lived stream",
            )),
            Self::Stream(sender, receiver) => Ok((sender, receiver)),
        }
    }
}

/// An inbound request. `stream` is `None` once the reply is sent.
pub(crate) struct SimRequest {
    pub(crate) handle: Arc<Handle>,
    pub(crate) stream: Option<u64>,
    pub(crate) frame: Vec<u8>,
}

impl SimRequest {
    fn reply(mut self, frame: Vec<u8>) -> Result<(), TransportError> {
        let Some(stream) = self.stream.take() else {
            return Err(TransportError::Reset);
        };
        let Handle { wire, link, side } = &*self.handle;
        let mut state = wire.lock();
        if let Some(link) = state.links.get_mut(link) {
            let end = link.end_mut(*side);
            if let Some(closed) = &end.closed {
                return Err(TransportError::Closed(closed.clone()));
            }
            if end.abandoned.remove(&stream) {
                return Err(TransportError::Reset);
            }
        }
        let message = Message::Reply { stream, frame };
        wire.send(&mut state, *link, side.other(), message);
        Ok(())
    }
}

impl Drop for SimRequest {
    fn drop(&mut self) {
        if let Some(stream) = self.stream.take() {
            let Handle { wire, link, side } = &*self.handle;
            let mut state = wire.lock();
            if let Some(link) = state.links.get_mut(link) {
                // A canceled request needs no reset.
                if link.end_mut(*side).abandoned.remove(&stream) {
                    return;
                }
            }
            wire.send(&mut state, *link, side.other(), Message::Reset { stream });
        }
    }
}
