//! One node at several addresses: a socket of its own for each of them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::{BoxFuture, join_all, select_all};

use super::quic::IrohTransport;
use super::quic_endpoint::EndpointParts;
use super::relay::Relay;
use super::{Connection, LinkConfig, PeerKey, RebindDue, RelayUrl, Transport, TransportError};

/// A host name may have several addresses, and a remote node may know or reach only one of them.
pub(crate) struct MultiTransport {
    /// Never empty.
    sockets: Vec<IrohTransport>,
    accepts: AtomicUsize,
}

impl MultiTransport {
    /// Binds all these addresses, or none.
    pub(crate) async fn bind(
        seed: [u8; 32],
        first: SocketAddr,
        others: &[SocketAddr],
        config: LinkConfig,
        relay: Option<RelayUrl>,
    ) -> Result<Self, TransportError> {
        let mut this = Self {
            sockets: Vec::new(),
            accepts: AtomicUsize::new(0),
        };
        let addrs = [&[first], others].concat();
        if let Some(url) = relay {
            // A relay delivers to one connection per key, so all sockets share one endpoint.
            let parts = EndpointParts {
                seed,
                addrs,
                config,
                relay: Some(Arc::new(Relay::new(url).await?)),
            };
            this.sockets.push(IrohTransport::bind_parts(parts).await?);
            return Ok(this);
        }
        for addr in addrs {
            match IrohTransport::bind(seed, addr, config).await {
                Ok(bound) => this.sockets.push(bound),
                Err(error) => {
                    this.close().await;
                    return Err(error);
                }
            }
        }
        Ok(this)
    }

    /// The socket from which packets reach `remote`.
    fn socket_for(&self, remote: SocketAddr) -> &IrohTransport {
        if let [only] = self.sockets.as_slice() {
            return only;
        }
        let source = source_to(remote);
        let fits = |socket: &&IrohTransport| {
            let ip = socket.local_addr().ip();
            (
                ip.is_ipv4() == remote.is_ipv4(),
                Some(ip) == source,
                ip.is_loopback() == remote.ip().is_loopback(),
            )
        };
        let sockets = self.sockets.iter();
        sockets.max_by_key(fits).unwrap_or(&self.sockets[0])
    }
}

/// The address that the system would send from. This sends nothing.
fn source_to(remote: SocketAddr) -> Option<IpAddr> {
    let any: IpAddr = match remote {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(remote).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

impl Transport for MultiTransport {
    fn local_key(&self) -> PeerKey {
        self.sockets[0].local_key()
    }

    fn local_addr(&self) -> SocketAddr {
        self.sockets[0].local_addr()
    }

    fn has_relay(&self) -> bool {
        self.sockets[0].has_relay()
    }

    fn dial(
        &self,
        peer: PeerKey,
        addr: SocketAddr,
    ) -> BoxFuture<'_, Result<Arc<dyn Connection>, TransportError>> {
        self.socket_for(addr).dial(peer, addr)
    }

    fn accept(&self) -> BoxFuture<'_, Option<Arc<dyn Connection>>> {
        Box::pin(async {
            let mut accepting: Vec<_> = self.sockets.iter().map(Transport::accept).collect();
            // The first that is ready wins: so each socket is the first in turn.
            let turn = self.accepts.fetch_add(1, Ordering::Relaxed) % accepting.len();
            accepting.rotate_left(turn);
            select_all(accepting).await.0
        })
    }

    fn rebind_due(&self) -> RebindDue {
        let due = self.sockets.iter().map(Transport::rebind_due);
        due.max().unwrap_or(RebindDue::No)
    }

    fn rebind(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            join_all(self.sockets.iter().map(Transport::rebind)).await;
        })
    }

    fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            join_all(self.sockets.iter().map(Transport::close)).await;
        })
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::engine::transport::public_key;

    async fn bind(n: u8, ips: &[&str]) -> MultiTransport {
        let addrs: Vec<_> = ips
            .iter()
            .map(|ip| SocketAddr::new(ip.parse().unwrap(), 0))
            .collect();
        let bound =
            MultiTransport::bind([n; 32], addrs[0], &addrs[1..], LinkConfig::default(), None);
        bound.await.unwrap()
    }

    #[tokio::test]
    async fn a_node_is_reached_at_each_of_its_addresses_and_dials_from_them() {
        if UdpSocket::bind("[::1]:0").is_err() {
            // The test harness hides what `eprintln!` says in a test that passes.
            let _ = writeln!(std::io::stderr(), "LEFT OUT: there is no IPv6 here");
            return;
        }
        let both = bind(1, &["::1", "127.0.0.1"]).await;
        for (n, ip) in [(2, "127.0.0.1"), (3, "::1")] {
            let one = bind(n, &[ip]).await;
            let family = |socket: &&IrohTransport| {
                socket.local_addr().is_ipv4() == one.local_addr().is_ipv4()
            };
            let there = both.sockets.iter().find(family).unwrap().local_addr();
            let (dialed, accepted) = tokio::join!(one.dial(both.local_key(), there), both.accept());
            assert_eq!(dialed.unwrap().remote_key(), public_key(&[1; 32]));
            assert_eq!(accepted.unwrap().remote_key(), one.local_key());
            let back = both.dial(one.local_key(), one.local_addr());
            let (dialed, accepted) = tokio::join!(back, one.accept());
            assert_eq!(dialed.unwrap().remote_key(), one.local_key());
            assert_eq!(accepted.unwrap().remote_addr(), Some(there));
            one.close().await;
        }
        both.close().await;
        assert!(both.accept().await.is_none());
    }

    #[tokio::test]
    async fn an_address_of_a_family_that_is_not_bound_fails_at_once() {
        let patient = LinkConfig {
            handshake_timeout_ms: 3_600_000,
            ..LinkConfig::default()
        };
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let v4 = MultiTransport::bind([1; 32], local, &[], patient, None).await;
        let v4 = v4.unwrap();
        let dialed = v4.dial(public_key(&[2; 32]), "[::1]:7400".parse().unwrap());
        let error = dialed.await.err().unwrap();
        assert!(
            matches!(error, TransportError::Unreachable { .. }),
            "{error}"
        );
        v4.close().await;
    }
}
