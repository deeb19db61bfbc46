//! The simulated implementations of `Transport` and `Connection`.

use std::mem::DropGuard;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use rand::RngExt;
use tokio::sync::{Mutex as AsyncMutex, Semaphore, mpsc};

use super::super::sim_wire::{
    End, Handle, Inbound, Link, Message, Piece, Side, SimIncoming, SimReceiver, SimRequest,
    SimSender, StreamId, Wire, link_removed,
};
use super::super::{
    Allowance, Closed, Connection, Incoming, PeerKey, Transport, TransportError, WireStream,
};

/// The maximum number of concurrent requests from one end of a connection.
const STREAMS_MAX: usize = 256;

/// A node on a [`SimNet`](super::SimNet). Dropping it without `close` simulates a crash.
pub(crate) struct SimTransport {
    wire: Wire,
    id: u64,
    pub(super) key: PeerKey,
    pub(super) addr: SocketAddr,
    accepted_rx: AsyncMutex<mpsc::UnboundedReceiver<Arc<dyn Connection>>>,
}

impl SimTransport {
    pub(super) fn new(
        wire: Wire,
        id: u64,
        key: PeerKey,
        addr: SocketAddr,
        accepted_rx: mpsc::UnboundedReceiver<Arc<dyn Connection>>,
    ) -> Self {
        Self {
            wire,
            id,
            key,
            addr,
            accepted_rx: AsyncMutex::new(accepted_rx),
        }
    }

    /// Opens a connection, after one round trip.
    async fn connect(
        &self,
        peer: PeerKey,
        addr: SocketAddr,
    ) -> Result<SimConnection, TransportError> {
        let (wire, from) = (&self.wire, self.addr);
        let handshake = async {
            wire.wait_until_reachable(from, addr).await;
            let round_trip = {
                let mut net = wire.lock();
                net.delay(0) + net.delay(0) + net.latency(from, addr) + net.latency(addr, from)
            };
            tokio::task::yield_now().await;
            if !round_trip.is_zero() {
                tokio::time::sleep(round_trip).await;
            }
            wire.wait_until_reachable(from, addr).await;
        };
        let timeout = Duration::from_millis(wire.config.handshake_timeout_ms);
        tokio::time::timeout(timeout, handshake)
            .await
            .map_err(|_| TransportError::TimedOut)?;

        let unreachable = |reason: &str| TransportError::Unreachable {
            addr,
            reason: reason.into(),
        };
        let mut net = wire.lock();
        if net.nodes.get(&from).is_none_or(|node| node.id != self.id) {
            return Err(unreachable("this transport is closed"));
        }
        let Some(node) = net.nodes.get(&addr) else {
            return Err(unreachable("connection refused"));
        };
        if node.id == self.id {
            return Err(unreachable("a node does not connect to itself"));
        }
        if node.key != peer {
            return Err(TransportError::Handshake {
                peer,
                addr,
                reason: "the remote holds another key".into(),
            });
        }
        let (dialer_end, dialer_inbound) = End::new(from, self.id);
        let (acceptor_end, acceptor_inbound) = End::new(addr, node.id);
        let acceptor_key = node.key;
        let accepted_tx = node.accepted_tx.clone();
        net.last_link_id += 1;
        net.counts.connections += 1;
        let id = net.last_link_id;
        let binding = net.rng.random();
        net.links.insert(id, Link::new(dialer_end, acceptor_end));
        wire.reconcile_link(&mut net, id);
        drop(net);
        let handle = |side| Handle::new(wire.clone(), id, side);
        let dialed = SimConnection::new(
            handle(Side::Dialer),
            acceptor_key,
            addr,
            binding,
            dialer_inbound,
        );
        let accepted = SimConnection::new(
            handle(Side::Acceptor),
            self.key,
            from,
            binding,
            acceptor_inbound,
        );
        // If the node is gone by now, its end is dropped, which closes the connection.
        let _ = accepted_tx.send(Arc::new(accepted) as Arc<dyn Connection>);
        Ok(dialed)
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
            let connection = self.connect(peer, addr).await?;
            Ok(Arc::new(connection) as Arc<dyn Connection>)
        })
    }

    fn accept(&self) -> BoxFuture<'_, Option<Arc<dyn Connection>>> {
        // The channel closes when the node is removed from the network.
        Box::pin(async { self.accepted_rx.lock().await.recv().await })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { self.wire.close_node(self.id) })
    }
}

impl Drop for SimTransport {
    fn drop(&mut self) {
        // This has no effect after `close`.
        self.wire.kill_node(self.id);
    }
}

struct SimConnection {
    handle: Arc<Handle>,
    remote_key: PeerKey,
    remote_addr: SocketAddr,
    channel_binding: [u8; 32],
    inbound: AsyncMutex<mpsc::UnboundedReceiver<Inbound>>,
    streams: Semaphore,
}

impl SimConnection {
    fn new(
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
        let Handle { wire, link, side } = &*self.handle;
        let (stream, reply_rx) = {
            let mut state = wire.lock();
            let entry = state.links.get_mut(link);
            let end = entry
                .ok_or_else(|| TransportError::Closed(link_removed()))?
                .end_mut(*side);
            let (stream, reply_rx) = end.start_request()?;
            let message = Message::Request { stream, frame };
            wire.send(&mut state, *link, side.other(), message);
            (stream, reply_rx)
        };
        // Cancel the request if this future is dropped before the reply arrives.
        let pending = DropGuard::new((), |()| {
            let mut state = wire.lock();
            if let Some(link) = state.links.get_mut(link) {
                link.end_mut(*side).pending.remove(&stream);
            }
            wire.send(&mut state, *link, side.other(), Message::Abandon { stream });
        });
        let reply = reply_rx.await.unwrap_or(Err(TransportError::Reset));
        DropGuard::dismiss(pending);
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
            let Handle { wire, link, side } = &*self.handle;
            let mut state = wire.lock();
            let entry = state.links.get_mut(link);
            let end = entry
                .ok_or_else(|| TransportError::Closed(link_removed()))?
                .end_mut(*side);
            let (stream, pieces) = end.open(*side)?;
            let (sender, receiver) = stream_halves(&self.handle, stream, pieces);
            Ok(WireStream::simulated(sender, receiver))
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
                    let (sender, receiver) = stream_halves(&self.handle, stream, pieces);
                    SimIncoming::Stream(sender, receiver)
                }
                None => return Err(TransportError::Closed(self.closed().await)),
            };
            Ok(Incoming::Sim(incoming))
        })
    }

    /// Does nothing: simulated peers are trusted, and have the same limits from the start.
    fn set_allowance(&self, _: Allowance) {}

    fn close(&self, code: u32, reason: &str) {
        let Handle { wire, link, side } = &*self.handle;
        let mut state = wire.lock();
        wire.close_end(&mut state, *link, *side, code, reason);
    }

    fn closed(&self) -> BoxFuture<'_, Closed> {
        Box::pin(self.handle.closed())
    }
}

fn stream_halves(
    handle: &Arc<Handle>,
    stream: StreamId,
    pieces: mpsc::UnboundedReceiver<Piece>,
) -> (SimSender, SimReceiver) {
    let sender = SimSender::new(Arc::clone(handle), stream);
    (sender, SimReceiver::new(Arc::clone(handle), stream, pieces))
}
