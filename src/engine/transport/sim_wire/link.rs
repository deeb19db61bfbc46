//! The state of one simulated connection.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::Instant;

use super::super::{Closed, TransportError};
use super::reorder::{Piece, ReorderBuffer};

/// The side that opened a stream, and the number that it assigned.
pub(crate) type StreamId = (Side, u64);

/// One of the two ends of a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Side {
    Dialer = 0,
    Acceptor = 1,
}

impl Side {
    pub(crate) fn other(self) -> Self {
        match self {
            Side::Dialer => Side::Acceptor,
            Side::Acceptor => Side::Dialer,
        }
    }
}

/// A message on a simulated connection. Streams are numbered by the side that opens them.
#[derive(Debug)]
pub(crate) enum Message {
    Request {
        stream: u64,
        frame: Vec<u8>,
    },
    Reply {
        stream: u64,
        frame: Vec<u8>,
    },
    /// The requester has canceled the request.
    Abandon {
        stream: u64,
    },
    /// The responder has dropped the request without a reply.
    Reset {
        stream: u64,
    },
    /// A piece of a long-lived stream.
    Piece {
        stream: StreamId,
        number: u64,
        piece: Piece,
    },
    Close {
        code: u32,
        reason: String,
    },
}

impl Message {
    /// Returns the size of the payload.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Message::Request { frame, .. } | Message::Reply { frame, .. } => frame.len(),
            Message::Piece {
                piece: Piece::Frame(frame, _),
                ..
            } => frame.len(),
            _ => 0,
        }
    }

    /// Returns whether random loss applies to this message. A close is exempt, because a real peer
    /// always detects it, if only by the idle timeout.
    pub(crate) fn is_droppable(&self) -> bool {
        !matches!(self, Message::Close { .. })
    }

    /// Returns a copy of a request. Other messages are never duplicated.
    pub(crate) fn duplicate(&self) -> Option<Self> {
        match self {
            Message::Request { stream, frame } => Some(Message::Request {
                stream: *stream,
                frame: frame.clone(),
            }),
            _ => None,
        }
    }

    /// Returns the bytes that this message adds to the simulation's digest.
    pub(crate) fn content(&self) -> Vec<u8> {
        match self {
            Message::Request { stream, frame } | Message::Reply { stream, frame } => {
                [&stream.to_le_bytes(), &frame[..]].concat()
            }
            Message::Abandon { stream } | Message::Reset { stream } => stream.to_le_bytes().into(),
            Message::Piece { number, piece, .. } => match piece {
                Piece::Frame(frame, _) => [&number.to_le_bytes(), &frame[..]].concat(),
                Piece::End | Piece::Broken => number.to_le_bytes().into(),
            },
            Message::Close { code, .. } => code.to_le_bytes().into(),
        }
    }

    /// Returns whether this message responds to a stream that `to` opened, with data or with a
    /// reset.
    pub(crate) fn is_reply(&self, to: Side) -> bool {
        match self {
            Message::Reply { .. } | Message::Reset { .. } => true,
            Message::Piece { stream, .. } => stream.0 == to,
            _ => false,
        }
    }
}

/// A request or stream that the peer opened.
pub(crate) enum Inbound {
    Request {
        stream: u64,
        frame: Vec<u8>,
    },
    Stream {
        stream: StreamId,
        pieces: mpsc::UnboundedReceiver<Piece>,
    },
}

type ReplyResult = Result<Vec<u8>, TransportError>;

/// One end of a connection. Invariant: once `closed` is set it never changes, `inbox` is `None`,
/// and `pending` and `reorder_buffers` stay empty.
pub(crate) struct End {
    pub(crate) addr: SocketAddr,
    /// The node that owns this end. Another node may since have bound its address.
    pub(crate) node: u64,
    pub(crate) closed: Option<Closed>,
    pub(crate) on_closed: Arc<Notify>,
    /// The queue of inbound requests and streams.
    inbox: Option<mpsc::UnboundedSender<Inbound>>,
    /// Outbound requests that await a reply.
    pub(crate) pending: BTreeMap<u64, oneshot::Sender<ReplyResult>>,
    /// The frames of several packets that are on their way to this end, by the number of their
    /// message: the stream of each, and when its first packet arrives. A wait in front of the
    /// bottleneck counts as part of the rest.
    pub(super) long_frames: BTreeMap<u64, (StreamId, Instant)>,
    /// Inbound requests that the peer has canceled, and that this side may still try to reply to.
    pub(crate) abandoned: BTreeSet<u64>,
    /// Long-lived streams, including finished ones, whose pieces may still be in flight.
    pub(crate) reorder_buffers: BTreeMap<StreamId, ReorderBuffer>,
    /// The ID of the last stream that this end opened.
    last_stream_id: u64,
    /// The number of messages sent to this end. Together with `newest_delivered`, it detects
    /// reordering.
    pub(crate) sent: u64,
    pub(crate) newest_delivered: u64,
    /// Inbound messages that are held until the partition heals, oldest first.
    pub(crate) held: Vec<Message>,
    /// Whether all handles to this end are dropped.
    pub(crate) is_dropped: bool,
}

impl End {
    pub(crate) fn new(addr: SocketAddr, node: u64) -> (Self, mpsc::UnboundedReceiver<Inbound>) {
        let (inbox, inbound_rx) = mpsc::unbounded_channel();
        let end = Self {
            addr,
            node,
            closed: None,
            on_closed: Arc::default(),
            inbox: Some(inbox),
            pending: BTreeMap::new(),
            long_frames: BTreeMap::new(),
            abandoned: BTreeSet::new(),
            reorder_buffers: BTreeMap::new(),
            last_stream_id: 0,
            sent: 0,
            newest_delivered: 0,
            held: Vec::new(),
            is_dropped: false,
        };
        (end, inbound_rx)
    }

    /// Allocates the ID of a new outbound stream.
    fn next_stream(&mut self) -> Result<u64, TransportError> {
        if let Some(closed) = &self.closed {
            return Err(TransportError::Closed(closed.clone()));
        }
        self.last_stream_id += 1;
        Ok(self.last_stream_id)
    }

    /// Registers an outbound request, and returns its stream ID and the receiver for its reply.
    pub(crate) fn start_request(
        &mut self,
    ) -> Result<(u64, oneshot::Receiver<ReplyResult>), TransportError> {
        let stream = self.next_stream()?;
        let (reply_tx, reply_rx) = oneshot::channel();
        self.pending.insert(stream, reply_tx);
        Ok((stream, reply_rx))
    }

    /// Returns whether a frame of `stream` has begun to arrive. A message is delivered whole, so
    /// its packets are taken to arrive steadily until then.
    pub(super) fn is_mid_frame(&self, stream: StreamId) -> bool {
        let mut frames = self.long_frames.values();
        frames.any(|(of, begins_at)| *of == stream && *begins_at <= Instant::now())
    }

    /// Opens a long-lived stream from this end, which is on `side`.
    pub(crate) fn open(
        &mut self,
        side: Side,
    ) -> Result<(StreamId, mpsc::UnboundedReceiver<Piece>), TransportError> {
        let stream = (side, self.next_stream()?);
        let (buffer, pieces) = ReorderBuffer::new();
        self.reorder_buffers.insert(stream, buffer);
        Ok((stream, pieces))
    }

    /// Closes this end, if it is still open.
    pub(crate) fn close(&mut self, closed: &Closed) {
        if self.closed.is_some() {
            return;
        }
        self.closed = Some(closed.clone());
        self.inbox = None;
        self.reorder_buffers.clear();
        for (_, reply_tx) in std::mem::take(&mut self.pending) {
            // An error means that the requester is gone.
            let _ = reply_tx.send(Err(TransportError::Closed(closed.clone())));
        }
        self.on_closed.notify_waiters();
    }

    /// Handles a message that was delivered to this end.
    pub(crate) fn receive(&mut self, message: Message) {
        match message {
            Message::Request { stream, frame } => {
                // Drop a request whose cancellation has overtaken it.
                if !self.abandoned.remove(&stream)
                    && let Some(inbox) = &self.inbox
                {
                    let _ = inbox.send(Inbound::Request { stream, frame });
                }
            }
            Message::Abandon { stream } => {
                self.abandoned.insert(stream);
            }
            Message::Reply { stream, frame } => self.complete_request(stream, Ok(frame)),
            Message::Reset { stream } => self.complete_request(stream, Err(TransportError::Reset)),
            Message::Piece {
                stream,
                number,
                piece,
            } => {
                if let Some(inbox) = &self.inbox {
                    let buffer = self.reorder_buffers.entry(stream).or_insert_with(|| {
                        let (buffer, pieces) = ReorderBuffer::new();
                        let _ = inbox.send(Inbound::Stream { stream, pieces });
                        buffer
                    });
                    buffer.receive(number, piece);
                }
            }
            Message::Close { code, reason } => self.close(&Closed {
                code: Some(code),
                reason,
                by_peer: true,
            }),
        }
    }

    fn complete_request(&mut self, stream: u64, result: ReplyResult) {
        if let Some(reply_tx) = self.pending.remove(&stream) {
            let _ = reply_tx.send(result);
        }
    }
}

/// A simulated connection. It is removed once both ends are dropped.
pub(crate) struct Link {
    /// Indexed by [`Side`].
    ends: [End; 2],
    /// Whether nothing is delivered any more, usually because the process at one end has died.
    pub(crate) is_dead: bool,
    /// Whether either direction is cut, in which case the idle timer is running.
    pub(crate) is_partitioned: bool,
    /// Incremented whenever `is_partitioned` changes, which invalidates earlier idle timers.
    pub(crate) partition_epoch: u64,
}

impl Link {
    pub(crate) fn new(dialer: End, acceptor: End) -> Self {
        Self {
            ends: [dialer, acceptor],
            is_dead: false,
            is_partitioned: false,
            partition_epoch: 0,
        }
    }

    pub(crate) fn end(&self, side: Side) -> &End {
        &self.ends[side as usize]
    }

    pub(crate) fn end_mut(&mut self, side: Side) -> &mut End {
        &mut self.ends[side as usize]
    }
}
