//! Long-lived streams on a simulated connection. Frames are delivered in order regardless of their
//! delays, and a lost frame resets its stream.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::sync::{Semaphore, mpsc};

use super::super::{Budget, Frame, TransportError};
use super::handle::Handle;
use super::link::{Message, StreamId};
use super::reorder::Piece;

/// The flow-control window: the number of unread frames in one direction of a stream.
const FRAMES_MAX: usize = 32;

/// The sending half of one end of a stream.
pub(crate) struct SimSender {
    handle: Arc<Handle>,
    stream: StreamId,
    next: u64,
    credit: Arc<Semaphore>,
    has_ended: bool,
}

impl SimSender {
    pub(crate) fn new(handle: Arc<Handle>, stream: StreamId) -> Self {
        Self {
            handle,
            stream,
            next: 0,
            credit: Arc::new(Semaphore::new(FRAMES_MAX)),
            has_ended: false,
        }
    }

    pub(crate) async fn send(&mut self, frame: Vec<u8>) -> Result<(), TransportError> {
        let credit = tokio::select! {
            biased;
            closed = self.handle.closed() => return Err(TransportError::Closed(closed)),
            credit = self.credit.clone().acquire_owned() => {
                credit.map_err(|_| TransportError::Reset)?
            }
        };
        self.send_piece(Piece::Frame(frame, credit))
    }

    pub(crate) fn finish(mut self) {
        self.has_ended = true;
        // An error means that the stream or its connection has already ended.
        let _ = self.send_piece(Piece::End);
    }

    fn send_piece(&mut self, piece: Piece) -> Result<(), TransportError> {
        let message = Message::Piece {
            stream: self.stream,
            number: self.next,
            piece,
        };
        self.next += 1;
        self.handle.send_on(self.stream, message)
    }
}

impl Drop for SimSender {
    fn drop(&mut self) {
        if !self.has_ended {
            // An error means that the stream or its connection has already ended.
            let _ = self.send_piece(Piece::Broken);
        }
    }
}

/// The receiving half of one end of a stream.
pub(crate) struct SimReceiver {
    handle: Arc<Handle>,
    stream: StreamId,
    pieces: mpsc::UnboundedReceiver<Piece>,
    /// Delivered pieces. Reading one returns its credit to the sender.
    unread: VecDeque<Piece>,
    has_ended: bool,
    is_broken: bool,
}

impl SimReceiver {
    pub(crate) fn new(
        handle: Arc<Handle>,
        stream: StreamId,
        pieces: mpsc::UnboundedReceiver<Piece>,
    ) -> Self {
        Self {
            handle,
            stream,
            pieces,
            unread: VecDeque::new(),
            has_ended: false,
            is_broken: false,
        }
    }

    pub(crate) fn is_mid_frame(&self) -> bool {
        let net = self.handle.wire.lock();
        let link = net.links.get(&self.handle.link);
        link.is_some_and(|link| link.end(self.handle.side).is_mid_frame(self.stream))
    }

    pub(crate) fn poll_recv(
        &mut self,
        cx: &mut Context<'_>,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Poll<Result<Option<Frame>, TransportError>> {
        if self.has_ended {
            return Poll::Ready(Ok(None));
        }
        let mut is_closed = false;
        while let Poll::Ready(piece) = self.pieces.poll_recv(cx) {
            match piece {
                Some(Piece::Broken) => self.is_broken = true,
                Some(piece) => self.unread.push_back(piece),
                None => {
                    is_closed = true;
                    break;
                }
            }
        }
        // As in QUIC, a reset discards unread data.
        if self.is_broken {
            self.unread.clear();
            return Poll::Ready(Err(TransportError::Reset));
        }
        match self.unread.pop_front() {
            Some(Piece::Frame(frame, _)) => {
                Poll::Ready(check_limits(frame, bytes_max, budget).map(Some))
            }
            Some(_) => {
                self.has_ended = true;
                Poll::Ready(Ok(None))
            }
            None if is_closed => Poll::Ready(Err(self.handle.closed_error())),
            None => Poll::Pending,
        }
    }
}

/// Checks a frame against the size limit and charges it to the budget.
pub(super) fn check_limits(
    frame: Vec<u8>,
    bytes_max: usize,
    budget: Option<&Budget>,
) -> Result<Frame, TransportError> {
    let bytes = frame.len();
    if bytes > bytes_max {
        return Err(TransportError::FrameTooLarge { bytes, bytes_max });
    }
    let charge = match budget {
        Some(budget) => {
            let charge = budget.try_acquire(bytes);
            Some(charge.ok_or(TransportError::OverBudget { bytes })?)
        }
        None => None,
    };
    Ok((frame, charge))
}
