//! A real network whose links tests can cut.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, Weak};

use futures::future::BoxFuture;

use super::multi::MultiTransport;
use super::{Connection, LinkConfig, PeerKey, RebindDue, RelayUrl, Transport, TransportError};
use crate::sync::lock;

const REASON: &str = "cut by a test";

pub(crate) struct CuttableTransport {
    inner: MultiTransport,
    refused: Mutex<BTreeSet<PeerKey>>,
    /// Every connection that someone may still hold.
    open: Mutex<Vec<Weak<dyn Connection>>>,
}

impl CuttableTransport {
    /// See [`MultiTransport::bind`].
    pub(crate) async fn bind(
        seed: [u8; 32],
        first: SocketAddr,
        others: &[SocketAddr],
        config: LinkConfig,
        relay: Option<RelayUrl>,
    ) -> Result<Self, TransportError> {
        Ok(Self {
            inner: MultiTransport::bind(seed, first, others, config, relay).await?,
            refused: Mutex::default(),
            open: Mutex::default(),
        })
    }

    fn refuses(&self, peer: PeerKey) -> bool {
        lock(&self.refused).contains(&peer)
    }

    fn add(&self, connection: &Arc<dyn Connection>) {
        let mut open = lock(&self.open);
        open.retain(|known| known.strong_count() > 0);
        open.push(Arc::downgrade(connection));
        drop(open);
        // It may have been cut while the two shook hands.
        if self.refuses(connection.remote_key()) {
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

    fn dial(
        &self,
        peer: PeerKey,
        addr: SocketAddr,
    ) -> BoxFuture<'_, Result<Arc<dyn Connection>, TransportError>> {
        Box::pin(async move {
            if self.refuses(peer) {
                let reason = REASON.into();
                return Err(TransportError::Unreachable { addr, reason });
            }
            let connection = self.inner.dial(peer, addr).await?;
            self.add(&connection);
            Ok(connection)
        })
    }

    fn accept(&self) -> BoxFuture<'_, Option<Arc<dyn Connection>>> {
        Box::pin(async {
            loop {
                let connection = self.inner.accept().await?;
                if !self.refuses(connection.remote_key()) {
                    self.add(&connection);
                    return Some(connection);
                }
            }
        })
    }

    fn rebind_due(&self) -> RebindDue {
        self.inner.rebind_due()
    }

    fn rebind(&self) -> BoxFuture<'_, ()> {
        self.inner.rebind()
    }

    fn refuse(&self, peer: PeerKey, refused: bool) {
        if !refused {
            lock(&self.refused).remove(&peer);
            return;
        }
        lock(&self.refused).insert(peer);
        let open: Vec<_> = lock(&self.open).iter().filter_map(Weak::upgrade).collect();
        for connection in open {
            if connection.remote_key() == peer {
                connection.close(0, REASON);
            }
        }
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        self.inner.close()
    }
}
