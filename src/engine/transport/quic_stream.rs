//! The two halves of a QUIC stream, as frames.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use futures::poll;
use iroh::endpoint::{
    ConnectionError, ReadError, RecvStream, SendStream, StoppedError, VarInt, WriteError,
};

use super::frame::{Frame, FrameReader, prefix};
use super::{Budget, Closed, TransportError};

/// The code of a stream that is given up. Nobody looks at it.
const ABANDONED: VarInt = VarInt::from_u32(1);

/// The sending half. Dropped, it is reset: iroh alone would finish it, and a frame cut short would
/// look like one that was meant so. `None` once it may be dropped in peace, or is broken.
pub(crate) struct QuicSender(Option<SendStream>);

impl QuicSender {
    pub(super) fn new(send: SendStream) -> Self {
        Self(Some(send))
    }

    pub(super) async fn send(&mut self, frame: Vec<u8>) -> Result<(), TransportError> {
        let prefix = prefix(frame.len())?;
        // Half a frame breaks the stream: if this future is dropped, so is the stream.
        let mut sending = Self(self.0.take());
        let send = sending.0.as_mut().ok_or(TransportError::Reset)?;
        // One write, so that a small frame is one packet, and no copy of the body.
        let mut pieces = [prefix.to_vec().into(), frame.into()];
        let mut rest = &mut pieces[..];
        while !rest.is_empty() {
            if let Poll::Ready(written) = poll!(pin!(send.write_many_chunks(&mut rest))) {
                written.map_err(write_error)?;
                continue;
            }
            // iroh may never wake a writer that waits for room when the peer wants no more.
            let until_stopped = send.stopped();
            tokio::select! {
                written = send.write_many_chunks(&mut rest) => written.map_err(write_error)?,
                stopped = until_stopped => return Err(match stopped {
                    Err(StoppedError::ConnectionLost(err)) => TransportError::Closed(closed_by(err)),
                    _ => TransportError::Reset,
                }),
            };
        }
        self.0 = sending.0.take();
        Ok(())
    }

    /// The peer gets the end of the stream after all that was sent, unless this is dropped before
    /// it has: then it may get a reset.
    pub(super) fn end(&mut self) {
        if let Some(send) = &mut self.0 {
            // An error says that the peer does not want it any more.
            let _ = send.finish();
        }
    }

    pub(super) fn finish(mut self) {
        self.end();
        self.0 = None;
    }
}

impl Drop for QuicSender {
    fn drop(&mut self) {
        if let Some(mut send) = self.0.take() {
            // An error says that all of it has arrived already.
            let _ = send.reset(ABANDONED);
        }
    }
}

/// The receiving half. Dropped before its end, it tells the peer to stop.
pub(crate) struct QuicReceiver {
    recv: RecvStream,
    reader: FrameReader,
}

impl QuicReceiver {
    pub(super) fn new(recv: RecvStream) -> Self {
        Self {
            recv,
            reader: FrameReader::default(),
        }
    }

    pub(super) fn poll_recv(
        &mut self,
        cx: &mut Context<'_>,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Poll<Result<Option<Frame>, TransportError>> {
        loop {
            let read = ready!(self.recv.poll_read(cx, self.reader.space()));
            let frame = match read.map_err(read_error)? {
                0 if self.reader.has_begun() => {
                    return Poll::Ready(Err(TransportError::Malformed("half a frame")));
                }
                0 => return Poll::Ready(Ok(None)),
                bytes => self.reader.filled(bytes, bytes_max, budget)?,
            };
            if frame.is_some() {
                return Poll::Ready(Ok(frame));
            }
        }
    }

    /// The frame, where there must be one.
    pub(super) async fn frame(
        &mut self,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Result<Frame, TransportError> {
        let frame = poll_fn(|cx| self.poll_recv(cx, bytes_max, budget)).await?;
        frame.ok_or(TransportError::Malformed("no frame"))
    }

    /// The end of the stream, where it must be. Without this iroh would tell the peer to stop.
    pub(super) async fn end(&mut self) -> Result<(), TransportError> {
        match self.recv.read(&mut [0]).await.map_err(read_error)? {
            None => Ok(()),
            Some(_) => Err(TransportError::Malformed("bytes behind the frame")),
        }
    }
}

/// What the peer began: its stream, both halves.
pub(crate) struct QuicIncoming {
    pub(super) sender: QuicSender,
    pub(super) receiver: QuicReceiver,
}

impl QuicIncoming {
    pub(super) async fn read(
        &mut self,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Result<Frame, TransportError> {
        self.receiver.frame(bytes_max, budget).await
    }

    pub(super) async fn reply(mut self, frame: Vec<u8>) -> Result<(), TransportError> {
        self.receiver.end().await?;
        self.sender.send(frame).await?;
        self.sender.finish();
        Ok(())
    }
}

fn read_error(err: ReadError) -> TransportError {
    match err {
        ReadError::ConnectionLost(err) => TransportError::Closed(closed_by(err)),
        ReadError::Reset(_) | ReadError::ClosedStream | ReadError::ZeroRttRejected => {
            TransportError::Reset
        }
    }
}

fn write_error(err: WriteError) -> TransportError {
    match err {
        WriteError::ConnectionLost(err) => TransportError::Closed(closed_by(err)),
        WriteError::Stopped(_) | WriteError::ClosedStream | WriteError::ZeroRttRejected => {
            TransportError::Reset
        }
    }
}

pub(super) fn closed_with_transport() -> Closed {
    Closed::locally(0, "this transport is closed")
}

pub(super) fn closed_by(err: ConnectionError) -> Closed {
    match err {
        ConnectionError::ApplicationClosed(close) => Closed {
            code: u32::try_from(close.error_code.into_inner()).ok(),
            reason: String::from_utf8_lossy(&close.reason).into_owned(),
            by_peer: true,
        },
        ConnectionError::TimedOut => Closed::silence(),
        // Our own close says more, where it is known.
        ConnectionError::LocallyClosed => closed_with_transport(),
        err => Closed {
            code: None,
            reason: err.to_string(),
            by_peer: matches!(
                err,
                ConnectionError::ConnectionClosed(_) | ConnectionError::Reset
            ),
        },
    }
}
