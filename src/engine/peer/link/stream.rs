//! Frames between linked nodes. Behind each frame the sender tells how far its log is synced: a
//! peer that heard more notices a disk that was put back from a copy.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use futures::Stream;

use crate::codec::FRAME_BYTES_MAX;
use crate::engine::peer::VoterStore;
use crate::engine::transport::{self, Budget, Charge, TransportError};
use crate::id::NodeId;

/// What is told after each frame, in bytes.
pub(crate) const SYNCED_BYTES: usize = 8;

/// What this node and one peer tell each other about their logs.
pub(crate) struct SyncedRecords {
    /// A voter's.
    store: Option<Arc<dyn VoterStore>>,
    peer: NodeId,
    heard: AtomicU64,
    told: AtomicU64,
}

impl SyncedRecords {
    pub(crate) fn new(store: Option<Arc<dyn VoterStore>>, peer: NodeId) -> Self {
        Self {
            store,
            peer,
            heard: AtomicU64::new(0),
            told: AtomicU64::new(0),
        }
    }

    fn synced(&self) -> u64 {
        self.store.as_ref().map_or(0, |store| store.synced())
    }

    /// The log of this voter has grown since the peer was told.
    pub(crate) fn has_news(&self) -> bool {
        self.synced() > self.told.load(Ordering::Relaxed)
    }

    pub(crate) fn tell(&self, frame: &mut Vec<u8>) {
        let synced = self.synced();
        self.told.fetch_max(synced, Ordering::Relaxed);
        frame.extend_from_slice(&synced.to_le_bytes());
    }

    pub(crate) fn hear(&self, frame: &mut Vec<u8>) -> Result<(), TransportError> {
        let Some((_, synced)) = frame.split_last_chunk::<SYNCED_BYTES>() else {
            return Err(TransportError::Malformed("a frame without its end"));
        };
        let synced = u64::from_le_bytes(*synced);
        frame.truncate(frame.len() - SYNCED_BYTES);
        // Messages overtake each other: a lower number says nothing. An observer tells 0.
        if synced > self.heard.fetch_max(synced, Ordering::Relaxed)
            && let Some(store) = &self.store
        {
            store.note_peer(self.peer, synced);
        }
        Ok(())
    }
}

/// Frames both ways with one peer, in order. A slow reader holds up the writer.
pub(crate) struct FrameStream {
    sender: FrameSender,
    receiver: FrameReceiver,
}

/// Dropped without [`finish`](Self::finish), it breaks the stream.
pub(crate) struct FrameSender {
    sender: transport::WireSender,
    synced: Arc<SyncedRecords>,
    budget: Arc<Budget>,
}

/// The frames of the peer. As a [`Stream`] it ends at the first error.
pub(crate) struct FrameReceiver {
    receiver: transport::WireReceiver,
    synced: Arc<SyncedRecords>,
    budget: Arc<Budget>,
    /// For the last frame: it counts until the next one is asked for.
    charge: Option<Charge>,
}

impl FrameStream {
    pub(crate) fn new(
        stream: transport::WireStream,
        synced: Arc<SyncedRecords>,
        budget: Arc<Budget>,
    ) -> Self {
        Self {
            sender: FrameSender {
                sender: stream.sender,
                synced: synced.clone(),
                budget: budget.clone(),
            },
            receiver: FrameReceiver {
                receiver: stream.receiver,
                synced,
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

    /// See [`FrameSender::finish`].
    pub(crate) fn finish(self) {
        self.sender.finish();
    }

    pub(crate) fn split(self) -> (FrameSender, FrameReceiver) {
        (self.sender, self.receiver)
    }
}

impl FrameSender {
    /// Waits until there is room for the frame on its way to the peer.
    ///
    /// # Cancel safety
    ///
    /// Not cancel safe: if the future is dropped, the stream is broken.
    pub(crate) async fn send(&mut self, mut frame: Vec<u8>) -> Result<(), TransportError> {
        self.synced.tell(&mut frame);
        self.sender.send(frame).await
    }

    /// The same for answers to an observer. If it does not read them, it makes this node hold them, so
    /// they count like its requests.
    pub(crate) async fn send_counted(&mut self, frame: Vec<u8>) -> Result<(), TransportError> {
        let bytes = frame.len();
        let charge = self.budget.take(bytes);
        let _charge = charge.ok_or(TransportError::OverBudget { bytes })?;
        self.send(frame).await
    }

    /// There will be no more frames. The peer gets those that are under way: a broken stream loses
    /// them.
    pub(crate) fn finish(self) {
        self.sender.finish();
    }
}

impl FrameReceiver {
    /// The next frame; `None` once the peer has finished. Cancel safe.
    pub(crate) async fn recv(&mut self) -> Result<Option<Vec<u8>>, TransportError> {
        std::future::poll_fn(|cx| self.poll_recv(cx)).await
    }

    /// What counts for the last frame, for somebody who holds it for longer.
    pub(crate) fn take_charge(&mut self) -> Option<Charge> {
        self.charge.take()
    }

    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Vec<u8>>, TransportError>> {
        self.charge = None;
        let bytes_max = FRAME_BYTES_MAX + SYNCED_BYTES;
        let received = ready!(self.receiver.poll_recv(cx, bytes_max, Some(&self.budget)))?;
        let Some((mut frame, charge)) = received else {
            return Poll::Ready(Ok(None));
        };
        self.charge = charge;
        Poll::Ready(self.synced.hear(&mut frame).map(|()| Some(frame)))
    }
}

impl Stream for FrameReceiver {
    type Item = Vec<u8>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Vec<u8>>> {
        self.poll_recv(cx).map(|received| received.ok().flatten())
    }
}
