//! Streams on a connection: single request/response exchanges, and long-lived streams of frames.
//! The enums dispatch to QUIC or to the simulator.

#[cfg(test)]
use std::future::poll_fn;
use std::task::{Context, Poll};

use super::frame::Frame;
use super::quic_stream::{QuicIncoming, QuicReceiver, QuicSender};
#[cfg(any(test, feature = "testing"))]
use super::sim_wire::{SimIncoming, SimReceiver, SimSender};
use super::{Budget, TransportError};

/// An ordered, bidirectional stream of frames. A slow reader applies backpressure to the sender.
pub(crate) struct WireStream {
    pub(crate) sender: WireSender,
    pub(crate) receiver: WireReceiver,
}

/// The sending half. Dropping it without [`finish`](Self::finish) resets the stream, and the peer
/// gets an error.
pub(crate) enum WireSender {
    Quic(QuicSender),
    #[cfg(any(test, feature = "testing"))]
    Sim(SimSender),
}

/// The receiving half. Dropping it before the end of the stream makes the peer's later sends fail.
pub(crate) enum WireReceiver {
    Quic(QuicReceiver),
    #[cfg(any(test, feature = "testing"))]
    Sim(SimReceiver),
}

#[cfg(any(test, feature = "testing"))]
impl WireStream {
    pub(super) fn simulated(sender: SimSender, receiver: SimReceiver) -> Self {
        Self {
            sender: WireSender::Sim(sender),
            receiver: WireReceiver::Sim(receiver),
        }
    }
}

impl WireSender {
    /// Sends a frame, waiting for flow-control credit.
    ///
    /// # Cancel safety
    ///
    /// Not cancel safe: dropping the future resets the stream.
    pub(crate) async fn send(&mut self, frame: Vec<u8>) -> Result<(), TransportError> {
        match self {
            Self::Quic(sender) => sender.send(frame).await,
            #[cfg(any(test, feature = "testing"))]
            Self::Sim(sender) => sender.send(frame).await,
        }
    }

    /// Ends the stream gracefully.
    pub(crate) fn finish(self) {
        match self {
            Self::Quic(sender) => sender.finish(),
            #[cfg(any(test, feature = "testing"))]
            Self::Sim(sender) => sender.finish(),
        }
    }
}

impl WireReceiver {
    /// Polls for the next frame, or `None` once the peer has finished. A frame that exceeds
    /// `bytes_max` or the budget is rejected before memory is allocated for it.
    pub(crate) fn poll_recv(
        &mut self,
        cx: &mut Context<'_>,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Poll<Result<Option<Frame>, TransportError>> {
        match self {
            Self::Quic(receiver) => receiver.poll_recv(cx, bytes_max, budget),
            #[cfg(any(test, feature = "testing"))]
            Self::Sim(receiver) => receiver.poll_recv(cx, bytes_max, budget),
        }
    }

    /// Returns whether the last poll has left a frame that has arrived in part.
    pub(crate) fn is_mid_frame(&self) -> bool {
        match self {
            Self::Quic(receiver) => receiver.is_mid_frame(),
            #[cfg(any(test, feature = "testing"))]
            Self::Sim(receiver) => receiver.is_mid_frame(),
        }
    }

    /// Waits for the next frame, with the limits of [`poll_recv`](Self::poll_recv). Cancel safe.
    #[cfg(test)]
    pub(crate) async fn recv(
        &mut self,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Result<Option<Frame>, TransportError> {
        poll_fn(|cx| self.poll_recv(cx, bytes_max, budget)).await
    }
}

/// A stream that the peer opened. Its first frame tells the higher layer whether it is a request or
/// a long-lived stream. Dropping it fails the peer's request immediately.
pub(crate) enum Incoming {
    Quic(QuicIncoming),
    #[cfg(any(test, feature = "testing"))]
    Sim(SimIncoming),
}

impl Incoming {
    /// Reads the first frame, with the limits of [`WireReceiver::poll_recv`]. Call it only once.
    pub(crate) async fn read(
        &mut self,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Result<Frame, TransportError> {
        match self {
            Self::Quic(incoming) => incoming.receiver.expect_frame(bytes_max, budget).await,
            #[cfg(any(test, feature = "testing"))]
            Self::Sim(incoming) => incoming.read(bytes_max, budget).await,
        }
    }

    /// Sends the reply to a request. `Ok` does not mean that the peer has received it.
    pub(crate) async fn reply(self, frame: Vec<u8>) -> Result<(), TransportError> {
        match self {
            Self::Quic(incoming) => incoming.reply(frame).await,
            #[cfg(any(test, feature = "testing"))]
            Self::Sim(incoming) => incoming.reply(frame).await,
        }
    }

    /// Continues as a long-lived stream after the first frame.
    pub(crate) fn into_stream(self) -> Result<WireStream, TransportError> {
        match self {
            Self::Quic(incoming) => Ok(WireStream {
                sender: WireSender::Quic(incoming.sender),
                receiver: WireReceiver::Quic(incoming.receiver),
            }),
            #[cfg(any(test, feature = "testing"))]
            Self::Sim(incoming) => {
                let (sender, receiver) = incoming.into_stream()?;
                Ok(WireStream::simulated(sender, receiver))
            }
        }
    }
}
