//! Wrappers that advance a connection's phase, because hyper does not report its progress.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use hyper::body::{Body, Frame, SizeHint};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::capacity::ConnectionPermit;
use super::phase::Phase;

/// A stream that advances the phase at the first byte of a request and the last byte of a response.
pub(super) struct TrackedStream<'a, S> {
    pub(super) stream: S,
    pub(super) permit: &'a ConnectionPermit,
}

impl<S: AsyncRead + Unpin> AsyncRead for TrackedStream<'_, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        self.permit.advance(&[Phase::New, Phase::Idle], Phase::Head);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TrackedStream<'_, S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    /// Returns `true`, because hyper would otherwise copy each response into a buffer that never
    /// shrinks.
    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Ends the phase `Response`, because hyper flushes only after it has written its whole buffer.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
        self.permit.advance(&[Phase::Response], Phase::Idle);
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// A body whose phase lasts until it is dropped.
pub(super) struct TrackedBody<B> {
    body: B,
    permit: Arc<ConnectionPermit>,
    phase: Phase,
    next_phase: Phase,
    is_unread: Arc<AtomicBool>,
}

impl<B> TrackedBody<B> {
    /// Enters `phase`, which `next_phase` follows when the body is dropped. `is_unread` is set
    /// until the body has been read to its end.
    pub(super) fn new(
        body: B,
        permit: Arc<ConnectionPermit>,
        phase: Phase,
        next_phase: Phase,
        is_unread: Arc<AtomicBool>,
    ) -> Self {
        permit.enter(phase);
        is_unread.store(true, Ordering::Relaxed);

        Self {
            body,
            permit,
            phase,
            next_phase,
            is_unread,
        }
    }
}

impl<B: Body + Unpin> Body for TrackedBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(cx));
        if frame.is_none() {
            self.is_unread.store(false, Ordering::Relaxed);
        }
        Poll::Ready(frame)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl<B> Drop for TrackedBody<B> {
    fn drop(&mut self) {
        self.permit.advance(&[self.phase], self.next_phase);
    }
}
