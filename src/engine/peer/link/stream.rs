//! Framed streams between linked nodes, with piggybacked rollback detection.
//!
//! Every frame ends with the number of the sender's last fsynced log record. That number never
//! decreases, so a peer that has seen a higher one knows that the sender's disk was rolled back.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use futures::Stream;

use crate::codec::FRAME_BYTES_MAX;
use crate::engine::peer::VoterStore;
use crate::engine::transport::{self, Budget, Charge, TransportError};
use crate::id::NodeId;

/// The size of the synced record number that ends each frame.
pub(crate) const SYNCED_BYTES: usize = 8;

/// The synced record numbers exchanged with one peer.
pub(crate) struct SyncTracker {
    /// `None` unless both ends are voters and this one has joined a cluster.
    store: Option<Arc<dyn VoterStore>>,
    peer: NodeId,
    max_received: AtomicU64,
    max_sent: AtomicU64,
}

impl SyncTracker {
    pub(crate) fn new(store: Option<Arc<dyn VoterStore>>, peer: NodeId) -> Self {
        Self {
            store,
            peer,
            max_received: AtomicU64::new(0),
            max_sent: AtomicU64::new(0),
        }
    }

    /// Returns whether the peer is a voter, and this node a voter that has joined a cluster.
    pub(crate) fn is_tracking(&self) -> bool {
        self.store.is_some()
    }

    /// Returns the highest number that the peer has reported on this link.
    pub(crate) fn max_received(&self) -> u64 {
        self.max_received.load(Ordering::Relaxed)
    }

    fn synced(&self) -> u64 {
        self.store.as_ref().map_or(0, |store| store.synced())
    }

    /// Returns whether this voter's log has grown since the last frame to the peer.
    pub(crate) fn has_unreported(&self) -> bool {
        self.synced() > self.max_sent.load(Ordering::Relaxed)
    }

    /// Appends this voter's synced record number to the frame.
    pub(crate) fn append_trailer(&self, frame: &mut Vec<u8>) {
        let synced = self.synced();
        self.max_sent.fetch_max(synced, Ordering::Relaxed);
        frame.extend_from_slice(&synced.to_le_bytes());
    }

    /// Removes the peer's synced record number from the frame and records it.
    pub(crate) fn strip_trailer(&self, frame: &mut Vec<u8>) -> Result<(), TransportError> {
        let Some((_, synced)) = frame.split_last_chunk::<SYNCED_BYTES>() else {
            return Err(TransportError::Malformed("a frame without its trailer"));
        };
        let synced = u64::from_le_bytes(*synced);
        frame.truncate(frame.len() - SYNCED_BYTES);

        // Frames on different streams can be reordered, so ignore a lower number. Observers send 0.
        let previous_max = self.max_received.fetch_max(synced, Ordering::Relaxed);
        if synced > previous_max
            && let Some(store) = &self.store
        {
            store.record_peer_synced(self.peer, synced);
        }
        Ok(())
    }
}

/// A bidirectional, ordered stream of frames. A slow reader applies backpressure to the writer.
pub(crate) struct FrameStream {
    sender: FrameSender,
    receiver: FrameReceiver,
}

/// The sending half of a stream. Dropping it without calling `finish` resets the stream.
pub(crate) struct FrameSender {
    sender: transport::WireSender,
    sync_tracker: Arc<SyncTracker>,
    budget: Arc<Budget>,
}

/// The receiving half of a stream. As a `Stream`, it ends at the first error.
pub(crate) struct FrameReceiver {
    receiver: transport::WireReceiver,
    sync_tracker: Arc<SyncTracker>,
    budget: Arc<Budget>,
    /// The budget charged for the last frame, held until the next one is requested.
    charge: Option<Charge>,
}

impl FrameStream {
    pub(crate) fn new(
        stream: transport::WireStream,
        sync_tracker: Arc<SyncTracker>,
        budget: Arc<Budget>,
    ) -> Self {
        Self {
            sender: FrameSender {
                sender: stream.sender,
                sync_tracker: sync_tracker.clone(),
                budget: budget.clone(),
            },
            receiver: FrameReceiver {
                receiver: stream.receiver,
                sync_tracker,
                budget,
                charge: None,
            },
        }
    }

    /// See [`FrameSender::send`].
    pub(crate) async fn send(&mut self, frame: Vec<u8>) -> Result<(), TransportError> {
        self.sender.send(frame).await
    }

    /// See [`FrameReceiver::recv`].
    pub(crate) async fn recv(&mut self) -> Result<Option<Vec<u8>>, TransportError> {
        self.receiver.recv().await
    }

    /// Returns whether the last `recv` has left a frame that has arrived in part.
    pub(crate) fn is_mid_frame(&self) -> bool {
        self.receiver.receiver.is_mid_frame()
    }

    /// See [`FrameSender::finish`].
    pub(crate) fn finish(self) {
        self.sender.finish();
    }

    pub(crate) fn split(self) -> (FrameSender, FrameReceiver) {
        (self.sender, self.receiver)
    }
}

impl FrameSender {
    /// Sends a frame, waiting until flow control has room for it.
    ///
    /// # Cancel safety
    ///
    /// Not cancel safe: dropping the future breaks the stream.
    pub(crate) async fn send(&mut self, mut frame: Vec<u8>) -> Result<(), TransportError> {
        self.sync_tracker.append_trailer(&mut frame);
        self.sender.send(frame).await
    }

    /// Sends a frame and charges it to the peer's budget meanwhile. An observer that does not read
    /// its responses would otherwise make this node buffer them without limit.
    pub(crate) async fn send_charged(&mut self, frame: Vec<u8>) -> Result<(), TransportError> {
        let bytes = frame.len();
        let charge = self.budget.try_acquire(bytes);
        let _charge = charge.ok_or(TransportError::OverBudget { bytes })?;
        self.send(frame).await
    }

    /// Ends the stream gracefully. Unlike after a reset, the peer still receives the frames in
    /// flight.
    pub(crate) fn finish(self) {
        self.sender.finish();
    }
}

impl FrameReceiver {
    /// Receives the next frame, or `None` once the peer has finished. Cancel safe.
    pub(crate) async fn recv(&mut self) -> Result<Option<Vec<u8>>, TransportError> {
        std::future::poll_fn(|cx| self.poll_recv(cx)).await
    }

    /// Takes the last frame's budget charge, for a caller that keeps the frame beyond the next
    /// `recv`.
    pub(crate) fn take_charge(&mut self) -> Option<Charge> {
        self.charge.take()
    }

    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Vec<u8>>, TransportError>> {
        // The caller is done with the previous frame, so return its bytes to the budget.
        self.charge = None;

        let bytes_max = FRAME_BYTES_MAX + SYNCED_BYTES;
        let received = ready!(self.receiver.poll_recv(cx, bytes_max, Some(&self.budget)))?;
        let Some((mut frame, charge)) = received else {
            return Poll::Ready(Ok(None));
        };
        self.charge = charge;

        self.sync_tracker.strip_trailer(&mut frame)?;
        Poll::Ready(Ok(Some(frame)))
    }
}

impl Stream for FrameReceiver {
    type Item = Vec<u8>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Vec<u8>>> {
        self.poll_recv(cx).map(|received| received.ok().flatten())
    }
}
