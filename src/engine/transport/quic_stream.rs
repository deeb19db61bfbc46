//! Framing over the two halves of a QUIC stream.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use futures::poll;
use iroh::endpoint::{
    ConnectionError, ReadError, RecvStream, SendStream, StoppedError, VarInt, WriteError,
};

use super::frame::{Frame, FrameReader, prefix};
use super::{Budget, Closed, TransportError};

/// The error code for resetting a stream. Receivers ignore its value.
const ABANDONED: VarInt = VarInt::from_u32(1);

/// A reply of this size needs several round trips on a new connection, so it is worth canceling.
const LARGE_REPLY_BYTES: usize = 16 * 1024;

/// The sending half, which resets the stream on drop. iroh's default is to finish it, which would
/// make a truncated message look intentional. `None` once the stream is finished or broken.
pub(crate) struct QuicSender(Option<SendStream>);

impl QuicSender {
    pub(super) fn new(send: SendStream) -> Self {
        Self(Some(send))
    }

    pub(super) async fn send(&mut self, frame: Vec<u8>) -> Result<(), TransportError> {
        let prefix = prefix(frame.len())?;

        // A partial frame corrupts the stream, so move the stream into a guard that resets it if
        // this future is dropped.
        let mut guard = Self(self.0.take());
        let send = guard.0.as_mut().ok_or(TransportError::Reset)?;

        // A vectored write sends a small frame in one packet, without copying the body.
        let mut chunks = [prefix.to_vec().into(), frame.into()];
        let mut remaining = &mut chunks[..];
        while !remaining.is_empty() {
            // Try the write alone first, because it usually completes without waiting.
            if let Poll::Ready(written) = poll!(pin!(send.write_many_chunks(&mut remaining))) {
                written.map_err(write_error)?;
                continue;
            }

            // The write is blocked on flow control. Also wait for STOP_SENDING, because iroh may
            // never wake a blocked writer when the peer stops the stream.
            let stop_signal = send.stopped();
            tokio::select! {
                written = send.write_many_chunks(&mut remaining) => written.map_err(write_error)?,
                stopped = stop_signal => return Err(match stopped {
                    Err(StoppedError::ConnectionLost(err)) => {
                        TransportError::Closed(to_closed(err))
                    }
                    _ => TransportError::Reset,
                }),
            };
        }

        self.0 = guard.0.take();
        Ok(())
    }

    /// Ends the stream after the data sent so far. If the sender is dropped before the peer has
    /// received everything, the peer may see a reset instead.
    pub(super) fn send_fin(&mut self) {
        if let Some(send) = &mut self.0 {
            // An error means that the stream is already finished or reset.
            let _ = send.finish();
        }
    }

    pub(super) fn finish(mut self) {
        self.send_fin();
        self.0 = None;
    }

    /// Like `finish`, but discards the rest of the data if the peer stops the stream. iroh would
    /// send all of it. The task ends when the peer has everything, or with the connection.
    fn finish_unless_stopped(mut self) {
        let Some(mut send) = self.0.take() else {
            return;
        };

        if send.finish().is_err() {
            let _ = send.reset(ABANDONED);
            return;
        }

        let stop_signal = send.stopped();
        tokio::spawn(async move {
            if let Ok(Some(_)) = stop_signal.await {
                // An error means that the stream is already complete.
                let _ = send.reset(ABANDONED);
            }
        });
    }
}

impl Drop for QuicSender {
    fn drop(&mut self) {
        if let Some(mut send) = self.0.take() {
            // An error means that the stream is already complete.
            let _ = send.reset(ABANDONED);
        }
    }
}

/// The receiving half. Dropping it before the end of the stream sends STOP_SENDING.
pub(crate) struct QuicReceiver {
    recv: RecvStream,
    reader: FrameReader,
}

impl QuicReceiver {
    pub(super) fn new(recv: RecvStream) -> Self {
        let reader = FrameReader::default();
        Self { recv, reader }
    }

    pub(super) fn is_mid_frame(&self) -> bool {
        self.reader.is_mid_frame()
    }

    pub(super) fn poll_recv(
        &mut self,
        cx: &mut Context<'_>,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Poll<Result<Option<Frame>, TransportError>> {
        loop {
            let read = ready!(self.recv.poll_read(cx, self.reader.unfilled()));
            let frame = match read.map_err(read_error)? {
                0 if self.reader.is_mid_frame() => {
                    return Poll::Ready(Err(TransportError::Malformed("half a frame")));
                }
                0 => return Poll::Ready(Ok(None)),
                bytes => self.reader.advance(bytes, bytes_max, budget)?,
            };

            if frame.is_some() {
                return Poll::Ready(Ok(frame));
            }
        }
    }

    /// Reads a frame, and fails if the stream ends instead.
    pub(super) async fn expect_frame(
        &mut self,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Result<Frame, TransportError> {
        let frame = poll_fn(|cx| self.poll_recv(cx, bytes_max, budget)).await?;
        frame.ok_or(TransportError::Malformed("no frame"))
    }

    /// Reads the end of the stream, and fails if more bytes follow. Without this read, iroh would
    /// send STOP_SENDING on drop.
    pub(super) async fn expect_end(&mut self) -> Result<(), TransportError> {
        match self.recv.read(&mut [0]).await.map_err(read_error)? {
            None => Ok(()),
            Some(_) => Err(TransportError::Malformed("trailing bytes after the frame")),
        }
    }
}

/// Both halves of a stream that the peer opened.
pub(crate) struct QuicIncoming {
    pub(super) sender: QuicSender,
    pub(super) receiver: QuicReceiver,
}

impl QuicIncoming {
    pub(super) async fn reply(mut self, frame: Vec<u8>) -> Result<(), TransportError> {
        self.receiver.expect_end().await?;

        let is_large = frame.len() >= LARGE_REPLY_BYTES;
        self.sender.send(frame).await?;

        if is_large {
            self.sender.finish_unless_stopped();
        } else {
            self.sender.finish();
        }
        Ok(())
    }
}

fn read_error(err: ReadError) -> TransportError {
    match err {
        ReadError::ConnectionLost(err) => TransportError::Closed(to_closed(err)),
        ReadError::Reset(_) | ReadError::ClosedStream | ReadError::ZeroRttRejected => {
            TransportError::Reset
        }
    }
}

fn write_error(err: WriteError) -> TransportError {
    match err {
        WriteError::ConnectionLost(err) => TransportError::Closed(to_closed(err)),
        WriteError::Stopped(_) | WriteError::ClosedStream | WriteError::ZeroRttRejected => {
            TransportError::Reset
        }
    }
}

pub(super) fn closed_with_transport() -> Closed {
    Closed::locally(0, "this transport is closed")
}

/// Converts QUIC's reason for the end of a connection.
pub(super) fn to_closed(err: ConnectionError) -> Closed {
    match err {
        ConnectionError::ApplicationClosed(close) => Closed {
            code: u32::try_from(close.error_code.into_inner()).ok(),
            reason: String::from_utf8_lossy(&close.reason).into_owned(),
            by_peer: true,
        },
        ConnectionError::TimedOut => Closed::idle_timeout(),
        // `QuicConnection` substitutes the specific reason if it has one.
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
