//! What travels over a connection: requests with one reply each, and long streams of frames.

#[cfg(any(test, feature = "testing"))]
use std::future::poll_fn;
use std::task::{Context, Poll};

use super::frame::Frame;
use super::quic_stream::{QuicIncoming, QuicReceiver, QuicSender};
#[cfg(any(test, feature = "testing"))]
use super::sim::{SimIncoming, SimReceiver, SimSender};
use super::{Budget, TransportError};

/// Frames both ways, in order, any number of them. A frame that the other side has not read yet
/// holds up those behind it, and in the end the sender.
pub(crate) struct WireStream {
    pub(crate) sender: WireSender,
    pub(crate) receiver: WireReceiver,
}

/// Dropped without [`finish`](Self::finish), it breaks the stream: the peer gets an error.
pub(crate) enum WireSender {
    Quic(QuicSender),
    #[cfg(any(test, feature = "testing"))]
    Sim(SimSender),
}

/// Dropped before the end of the stream, it makes the peer's next sends fail.
pub(crate) enum WireReceiver {
    Quic(QuicReceiver),
    #[cfg(any(test, feature = "testing"))]
    Sim(SimReceiver),
}

impl WireSender {
    /// Waits until there is room for the frame on its way to the peer.
    ///
    /// # Cancel safety
    ///
    /// Not cancel safe: if the future is dropped, the stream is broken.
    pub(crate) async fn send(&mut self, frame: Vec<u8>) -> Result<(), TransportError> {
        match self {
            Self::Quic(sender) => sender.send(frame).await,
            #[cfg(any(test, feature = "testing"))]
            Self::Sim(sender) => sender.send(frame).await,
        }
    }

    /// There will be no more frames.
    pub(crate) fn finish(self) {
        match self {
            Self::Quic(sender) => sender.finish(),
            #[cfg(any(test, feature = "testing"))]
            Self::Sim(sender) => sender.finish(),
        }
    }
}

impl WireReceiver {
    /// The next frame; `None` once the peer has finished. A frame of more than `bytes_max` bytes,
    /// or one that the budget cannot pay for, is an error before there is any memory for it.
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

    /// As [`poll_recv`](Self::poll_recv). Cancel safe.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) async fn recv(
        &mut self,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Result<Option<Frame>, TransportError> {
        poll_fn(|cx| self.poll_recv(cx, bytes_max, budget)).await
    }
}

/// What the peer began: a request or a long stream. Its first frame says which, to those above.
/// Dropped, it fails the peer's request at once.
pub(crate) enum Incoming {
    Quic(QuicIncoming),
    #[cfg(any(test, feature = "testing"))]
    Sim(SimIncoming),
}

impl Incoming {
    /// The first frame. To be called once. The limits are those of
    /// [`WireReceiver::poll_recv`].
    pub(crate) async fn read(
        &mut self,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Result<Frame, TransportError> {
        match self {
            Self::Quic(incoming) => incoming.read(bytes_max, budget).await,
            #[cfg(any(test, feature = "testing"))]
            Self::Sim(incoming) => incoming.read(bytes_max, budget).await,
        }
    }

    /// It is a request: hands the reply over for sending. `Ok` does not say that the peer got it.
    pub(crate) async fn reply(self, frame: Vec<u8>) -> Result<(), TransportError> {
        match self {
            Self::Quic(incoming) => incoming.reply(frame).await,
            #[cfg(any(test, feature = "testing"))]
            Self::Sim(incoming) => incoming.reply(frame).await,
        }
    }

    /// It is a long stream, which goes on after the first frame.
    pub(crate) fn into_stream(self) -> Result<WireStream, TransportError> {
        match self {
            Self::Quic(incoming) => Ok(WireStream {
                sender: WireSender::Quic(incoming.sender),
                receiver: WireReceiver::Quic(incoming.receiver),
            }),
            #[cfg(any(test, feature = "testing"))]
            Self::Sim(incoming) => incoming.into_stream(),
        }
    }
}
