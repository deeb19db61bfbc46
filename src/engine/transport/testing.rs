//! A wrapper with which tests inject partitions into a real network.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};

use futures::future::BoxFuture;

use super::multi::MultiTransport;
use super::{
    Connection, DialResult, LinkConfig, PeerKey, RebindDue, RelayUrl, Transport, TransportError,
};
use crate::sync::lock;

const REASON: &str = "cut by a test";

pub(crate) struct CuttableTransport {
    inner: MultiTransport,
    blocked: Mutex<BTreeSet<PeerKey>>,
    /// All live connections.
    connections: Mutex<Vec<Weak<dyn Connection>>>,
}

impl CuttableTransport {
    /// See [`MultiTransport::bind`].
    pub(crate) async fn bind(
        seed: [u8; 32],
        addrs: &[SocketAddr],
        config: LinkConfig,
        relay: Option<RelayUrl>,
    ) -> Result<Self, TransportError> {
        Ok(Self {
            inner: MultiTransport::bind(seed, addrs, config, relay).await?,
            blocked: Mutex::default(),
            connections: Mutex::default(),
        })
    }

    fn is_blocked(&self, peer: PeerKey) -> bool {
        lock(&self.blocked).contains(&peer)
    }

    /// Runs a dial, unless its peer is blocked.
    async fn unless_blocked(
        &self,
        peer: PeerKey,
        addr: SocketAddr,
        dial: impl Future<Output = DialResult>,
    ) -> DialResult {
        if self.is_blocked(peer) {
            let reason = REASON.into();
            return Err(TransportError::Unreachable { addr, reason });
        }

        let connection = dial.await?;
        self.track(&connection);
        Ok(connection)
    }

    fn track(&self, connection: &Arc<dyn Connection>) {
        let mut connections = lock(&self.connections);
        connections.retain(|weak| weak.strong_count() > 0);
        connections.push(Arc::downgrade(connection));
        drop(connections);

        // The peer may have been blocked during the handshake.
        if self.is_blocked(connection.remote_key()) {
            connection.close(0, REASON);
        }
    }
}

impl Transport for CuttableTransport {
    fn local_key(&self) -> PeerKey {
        self.inner.local_key()
    }

    fn local_addr(&self) -> SocketAddr {
        self.inner.local_addr()
    }

    fn has_relay(&self) -> bool {
        self.inner.has_relay()
    }

    fn dial(&self, peer: PeerKey, addr: SocketAddr) -> BoxFuture<'_, DialResult> {
        Box::pin(self.unless_blocked(peer, addr, self.inner.dial(peer, addr)))
    }

    fn dial_direct(&self, peer: PeerKey, addr: SocketAddr) -> BoxFuture<'_, DialResult> {
        Box::pin(self.unless_blocked(peer, addr, self.inner.dial_direct(peer, addr)))
    }

    fn accept(&self) -> BoxFuture<'_, Option<Arc<dyn Connection>>> {
        Box::pin(async {
            loop {
                let connection = self.inner.accept().await?;
                if !self.is_blocked(connection.remote_key()) {
                    self.track(&connection);
                    return Some(connection);
                }
            }
        })
    }

    fn failed_handshakes(&self) -> u64 {
        self.inner.failed_handshakes()
    }

    fn rebind_due(&self) -> RebindDue {
        self.inner.rebind_due()
    }

    fn rebind(&self) -> BoxFuture<'_, ()> {
        self.inner.rebind()
    }

    fn set_blocked(&self, peer: PeerKey, is_blocked: bool) {
        if !is_blocked {
            lock(&self.blocked).remove(&peer);
            return;
        }

        lock(&self.blocked).insert(peer);
        let connections: Vec<_> = lock(&self.connections)
            .iter()
            .filter_map(Weak::upgrade)
            .collect();

        for connection in connections {
            if connection.remote_key() == peer {
                connection.close(0, REASON);
            }
        }
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.inner.close()
    }
}
