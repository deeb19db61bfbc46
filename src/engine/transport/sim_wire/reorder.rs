//! Restores the order of a stream's pieces, each of which has its own delay.

use std::collections::BTreeMap;

use tokio::sync::{OwnedSemaphorePermit, mpsc};

/// An item on a stream.
#[derive(Debug)]
pub(crate) enum Piece {
    /// A frame, with the flow-control credit that is returned when it is read.
    Frame(Vec<u8>, OwnedSemaphorePermit),
    End,
    Broken,
}

/// The reorder buffer at the receiving end of a stream.
pub(crate) struct ReorderBuffer {
    pieces: mpsc::UnboundedSender<Piece>,
    next: u64,
    /// Pieces that arrived ahead of `next`.
    out_of_order: BTreeMap<u64, Piece>,
    pub(super) is_broken: bool,
}

impl ReorderBuffer {
    pub(super) fn new() -> (Self, mpsc::UnboundedReceiver<Piece>) {
        let (pieces, rx) = mpsc::unbounded_channel();
        let buffer = Self {
            pieces,
            next: 0,
            out_of_order: BTreeMap::new(),
            is_broken: false,
        };
        (buffer, rx)
    }

    pub(super) fn receive(&mut self, number: u64, piece: Piece) {
        self.out_of_order.insert(number, piece);
        while let Some(next) = self.out_of_order.remove(&self.next) {
            self.next += 1;
            if let Err(mpsc::error::SendError(Piece::Frame(_, credit))) = self.pieces.send(next) {
                // The receiver is gone, so fail the sender's next frame.
                credit.semaphore().close();
            }
        }
    }

    pub(super) fn reset(&mut self) {
        self.is_broken = true;
        // An error means that the receiver is gone.
        let _ = self.pieces.send(Piece::Broken);
    }
}
