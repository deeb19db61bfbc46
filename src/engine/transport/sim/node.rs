//! The simulated implementations of `Transport` and `Connection`.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::{Mutex as AsyncMutex, Semaphore, mpsc};

use super::super::{
    Allowance, Budget, Closed, Connection, Frame, Incoming, PeerKey, Transport, TransportError,
    WireReceiver, WireSender, WireStream,
};
use super::link::{Inbound, Message, Side};
use super::net::SimNet;
use super::stream::{Piece, SimReceiver, SimSender, StreamId, check_limits};

/// The maximum number of concurrent requests from one end of a connection.
const STREAMS_MAX: usize = 256;

/// A node on a [`SimNet`]. Dropping it without `close` simulates a crash.
pub(crate) struct SimTransport {
    net: SimNet,
    pub(super) id: u64,
    pub(super) key: PeerKey,
    pub(super) addr: SocketAddr,
    accepted_rx: AsyncMutex<mpsc::UnboundedReceiver<Arc<dyn Connection>>>,
}

impl SimTransport {
    pub(super) fn new(
        net: SimNet,
        id: u64,
        key: PeerKey,
        addr: SocketAddr,
        accepted_rx: mpsc::UnboundedReceiver<Arc<dyn Connection>>,
    ) -> Self {
        Self {
            net,
            id,
            key,
            addr,
            accepted_rx: AsyncMutex::new(accepted_rx),
        }
    }
}

impl Transport for SimTransport {
    fn local_key(&self) -> PeerKey {
        self.key
    }

    fn local_addr(&self) -> SocketAddr {
        self.addr
    }

    fn dial(
        &self,
        peer: PeerKey,
        addr: SocketAddr,
    ) -> BoxFuture<'_, Result<Arc<dyn Connection>, TransportError>> {
        Box::pin(async move {
            let connection = self.net.connect(self, peer, addr).await?;
            Ok(Arc::new(connection) as Arc<dyn Connection>)
        })
    }

    fn accept(&self) -> BoxFuture<'_, Option<Arc<dyn Connection>>> {
        // The channel closes when the node is removed from the network.
        Box::pin(async { self.accepted_rx.lock().await.recv().await })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { self.net.close_node(self.id) })
    }
}

impl Drop for SimTransport {
    fn drop(&mut self) {
        // This has no effect after `close`.
        self.net.kill_node(self.id);
    }
}

/// Owns one end of a connection, and closes it on drop.
pub(crate) struct Handle {
    net: SimNet,
    link: u64,
    side: Side,
}

impl Handle {
    /// Creates the handle. Call it once per end, without holding the lock of `net`.
    pub(super) fn new(net: SimNet, link: u64, side: Side) -> Self {
        Self { net, link, side }
    }

    /// Returns why this end is closed, or `None` if it is open. A connection outlives its handles.
    fn close_reason(&self) -> Option<Closed> {
        let net = self.net.lock();
        let link = net.links.get(&self.link)?;
        link.end(self.side).closed.clone()
    }

    pub(super) fn closed_error(&self) -> TransportError {
        TransportError::Closed(self.close_reason().unwrap_or_else(link_removed))
    }

    pub(super) async fn closed(&self) -> Closed {
        let on_closed = {
            let state = self.net.lock();
            let link = state.links.get(&self.link);
            link.map(|link| Arc::clone(&link.end(self.side).on_closed))
        };
        let Some(on_closed) = on_closed else {
            return link_removed();
        };
        loop {
            let notified = on_closed.notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            if let Some(closed) = self.close_reason() {
                return closed;
            }
            notified.await;
        }
    }

    /// Sends a piece of a long-lived stream, unless the stream was reset.
    pub(super) fn send_on(&self, stream: StreamId, message: Message) -> Result<(), TransportError> {
        let mut state = self.net.lock();
        let link = state.links.get(&self.link);
        let end = link
            .ok_or_else(|| TransportError::Closed(link_removed()))?
            .end(self.side);
        if let Some(closed) = &end.closed {
            return Err(TransportError::Closed(closed.clone()));
        }
        if end
            .reorder_buffers
            .get(&stream)
            .is_some_and(|buffer| buffer.is_broken)
        {
            return Err(TransportError::Reset);
        }
        self.net
            .send(&mut state, self.link, self.side.other(), message);
        Ok(())
    }
}

fn link_removed() -> Closed {
    Closed::locally(0, "the link is gone")
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.net.drop_end(self.link, self.side);
    }
}

pub(crate) struct SimConnection {
    handle: Arc<Handle>,
    remote_key: PeerKey,
    remote_addr: SocketAddr,
    channel_binding: [u8; 32],
    inbound: AsyncMutex<mpsc::UnboundedReceiver<Inbound>>,
    streams: Semaphore,
}

impl SimConnection {
    pub(super) fn new(
        handle: Handle,
        remote_key: PeerKey,
        remote_addr: SocketAddr,
        channel_binding: [u8; 32],
        inbound: mpsc::UnboundedReceiver<Inbound>,
    ) -> Self {
        let streams = Semaphore::new(STREAMS_MAX);
        Self {
            handle: Arc::new(handle),
            remote_key,
            remote_addr,
            channel_binding,
            inbound: AsyncMutex::new(inbound),
            streams,
        }
    }

    async fn exchange(
        &self,
        frame: Vec<u8>,
        reply_bytes_max: usize,
    ) -> Result<Vec<u8>, TransportError> {
        // The semaphore is never closed, so this fails only if the connection is.
        let _stream = tokio::select! {
            biased;
            closed = self.closed() => return Err(TransportError::Closed(closed)),
            stream = self.streams.acquire() => stream.map_err(|_| TransportError::Reset)?,
        };
        let Handle { net, link, side } = &*self.handle;
        let (stream, reply_rx) = {
            let mut state = net.lock();
            let entry = state.links.get_mut(link);
            let end = entry
                .ok_or_else(|| TransportError::Closed(link_removed()))?
                .end_mut(*side);
            let (stream, reply_rx) = end.start_request()?;
            let message = Message::Request { stream, frame };
            net.send(&mut state, *link, side.other(), message);
            (stream, reply_rx)
        };
        let mut cancel_guard = CancelOnDrop {
            handle: &self.handle,
            stream: Some(stream),
        };
        let reply = reply_rx.await.unwrap_or(Err(TransportError::Reset));
        cancel_guard.stream = None;
        let reply = reply?;
        if reply.len() > reply_bytes_max {
            return Err(TransportError::FrameTooLarge {
                bytes: reply.len(),
                bytes_max: reply_bytes_max,
            });
        }
        Ok(reply)
    }
}

impl Connection for SimConnection {
    fn remote_key(&self) -> PeerKey {
        self.remote_key
    }

    fn remote_addr(&self) -> Option<SocketAddr> {
        Some(self.remote_addr)
    }

    fn channel_binding(&self) -> Result<[u8; 32], TransportError> {
        Ok(self.channel_binding)
    }

    fn request(
        &self,
        frame: Vec<u8>,
        reply_bytes_max: usize,
    ) -> BoxFuture<'_, Result<Vec<u8>, TransportError>> {
        Box::pin(self.exchange(frame, reply_bytes_max))
    }

    fn open(&self) -> BoxFuture<'_, Result<WireStream, TransportError>> {
        Box::pin(async {
            let Handle { net, link, side } = &*self.handle;
            let mut state = net.lock();
            let entry = state.links.get_mut(link);
            let end = entry
                .ok_or_else(|| TransportError::Closed(link_removed()))?
                .end_mut(*side);
            let (stream, pieces) = end.open(*side)?;
            Ok(frame_stream(&self.handle, stream, pieces))
        })
    }

    fn incoming(&self) -> BoxFuture<'_, Result<Incoming, TransportError>> {
        Box::pin(async {
            let inbound = self.inbound.lock().await.recv().await;
            let incoming = match inbound {
                Some(Inbound::Request { stream, frame }) => SimIncoming::Request(SimRequest {
                    handle: Arc::clone(&self.handle),
                    stream: Some(stream),
                    frame,
                }),
                Some(Inbound::Stream { stream, pieces }) => {
                    SimIncoming::Stream(frame_stream(&self.handle, stream, pieces))
                }
                None => return Err(TransportError::Closed(self.closed().await)),
            };
            Ok(Incoming::Sim(incoming))
        })
    }

    /// Does nothing: simulated peers are trusted, and have the same limits from the start.
    fn set_allowance(&self, _: Allowance) {}

    fn close(&self, code: u32, reason: &str) {
        let Handle { net, link, side } = &*self.handle;
        let mut state = net.lock();
        net.close_end(&mut state, *link, *side, code, reason);
    }

    fn closed(&self) -> BoxFuture<'_, Closed> {
        Box::pin(self.handle.closed())
    }
}

fn frame_stream(
    handle: &Arc<Handle>,
    stream: StreamId,
    pieces: mpsc::UnboundedReceiver<Piece>,
) -> WireStream {
    WireStream {
        sender: WireSender::Sim(SimSender::new(Arc::clone(handle), stream)),
        receiver: WireReceiver::Sim(SimReceiver::new(Arc::clone(handle), pieces)),
    }
}

/// Cancels a request if it is dropped before the reply arrives.
struct CancelOnDrop<'a> {
    handle: &'a Handle,
    stream: Option<u64>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        let Some(stream) = self.stream.take() else {
            return;
        };
        let Handle { net, link, side } = self.handle;
        let mut state = net.lock();
        if let Some(link) = state.links.get_mut(link) {
            link.end_mut(*side).pending.remove(&stream);
        }
        net.send(&mut state, *link, side.other(), Message::Abandon { stream });
    }
}

/// A request or stream that the peer opened.
pub(crate) enum SimIncoming {
    Request(SimRequest),
    Stream(WireStream),
}

impl SimIncoming {
    pub(in super::super) async fn read(
        &mut self,
        bytes_max: usize,
        budget: Option<&Budget>,
    ) -> Result<Frame, TransportError> {
        match self {
            Self::Request(request) => {
                check_limits(std::mem::take(&mut request.frame), bytes_max, budget)
            }
            Self::Stream(stream) => {
                let frame = stream.receiver.recv(bytes_max, budget).await?;
                frame.ok_or(TransportError::Malformed("no frame"))
            }
        }
    }

    pub(in super::super) async fn reply(self, frame: Vec<u8>) -> Result<(), TransportError> {
        match self {
            Self::Request(request) => request.reply(frame),
            Self::Stream(mut stream) => {
                stream.sender.send(frame).await?;
                stream.sender.finish();
                Ok(())
            }
        }
    }

    pub(in super::super) fn into_stream(self) -> Result<WireStream, TransportError> {
        match self {
            Self::Request(_) => Err(TransportError::Malformed(
                "a request is not a long-lived stream",
            )),
            Self::Stream(stream) => Ok(stream),
        }
    }
}

/// An inbound request. `stream` is `None` once the reply is sent.
pub(crate) struct SimRequest {
    handle: Arc<Handle>,
    stream: Option<u64>,
    frame: Vec<u8>,
}

impl SimRequest {
    fn reply(mut self, frame: Vec<u8>) -> Result<(), TransportError> {
        let Some(stream) = self.stream.take() else {
            return Err(TransportError::Reset);
        };
        let Handle { net, link, side } = &*self.handle;
        let mut state = net.lock();
        if let Some(link) = state.links.get_mut(link) {
            let end = link.end_mut(*side);
            if let Some(closed) = &end.closed {
                return Err(TransportError::Closed(closed.clone()));
            }
            if end.abandoned.remove(&stream) {
                return Err(TransportError::Reset);
            }
        }
        let message = Message::Reply { stream, frame };
        net.send(&mut state, *link, side.other(), message);
        Ok(())
    }
}

impl Drop for SimRequest {
    fn drop(&mut self) {
        if let Some(stream) = self.stream.take() {
            let Handle { net, link, side } = &*self.handle;
            let mut state = net.lock();
            if let Some(link) = state.links.get_mut(link) {
                // A canceled request needs no reset.
                if link.end_mut(*side).abandoned.remove(&stream) {
                    return;
                }
            }
            net.send(&mut state, *link, side.other(), Message::Reset { stream });
        }
    }
}
