//! The QUIC implementation of `Connection`.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, RwLock};

use futures::future::BoxFuture;
use iroh::endpoint::{ConnectionError, VarInt};
use tokio_util::sync::DropGuard;

use super::quic_stream::{
    QuicIncoming, QuicReceiver, QuicSender, closed_with_transport, to_closed,
};
use super::stream::{Incoming, WireReceiver, WireSender, WireStream};
use super::{Allowance, Closed, Connection, PeerKey, TransportError};

use crate::sync::{read, write};

const BINDING_LABEL: &[u8] = b"raft-once admission v1";

pub(super) struct QuicConnection {
    /// Each clone keeps the socket open, so clones must be short-lived. `Err` once the transport is
    /// closed.
    connection: RwLock<Result<Arc<iroh::endpoint::Connection>, Closed>>,
    remote_key: PeerKey,
    /// The address as dialed or first seen, or `None` for a relayed connection. Only for logs.
    remote_addr: Option<SocketAddr>,
    /// The code and reason of a local close, which QUIC does not report to the closing side.
    local_close: OnceLock<Closed>,
    /// Keeps the endpoint open, if this connection has one to itself.
    _own_endpoint: Option<DropGuard>,
}

impl QuicConnection {
    pub(super) fn new(
        connection: iroh::endpoint::Connection,
        remote_addr: Option<SocketAddr>,
        own_endpoint: Option<DropGuard>,
    ) -> Self {
        Self {
            remote_key: PeerKey(*connection.remote_id().as_bytes()),
            connection: RwLock::new(Ok(Arc::new(connection))),
            remote_addr,
            local_close: OnceLock::new(),
            _own_endpoint: own_endpoint,
        }
    }

    /// Drops this handle's reference to the socket, after the transport has closed the connection.
    pub(super) fn release(&self) {
        let mut connection = write(&self.connection);
        if let Ok(open) = &*connection {
            let reason = open.close_reason().map(|err| self.close_reason(err));
            *connection = Err(reason.unwrap_or_else(closed_with_transport));
        }
    }

    fn connection(&self) -> Result<Arc<iroh::endpoint::Connection>, Closed> {
        let connection = read(&self.connection);
        connection.clone()
    }

    fn close_reason(&self, err: ConnectionError) -> Closed {
        self.prefer_local_reason(to_closed(err))
    }

    async fn open_stream(&self) -> Result<(QuicSender, QuicReceiver), TransportError> {
        let opened = self.connection()?.open_bi().await;
        let (send, recv) = opened.map_err(|err| self.close_reason(err))?;
        Ok((QuicSender::new(send), QuicReceiver::new(recv)))
    }

    /// Sends a request on a new stream, and reads its reply.
    async fn exchange(
        &self,
        frame: Vec<u8>,
        reply_bytes_max: usize,
    ) -> Result<Vec<u8>, TransportError> {
        // Dropping this future before the reply arrives resets the stream.
        let (mut sender, mut receiver) = self.open_stream().await?;

        let exchange = async {
            sender.send(frame).await?;
            sender.send_fin();
            let (reply, _) = receiver.expect_frame(reply_bytes_max, None).await?;
            receiver.expect_end().await?;
            Ok(reply)
        };
        let reply = exchange.await.map_err(|err| match err {
            TransportError::Closed(closed) => {
                TransportError::Closed(self.prefer_local_reason(closed))
            }
            err => err,
        })?;

        sender.finish();
        Ok(reply)
    }

    /// Replaces QUIC's generic "locally closed" with the reason that was passed to `close`.
    fn prefer_local_reason(&self, closed: Closed) -> Closed {
        match self.local_close.get() {
            Some(local) if !closed.by_peer => local.clone(),
            _ => closed,
        }
    }
}

impl Connection for QuicConnection {
    fn remote_key(&self) -> PeerKey {
        self.remote_key
    }

    fn remote_addr(&self) -> Option<SocketAddr> {
        self.remote_addr
    }

    fn channel_binding(&self) -> Result<[u8; 32], TransportError> {
        let mut binding = [0; 32];
        self.connection()?
            .export_keying_material(&mut binding, BINDING_LABEL, b"")
            .map_err(|_| TransportError::Malformed("no keying material for the binding"))?;
        Ok(binding)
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
            let (sender, receiver) = self.open_stream().await?;
            Ok(WireStream {
                sender: WireSender::Quic(sender),
                receiver: WireReceiver::Quic(receiver),
            })
        })
    }

    fn incoming(&self) -> BoxFuture<'_, Result<Incoming, TransportError>> {
        Box::pin(async {
            let accepted = self.connection()?.accept_bi().await;
            let (send, recv) = accepted.map_err(|err| self.close_reason(err))?;
            Ok(Incoming::Quic(QuicIncoming {
                sender: QuicSender::new(send),
                receiver: QuicReceiver::new(recv),
            }))
        })
    }

    fn set_allowance(&self, allowance: Allowance) {
        // A released connection has no limits to raise.
        if let Ok(connection) = self.connection() {
            connection.set_receive_window(VarInt::from_u32(allowance.receive_window_bytes));
            connection.set_max_concurrent_bi_streams(VarInt::from_u32(allowance.streams_max));
        }
    }

    fn close(&self, code: u32, reason: &str) {
        let Ok(connection) = self.connection() else {
            return;
        };

        // Do not close a connection that has already ended. QUIC would overwrite the peer's reason,
        // from which this voter may have to learn that it must retire.
        if connection.close_reason().is_none() {
            // If a concurrent local close has set it first, that one wins.
            let _ = self.local_close.set(Closed::locally(code, reason));
            connection.close(VarInt::from_u32(code), reason.as_bytes());
        }
    }

    fn closed(&self) -> BoxFuture<'_, Closed> {
        Box::pin(async {
            match self.connection() {
                Ok(connection) => self.close_reason(connection.closed().await),
                Err(closed) => closed,
            }
        })
    }
}
