//! A multihomed transport, with one socket for each local address.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::{BoxFuture, join_all, select_all};

use super::quic::IrohTransport;
use super::quic_endpoint::EndpointConfig;
use super::relay::Relay;
use super::{
    Connection, DialResult, LinkConfig, PeerKey, RebindDue, RelayUrl, Transport, TransportError,
};

/// A transport on several addresses. A host name may resolve to several, of which a remote node may
/// know or reach only one.
pub(crate) struct MultiTransport {
    /// Never empty.
    sockets: Vec<IrohTransport>,
    accept_count: AtomicUsize,
}

impl MultiTransport {
    /// Binds all of the addresses, or none. There must be at least one.
    pub(crate) async fn bind(
        seed: [u8; 32],
        addrs: &[SocketAddr],
        config: LinkConfig,
        relay: Option<RelayUrl>,
    ) -> Result<Self, TransportError> {
        let mut this = Self {
            sockets: Vec::new(),
            accept_count: AtomicUsize::new(0),
        };

        if let Some(url) = relay {
            // A relay delivers to one connection per key, so all sockets share one endpoint.
            let endpoint_config = EndpointConfig {
                seed,
                addrs: addrs.to_vec(),
                link: config,
                relay: Some(Arc::new(Relay::new(url).await?)),
            };
            let socket = IrohTransport::bind_endpoint(endpoint_config).await?;
            this.sockets.push(socket);
            return Ok(this);
        }

        for &addr in addrs {
            match IrohTransport::bind(seed, addr, config).await {
                Ok(socket) => this.sockets.push(socket),
                Err(error) => {
                    this.close().await;
                    return Err(error);
                }
            }
        }
        Ok(this)
    }

    /// Returns the socket that is most likely to have a route to `remote`.
    fn socket_for(&self, remote: SocketAddr) -> &IrohTransport {
        if let [only] = self.sockets.as_slice() {
            return only;
        }

        // Tuples compare in order, so the address family matters most, then the source address that
        // the OS would choose, and then whether both or neither are loopback addresses.
        let source = source_addr_for(remote);
        let suitability = |socket: &&IrohTransport| {
            let ip = socket.local_addr().ip();
            (
                ip.is_ipv4() == remote.is_ipv4(),
                Some(ip) == source,
                ip.is_loopback() == remote.ip().is_loopback(),
            )
        };
        let sockets = self.sockets.iter();
        sockets.max_by_key(suitability).unwrap_or(&self.sockets[0])
    }
}

/// Returns the source address that the OS would choose for `remote`. Sends no packets.
fn source_addr_for(remote: SocketAddr) -> Option<IpAddr> {
    let wildcard: IpAddr = match remote {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };

    let socket = UdpSocket::bind((wildcard, 0)).ok()?;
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

    fn dial(&self, peer: PeerKey, addr: SocketAddr) -> BoxFuture<'_, DialResult> {
        self.socket_for(addr).dial(peer, addr)
    }

    fn dial_direct(&self, peer: PeerKey, addr: SocketAddr) -> BoxFuture<'_, DialResult> {
        self.socket_for(addr).dial_direct(peer, addr)
    }

    fn accept(&self) -> BoxFuture<'_, Option<Arc<dyn Connection>>> {
        Box::pin(async {
            let mut accepts: Vec<_> = self.sockets.iter().map(Transport::accept).collect();

            // `select_all` favors the first ready future, so rotate the order for fairness.
            let first_socket = self.accept_count.fetch_add(1, Ordering::Relaxed) % accepts.len();
            accepts.rotate_left(first_socket);

            let (connection, _, _) = select_all(accepts).await;
            connection
        })
    }

    fn failed_handshakes(&self) -> u64 {
        self.sockets.iter().map(Transport::failed_handshakes).sum()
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
        let bound = MultiTransport::bind([n; 32], &addrs, LinkConfig::default(), None);
        bound.await.unwrap()
    }

    #[tokio::test]
    async fn node_accepts_and_dials_on_each_address() {
        if UdpSocket::bind("[::1]:0").is_err() {
            // The test harness captures `eprintln!` in a passing test.
            let _ = writeln!(std::io::stderr(), "LEFT OUT: there is no IPv6 here");
            return;
        }
        let dual_stack = bind(1, &["::1", "127.0.0.1"]).await;
        for (n, ip) in [(2, "127.0.0.1"), (3, "::1")] {
            let single_stack = bind(n, &[ip]).await;
            let family = |socket: &&IrohTransport| {
                socket.local_addr().is_ipv4() == single_stack.local_addr().is_ipv4()
            };
            let target_addr = dual_stack.sockets.iter().find(family).unwrap().local_addr();
            let (dialed, accepted) = tokio::join!(
                single_stack.dial(dual_stack.local_key(), target_addr),
                dual_stack.accept()
            );
            assert_eq!(dialed.unwrap().remote_key(), public_key(&[1; 32]));
            assert_eq!(accepted.unwrap().remote_key(), single_stack.local_key());
            let reverse_dial = dual_stack.dial(single_stack.local_key(), single_stack.local_addr());
            let (dialed, accepted) = tokio::join!(reverse_dial, single_stack.accept());
            assert_eq!(dialed.unwrap().remote_key(), single_stack.local_key());
            assert_eq!(accepted.unwrap().remote_addr(), Some(target_addr));
            single_stack.close().await;
        }
        dual_stack.close().await;
        assert!(dual_stack.accept().await.is_none());
    }

    #[tokio::test]
    async fn dial_to_unbound_address_family_fails_immediately() {
        let config = LinkConfig {
            handshake_timeout_ms: 3_600_000,
            ..LinkConfig::default()
        };
        let local = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let v4 = MultiTransport::bind([1; 32], &[local], config, None).await;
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
