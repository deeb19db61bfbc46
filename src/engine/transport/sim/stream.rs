//! Long streams on a simulated link. Frames arrive in order whatever their delays; one that is
//! lost breaks its stream.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::{Context, Poll};

use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::super::{Budget, Frame, TransportError};
use super::link::{Message, Side};
use super::node::Handle;

/// Frames on one stream and in one direction that the receiver has not taken yet.
const FRAMES_MAX: usize = 32;

/// Who opened a stream, and its number there.
pub(super) type StreamId = (Side, u64);

/// What arrives on a stream.
#[derive(Debug)]
pub(super) enum Piece {
    /// The permit is the sender's room for one more frame.
    Frame(Vec<u8>, OwnedSemaphorePermit),
    End,
    Broken,
}

/// Where the pieces of a stream arrive.
pub(super) struct Inlet {
    pieces: mpsc::UnboundedSender<Piece>,
    next: u64,
    /// Those that overtook others.
    early: BTreeMap<u64, Piece>,
    pub(super) is_broken: bool,
}

impl Inlet {
    pub(super) fn new() -> (Self, mpsc::UnboundedReceiver<Piece>) {
        let (pieces, taken) = mpsc::unbounded_channel();
        let inlet = Self {
            pieces,
            next: 0,
            early: BTreeMap::new(),
            is_broken: false,
        };
        (inlet, taken)
    }

    pub(super) fn receive(&mut self, number: u64, piece: Piece) {
        self.early.insert(number, piece);
        while let Some(next) = self.early.remove(&self.next) {
            self.next += 1;
            if let Err(mpsc::error::SendError(Piece::Frame(_, room))) = self.pieces.send(next) {
                // Nobody reads any more: the sender's next frame fails.
                room.semaphore().close();
            }
        }
    }

    pub(super) fn break_off(&mut self) {
        self.is_broken = true;
        // An error says that nobody reads any more.
        let _ = self.pieces.send(Piece::Broken);
    }
}

/// The sending half of one end of a stream.
pub(crate) struct SimSender {
    handle: Arc<Handle>,
    stream: StreamId,
    next: u64,
    room: Arc<Semaphore>,
    has_ended: bool,
}

impl SimSender {
    pub(super) fn new(handle: Arc<Handle>, stream: StreamId) -> Self {
        Self {
            handle,
            stream,
            next: 0,
            room: Arc::new(Semaphore::new(FRAMES_MAX)),
            has_ended: false,
        }
    }

    pub(in super::super) async fn send(&mut self, frame: Vec<u8>) -> Result<(), TransportError> {
        let room = tokio::select! {
            biased;
            closed = self.handle.closed() => return Err(TransportError::Closed(closed)),
            room = self.room.clone().acquire_owned() => room.map_err(|_| TransportError::Reset)?,
        };
        self.piece(Piece::Frame(frame, room))
    }

    pub(in super::super) fn finish(mut self) {
        self.has_ended = true;
        // An error says that there is nobody to tell.
        let _ = self.piece(Piece::End);
    }

    fn piece(&mut self, piece: Piece) -> Result<(), TransportError> {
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
            // An error says that there is nobody to tell.
            let _ = self.piece(Piece::Broken);
        }
    }
}

/// The receiving half of one end of a stream.
pub(crate) struct SimReceiver {
    handle: Arc<Handle>,
    pieces: mpsc::UnboundedReceiver<Piece>,
    /// What has arrived. The sender's room for it is free once it is read.
    unread: VecDeque<Piece>,
    has_ended: bool,
    is_broken: bool,
}

impl SimReceiver {
    pub(super) fn new(handle: Arc<Handle>, pieces: mpsc::UnboundedReceiver<Piece>) -> Self {
        Self {
            handle,
            pieces,
            unread: VecDeque::new(),
            has_ended: false,
            is_broken: false,
        }
    }

    pub(in super::super) fn poll_recv(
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
        // As in QUIC: what was not read when a stream breaks is lost.
        if self.is_broken {
            self.unread.clear();
            return Poll::Ready(Err(TransportError::Reset));
        }
        match self.unread.pop_front() {
            Some(Piece::Frame(frame, _)) => {
                Poll::Ready(checked(frame, bytes_max, budget).map(Some))
            }
            Some(_) => {
                self.has_ended = true;
                Poll::Ready(Ok(None))
            }
            None if is_closed => Poll::Ready(Err(self.handle.why_closed())),
            None => Poll::Pending,
        }
    }
}

/// A frame as its receiver may take it.
pub(super) fn checked(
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
            let charge = budget.take(bytes);
            Some(charge.ok_or(TransportError::OverBudget { bytes })?)
        }
        None => None,
    };
    Ok((frame, charge))
}
